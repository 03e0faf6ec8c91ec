// The Cluster page: the nodes, the placement of the shards, backups and recent administrative actions.

import { get, post, request } from "../api.js";
import { h, render } from "../dom.js";
import { download } from "../download.js";
import { UNKNOWN, count, dateTime, duration, plural } from "../format.js";
import { href } from "../route.js";
import { can } from "../session.js";
import { confirmAction, openDialog } from "../widgets/dialog.js";
import { button } from "../widgets/form.js";
import { card, code, empty, figures, heading, muted, region, stack } from "../widgets/layout.js";
import { badge } from "../widgets/status.js";
import { table } from "../widgets/table.js";
import { toast } from "../widgets/toast.js";
import { shardMap } from "./cluster-shards.js";
import { nodeState } from "./node-state.js";

const MAX_SHOWN_ACTIONS = 100;

/**
 * @param {import("../widgets/layout.js").Context} context
 * @returns {import("../widgets/layout.js").Page}
 */
export function clusterPage({ refresh }) {
  const [body, log] = [region(), region()];
  return {
    element: stack(
      heading(
        "Cluster",
        "Nodes, shards and replication",
        can("admin") && button("Download backup", backUp, { symbol: "download" }),
      ),
      body,
      can("operate") &&
        card(
          { bounded: true, title: "Recent actions", hint: "Logins and changes that the nodes remember, newest first" },
          log,
        ),
    ),
    showCluster: (cluster) => render(body, stack(summary(cluster), nodeCard(cluster, refresh), shardMap(cluster))),
    async refresh() {
      if (can("operate")) render(log, actionTable((await get("audit")).items));
    },
  };
}

/**
 * Counts the copies that exist. A small cluster has fewer than its replication factor.
 * @param {Api.ClusterReport} cluster
 */
function copies({ nodes, shards, replicas }) {
  const counts = shards
    .filter(({ group }) => group.startsWith("shard-"))
    .map((shard) => shard.replicas.filter(({ voter }) => voter).length);
  const [fewest, most] = [Math.min(...counts), Math.max(...counts)];
  const lacking = replicas - nodes.length;
  return {
    label: "Copies of each shard",
    value: counts.length === 0 ? UNKNOWN : fewest === most ? `${most}` : `${fewest} to ${most}`,
    note: `The replication factor ${lacking > 0 ? `of ${replicas} needs ${plural(lacking, "more node")}` : `is ${replicas}`}`,
  };
}

/** @param {Api.ClusterReport} cluster */
function summary(cluster) {
  const { nodes, quorum, levels } = cluster;
  const up = nodes.filter((node) => node.state === "up" && !node.suspended && node.status).length;
  const suspended = nodes.filter((node) => node.suspended).length;
  const silent = nodes.length - up - suspended;
  const faults = [silent > 0 && `${silent} not responding`, suspended > 0 && `${suspended} suspended`].filter(Boolean);
  const heldBack = levels.held_back_by.length > 0;
  return figures([
    {
      label: "Nodes up",
      value: `${up}`,
      unit: `of ${nodes.length}`,
      note: faults.join(", ") || "All are responding",
      alert: up < nodes.length,
    },
    {
      label: "Shards available",
      value: count(quorum.all - quorum.unavailable),
      unit: `of ${count(quorum.all)}`,
      note:
        quorum.unavailable > 0
          ? `${quorum.unavailable} without a quorum`
          : quorum.one_failure_away > 0
            ? `${quorum.one_failure_away} cannot lose another node`
            : "All have a quorum",
      alert: quorum.unavailable > 0 || (quorum.one_failure_away > 0 && up < nodes.length),
    },
    copies(cluster),
    {
      label: "Feature level",
      value: `${levels.cluster}`,
      note: heldBack
        ? `Held back by ${levels.held_back_by.join(", ")}`
        : `This version supports up to ${levels.newest}`,
      alert: heldBack,
    },
  ]);
}

/**
 * @param {Api.ClusterReport} cluster
 * @param {() => unknown} done
 */
function nodeCard({ nodes }, done) {
  return card(
    { title: "Nodes" },
    table(
      "Nodes",
      nodes,
      [
        ["Node", (node) => h("strong", {}, node.name)],
        ["State", nodeState],
        nodes.some((node) => node.zone) && ["Zone", (node) => node.zone ?? muted("None")],
        [
          "Clients",
          (node) =>
            node.status
              ? h(
                  "a",
                  { href: href("clients", { node: node.name, connected: true }) },
                  count(node.status.sessions.connected),
                )
              : UNKNOWN,
          "number",
        ],
        ["Uptime", (node) => (node.status ? duration(node.status.node.uptime_s * 1000) : UNKNOWN), "number"],
        ["MQTT address", (node) => code(node.mqtt_addr)],
        ["HTTP address", (node) => code(node.http_addr)],
        ["ID", (node) => muted(code(node.id))],
        can("operate") && ["Actions", (node) => node.status && drainButton(node, done), "tools"],
      ],
      (node) => node.id,
    ),
  );
}

/**
 * @param {Api.NodeReport} node
 * @param {() => unknown} done
 */
function drainButton({ id, name, status }, done) {
  const isServing = status?.drain.state === "serving";
  async function run() {
    await post(`nodes/${id}/${isServing ? "drain" : "undrain"}`);
    return isServing ? `${name} is draining.` : `${name} accepts clients again.`;
  }
  const consequence = isServing
    ? `The node rejects new clients, disconnects ${plural(status.sessions.connected, "client")}, and hands the shards that it leads to other nodes.`
    : "The node accepts clients again.";
  const verb = isServing ? "Drain" : "Undrain";
  const ask = () => confirmAction({ action: `${verb} node`, target: name, consequence, run, done });
  return button(verb, ask, { name: `${verb} ${name}` });
}

function backUp() {
  openDialog({
    title: "Download a backup?",
    body: [
      h(
        "p",
        {},
        "All shards pause briefly. The file contains every stored message and all password hashes, so keep it safe.",
      ),
      h(
        "p",
        {},
        "Check the file with ",
        code("zwerm ctl backup verify"),
        ". For a large cluster, use ",
        code("zwerm ctl backup"),
        " instead.",
      ),
    ],
    confirm: "Download",
    async submit() {
      const response = await request("POST", "cluster/backup", { accept: "application/octet-stream" });
      toast(`The backup was saved as ${download(await response.blob(), "cluster", "backup")}.`);
    },
  });
}

/** @param {Api.Action[]} entries */
function actionTable(entries) {
  if (entries.length === 0) return empty("cluster", "No actions yet");
  return table(
    "Recent actions",
    entries.toSorted((a, b) => b.at_ms - a.at_ms).slice(0, MAX_SHOWN_ACTIONS),
    [
      ["Time", (entry) => muted(dateTime(entry.at_ms))],
      ["By", (entry) => entry.by],
      ["Request", (entry) => code(`${entry.method} ${entry.route}`)],
      ["Object", (entry) => code(entry.object), "literal"],
      ["Node", (entry) => entry.node],
      ["Result", ({ status }) => (status < 400 ? badge("ok", "Done") : badge("bad", `Failed (${status})`))],
    ],
    (entry) => `${entry.at_ms} ${entry.node}`,
  );
}
