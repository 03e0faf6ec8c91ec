// Feeds the Topics page from a trace of published messages, and says what that trace has missed. The trace and its
// messages outlive the page, so that the user can open a client and come back.

import { h } from "../dom.js";
import { count, plural, time } from "../format.js";
import { LiveTopics } from "../live-topics.js";
import { isReportedMissing } from "../missing.js";
import { onCallerChange, servingNode } from "../session.js";
import { TraceStream } from "../trace-stream.js";
import { button } from "../widgets/form.js";
import { actions, code, muted, padded } from "../widgets/layout.js";
import { badge, missingNotice, notice } from "../widgets/status.js";

const MESSAGES_PER_SECOND = 1000;
const TRACE_SECONDS = 3600;
/** A node runs few traces at once, so one that nobody looks at is stopped after this time. */
const UNATTENDED_MS = 120_000;
/** Every node publishes its own values on these topics, and a subscriber receives those of one node. */
const NODE_TOPICS = /^\$SYS\/broker\/(?!connection\/)/;

class Watch {
  filter = "#";
  live = new LiveTopics();
  changed = () => {};
  paused = false;
  /** @type {TraceStream | null} */
  #trace = null;
  /** The messages that earlier traces of this filter have skipped. */
  #skipped = 0;
  #timer = 0;
  /** The node whose `NODE_TOPICS` are shown. */
  #sysNode = "";

  /**
   * Stops, and discards all messages.
   * @param {string} filter The filter of the next trace.
   */
  reset(filter) {
    this.#trace?.stop();
    this.#trace = null;
    this.paused = false;
    this.#skipped = 0;
    this.filter = filter;
    this.live = Object.assign(new LiveTopics(), { selected: this.live.selected });
  }

  /** Starts the trace if necessary. Call it regularly while the page is visible. */
  attend() {
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => this.#trace?.stop(), UNATTENDED_MS);
    if (!this.paused && !this.#trace?.active && !this.#trace?.isInvalid) this.#start();
  }

  /**
   * Starts again if a node has joined or returned, because a running trace does not add nodes.
   * @param {Api.NodeReport[]} nodes
   */
  include(nodes) {
    if (this.#trace?.state !== "running") return;
    const declined = this.#trace.missing.filter(({ reason }) => reason === "busy" || reason === "older_version");
    const known = [...this.#trace.nodes, ...declined.map(({ name }) => name)];
    if (nodes.some(({ name, status }) => status && !known.includes(name))) this.#start();
  }

  #start() {
    const { live, filter: topic } = this;
    this.#trace?.stop();
    this.#skipped += this.#trace?.skipped ?? 0;
    this.#trace = new TraceStream((record) => this.#isShown(record) && live.add(record));
    const limits = { long_payloads: true, max_rate: MESSAGES_PER_SECOND, seconds: TRACE_SECONDS };
    this.#trace.run({ topic, published_only: true, with_rejected: true, ...limits }, () => this.changed());
    this.changed();
  }

  /** @param {Api.TraceRecord} record */
  #isShown({ step, node, message }) {
    if (step !== "published" || !NODE_TOPICS.test(message?.topic ?? "")) return true;
    const nodes = this.#trace?.nodes ?? [];
    if (!nodes.includes(this.#sysNode)) this.#sysNode = nodes.find((name) => name === servingNode()) ?? nodes[0];
    return node === this.#sysNode;
  }

  #togglePause() {
    this.paused = !this.paused;
    this.#trace?.stop();
    this.attend();
    this.changed();
  }

  /** Describes the state of the trace, with a button to pause it. */
  view() {
    const { topics, received, rejected, evicted } = this.live;
    const skipped = this.#skipped + (this.#trace?.skipped ?? 0);
    const sinceMs = (this.#trace?.endsMs ?? 0) - 1000 * TRACE_SECONDS;
    const isRunning = this.#trace?.state === "running";
    const state = isRunning
      ? badge(skipped > 0 ? "warn" : "ok", skipped > 0 ? "Sampled" : "Live")
      : badge("idle", this.paused ? "Paused" : this.#trace?.error ? "Failed" : "Starting");
    const problems = [
      this.#trace?.error && notice("bad", "Live messages are not shown.", this.#trace.error),
      skipped > 0 &&
        notice(
          "warn",
          `This view has skipped ${plural(skipped, "message")}.`,
          `It takes up to ${count(MESSAGES_PER_SECOND)} per second, so topics can be absent and values outdated. Watch a narrower filter to see every message.`,
        ),
      evicted > 0 &&
        notice("warn", "There are too many topics to keep.", "The least recently active ones were dropped."),
      missingNotice(this.#trace?.missing.filter(({ name }) => !isReportedMissing(name)) ?? []),
    ];
    const figures = muted([
      `${plural(received, "message")} on ${plural(topics.size, "topic")}`,
      rejected > 0 && ` · ${count(rejected)} rejected`,
      isRunning && [h("br"), "Watching ", code(this.filter), ` since ${time(sinceMs)}`],
    ]);
    return [
      h(
        "div",
        { class: "trace-bar" },
        h("div", { class: "progress" }, state, figures),
        actions(button(this.paused ? "Resume" : "Pause", () => this.#togglePause())),
      ),
      problems.some(Boolean) && padded(problems),
    ];
  }
}

export const watch = new Watch();
onCallerChange(() => watch.reset("#"));
