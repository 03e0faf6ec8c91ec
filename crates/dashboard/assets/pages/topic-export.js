// Downloads the messages of a period as CSV. Those of a stream are read again, because the plot keeps only extremes.

import { messageOf } from "../api.js";
import { MessageCsv } from "../csv.js";
import { h } from "../dom.js";
import { download } from "../download.js";
import { count, plural } from "../format.js";
import { Omissions, isoTime, readPages } from "../stream-history.js";
import { button } from "../widgets/form.js";
import { notice } from "../widgets/status.js";
import { toast } from "../widgets/toast.js";

/** @import { StreamHistory } from "../stream-history.js" */
/** @import { View } from "./topic-history.js" */

/** It exceeds the largest MQTT packet. */
const WHOLE_PAYLOAD_BYTES = 2 ** 28;

/**
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export function topicExport(signal, changed) {
  /** @type {{ csv: MessageCsv, total: number, cancel: AbortController } | null} */
  let running = null;
  /** @type {HTMLElement | null} What was wrong with the last download. */
  let problem = null;

  /**
   * @param {View} view
   * @param {StreamHistory | null} history
   */
  async function run({ readings, intervals, messages, total }, history) {
    const [csv, missing, cancel] = [new MessageCsv([...readings.paths]), new Omissions(), new AbortController()];
    const stop = AbortSignal.any([signal, cancel.signal]);
    running = { csv, total, cancel };
    problem = null;
    changed();
    try {
      if (history) {
        const { stream, topic } = history.source;
        // These are the messages that the page counts, although the period has moved on.
        const bounds = { from: isoTime(Math.floor(intervals[0].firstMs)), until: messages.at(-1)?.id };
        for await (const page of readPages(stream, { ...bounds, topic, payload_bytes: WHOLE_PAYLOAD_BYTES }, stop)) {
          csv.add(page.messages);
          missing.add(page.missing);
          changed();
        }
      } else {
        csv.add(messages);
      }
      toast(`Saved ${plural(csv.messages, "message")} as ${download(csv.toBlob(), "history", "csv")}.`);
      const shortfall = [`It has ${count(csv.messages)} of ${plural(total, "message")}. `, missing.text];
      if (csv.messages < total) problem = notice("warn", "The file is incomplete.", shortfall);
    } catch (error) {
      if (!stop.aborted) problem = notice("bad", "The download failed.", [messageOf(error)]);
    }
    running = null;
    changed();
  }

  return {
    /**
     * @param {View} view
     * @param {StreamHistory | null} history
     */
    button: (view, history) =>
      running
        ? button("Cancel download", () => running?.cancel.abort())
        : view.messages.length > 0 && button("Download CSV", () => run(view, history)),
    status: () =>
      running
        ? h("progress", { "aria-label": "Download", value: running.csv.messages, max: running.total })
        : problem?.cloneNode(true),
  };
}
