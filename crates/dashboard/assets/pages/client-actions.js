// The buttons that disconnect, delete and ban a client, purge its queue and remove its subscriptions, and those that
// act on many clients.

import { remove } from "../api.js";
import { h } from "../dom.js";
import { plural, withoutPort } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { confirmBulk } from "../widgets/bulk-dialog.js";
import { confirmAction } from "../widgets/dialog.js";
import { button } from "../widgets/form.js";
import { addBan } from "./bans.js";
import { connectorOf } from "./connector-state.js";

/**
 * @param {string} id
 * @param {Api.ClientDetail | null} client
 * @param {() => unknown} done
 */
export function clientActions(id, client, done) {
  const name = connectorOf(id);
  if (name) return h("a", { class: "button", href: href("connector", { name }) }, "Show connector");
  if (!can("operate")) return null;
  const disconnect = () =>
    confirmAction({
      action: "Disconnect client",
      target: id,
      consequence: `${client?.persistent ? "Its session and queue are kept." : "Its clean session ends."} It can connect again at once.`,
      async run() {
        const result = await remove("clients/-/connection", { id });
        return result.was_connected ? "The client was disconnected." : "The client was not connected.";
      },
      done,
    });
  const deleteSession = () =>
    confirmAction({
      action: "Delete session",
      target: id,
      consequence: `This disconnects the client, and permanently deletes its subscriptions and ${plural(client?.queued_messages ?? 0, "queued message")}.`,
      run: () => remove("clients/-", { id }).then(() => "The session was deleted."),
      done,
    });
  const purge = () =>
    confirmBulk({
      verb: "Purge",
      past: "Purged",
      noun: "queued message",
      target: id,
      consequence: "The messages are permanently deleted. The session and its subscriptions are kept.",
      path: "clients/-/queue/purge",
      query: { id },
      done,
    });
  return [
    client?.connected && button("Disconnect", disconnect),
    button("Ban", () => addBan(done, banTarget(id, client))),
    client?.persistent && client.queued_messages > 0 && button("Purge queue", purge, { kind: "danger" }),
    client && button("Delete session", deleteSession, { kind: "danger" }),
  ];
}

/**
 * @param {Api.Subscription} subscription
 * @param {() => unknown} done
 */
export function removeSubscriptionButton({ client_id: id, filter }, done) {
  const confirm = () =>
    confirmAction({
      action: "Remove subscription",
      target: filter,
      consequence: "The client is not notified, and can subscribe again.",
      run: () => remove("clients/-/subscriptions", { id, filter }).then(() => "The subscription was removed."),
      done,
    });
  return button("Remove", confirm, { name: `Remove the subscription ${filter}` });
}

/**
 * The buttons for all clients that match the filters, including those that are not loaded.
 * @param {{ query: () => Record<string, string>, describe: () => string }} filters
 * @param {() => unknown} done
 */
export function bulkActions(filters, done) {
  function selection() {
    const query = filters.query();
    if (Object.keys(query).length === 0) return { target: "All clients", query: { all: true }, done };
    return { target: filters.describe(), query, done };
  }
  const disconnect = () =>
    confirmBulk({
      verb: "Disconnect",
      past: "Disconnected",
      noun: "client",
      consequence: "Persistent sessions are kept, and clean sessions end. The clients can connect again at once.",
      path: "bulk/clients/disconnect",
      ...selection(),
    });
  const deleteSessions = () =>
    confirmBulk({
      verb: "Delete",
      past: "Deleted",
      noun: "session",
      consequence: "This disconnects the clients, and permanently deletes their subscriptions and queued messages.",
      path: "bulk/clients/delete",
      ...selection(),
    });
  if (!can("operate")) return null;
  return [button("Disconnect matching…", disconnect), button("Delete matching…", deleteSessions, { kind: "danger" })];
}

/**
 * @param {string} id
 * @param {Api.ClientDetail | null} client
 */
function banTarget(id, client) {
  const { user, address } = client?.connection ?? {};
  // A Socket.IO client gets a new ID each time it connects, so a ban on its ID would not keep it out.
  if (client?.protocol === "socketio" && user) return { kind: "user", name: user };
  if (client?.protocol === "socketio" && address) return { kind: "address", name: withoutPort(address) };
  return { kind: "client_id", name: id };
}
