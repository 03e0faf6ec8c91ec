// Reads, describes and deletes retained messages for the selected topic.

import { find, get, remove } from "../api.js";
import { ago, bytes, dateTime, expiry } from "../format.js";
import { can } from "../session.js";
import { confirmBulk } from "../widgets/bulk-dialog.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button, field, input } from "../widgets/form.js";
import { card, chips, clientLink, code, facts, muted, padded } from "../widgets/layout.js";
import { versionOf } from "./topic-retained.js";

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
 * @param {Api.RetainedMessage} message
 * @param {() => unknown} show Displays its payload.
 * @param {() => unknown} deleted
 */
export function retainedCard(message, show, deleted) {
  const { topic, publisher, received_ms: received, expires_ms: expires, size, qos, properties } = message;
  const pairs = properties.user_properties ?? [];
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
        ["Content type", properties.content_type],
        ["Response topic", properties.response_topic && code(properties.response_topic)],
        ["User properties", pairs.length > 0 && chips(pairs.map(({ name, value }) => `${name}: ${value}`))],
      ]),
    ),
  );
}
