// Shows the records of a running trace, with buttons to pause, stop and download it. A tab has one trace, which
// continues while the user visits other pages.

import { h, render } from "../dom.js";
import { download } from "../download.js";
import { bytes, count, duration, now, plural, preciseTime, words } from "../format.js";
import { onCallerChange } from "../session.js";
import { jsonLine } from "../text.js";
import { throttle } from "../throttle.js";
import { TraceStream } from "../trace-stream.js";
import { button } from "./form.js";
import { actions, clientLink, code, empty, muted, padded, publisherLink } from "./layout.js";
import { payloadPreview } from "./payload.js";
import { badge, missingNotice, notice } from "./status.js";
import { table } from "./table.js";

/** @import { Child } from "../dom.js" */
/** @import { Query } from "../route.js" */
/** @import { Column } from "./table.js" */

const MAX_SHOWN_RECORDS = 200;

/**
 * @typedef {object} Kept
 * @property {TraceStream} trace
 * @property {Query} query
 * @property {Api.TraceRecord[] | null} frozen The records that stay on the screen during a pause.
 * @property {() => void} changed Updates the view that has shown the trace last.
 */

/** @type {Kept | null} */
let latest = null;
onCallerChange(() => {
  latest?.trace.stop();
  latest = null;
});

/** Returns the parameters of the latest trace, if there is one. */
export const latestTraceQuery = () => latest?.query;

/** @type {Record<string, import("./status.js").Tone>} */
const STEP_TONES = { published: "info", sent: "ok", acknowledged: "ok", rejected: "bad", dropped: "bad" };

/** @type {Column<Api.TraceRecord>[]} */
const STEP_COLUMNS = [
  ["Time", (record) => muted(preciseTime(record.at_us))],
  ["Node", (record) => record.node],
  ["Step", ({ step }) => h("span", { class: `badge ${STEP_TONES[step] ?? "idle"}` }, words(step))],
  ["Client", (record) => clientLink(record.client), "literal"],
  ["Topic", ({ message }) => message && code(message.topic), "literal"],
  ["Details", stepDetails, "text"],
];

/** @type {Column<Api.TraceRecord>[]} */
const MESSAGE_COLUMNS = [
  ["Time", (record) => muted(preciseTime(record.at_us))],
  ["Topic", ({ message }) => message && code(message.topic), "literal"],
  ["Payload", ({ message }) => payloadPreview(message?.payload)],
  ["Publisher", ({ message, node }) => publisherLink(message?.publisher, node), "literal"],
  ["QoS", ({ message }) => count(message?.qos), "number"],
  ["Size", ({ message }) => bytes(message?.size), "number"],
];

/** @param {Api.TraceRecord} record */
function stepDetails({ step, detail, packet_id: packetId, message }) {
  const isFirstStep = step === "published" && message;
  const parts = [detail, packetId && `packet ${packetId}`, isFirstStep && `QoS ${message.qos}, ${bytes(message.size)}`];
  return [parts.filter(Boolean).join(", "), isFirstStep && payloadPreview(message.payload)];
}

/** @param {TraceStream} trace */
function progress(trace) {
  const labels = { starting: "Starting", running: "Running", stopped: "Stopped", ended: "Ended", failed: "Failed" };
  const parts = [
    plural(trace.records.length + trace.discarded, "record"),
    trace.skipped > 0 && `${count(trace.skipped)} skipped`,
    trace.state === "running" && `${plural(trace.nodes.length, "node")} · ends in ${duration(trace.endsMs - now())}`,
  ];
  return h(
    "div",
    { class: "progress" },
    badge(trace.state === "failed" ? "bad" : trace.state === "running" ? "ok" : "idle", labels[trace.state]),
    muted(parts.filter(Boolean).join(" · ")),
  );
}

/**
 * @param {object} options
 * @param {AbortSignal} options.signal Ends the view, but not the trace.
 * @param {Child} options.placeholder What is shown before the first trace.
 * @param {boolean} options.resume Whether to show the latest trace.
 */
export function traceView({ signal, placeholder, resume }) {
  const element = h("div", { class: "trace" }, placeholder);
  let kept = resume ? latest : null;
  const changed = throttle(draw, signal);
  /** @type {WeakMap<Api.TraceRecord, string>} */
  const keys = new WeakMap();
  let lastKey = 0;

  /** @param {Api.TraceRecord} record */
  function keyOf(record) {
    const key = keys.get(record) ?? `${++lastKey}`;
    keys.set(record, key);
    return key;
  }

  /** @param {Kept} shown */
  function controls(shown) {
    const { trace: current, frozen } = shown;
    const togglePause = () => {
      shown.frozen = frozen ? null : current.records.slice(-MAX_SHOWN_RECORDS);
      draw();
    };
    const save = () =>
      download(new Blob(current.records.map(jsonLine), { type: "application/x-ndjson" }), "trace", "jsonl");
    return actions(
      (current.active || frozen) && button(frozen ? "Resume" : "Pause", togglePause),
      current.active && button("Stop", () => current.stop()),
      current.records.length > 0 && button("Download", save, { symbol: "download" }),
    );
  }

  function draw() {
    if (!kept) return;
    const { trace, frozen } = kept;
    const messagesOnly = kept.query.published_only;
    const shown = frozen ?? trace.records.slice(-MAX_SHOWN_RECORDS);
    const before = element.querySelector(".scroll");
    const follows = !frozen && (!before || before.scrollHeight - before.scrollTop - before.clientHeight < 40);
    const problems = [trace.error && notice("bad", "The trace failed.", trace.error), missingNotice(trace.missing)];
    render(
      element,
      h("div", { class: "trace-bar" }, progress(trace), controls(kept)),
      problems.some(Boolean) && padded(problems),
      shown.length > 0
        ? table(
            messagesOnly ? "Live messages" : "Trace records",
            shown,
            messagesOnly ? MESSAGE_COLUMNS : STEP_COLUMNS,
            keyOf,
          )
        : !trace.error && empty("trace", trace.active ? "Waiting for a matching message…" : "Nothing matched"),
      trace.records.length > shown.length &&
        h(
          "div",
          { class: "card-footer" },
          `The table shows ${plural(shown.length, "record")}. The download has the latest ${count(trace.records.length)}.`,
        ),
    );
    const after = element.querySelector(".scroll");
    if (follows && after) after.scrollTop = after.scrollHeight;
  }

  if (kept) {
    kept.changed = changed;
    // The table can scroll to its end only when the page is in the document.
    queueMicrotask(draw);
  }
  return {
    element,
    /** @param {Query} query */
    start(query) {
      latest?.trace.stop();
      kept = latest = { trace: new TraceStream(), query, frozen: null, changed };
      kept.trace.run(query, () => latest?.changed());
      draw();
    },
  };
}
