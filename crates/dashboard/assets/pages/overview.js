// The Overview page: health, the key figures and their history, the nodes, and the clients and topics that stand out.

import { get } from "../api.js";
import { h, render } from "../dom.js";
import { UNKNOWN, bytes, compact, count, decimal, plural, sum, words } from "../format.js";
import { lineChart } from "../widgets/chart.js";
import { card, columns, figures, muted, region, stack } from "../widgets/layout.js";
import { badge } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { offlineConnectorSessions } from "./clients.js";
import { nodeState } from "./node-state.js";
import { healthCard, recentAlarmsCard } from "./overview-alarms.js";
import { busiestCard, slowCard } from "./overview-rankings.js";

const MIN_SPAN_MS = 60_000;
const MAX_SPAN_MS = 15 * 60_000;

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function overviewPage({ signal }) {
  const [summary, nodes, slow, alarms] = [region(), region(), slowCard(), recentAlarmsCard()];
  const charts = [
    chartOf("Messages per second", signal, [
      { label: "In", style: "series-1", value: (sample) => sample.messages_in_per_s },
      { label: "Out", style: "series-2", value: (sample) => sample.messages_out_per_s },
    ]),
    chartOf("Connected clients", signal, [
      { label: "Clients", style: "series-1", value: (sample) => sample.connected },
    ]),
    chartOf("Messages queued on disk", signal, [
      { label: "Queued", style: "series-1", value: (sample) => sample.queued_messages },
    ]),
    chartOf("Dropped messages per second", signal, [
      { label: "Dropped", style: "series-3", value: (sample) => sum(Object.values(sample.drops_per_s)) },
    ]),
  ];
  async function refreshCharts() {
    const moments = byMoment(await get("history"));
    for (const chart of charts) chart.show(moments);
  }
  /** @type {Api.ClusterReport | null} */
  let report = null;
  /** The Clients page does not list these sessions. */
  let connectorSessions = 0;
  const drawSummary = () => report && render(summary, stack(healthCard(report), keyFigures(report, connectorSessions)));
  async function refreshSessions() {
    connectorSessions = await offlineConnectorSessions();
    drawSummary();
  }
  return {
    element: stack(
      h("h1", { class: "hidden-label" }, "Overview"),
      summary,
      columns(charts.slice(0, 2).map((chart) => chart.element)),
      card({ title: "Nodes" }, nodes),
      columns(slow.element, busiestCard()),
      columns(charts.slice(2).map((chart) => chart.element)),
      alarms.element,
    ),
    refresh: () => Promise.all([refreshCharts(), refreshSessions(), slow.refresh(), alarms.refresh()]),
    showCluster(cluster) {
      report = cluster;
      drawSummary();
      render(nodes, nodeTable(cluster));
    },
  };
}

/**
 * Groups the samples of all nodes by time.
 * @param {Api.History} history
 */
function byMoment({ nodes }) {
  /** @type {Map<number, Api.Sample[]>} */
  const moments = new Map();
  for (const sample of nodes.flatMap((node) => node.samples)) {
    moments.set(sample.at_ms, [...(moments.get(sample.at_ms) ?? []), sample]);
  }
  const sorted = [...moments].sort(([a], [b]) => a - b);
  // A node may not have taken its latest sample yet, which would look like a drop in traffic.
  const [previous, last] = sorted.slice(-2);
  return last && last[1].length < previous[1].length ? sorted.slice(0, -1) : sorted;
}

/**
 * Creates a chart of sums over all nodes.
 * @param {string} title
 * @param {AbortSignal} signal
 * @param {{ label: string, style: string, value: (sample: Api.Sample) => number }[]} lines
 */
function chartOf(title, signal, lines) {
  const chart = lineChart(title, signal, { amounts: true });
  return {
    element: chart.element,
    /** @param {[number, Api.Sample[]][]} moments */
    show(moments) {
      const untilMs = moments.at(-1)?.[0] ?? 0;
      const points = moments
        .filter(([atMs]) => atMs >= untilMs - MAX_SPAN_MS)
        .map(([atMs, samples]) => ({ atMs, values: lines.map(({ value }) => sum(samples.map(value))) }));
      // A cluster that has just started fills the chart with the history that it has.
      const fromMs = Math.min(points[0]?.atMs ?? 0, untilMs - MIN_SPAN_MS);
      const placeholder = points.length < 2 ? "Collecting the first samples…" : "";
      chart.update({ lines, points, period: { fromMs, untilMs }, placeholder });
    },
  };
}

/**
 * @param {Api.ClusterReport} cluster
 * @param {number} connectorSessions
 */
function keyFigures({ totals, rates }, connectorSessions) {
  const offline = Math.max(0, totals.offline_sessions - connectorSessions);
  const drops = Object.entries(totals.drops_per_s).sort(([, a], [, b]) => b - a);
  const large = (/** @type {number} */ value) => (value < 1e6 ? decimal(value) : compact(value));
  const p99 = totals.publish_ack_p99_ms;
  return figures([
    { label: "Clients", value: large(totals.connected), note: `${plural(offline, "session")} offline` },
    { label: "Messages in", value: large(rates.messages_in), unit: "/s", note: `${bytes(rates.bytes_in)}/s` },
    { label: "Messages out", value: large(rates.messages_out), unit: "/s", note: `${bytes(rates.bytes_out)}/s` },
    {
      label: "Dropped",
      value: large(sum(drops.map(([, rate]) => rate))),
      unit: "/s",
      note: drops.map(([reason]) => words(reason)).join(", ") || "In the last minute",
      alert: drops.length > 0,
    },
    { label: "Queued on disk", value: large(totals.queued_messages), note: bytes(totals.queued_bytes) },
    {
      label: "PUBACK p99",
      value: decimal(p99),
      unit: "ms",
      note: p99 === null ? "No QoS 1 or 2 traffic" : "In the last minute",
    },
  ]);
}

/** @param {Api.NodeReport} node */
function diskSpace({ status }) {
  const space = status?.storage.space;
  if (!space?.total_bytes) return UNKNOWN;
  const free = bytes(space.free_bytes);
  if (space.state !== "ok") return badge(space.state === "full" ? "bad" : "warn", `${words(space.state)}: ${free}`);
  return [free, " ", muted(`(${count((100 * space.free_bytes) / space.total_bytes)}%)`)];
}

/** @param {Api.ClusterReport} cluster */
function nodeTable({ nodes, shards }) {
  /** @param {Api.NodeReport} node */
  function largestLag({ id }) {
    const lags = shards
      .flatMap((shard) => shard.replicas)
      .flatMap(({ node, lag }) => (node === id && lag != null ? [lag] : []));
    return lags.length ? Math.max(...lags) : null;
  }
  return table(
    "Nodes",
    nodes,
    [
      ["Node", (node) => h("strong", {}, node.name)],
      ["State", nodeState],
      ["Clients", (node) => count(node.status?.sessions.connected), "number"],
      ["In/s", (node) => decimal(node.status?.rates.messages_in), "number"],
      ["Out/s", (node) => decimal(node.status?.rates.messages_out), "number"],
      [
        "Shards led",
        (node) => count(shards.filter(({ group, leader }) => leader === node.id && group !== "control").length),
        "number",
      ],
      ["Lag", (node) => count(largestLag(node)), "number"],
      [
        "Memory",
        (node) => [
          bytes(node.memory_bytes),
          node.memory_limit_bytes !== null && muted(` of ${bytes(node.memory_limit_bytes)}`),
        ],
        "number",
      ],
      ["Disk free", diskSpace, "number"],
      ["Version", (node) => node.status?.version ?? UNKNOWN, "number"],
    ],
    (node) => node.id,
  );
}
