// The page of one connector: its counters, workers, problems and definition, or the contents of a stream.

import { find } from "../api.js";
import { h, render } from "../dom.js";
import { UNKNOWN, age, ago, count, dateTime, decimal, sum, words } from "../format.js";
import { href } from "../route.js";
import { card, clientLink, code, empty, figures, heading, muted, padded, stack } from "../widgets/layout.js";
import { payloadView } from "../widgets/payload.js";
import { notice } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { connectorActions } from "./connector-actions.js";
import { deadLetterCard } from "./connector-dead-letters.js";
import { formatSettings, parseConnector } from "./connector-fields.js";
import { readerCard } from "./connector-readers.js";
import { hideSecrets } from "./connector-secrets.js";
import { pathOf, rateMeter, skippedTotal, stateBadge } from "./connector-state.js";
import { messageCard, streamSummary } from "./connector-stream.js";

/** The share of its limit from which a queue raises an alarm. */
const NEAR_LIMIT = 0.8;
/** An older browser shows a large number in a definition rounded, and refuses to edit it. */
const parse = "rawJSON" in JSON ? parseConnector : JSON.parse;

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function connectorPage(context) {
  const { params, refresh } = context;
  const name = params.get("name") ?? "";
  const [content, measure] = [stack(heading(name), h("p", { class: "loading" }, "Loading…")), rateMeter()];
  // The list of messages has a form, which `render` must not replace.
  const [messages, below] = [messageCard(name, context), stack()];
  messages.element.hidden = below.hidden = true;
  /** @type {boolean | undefined} Whether the stream was empty at the last refresh. */
  let wasEmpty;
  const trimmed = () => refresh().then(messages.reload);
  const back = h("a", { class: "back", href: href("connectors") }, "← All connectors");
  return {
    element: stack(back, content, messages.element, below),
    async refresh() {
      /** @type {Api.ConnectorRow | null} */
      const connector = /^[\w-]+$/.test(name) ? await find(pathOf(name), {}, parse) : null;
      if (context.signal.aborted) return;
      messages.element.hidden = below.hidden = !connector?.stream;
      if (!connector) {
        render(content, heading(name || "Connector"), card({}, empty("search", "There is no such connector")));
        return;
      }
      const subtitle = [stateBadge(connector), ` ${connector.type} · changed ${ago(connector.changed_ms)}`];
      const title = heading(name, subtitle, connectorActions(connector, refresh, trimmed));
      if (connector.stream) {
        render(content, title, streamSummary(connector, connector.stream), readerCard(connector));
        render(below, errorCard(connector), definitionCard(connector));
        const isEmpty = connector.stream.usage.messages === 0;
        if (isEmpty !== wasEmpty) messages.reload();
        wasEmpty = isEmpty;
        return;
      }
      render(
        content,
        title,
        explanation(connector),
        counters(connector, measure(connector)),
        missingFiles(connector),
        workerCard(connector),
        await deadLetterCard(connector, refresh),
        errorCard(connector),
        skippedCard(connector),
        definitionCard(connector),
      );
    },
  };
}

/** @param {Api.ConnectorRow} connector */
function explanation({ state, paused_reason: reason, workers }) {
  if (state === "paused") return notice("info", "It queues messages and delivers none.", [`Reason: ${reason}`]);
  if (state === "unplaced") {
    return notice("bad", "No node can run it.", "It needs a node that is up, is not draining and has all its files.");
  }
  const error = workers.find((worker) => worker.state === state)?.recent_errors[0]?.message;
  if (state === "failing") return notice("bad", "It keeps retrying, but probably needs a correction.", [error]);
  return state === "retrying" && notice("warn", "It is retrying, and keeps the messages in its queue.", [error]);
}

/**
 * @param {Api.ConnectorRow} connector
 * @param {import("./connector-state.js").Rates} rates
 */
function counters(connector, rates) {
  const { workers } = connector;
  const total = (/** @type {"delivered" | "received" | "filtered"} */ name) =>
    count(sum(workers.map((worker) => worker[name])));
  const usage = Math.max(0, ...workers.map((worker) => worker.queue_usage));
  const reasons = new Set(workers.flatMap((worker) => Object.keys(worker.skipped).map(words)));
  return figures([
    {
      label: "Lag",
      value: count(connector.lag_messages),
      note: workers.length > 0 ? `The queue is ${Math.floor(usage * 100)}% full` : "Queued messages",
      alert: usage >= NEAR_LIMIT,
    },
    { label: "Delivers", value: decimal(rates.delivered), unit: "/s", note: `${total("delivered")} in total` },
    { label: "Receives", value: decimal(rates.received), unit: "/s", note: `${total("received")} in total` },
    { label: "Filtered", value: total("filtered"), note: "By conditions or as loops" },
    {
      label: "Skipped",
      value: count(skippedTotal(connector)),
      note: [...reasons].join(", ") || "Could not be delivered",
      alert: skippedTotal(connector) > 0,
    },
    ...(connector.not_queued
      ? [{ label: "Dropped", value: count(connector.not_queued), note: "With QoS 0, before the queue", alert: true }]
      : []),
  ]);
}

/** @param {Api.ConnectorRow} connector */
const missingFiles = ({ missing_files: files }) =>
  files.length > 0 &&
  card(
    { key: "files", title: "Missing files", hint: "The connector does not run on these nodes" },
    table("Missing files", files, [
      ["Node", ({ node }) => node.name],
      ["Problem", ({ problem }) => problem, "text"],
    ]),
  );

/** @param {Api.ConnectorRow} connector */
const workerCard = ({ workers }) =>
  workers.length > 0 &&
  card(
    { key: "workers", title: "Workers", hint: "Their counters start at zero when they move to another node" },
    table("Workers", workers, [
      ["Session", (worker) => clientLink(worker.client_id), "literal"],
      ["State", (worker) => [stateBadge(worker), muted(` ${age(worker.since_ms)}`)]],
      ["Node", ({ node }) => node.name],
      ["Remote system", ({ remote }) => (remote ? code(remote) : muted(UNKNOWN)), "literal"],
      ["Lag", (worker) => count(worker.lag_messages), "number"],
      ["Delivered", (worker) => count(worker.delivered), "number"],
      ["Unconfirmed", (worker) => count(worker.unconfirmed), "number"],
      ["Dropped", ({ dropped }) => (dropped === null ? muted(UNKNOWN) : count(dropped)), "number"],
    ]),
  );

/**
 * Merges a list that each worker has, newest first.
 * @template {{ at_ms: number }} T
 * @param {Api.ConnectorWorker[]} workers
 * @param {(worker: Api.ConnectorWorker) => T[]} list
 */
const newestFirst = (workers, list) =>
  workers
    .flatMap((worker) => list(worker).map((item) => ({ ...item, node: worker.node.name })))
    .sort((a, b) => b.at_ms - a.at_ms);

/** @param {Api.ConnectorRow} connector */
function errorCard({ workers }) {
  const errors = newestFirst(workers, (worker) => worker.recent_errors);
  return (
    errors.length > 0 &&
    card(
      { key: "errors", bounded: true, title: "Recent errors" },
      table("Recent errors", errors, [
        ["Time", (error) => muted(dateTime(error.at_ms))],
        ["Error", ({ message }) => message, "text"],
        ["Node", ({ node }) => node],
      ]),
    )
  );
}

/** @param {Api.ConnectorRow} connector */
function skippedCard({ workers }) {
  const messages = newestFirst(workers, (worker) => worker.recent_skipped);
  return (
    messages.length > 0 &&
    card(
      { key: "skipped", bounded: true, title: "Skipped messages", hint: "The last 10 of each worker" },
      table("Skipped messages", messages, [
        ["Time", (message) => muted(dateTime(message.at_ms))],
        ["Topic", ({ topic }) => code(topic), "literal"],
        ["Reason", ({ reason }) => words(reason)],
        ["Details", ({ detail }) => detail, "text"],
      ]),
    )
  );
}

/** @param {Api.ConnectorRow} connector */
function definitionCard({ name, type, definition }) {
  const text = formatSettings(Object.entries(hideSecrets({ name, type, ...definition })));
  return card(
    { key: "definition", title: "Definition" },
    padded(payloadView({ text, base64: null, truncated: false }, "Text", "Settings")),
  );
}
