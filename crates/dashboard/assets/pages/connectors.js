// The Connectors page: every connector with its state, node, lag and rates.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { UNKNOWN, count, decimal } from "../format.js";
import { href } from "../route.js";
import { card, code, empty, heading, muted, region, stack } from "../widgets/layout.js";
import { payloadView } from "../widgets/payload.js";
import { table } from "../widgets/table.js";
import { rateMeter, skippedTotal, stateBadge } from "./connector-state.js";

const EXAMPLE = `[[connector]]
name = "alarms"
type = "webhook"
from = ["plant/+/alarm"]
url = "https://hooks.example/zwerm"`;

/** @returns {import("../widgets/layout.js").Page} */
export function connectorsPage() {
  const [list, measure] = [region(), rateMeter()];
  return {
    element: stack(heading("Connectors", "Bridges, webhooks and databases that exchange messages"), card({}, list)),
    async refresh() {
      /** @type {Api.PageConnectorRow} */
      const { items } = await get("connectors");
      const rows = items.map((connector) => ({ ...connector, rates: measure(connector) }));
      render(list, rows.length > 0 ? connectorTable(rows) : noConnectors());
    },
  };
}

function noConnectors() {
  const text = [
    "A connector sends messages to another broker, a webhook, PostgreSQL or Kafka. Describe one in a file, and run ",
    code("zwerm ctl connector apply FILE"),
    ".",
  ];
  const example = payloadView({ text: EXAMPLE, base64: null, truncated: false }, "Text", "Example definition");
  return empty("connectors", "No connectors yet", text, example);
}

/** @param {(Api.ConnectorRow & { rates: import("./connector-state.js").Rates })[]} connectors */
function connectorTable(connectors) {
  const emphasized = (/** @type {number} */ value) => (value > 0 ? h("strong", {}, count(value)) : muted("0"));
  return table(
    "Connectors",
    connectors,
    [
      ["Name", ({ name }) => h("a", { class: "name", href: href("connector", { name }) }, name), "literal"],
      ["State", stateBadge],
      ["Lag", (connector) => emphasized(connector.lag_messages), "number"],
      ["Type", ({ type }) => type],
      ["Node", ({ workers }) => [...new Set(workers.map(({ node }) => node.name))].join(", ") || muted(UNKNOWN)],
      ["Delivered/s", ({ rates }) => decimal(rates.delivered), "number"],
      ["Received/s", ({ rates }) => decimal(rates.received), "number"],
      ["Skipped", (connector) => emphasized(skippedTotal(connector)), "number"],
    ],
    ({ name }) => name,
  );
}
