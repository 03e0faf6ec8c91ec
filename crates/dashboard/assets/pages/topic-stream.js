// Finds a stream that has the selected topic, reads the chosen period from it, and says where the history comes from.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { ago, count, now, plural, recentTime } from "../format.js";
import { currentRoute, href, rememberParams } from "../route.js";
import { NewestMessage, StreamHistory } from "../stream-history.js";
import { throttle } from "../throttle.js";
import { segments } from "../widgets/form.js";
import { actions } from "../widgets/layout.js";
import { notice } from "../widgets/status.js";
import { keepHistoryButton } from "./stream-setup.js";
import { topicExport } from "./topic-export.js";
import { liveView, storedView } from "./topic-history.js";
import { covers } from "./topic-search.js";
import { watch } from "./topic-watch.js";

/** @import { LiveMessage } from "../live-topics.js" */
/** @import { View } from "./topic-history.js" */
/** @import { Period } from "./topic-period.js" */

/** How much of the time before the last message is shown when the user asks for it. */
const LEAD_UP_MS = 3_600_000;
/** Drawing more often would slow down a long read. */
const PROGRESS_INTERVAL_MS = 2000;

/** @param {Api.ConnectorRow | undefined} row */
const oldestOf = (row) => row?.stream?.usage.oldest_ms;

/**
 * @param {string} topic
 * @param {Period} period
 * @param {AbortSignal} signal
 * @param {object} handlers
 * @param {() => void} handlers.changed
 * @param {() => unknown} handlers.reload Refreshes the page.
 */
export function topicStream(topic, period, signal, { changed, reload }) {
  const [controls, status] = [h("div"), h("div")];
  const element = h("div", { class: "card-footer period", hidden: true }, controls, period.form, status);
  const progressed = throttle(changed, signal);
  const exporter = topicExport(signal, progressed);
  /** The stream that the user or a link has chosen. It can have the topic from before a change of its filters. */
  let requested = currentRoute().params.get("stream");
  /** @type {Api.ConnectorRow[]} The one that reaches back furthest comes first. */
  let streams = [];
  /** @type {Set<string>} The streams that turned out to have no message of the topic. */
  const exhausted = new Set();
  /** @type {Api.ConnectorRow | undefined} */
  let stream;
  /** @type {StreamHistory | null} */
  let history = null;
  /** @type {NewestMessage | null} It is used when the period does not show the newest message. */
  let newest = null;
  /** @type {LiveMessage | undefined} */
  let latest;
  let [leaveStream, leavePeriod] = [new AbortController(), new AbortController()];
  /** @type {unknown} The live message that last caused a read. */
  let announced;
  let nextProgressAt = 0;
  const follow = throttle(update, signal);

  const endsNow = () => typeof history?.period === "number";
  const needsNewest = () => !endsNow() || (history?.isComplete && history.newest.length === 0);

  function update() {
    history?.update(now());
    if (needsNewest()) newest?.update();
  }

  /** @param {Api.ConnectorRow | undefined} chosen */
  function open(chosen) {
    leaveStream.abort();
    leaveStream = new AbortController();
    stream = chosen;
    latest = undefined;
    const stop = AbortSignal.any([signal, leaveStream.signal]);
    newest = chosen ? new NewestMessage({ stream: chosen.name, topic, signal: stop, changed: foundNewest }) : null;
    readPeriod();
  }

  function readPeriod() {
    leavePeriod.abort();
    leavePeriod = new AbortController();
    const [value, stop] = [period.value(), AbortSignal.any([signal, leavePeriod.signal])];
    const source = stream && { stream: stream.name, topic, signal: stop, changed: readSome };
    history = source && value !== null ? new StreamHistory(source, value) : null;
    update();
  }

  function readSome() {
    if (!history?.isComplete) {
      if (performance.now() < nextProgressAt && !history?.error) return;
      nextProgressAt = performance.now() + PROGRESS_INTERVAL_MS;
      return progressed();
    }
    if (endsNow()) latest = history.newest.at(-1) ?? latest;
    if (needsNewest() && newest?.message === undefined) newest?.update();
    changed();
  }

  function foundNewest() {
    const found = newest?.message;
    if (found && found.id !== latest?.id && found.atMs >= (latest?.atMs ?? 0)) latest = found;
    if (stream && found === null && !latest && stream.name !== requested) {
      exhausted.add(stream.name);
      const other = streams.find(({ name }) => !exhausted.has(name));
      if (other) open(other);
    }
    changed();
  }

  /** @param {string} name */
  function choose(name) {
    requested = name;
    rememberParams({ stream: name });
    open(streams.find((row) => row.name === name));
    changed();
  }

  /** Returns the newest stored message, unless the stream has removed it since. */
  const latestStored = () => (latest && latest.atMs >= (oldestOf(stream) ?? 0) ? latest : undefined);

  /** @param {View} view */
  function describeLive({ total }) {
    const { count: seen = 0, messages = [] } = watch.live.topics.get(topic) ?? {};
    const dropped = seen > messages.length && `, of which the page keeps the latest ${count(messages.length)}`;
    return ["Only messages seen live", dropped, period.span() && `, with ${count(total)} in this period`];
  }

  /** @param {HTMLElement} link */
  function describeSilence(link) {
    const [last, oldestMs] = [latestStored(), oldestOf(stream)];
    const reach = oldestMs ? `, which begins ${ago(oldestMs)}.` : ".";
    const start = ["No message in this period in the stream ", link, reach];
    if (!last) return start;
    const onclick = () => period.zoom({ fromMs: last.atMs - LEAD_UP_MS, untilMs: last.atMs + LEAD_UP_MS / 10 });
    const opener = h("button", { type: "button", class: "link", onclick }, recentTime(last.atMs));
    return [start, " The latest is from ", opener, "."];
  }

  /**
   * @param {string} name
   * @param {View} view
   */
  function describe(name, view) {
    const { total, intervals } = view;
    const link = h("a", { href: href("connector", { name, topic, from: period.label() }) }, name);
    if (!history) return [describeLive(view), ". Earlier ones are in the stream ", link, "."];
    if (isUnreadable()) return [describeLive(view), ", until the stream ", link, " can be read."];
    const lastMs = intervals.at(-1)?.lastMs ?? 0;
    const reached = total > 0 && ` ${plural(total, "message")} up to ${recentTime(lastMs)}.`;
    if (!history.isComplete) return ["Searching the stream ", link, "…", reached];
    if (total === 0) return describeSilence(link);
    const first = recentTime(intervals[0].firstMs);
    const when = endsNow() ? ` since ${first} from` : ` from ${first} to ${recentTime(lastMs)} in`;
    return [plural(total, "message"), when, " the stream ", link, "."];
  }

  const isUnreadable = () => Boolean(history?.error) && !history?.isComplete && history?.newest.length === 0;

  /** @param {View} view */
  function problems({ isLoading, intervals, shown }) {
    const error = history?.error || (needsNewest() && newest?.error);
    const reachedMs = intervals.at(-1)?.lastMs;
    const share = reachedMs && (reachedMs - shown.fromMs) / (shown.untilMs - shown.fromMs);
    const wasTrimmed = (history?.readings.intervals[0]?.lastMs ?? Infinity) < (oldestOf(stream) ?? 0);
    const missing = history?.missing.text || (wasTrimmed && "The stream has removed its oldest messages meanwhile.");
    return [
      isLoading && !error && h("progress", { "aria-label": "Search of the stream", value: share }),
      error && notice("bad", "The stream cannot be read.", [error]),
      missing && notice("info", "The history may be incomplete.", [missing]),
    ];
  }

  async function refresh() {
    /** @type {Api.PageConnectorRow} */
    const { items } = await get("connectors");
    if (signal.aborted) return;
    const reach = (/** @type {Api.ConnectorRow} */ row) => oldestOf(row) ?? Number.MAX_VALUE;
    streams = items
      .filter((row) => row.definition.type === "stream" && !/[+#]/.test(topic))
      .filter((row) => covers(row, topic) || row.name === requested)
      .sort((a, b) => reach(a) - reach(b));
    const current = streams.find(({ name }) => name === (stream?.name ?? requested)) ?? streams[0];
    const wasPurged = current?.stream?.usage.messages === 0 && (latest || history?.newest.length);
    element.hidden = false;
    if (current?.name !== stream?.name || wasPurged) open(current);
    else if (!watch.paused || !history?.isComplete) update();
    stream = current;
    changed();
  }

  return {
    element,
    readPeriod,
    latest: latestStored,
    isSearching: () =>
      element.hidden ||
      (history !== null && !history.isComplete && !history.error) ||
      Boolean(newest && needsNewest() && newest.message === undefined && !newest.error),
    /** Returns the messages of the period. */
    view: () =>
      history && !isUnreadable()
        ? storedView(history, oldestOf(stream), !watch.paused || !endsNow())
        : liveView(watch.live.topics.get(topic)?.messages ?? [], period.span()),
    /** @param {View} view */
    draw(view) {
      const live = watch.live.latest(topic);
      if (live !== announced && history?.isComplete && !history.isBusy) follow();
      announced = live;
      const isKept = streams.some((row) => covers(row, topic));
      const canBeKept = !isKept && !topic.startsWith("$SYS/") && !/[+#]/.test(topic);
      const names = streams.map(({ name }) => name);
      render(
        controls,
        stream && period.buttons(view.shown),
        stream && names.length > 1 && segments("Stream", names, stream.name, choose),
      );
      const unkept = canBeKept && " No stream keeps new messages of this topic.";
      render(
        status,
        h("p", {}, stream ? describe(stream.name, view) : [describeLive(view), "."], unkept),
        actions(exporter.button(view, isUnreadable() ? null : history), canBeKept && keepHistoryButton(topic, reload)),
        problems(view),
        exporter.status(),
      );
    },
    refresh,
  };
}
