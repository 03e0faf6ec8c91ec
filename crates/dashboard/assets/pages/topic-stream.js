// Finds a stream that covers the selected topic, offers a choice of period, and says where the history comes from.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { ago, plural, recentTime } from "../format.js";
import { currentRoute, href, rememberParams } from "../route.js";
import { PERIODS, StreamHistory } from "../stream-history.js";
import { throttle } from "../throttle.js";
import { segments } from "../widgets/form.js";
import { code } from "../widgets/layout.js";
import { notice } from "../widgets/status.js";
import { filtersOf } from "./connector-state.js";
import { matchesFilter } from "./topic-search.js";
import { watch } from "./topic-watch.js";

/** @typedef {keyof typeof PERIODS | "Live"} Period */

const CHOICES = /** @type {Period[]} */ (["Live", ...Object.keys(PERIODS)]);

/**
 * A filter that starts with a wildcard does not match a topic that starts with `$`.
 * @param {Api.ConnectorRow} connector
 * @param {string} topic
 */
const covers = (connector, topic) =>
  filtersOf(connector).some((filter) => matchesFilter(filter, topic) && !(topic[0] === "$" && /^[+#]/.test(filter)));

/**
 * @param {string} topic
 * @param {AbortSignal} signal
 * @param {() => void} changed
 * @param {() => void} periodChosen
 */
export function topicStream(topic, signal, changed, periodChosen) {
  const element = h("div", { class: "card-footer period", hidden: true });
  const { params } = currentRoute();
  let period = CHOICES.find((choice) => choice === params.get("period")) ?? "1 h";
  /** @type {Api.ConnectorRow | undefined} */
  let stream;
  /** @type {StreamHistory | null} */
  let history = null;
  /** @type {StreamHistory["messages"]} The previous period stays on the screen during a search. */
  let previous = null;
  let leavePeriod = new AbortController();
  /** @type {unknown} The live message that last caused a read. */
  let announced;
  const follow = throttle(() => history?.update(), signal);

  function start() {
    leavePeriod.abort();
    leavePeriod = new AbortController();
    previous = history && (history.messages ?? previous);
    history = null;
    if (!stream || period === "Live") return;
    const stop = AbortSignal.any([signal, leavePeriod.signal]);
    history = new StreamHistory({ stream: stream.name, topic, seconds: PERIODS[period], signal: stop, changed });
    history.update();
  }

  /** @param {Period} choice */
  function choose(choice) {
    period = choice;
    rememberParams({ period });
    start();
    periodChosen();
  }

  /** @param {Api.ConnectorRow} connector */
  function describe({ name, stream: status }) {
    const from = period === "Live" ? null : period;
    const link = h("a", { href: href("connector", { name, topic, from }) }, name);
    if (!history) return ["Only messages seen live. Earlier ones are in the stream ", link, "."];
    const { messages, reachedMs, error } = history;
    if (!messages && error) return ["Only messages seen live, until the stream ", link, " can be read."];
    if (!messages) return ["Searching the stream ", link, "…", reachedMs > 0 && ` Reached ${recentTime(reachedMs)}.`];
    const [first] = [...messages.sample, ...messages.newest];
    const oldest = status?.usage.oldest_ms;
    if (!first)
      return ["No message in this period in the stream ", link, oldest ? `, which begins ${ago(oldest)}.` : "."];
    const isSample = messages.sample.length > 0;
    return [
      isSample ? h("strong", {}, "A sample") : plural(messages.newest.length, "message"),
      ` since ${recentTime(first.atMs)} from the stream `,
      link,
      isSample ? ". The plot can miss peaks." : ".",
    ];
  }

  return {
    element,
    /** Returns the stored messages, or `null` if the live ones are shown. */
    messages: () => history && (history.messages ?? (history.error ? null : previous)),
    isSearching: () => element.hidden || (history !== null && !history.messages && !history.error),
    draw() {
      const live = watch.live.latest(topic);
      if (live !== announced && history?.messages && !history.isBusy) follow();
      announced = live;
      if (!stream) {
        const command = code("zwerm ctl connector add-stream NAME FILTER");
        const hint = h("p", {}, "To see earlier messages here, keep this topic in a stream: ", command);
        return render(element, !topic.startsWith("$SYS/") && hint);
      }
      render(
        element,
        segments("Period", CHOICES, period, choose),
        h("p", {}, describe(stream)),
        history?.error && notice("bad", "The stream cannot be read.", [history.error]),
        history?.gap && notice("info", "The history may be incomplete.", [history.gap]),
      );
    },
    async refresh() {
      /** @type {Api.PageConnectorRow} */
      const { items } = await get("connectors");
      if (signal.aborted) return;
      const oldestMs = (/** @type {Api.ConnectorRow} */ row) => row.stream?.usage.oldest_ms ?? Number.MAX_VALUE;
      const covering = items.filter((row) => row.stream && !/[+#]/.test(topic) && covers(row, topic));
      covering.sort((a, b) => oldestMs(a) - oldestMs(b));
      const before = stream?.name;
      stream = covering.find(({ name }) => name === (before ?? params.get("stream"))) ?? covering[0];
      element.hidden = false;
      if (stream?.name !== before) start();
      else if (!watch.paused || !history?.messages) history?.update();
      changed();
    },
  };
}
