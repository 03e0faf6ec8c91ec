// The selected topic: its value, a plot, its history, its retained message and its subscribers.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { ago, bytes, count, dayPrefix, now, plural, preciseTime } from "../format.js";
import { later, supersedes } from "../live-topics.js";
import { href } from "../route.js";
import { MAX_NEWEST } from "../stream-history.js";
import { button, segments } from "../widgets/form.js";
import { actions, card, clientLink, code, empty, muted, padded, publisherLink, stack } from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { changesView, formatsOf, payloadPreview, payloadView } from "../widgets/payload.js";
import { badge } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { numbersOf } from "./topic-history.js";
import { payloadActions, readRetained, retainedCard } from "./topic-message.js";
import { topicPeriod } from "./topic-period.js";
import { topicPlot } from "./topic-plot.js";
import { topicStream } from "./topic-stream.js";
import { watch } from "./topic-watch.js";

/** @import { LiveMessage } from "../live-topics.js" */
/** @import { Format } from "../widgets/payload.js" */
/** @import { Message } from "./topic-message.js" */

/** @param {LiveMessage} message */
const expiryBadge = ({ expiresMs }) => expiresMs != null && expiresMs <= now() && badge("idle", "Expired");

/**
 * @param {string} topic
 * @param {AbortSignal} signal Aborted when the topic is no longer shown.
 * @param {object} handlers
 * @param {(filter: string) => void} handlers.watchOnly
 * @param {() => unknown} handlers.reload Refreshes the page after a change.
 * @param {(message: LiveMessage | undefined) => void} handlers.foundStored Receives the newest message in a stream.
 */
export function topicDetail(topic, signal, { watchOnly, reload, foundStored }) {
  const [choices, content, origin] = [actions(), h("div"), h("div", { class: "origin" })];
  const [value, records] = [padded(choices, content, origin), stack()];
  const period = topicPeriod(() => {
    pinned = null;
    stored.readPeriod();
    draw();
  });
  const plot = topicPlot(period, signal, draw);
  const stored = topicStream(topic, period, signal, { changed: draw, reload });
  const subscribers = subscriberList(topic);
  /** @type {Api.RetainedMessage | null | undefined} It is undefined until it is read. */
  let retained;
  /** @type {{ message: Message, history: LiveMessage[] } | null} Held while the user reads. */
  let pinned = null;
  /** @type {Format | "Changes" | null} */
  let preferred = null;
  /** @type {{ message: Message, format: string } | null} A long payload is too expensive to draw again. */
  let drawn = null;

  let view = stored.view();
  const history = () => pinned?.history ?? view.messages;

  /** @param {Message | null} message */
  function pin(message) {
    pinned = message && { message, history: [...history()] };
    draw();
    value.scrollIntoView({ block: "nearest" });
  }

  /** @param {Message} message */
  function drawValue(message) {
    const { payload, publisher, qos, size } = message;
    const isLive = "atMs" in message;
    const previous = isLive ? history()[history().findIndex(({ key }) => key === message.key) - 1] : undefined;
    /** @type {(Format | "Changes")[]} */
    const formats = previous ? [...formatsOf(payload), "Changes"] : formatsOf(payload);
    const format = formats.find((candidate) => candidate === preferred) ?? formats[0];
    const choose = (/** @type {typeof format} */ choice) => {
      preferred = choice;
      draw();
    };
    const when = isLive ? `Published ${ago(message.atMs)}` : `Retained ${ago(message.received_ms)}`;
    render(
      choices,
      segments("Format", formats, format, choose),
      pinned && button("Follow the latest", () => pin(null)),
      payloadActions(message),
    );
    const source = isLive ? publisherLink(publisher, message.node) : clientLink(publisher);
    render(origin, muted(`${when} · QoS ${qos} · ${bytes(size)} ·`), source, isLive && expiryBadge(message));
    if (drawn?.message === message && drawn.format === format) return;
    drawn = { message, format };
    render(
      content,
      format === "Changes" ? previous && changesView(previous.payload, payload) : payloadView(payload, format),
    );
  }

  /** @param {string[]} plotted */
  function historyCard(plotted) {
    const rows = history().slice(-MAX_NEWEST).reverse();
    const amount = [view.total > rows.length && `The latest ${count(rows.length)} of `, plural(view.total, "message")];
    /** @type {(path: string) => import("../widgets/table.js").Column<LiveMessage>} */
    const fieldColumn = (path) => [path, (message) => `${numbersOf(message).get(path) ?? ""}`, "number"];
    const hint = pinned ? "Held while you read a message" : [amount, ", newest first"];
    /** @param {LiveMessage} message */
    const opener = (message) =>
      h(
        "button",
        {
          type: "button",
          class: "link",
          "aria-pressed": `${message === pinned?.message}`,
          onclick: () => pin(message),
        },
        dayPrefix(message.atMs) + preciseTime(message.atMs * 1000),
      );
    return card(
      { title: "History", hint, bounded: true, key: "history" },
      table(
        "History",
        rows,
        [
          ["Time", (message) => [opener(message), " ", expiryBadge(message)]],
          ...plotted.filter(Boolean).map(fieldColumn),
          ["Payload", (message) => payloadPreview(message.payload), "fill"],
          ["Size", (message) => bytes(message.size), "number"],
        ],
        (message) => `${message.key}`,
      ),
    );
  }

  function draw() {
    if (signal.aborted) return;
    view = stored.view();
    // The value is the newest that any source knows, whatever the period is.
    const latest = later(watch.live.latest(topic), stored.latest());
    foundStored(stored.latest());
    const shown = pinned?.message ?? (retained && supersedes(retained, latest) ? retained : latest);
    const isLoading = retained === undefined || stored.isSearching();
    const absent = isLoading ? "Loading…" : "No message was seen, retained or stored on this exact topic.";
    choices.hidden = content.hidden = !shown;
    if (shown) drawValue(shown);
    else render(origin, muted(absent));
    stored.draw(view);
    const plotted = plot.show(view);
    const hasHistory = history().length > 0;
    render(
      records,
      hasHistory && historyCard(plotted),
      retained && retainedCard(retained, () => pin(retained ?? null), reload),
    );
    records.hidden = !hasHistory && !retained;
  }

  async function refreshRetained() {
    retained = await readRetained(topic, retained ?? null);
    draw();
  }

  const tools = actions(
    button("Watch only this", () => watchOnly(`${topic}/#`)),
    h("a", { class: "button", href: href("trace", { topic: `${topic}/#` }) }, "Trace"),
  );
  return {
    element: stack(
      card({}, h("div", { class: "card-header topic-name" }, h("h2", {}, code(topic)), tools), value, stored.element),
      plot.element,
      records,
      card({ title: "Subscribers", bounded: true }, subscribers.element),
    ),
    draw,
    refresh: () => Promise.all([refreshRetained(), stored.refresh(), subscribers.refresh()]),
  };
}

/** @param {string} topic */
function subscriberList(topic) {
  return pagedList({
    noun: "subscription",
    read: (after) => get("subscriptions", { topic, after }),
    view: (/** @type {Api.Subscription[]} */ subscriptions) =>
      table(
        "Subscribers",
        subscriptions,
        [
          [
            "Client",
            ({ client_id: id }) => h("a", { class: "name", href: href("client", { id, topic }) }, id),
            "literal",
          ],
          ["Filter", ({ filter }) => code(filter), "literal"],
          ["Session", ({ persistent }) => (persistent ? "Persistent" : "Clean")],
          ["QoS", ({ qos }) => `${qos}`, "number"],
        ],
        ({ client_id: id, filter }) => JSON.stringify([id, filter]),
      ),
    whenEmpty: () => empty("clients", "No subscription matches this topic"),
  });
}
