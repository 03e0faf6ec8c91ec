// Reads, describes and deletes the retained message of the selected topic, and copies or downloads a payload.

import { find, get, messageOf, remove } from "../api.js";
import { download } from "../download.js";
import { ago, bytes, dateTime, expiry } from "../format.js";
import { can } from "../session.js";
import { readPayload } from "../stream-history.js";
import { confirmBulk } from "../widgets/bulk-dialog.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button, field, input } from "../widgets/form.js";
import { actions, card, chips, clientLink, code, facts, muted, padded } from "../widgets/layout.js";
import { bytesOf, formatsOf } from "../widgets/payload.js";
import { toast } from "../widgets/toast.js";
import { versionOf } from "./topic-retained.js";

/** @typedef {import("../live-topics.js").LiveMessage | Api.RetainedMessage} Message */

const BINARY = "application/octet-stream";
const EXTENSIONS = { JSON: "json", Text: "txt", Hex: "bin" };

/**
 * Returns the retained message of a topic. Its payload is read only if it is not the known message.
 * @param {string} topic
 * @param {Api.RetainedMessage | null} known
 * @returns {Promise<Api.RetainedMessage | null>}
 */
export async function readRetained(topic, known) {
  const [current] = (await get("retained", { filter: topic, limit: 1 })).items;
  if (!current) return null;
  return known && versionOf(known) === versionOf(current) ? known : find("retained/message", { topic });
}

/**
 * Returns a whole payload, and reads the rest of a retained or stored one for that.
 * @param {Message} message
 */
async function wholePayload(message) {
  if ("atMs" in message && message.payload.truncated)
    return new Blob([bytesOf(await readPayload(message, message.size))], { type: BINARY });
  const parts = [bytesOf(message.payload)];
  for (let offset = parts[0].length, { payload } = message; payload.truncated; ) {
    /** @type {Api.RetainedMessage | null} */
    const part = await find("retained/message", { topic: message.topic, offset });
    if (!part || versionOf(part) !== versionOf(message)) throw new Error("The message was replaced or deleted.");
    payload = part.payload;
    const content = bytesOf(payload);
    parts.push(content);
    offset += content.length;
  }
  return new Blob(parts, { type: BINARY });
}

/** @param {Blob} payload */
async function copy(payload) {
  const text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(await payload.arrayBuffer());
  if (navigator.clipboard) return navigator.clipboard.writeText(text);
  // Over plain HTTP, only the older command exists. Its event sets the text, because a field would change line endings.
  document.oncopy = (event) => {
    event.clipboardData?.setData("text/plain", text);
    event.preventDefault();
  };
  const isCopied = document.execCommand("copy");
  document.oncopy = null;
  if (!isCopied) throw new Error("The browser denied access to the clipboard.");
}

/**
 * The buttons that copy and download a whole payload. The rest of a truncated live message is not available.
 * @param {Message} message
 */
export function payloadActions(message) {
  if ("atMs" in message && !message.stream && message.payload.truncated)
    return muted("Truncated, so it cannot be copied or downloaded");
  /** @type {(verb: string, use: (payload: Blob) => unknown) => () => unknown} */
  const withPayload = (verb, use) => () =>
    wholePayload(message)
      .then(use)
      .catch((error) => toast(`Failed to ${verb} the payload. ${messageOf(error)}`, "bad"));
  const toClipboard = withPayload("copy", (payload) =>
    copy(payload).then(() => toast(`Copied ${bytes(payload.size)}.`)),
  );
  const toFile = withPayload("download", (payload) =>
    download(payload, "payload", EXTENSIONS[formatsOf(message.payload)[0]]),
  );
  return actions(message.payload.text != null && button("Copy", toClipboard), button("Download", toFile));
}

/**
 * Asks for a filter, and then deletes the retained messages that match it.
 * @param {string} suggested
 * @param {() => unknown} done
 */
export function deleteByFilter(suggested, done) {
  openDialog({
    title: "Delete retained messages",
    body: field(
      "Topic filter",
      input("filter", { required: true, value: suggested, placeholder: "plant/line-1/#" }),
      "The next step counts the messages. A leading wildcard does not match topics that start with $.",
    ),
    confirm: "Count",
    async submit({ filter }) {
      // An invalid filter is reported here, where it can be corrected.
      await get("retained", { filter, limit: 1 });
      confirmBulk({
        verb: "Delete",
        past: "Deleted",
        noun: "retained message",
        target: filter,
        consequence: "New subscribers will no longer receive them. Current subscribers receive empty messages.",
        path: "bulk/retained/delete",
        query: { filter },
        done,
      });
    },
  });
}

/**
 * @param {Api.Properties} properties
 * @returns {[string, import("../dom.js").Child][]}
 */
export const propertyFacts = ({ content_type: type, response_topic: topic, user_properties: pairs = [] }) => [
  ["Content type", type],
  ["Response topic", topic && code(topic)],
  ["User properties", pairs.length > 0 && chips(pairs.map(({ name, value }) => `${name}: ${value}`))],
];

/**
 * @param {Api.RetainedMessage} message
 * @param {() => unknown} show Displays its payload.
 * @param {() => unknown} deleted
 */
export function retainedCard(message, show, deleted) {
  const { topic, publisher, received_ms: received, expires_ms: expires, size, qos, properties } = message;
  const confirmDelete = () =>
    confirmAction({
      action: "Delete retained message",
      target: topic,
      consequence: "New subscribers will no longer receive it. Current subscribers receive an empty message.",
      run: () => remove("retained/message", { topic }).then(() => "The retained message was deleted."),
      done: deleted,
    });
  const tools = [button("Show", show), can("operate") && button("Delete", confirmDelete, { kind: "danger" })];
  return card(
    { title: "Retained message", tools, key: "retained" },
    padded(
      facts([
        ["Publisher", clientLink(publisher)],
        ["Received", received != null && [ago(received), " ", muted(dateTime(received))]],
        ["Size", bytes(size)],
        ["QoS", `${qos}`],
        ["Expires", expires != null && expiry(expires)],
        ...propertyFacts(properties),
      ]),
    ),
  );
}
