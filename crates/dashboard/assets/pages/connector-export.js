// Saves messages of a stream as a file with one JSON object on each line.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { download } from "../download.js";
import { bytes, plural } from "../format.js";
import { jsonLine } from "../text.js";
import { openDialog } from "../widgets/dialog.js";
import { notice } from "../widgets/status.js";
import { pathOf } from "./connector-state.js";

const PAGE_SIZE = 1000;
/** The size of the largest MQTT packet. */
const WHOLE_PAYLOAD = 2 ** 28;

/**
 * @param {string} stream
 * @param {import("../route.js").Query} selection
 * @param {string} description The selection in words.
 */
export function exportMessages(stream, selection, description) {
  const status = h("div", { class: "result", role: "status" });
  const closed = new AbortController();
  /** @type {Blob[]} A browser can keep these on disk. */
  const parts = [];
  /** @type {Set<string>} */
  const gaps = new Set();
  /** @type {string | null | undefined} It is `null` at the end. After an error, the export continues from here. */
  let after;
  let total = 0;

  async function submit() {
    if (after === null) return true;
    while (after !== null) {
      render(status, notice("info", `Reading… ${plural(total, "message")} so far`));
      const query = { ...selection, limit: PAGE_SIZE, payload_bytes: WHOLE_PAYLOAD, after };
      /** @type {Api.PageStreamMessage} */
      const page = await get(`${pathOf(stream)}/messages`, query, closed.signal).catch((error) => {
        render(status);
        throw error;
      });
      parts.push(new Blob([page.items.map(jsonLine).join("")]));
      for (const { message } of page.missing) gaps.add(message);
      total += page.items.length;
      after = page.next ?? null;
    }
    const file = new Blob(parts, { type: "application/x-ndjson" });
    render(
      status,
      total === 0
        ? notice("info", "No message matches.")
        : notice(
            "ok",
            `Saved ${plural(total, "message")}.`,
            `${download(file, "stream", "jsonl")} has ${bytes(file.size)}.`,
          ),
      [...gaps].map((gap) => notice("warn", "The export may be incomplete.", [gap])),
    );
    render(confirmButton, "Close");
    cancelButton.hidden = true;
    return false;
  }

  const { dialog, confirmButton, cancelButton } = openDialog({
    title: "Export messages",
    body: [
      h("p", { class: "target" }, description),
      h("p", {}, "The file has one JSON object on each line, with the whole payload, oldest first."),
      status,
    ],
    confirm: "Download",
    submit,
  });
  dialog.addEventListener("close", () => closed.abort());
}
