// The page of one client. It also works for a client ID without a session, because that is when its history matters.

import { find, get } from "../api.js";
import { h, render } from "../dom.js";
import { age, bytes, count, dateTime, decimal, duration, expiry, plural, roleLimits, sum, words } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { button } from "../widgets/form.js";
import {
  card,
  chips,
  clientLink,
  code,
  columns,
  empty,
  facts,
  figures,
  heading,
  muted,
  padded,
  region,
  stack,
} from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { payloadPreview } from "../widgets/payload.js";
import { badge } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { latestTraceQuery, traceView } from "../widgets/trace-view.js";
import { clientActions, removeSubscriptionButton } from "./client-actions.js";
import { whyCard } from "./client-why.js";
import { PROTOCOLS, connectionState } from "./clients.js";
import { readingCard, streamsReadBy } from "./connector-readers.js";
import { connectorOf, pathOf, stateBadge } from "./connector-state.js";
import { streamSummary } from "./connector-stream.js";

const QUEUE_PAGE_SIZE = 10;
const MAX_SHOWN_EVENTS = 200;
const NEVER_EXPIRES = 0xffff_ffff;

/** @type {Record<string, import("../widgets/status.js").Tone>} */
const EVENT_TONES = { connected: "ok", rejected: "bad", denied: "bad", dropped: "warn", taken_over: "warn" };

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function clientPage({ params, signal, refresh }) {
  // The ID is a query parameter, because browsers would remove an ID such as `..` from a path.
  const id = params.get("id") ?? "";
  const [top, details, events] = [h("div", { class: "stack" }, heading(id)), h("div"), region()];
  const queue = pagedList({
    noun: "message",
    read: async (after) =>
      (await find("clients/-/queue", { id, payload: true, limit: QUEUE_PAGE_SIZE, after })) ?? {
        items: [],
        next: null,
      },
    view: queueTable,
    whenEmpty: () => empty("ok", "No messages are waiting"),
  });
  const queueCard = card(
    { title: "Queue", hint: "Messages that the client has not received or acknowledged, oldest first" },
    queue.element,
  );
  const traced = latestTraceQuery();
  const resume = traced?.client === id && !traced.topic && !traced.address && !traced.published_only;
  const trace = traceView({ signal, placeholder: null, resume });

  async function refreshClient() {
    /** @type {Api.ClientDetail | null} */
    const client = await find("clients/-", { id });
    const name = client && connectorOf(id);
    const [owner, ...read] = await Promise.all([
      name ? find(pathOf(name)) : undefined,
      ...(client ? streamsReadBy(client) : []).map((stream) => find(pathOf(stream))),
    ]);
    const tools = clientActions(id, client, refresh);
    if (owner?.stream) {
      const description = [stateBadge(owner), " This session holds the history of a stream, and has no client."];
      render(top, heading(id, description, tools), streamSummary(owner, owner.stream));
      queueCard.hidden = details.hidden = true;
      return;
    }
    const streams = read.filter(Boolean);
    render(
      top,
      heading(id, subtitle(client, owner), tools),
      client && counters(client),
      streams.length > 0 && readingCard(id, streams),
    );
    render(details, client && columns(sessionCard(client), subscriptionCard(client, refresh)));
    details.hidden = !client;
    // What a reader has yet to get is in its stream, so an empty queue would wrongly say that nothing is waiting.
    queueCard.hidden = !client || (streams.length > 0 && client.queued_messages === 0);
    if (!queueCard.hidden) await queue.refresh();
  }

  async function refreshEvents() {
    /** @type {Api.PageClientEvent} */
    const { items } = await get("clients/-/events", { id });
    render(
      events,
      eventTable(
        items
          .toSorted((a, b) => a.at_ms - b.at_ms)
          .reverse()
          .slice(0, MAX_SHOWN_EVENTS),
      ),
    );
  }

  return {
    element: stack(
      h("a", { class: "back", href: href("clients") }, "← All clients"),
      top,
      whyCard(id, params.get("topic")),
      details,
      queueCard,
      card(
        {
          bounded: true,
          title: "Events",
          hint: "Connections, denials and drops that the nodes remember, newest first",
        },
        events,
      ),
      card(
        {
          title: "Trace",
          hint: "Follow every message from and to this client for 5 minutes",
          tools: button("Start trace", () => trace.start({ client: id }), { symbol: "trace" }),
        },
        trace.element,
      ),
    ),
    refresh: () => Promise.all([refreshClient(), refreshEvents()]),
  };
}

/**
 * @param {Api.ClientDetail | null} client
 * @param {Api.ConnectorRow} [owner] The connector that the session belongs to.
 */
function subtitle(client, owner) {
  if (!client) return [badge("idle", "No session"), " This client is not connected and has no persistent session."];
  const parts = [
    !owner && client.since_ms !== null && `for ${age(client.since_ms)}`,
    client.node && `${client.connected ? "on" : "last on"} ${client.node.name}`,
    (!owner && client.connection?.version) || PROTOCOLS[client.protocol],
  ];
  return [connectionState({ ...client, owner }), " ", parts.filter(Boolean).join(" · ")];
}

/** @param {Api.ClientDetail} client */
function counters({ connection, queued_messages: queued, queued_bytes: size, queue_limit_messages: limit }) {
  const waiting = {
    label: "Queued",
    value: count(queued),
    note: [bytes(size), limit !== null && ` · limit ${count(limit)}`],
  };
  if (!connection) return figures([waiting]);
  const windowSize = connection.in_flight_limit;
  const windowIsFull = windowSize > 0 && connection.in_flight >= windowSize;
  return figures([
    {
      label: "Publishes",
      value: decimal(connection.in_per_s),
      unit: "/s",
      note: `${count(connection.messages_in)} in total`,
    },
    {
      label: "Receives",
      value: decimal(connection.out_per_s),
      unit: "/s",
      note: connection.write_blocked ? "It is not reading its socket" : `${count(connection.messages_out)} in total`,
      alert: connection.write_blocked,
    },
    waiting,
    {
      label: "In flight",
      value: count(connection.in_flight),
      note: windowIsFull ? "The window is full" : ["Unacknowledged", windowSize > 0 && ` · limit ${count(windowSize)}`],
      alert: windowIsFull,
    },
    {
      label: "Dropped",
      value: count(sum(connection.drops.map((drops) => drops.count))),
      note:
        connection.drops.map((drops) => `${words(drops.reason)}: ${count(drops.count)}`).join(", ") ||
        "On this connection",
      alert: connection.drops.length > 0,
    },
  ]);
}

/** @param {Api.ClientDetail} client */
function sessionCard(client) {
  // A connector has no network connection, and its session lasts as long as it does.
  const connection = client.protocol === "connector" ? null : client.connection;
  const { persistent } = client;
  const lifetime = (/** @type {number} */ seconds) =>
    seconds === NEVER_EXPIRES ? "Never" : `${duration(seconds * 1000)} after disconnecting`;
  return card(
    { title: "Session" },
    padded(
      facts([
        ["Type", persistent ? "Persistent" : "Clean"],
        [
          "Expires",
          persistent &&
            (connection ? lifetime(connection.session_expiry_s) : !client.connected && expiry(client.expires_ms)),
        ],
        ["User", connection && (connection.user === null ? "Anonymous" : code(connection.user))],
        ["Mount point", client.mount_point && code(client.mount_point)],
        ["Address", connection?.address && code(connection.address)],
        ["Transport", connection?.transport],
        ["Keep alive", connection && (connection.keep_alive_s ? `${connection.keep_alive_s} s` : "None")],
        ["Socket ID", connection?.socket && connection.socket.id !== client.id && code(connection.socket.id)],
        ["Namespace", connection?.socket && code(connection.socket.namespace)],
        ["Will topic", client.will_topic !== null && code(client.will_topic)],
        ["Shard", `${client.shard}`],
        ...roleLimits(connection?.limits),
      ]),
    ),
  );
}

/**
 * @param {Api.ClientDetail} client
 * @param {() => unknown} removed
 */
function subscriptionCard({ protocol, connection, subscriptions, subscription_count: total }, removed) {
  if (connection?.socket) {
    const { rooms } = connection.socket;
    return card(
      { title: "Rooms" },
      rooms.length > 0 ? padded(chips(rooms)) : empty("topics", "This socket has joined no room"),
    );
  }
  /** @param {Api.Subscription} subscription */
  const options = ({ no_local: noLocal, retain_as_published: asPublished, identifier }) =>
    [noLocal && "No Local", asPublished && "Retain As Published", identifier && `ID ${identifier}`]
      .filter(Boolean)
      .join(", ");
  const canRemove = protocol === "mqtt" && can("operate");
  return card(
    { bounded: true, title: "Subscriptions" },
    subscriptions.length === 0
      ? empty("topics", total === null ? "The subscriptions are unknown" : "No subscriptions")
      : table(
          "Subscriptions",
          subscriptions,
          [
            ["Filter", ({ filter }) => code(filter), "literal"],
            subscriptions.some(options) && ["Options", options, "text"],
            ["QoS", ({ qos }) => `${qos}`, "number"],
            canRemove && ["Actions", (row) => removeSubscriptionButton(row, removed), "tools"],
          ],
          ({ filter }) => filter,
        ),
    (total ?? 0) > subscriptions.length &&
      h(
        "div",
        { class: "card-footer" },
        `The first ${count(subscriptions.length)} of ${plural(total ?? 0, "subscription")}`,
      ),
  );
}

/** @param {Api.QueuedMessage[]} messages */
function queueTable(messages) {
  return table(
    "Queue",
    messages,
    [
      ["Position", (message) => [count(message.position), !message.persistent && muted(" in memory")]],
      ["Topic", (message) => code(message.topic), "literal"],
      ["Payload", (message) => payloadPreview(message.payload)],
      ["Publisher", (message) => clientLink(message.publisher), "literal"],
      ["QoS", (message) => `${message.qos}`, "number"],
      ["Size", (message) => bytes(message.size), "number"],
      ["Age", (message) => age(message.received_ms), "number"],
    ],
    (message) => `${message.persistent} ${message.position}`,
  );
}

/** @param {Api.ClientEvent[]} events */
function eventTable(events) {
  if (events.length === 0) return empty("clients", "No events", "A node forgets its events when it restarts.");
  return table(
    "Events",
    events,
    [
      ["Time", (event) => muted(dateTime(event.at_ms))],
      ["Event", (event) => badge(EVENT_TONES[event.kind] ?? "idle", words(event.kind))],
      ["Node", (event) => event.node],
      ["Details", (event) => [event.detail, event.topic !== null && [" ", code(event.topic)]], "text"],
    ],
    (event) => `${event.at_ms} ${event.node} ${event.kind}`,
  );
}
