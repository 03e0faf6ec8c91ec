// The Connectors page: every connector with its state, node, lag and rates, and every stream with what it holds.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { UNKNOWN, age, bytes, count, decimal } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { button } from "../widgets/form.js";
import { card, chips, code, empty, heading, muted, region, stack } from "../widgets/layout.js";
import { payloadView } from "../widgets/payload.js";
import { table } from "../widgets/table.js";
import { createConnector } from "./connector-editor.js";
import { filtersOf, limitOf, rateMeter, readersOf, skippedTotal, stateBadge } from "./connector-state.js";

const EXAMPLE = `[[connector]]
name = "alarms"
type = "webhook"
from = ["plant/+/alarm"]
url = "https://hooks.example/zwerm"`;

/** @returns {import("../widgets/layout.js").Page} */
export function connectorsPage() {
  const [content, measure] = [stack(card({}, region())), rateMeter()];
  const open = (/** @type {string} */ name) => location.assign(href("connector", { name }));
  const tools = can("admin") && [
    button("Create stream", () => createConnector({ type: "stream" }, open)),
    button("Create connector", () => createConnector({}, open), { kind: "primary", symbol: "add" }),
  ];
  const description = "Bridges, webhooks and databases, and streams that keep messages";
  return {
    element: stack(heading("Connectors", description, tools), content),
    async refresh() {
      /** @type {Api.PageConnectorRow} */
      const { items } = await get("connectors");
      const streams = items.flatMap(({ stream, ...connector }) => (stream ? [{ ...connector, stream }] : []));
      const rows = items.flatMap((row) => (row.stream ? [] : [{ ...row, rates: measure(row) }]));
      const list = rows.length > 0 ? connectorTable(rows) : items.length === 0 && noConnectors();
      render(
        content,
        list && card({}, h("div", { class: "region" }, list)),
        streams.length > 0 && card({ key: "streams", title: "Streams" }, streamTable(streams)),
      );
    },
  };
}

function noConnectors() {
  const text = [
    "A connector sends messages to another broker, a webhook, PostgreSQL or Kafka, or keeps them as a stream. ",
    "An administrator can create one here, or describe it in a file and run ",
    code("zwerm ctl connector apply FILE"),
    ".",
  ];
  const example = payloadView({ text: EXAMPLE, base64: null, truncated: false }, "Text", "Example definition");
  return empty("connectors", "No connectors yet", text, example);
}

/** @param {Api.ConnectorRow} connector */
const nameLink = ({ name }) => h("a", { class: "name", href: href("connector", { name }) }, name);

/** @param {(Api.ConnectorRow & { stream: Api.StreamStatus })[]} streams */
const streamTable = (streams) =>
  table(
    "Streams",
    streams,
    [
      ["Name", nameLink, "literal"],
      ["State", stateBadge],
      ["Messages", ({ stream }) => count(stream.usage.messages), "number"],
      ["Size", ({ stream }) => bytes(stream.usage.bytes), "number"],
      ["Oldest", ({ stream }) => age(stream.usage.oldest_ms), "number"],
      ["Limited by", ({ stream }) => limitOf(stream)],
      ["Topics", (connector) => chips(filtersOf(connector))],
      ["Reader roles", readersOf],
    ],
    ({ name }) => name,
  );

/** @param {(Api.ConnectorRow & { rates: import("./connector-state.js").Rates })[]} connectors */
function connectorTable(connectors) {
  const emphasized = (/** @type {number} */ value) => (value > 0 ? h("strong", {}, count(value)) : muted("0"));
  return table(
    "Connectors",
    connectors,
    [
      ["Name", nameLink, "literal"],
      ["State", stateBadge],
      ["Lag", (connector) => emphasized(connector.lag_messages), "number"],
      ["Type", ({ type }) => type],
      ["Node", ({ workers }) => [...new Set(workers.map(({ node }) => node.name))].join(", ") || muted(UNKNOWN)],
      ["Delivered/s", ({ rates }) => decimal(rates.delivered), "number"],
      ["Received/s", ({ rates }) => decimal(rates.received), "number"],
      ["Skipped", (connector) => emphasized(skippedTotal(connector)), "number"],
      // Unlike the number of skipped messages, this one survives a restart.
      connectors.some((connector) => connector.dead_letters) && [
        "Dead letters",
        (connector) => emphasized(connector.dead_letters),
        "number",
      ],
    ],
    ({ name }) => name,
  );
}
