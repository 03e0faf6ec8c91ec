// The Clients page: a searchable list of connected clients and offline sessions.

import { get, hasStatus, messageOf } from "../api.js";
import { h, render } from "../dom.js";
import { UNKNOWN, age, count, plural, withoutPort } from "../format.js";
import { href } from "../route.js";
import { filterBar } from "../widgets/filter-bar.js";
import { field, input, row, select } from "../widgets/form.js";
import { card, clientLink, code, empty, heading, muted, stack } from "../widgets/layout.js";
import { pagedList } from "../widgets/paged-list.js";
import { badge, prose } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { bulkActions } from "./client-actions.js";
import { connectorOf, stateBadge } from "./connector-state.js";

const PAGE_SIZE = 50;

export const PROTOCOLS = { mqtt: "MQTT", socketio: "Socket.IO", connector: "Connector" };

/** @typedef {Api.ClientRow & { owner?: Api.ConnectorRow }} Row `owner` is the connector that a session belongs to. */

/**
 * Streams, dead letters and connectors that are not running are stored as sessions, but no client is missing.
 * @param {Api.ClientRow} client
 */
const isStorage = ({ protocol, connected }) => protocol === "connector" && !connected;

/** Counts the sessions of connectors that the cluster's totals include among the offline ones. */
export async function offlineConnectorSessions() {
  let total = 0;
  for (let after; after !== null;) {
    /** @type {Api.PageClientRow} */
    const page = await get("clients", { prefix: "$connector/", connected: false, limit: 1000, after });
    total += page.items.length;
    after = page.next ?? null;
  }
  return total;
}

/**
 * Shows the state of a session. That of a connector is the one on the Connectors page.
 * @param {Pick<Row, "id" | "connected" | "owner">} client
 */
export function connectionState({ id, connected, owner }) {
  if (owner) return id === `$connector/${owner.name}/dead-letters` ? badge("idle", "Dead letters") : stateBadge(owner);
  return connected ? badge("ok", "Connected") : badge("idle", "Offline");
}

/**
 * Adds the connectors to their sessions. Those that only store messages are listed on request.
 * @param {Api.ClientRow[]} clients
 * @param {Record<string, string>} query
 * @returns {Promise<Row[]>}
 */
async function withConnectors(clients, query) {
  const listed = clients.filter((client) => query.protocol === "connector" || !isStorage(client));
  if (!listed.some(({ protocol }) => protocol === "connector")) return listed;
  /** @type {Api.PageConnectorRow} */
  const { items } = await get("connectors");
  return listed
    .map((client) => ({ ...client, owner: items.find(({ name }) => name === connectorOf(client.id)) }))
    .filter(({ owner }) => !(owner?.stream && (query.min_queued || query.connected)));
}

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function clientsPage({ params, signal }) {
  /** @type {(name: string, options: [string, string][]) => HTMLSelectElement} */
  const choice = (name, options) => select(name, [["", "Any"], ...options], params.get(name));
  /** @type {(name: string, placeholder: string) => HTMLInputElement} */
  const text = (name, placeholder) => input(name, { type: "search", placeholder, value: params.get(name) });
  const chosenNode = params.get("node");
  const nodes = choice("node", chosenNode ? [[chosenNode, chosenNode]] : []);
  const filters = filterBar(
    [
      row(
        field("Client ID contains", text("search", "Any part, ignoring case")),
        params.has("prefix") && field("Client ID starts with", text("prefix", "")),
        field("User", text("user", "The exact name")),
        field("IP address or network", text("address", "10.0.4.0/24")),
      ),
      field(
        "State",
        choice("connected", [
          ["true", "Connected"],
          ["false", "Offline"],
        ]),
      ),
      field(
        "Session",
        choice("persistent", [
          ["true", "Persistent"],
          ["false", "Clean"],
        ]),
      ),
      field("Protocol", choice("protocol", Object.entries(PROTOCOLS))),
      field("Node", nodes),
      field(
        "Queued",
        choice("min_queued", [
          ["1", "1 or more"],
          ["100", "100 or more"],
          ["10000", "10,000 or more"],
        ]),
      ),
    ],
    signal,
    () => list.restart(),
  );
  function conditions() {
    // A field named `contains` would hide the method of that name on its form.
    const { search, ...others } = filters.query();
    return search ? { ...others, contains: search } : others;
  }
  /** Why the node rejects the filters, as it does while an address is incomplete. */
  let invalid = "";
  /** @param {string | null} after */
  async function read(after) {
    invalid = "";
    try {
      const query = conditions();
      const page = await get("clients", { ...query, detail: true, limit: PAGE_SIZE, after });
      return { ...page, items: await withConnectors(page.items, query) };
    } catch (error) {
      if (!hasStatus(error, 400)) throw error;
      invalid = messageOf(error);
      return { items: [], next: null };
    }
  }
  const list = pagedList({
    noun: "client",
    read,
    view: clientTable,
    whenEmpty: () => (invalid ? empty("search", "A filter is not valid", prose(invalid)) : noClients(conditions())),
  });
  const totals = h("span", {}, "MQTT and Socket.IO clients on all nodes");
  /** @type {{ cluster?: Api.ClusterReport, storage?: number }} */
  const known = {};
  function showTotals() {
    if (!known.cluster || known.storage === undefined) return;
    const { connected, offline_sessions: sessions } = known.cluster.totals;
    const offline = Math.max(0, sessions - known.storage);
    render(totals, `${count(connected)} connected, and ${plural(offline, "persistent session")} offline`);
  }
  return {
    element: stack(
      heading("Clients", totals, bulkActions({ ...filters, query: conditions }, list.reload)),
      card({}, filters.element, list.element),
    ),
    async refresh() {
      [known.storage] = await Promise.all([offlineConnectorSessions(), list.refresh()]);
      showTotals();
    },
    showCluster(cluster) {
      known.cluster = cluster;
      showTotals();
      const listed = [...nodes.options].map((option) => option.value);
      for (const { name } of cluster.nodes)
        if (!listed.includes(name)) nodes.append(h("option", { value: name }, name));
    },
  };
}

/** @param {Record<string, string>} query */
function noClients(query) {
  if (Object.keys(query).length === 0) {
    return empty("clients", "No clients yet", ["Connect one, for example with ", code("zwerm sub -t '#'"), "."]);
  }
  const id = query.contains ?? query.prefix;
  const history = id && h("a", { href: href("client", { id }) }, "Show the history of this client ID");
  return empty(
    "search",
    "No client matches",
    "A client with a clean session is listed only while it is connected.",
    history,
  );
}

/** @param {Row[]} clients */
function clientTable(clients) {
  /** @param {Row} client */
  const since = ({ owner, since_ms: ms }) => !owner && ms !== null && muted(` ${age(ms)}`);
  /** @param {Row} client */
  function queued({ owner, queued_messages: messages }) {
    if (owner?.stream) return muted(UNKNOWN);
    return messages > 0 ? h("strong", {}, count(messages)) : muted("0");
  }
  return table(
    "Clients",
    clients,
    [
      ["Client ID", (client) => clientLink(client.id), "literal"],
      clients.some((client) => client.mount_point) && [
        "Mount point",
        (client) => (client.mount_point ? code(client.mount_point) : muted(UNKNOWN)),
        "literal",
      ],
      ["State", (client) => [connectionState(client), since(client)]],
      ["Protocol", (client) => (client.owner?.stream ? "Stream" : PROTOCOLS[client.protocol])],
      ["User", (client) => (client.connection?.user ? code(client.connection.user) : muted(UNKNOWN)), "literal"],
      [
        "Address",
        (client) => (client.connection?.address ? code(withoutPort(client.connection.address)) : muted(UNKNOWN)),
        "literal",
      ],
      ["Node", (client) => client.node?.name ?? UNKNOWN],
      ["Session", (client) => (client.persistent ? "Persistent" : "Clean")],
      ["Subscriptions", (client) => count(client.subscription_count), "number"],
      ["Queued", queued, "number"],
    ],
    (client) => client.id,
  );
}
