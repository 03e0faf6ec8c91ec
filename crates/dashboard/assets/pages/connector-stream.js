// The parts of a connector's page that only a stream has: what it holds, and its messages.

import { messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { age, bytes, count, dateTime, duration, expiry, now, preciseDateTime, sum } from "../format.js";
import { href, rememberParams } from "../route.js";
import { PERIODS, fromStream, readPage, readPayload, startOf } from "../stream-history.js";
import { openDialog } from "../widgets/dialog.js";
import { button, field, form, input, row, segments, select } from "../widgets/form.js";
import { actions, card, chips, clientLink, code, empty, facts, figures, muted, padded } from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { formatsOf, payloadPreview, payloadView } from "../widgets/payload.js";
import { notice } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { toast } from "../widgets/toast.js";
import { exportMessages } from "./connector-export.js";
import { filtersOf, limitOf, readersOf } from "./connector-state.js";
import { payloadActions, propertyFacts } from "./topic-message.js";

const LISTED_PAYLOAD_BYTES = 256;
const OPENED_PAYLOAD_BYTES = 256 * 1024;
/** @type {[string, string][]} */
const ORDERS = [
  ["", "Oldest first"],
  ["newest", "Newest first"],
];

/**
 * @param {Api.ConnectorRow} connector
 * @param {Api.StreamStatus} stream
 */
export function streamSummary(connector, stream) {
  const { state, workers, paused_reason: reason, not_queued: notQueued } = connector;
  const { messages, bytes: size, oldest_ms: oldest } = stream.usage;
  const dropped = sum(workers.map((worker) => worker.dropped ?? 0));
  const lost = [
    { label: "Dropped", value: count(dropped), note: "Too large, or removed from a full disk", alert: dropped > 0 },
    { label: "Not stored", value: count(notQueued), note: "With QoS 0, under overload", alert: notQueued > 0 },
  ];
  // A stored reason from a restore can ask for secret files, which a stream does not have.
  const cause = reason?.replace(/^(restored from a backup); provide its secret files.*/, "$1");
  return [
    state === "paused" &&
      notice("info", "It still stores messages, and removes none because of their age.", [`Reason: ${cause}`]),
    ["unplaced", "failing", "retrying"].includes(state) &&
      notice("warn", "It cannot remove old messages at the moment.", [workers[0]?.recent_errors[0]?.message]),
    figures([
      { label: "Messages", value: count(messages), note: `Of at most ${count(stream.max_messages)}` },
      { label: "Size", value: bytes(size), note: `Of at most ${bytes(stream.max_bytes)}` },
      { label: "Oldest", value: age(oldest), note: `Kept for at most ${duration(stream.max_age_ms)}` },
      ...lost.filter(({ alert }) => alert),
    ]),
    card(
      { key: "stream" },
      padded(
        facts([
          ["Topics", chips(filtersOf(connector))],
          ["Limited by", limitOf(stream)],
          ["Reader roles", readersOf(connector)],
        ]),
      ),
    ),
  ];
}

/**
 * Links to the topic of a message, with the shortest period that contains the message.
 * @param {string} stream
 * @param {Api.StreamMessage} message
 */
function topicLink(stream, { topic, received_ms: received }) {
  const period = Object.entries(PERIODS).find(([, seconds]) => now() - received < seconds * 950)?.[0];
  return h("a", { class: "name", href: href("topics", { topic, stream, period }) }, topic);
}

/**
 * @param {string} stream
 * @param {Api.StreamMessage} listed
 */
async function openMessage(stream, listed) {
  const message = fromStream(stream, listed);
  const [choices, content] = [actions(), h("div")];
  /** @param {import("../widgets/payload.js").Format} format */
  function draw(format = formatsOf(message.payload)[0]) {
    render(choices, segments("Format", formatsOf(message.payload), format, draw), payloadActions(message));
    render(content, payloadView(message.payload, format));
  }
  draw();
  const about = facts([
    ["Topic", topicLink(stream, listed)],
    ["Stored", dateTime(message.atMs)],
    ["ID", code(message.id)],
    ["Publisher", clientLink(message.publisher)],
    ["User", listed.user],
    ["Size", bytes(message.size)],
    ["QoS", `${message.qos}${message.retain ? ", retained" : ""}`],
    ["Expires", listed.expires_ms != null && expiry(listed.expires_ms)],
    ...propertyFacts(listed.properties),
  ]);
  const body = h("div", { class: "stack message" }, about, choices, content);
  openDialog({ title: "Message", body, confirm: "Close", cancelable: false, submit() {} });
  if (!message.payload.truncated) return;
  message.payload = await readPayload(message, OPENED_PAYLOAD_BYTES);
  draw();
}

/**
 * Lists the messages on request only, because a search can read the whole stream.
 * @param {string} name
 * @param {import("../widgets/layout.js").Context} context
 */
export function messageCard(name, { params, signal }) {
  const periods = Object.entries(PERIODS);
  /** @type {[string, string][]} */
  const starts = periods.map(([label]) => [label, label === "All" ? "The oldest" : `${label} ago`]);
  const start = select("from", [...starts, ["time", "A time…"]], params.get("from") ?? "All");
  const moment = input("time", { type: "datetime-local", step: 1, required: true, value: params.get("time") });
  const [momentField, results] = [field("Time", moment), h("div")];
  let leaveSearch = new AbortController();
  const offerTime = () => (momentField.hidden = moment.disabled = start.value !== "time");
  start.addEventListener("change", offerTime);
  offerTime();

  /** @param {Api.StreamMessage} message */
  function opener(message) {
    const open = () => openMessage(name, message).catch((error) => toast(messageOf(error), "bad"));
    return h("button", { type: "button", class: "link", onclick: open }, preciseDateTime(message.received_ms));
  }

  function selection() {
    const seconds = periods.find(([label]) => label === start.value)?.[1];
    return { from: seconds ? startOf(seconds) : new Date(moment.value).toISOString(), topic: topic.value || null };
  }

  function exportSelection() {
    if (!controls.reportValidity()) return;
    const since = start.value === "time" ? dateTime(Date.parse(moment.value)) : start.selectedOptions[0].text;
    exportMessages(name, selection(), `${name} · ${topic.value || "All topics"} · From: ${since}`);
  }

  /** @param {import("../widgets/form.js").Values} values */
  function search({ topic, from, time, order }) {
    rememberParams({ topic, from, time, order });
    leaveSearch.abort();
    leaveSearch = new AbortController();
    const stop = AbortSignal.any([signal, leaveSearch.signal]);
    const query = { ...selection(), newest_first: order === "newest" || null };
    const gaps = h("div", { class: "padded", hidden: true });
    const list = pagedList({
      noun: "message",
      updates: false,
      async read(after) {
        const page = await readPage(name, { ...query, payload_bytes: LISTED_PAYLOAD_BYTES, after }, stop);
        for (const { message } of page.missing) gaps.append(notice("info", "The list may be incomplete.", [message]));
        gaps.hidden = !gaps.firstChild;
        return page;
      },
      view: (/** @type {Api.StreamMessage[]} */ messages) =>
        table(
          "Messages",
          messages,
          [
            ["Time", opener],
            ["Topic", (message) => topicLink(name, message), "literal"],
            ["Payload", ({ payload }) => payloadPreview(payload), "fill"],
            ["Size", ({ size }) => muted(bytes(size)), "number"],
          ],
          ({ id }) => id,
        ),
      whenEmpty: () => empty("message", topic || from !== "All" ? "No message matches" : "The stream is empty"),
    });
    results.replaceChildren(gaps, list.element);
    list.refresh().catch((error) => {
      list.element.replaceChildren(padded(notice("bad", "The messages cannot be listed.", [messageOf(error)])));
    });
  }

  const topic = input("topic", { placeholder: "All topics", value: params.get("topic") });
  const order = select("order", ORDERS, params.get("order"));
  const controls = form(
    search,
    row(
      field("Topic filter", topic),
      field("From", start),
      momentField,
      field("Order", order),
      h("button", { class: "button" }, "Show"),
    ),
  );
  order.addEventListener("change", () => controls.requestSubmit());
  const tools = button("Export", exportSelection, { symbol: "download" });
  const hint = "Updated on request";
  const element = card({ title: "Messages", hint, tools, bounded: true }, padded(controls), results);
  element.classList.add("stored");
  return { element, reload: () => controls.requestSubmit() };
}
