// The map of shards by node.

import { h } from "../dom.js";
import { compact, count } from "../format.js";
import { card } from "../widgets/layout.js";

const MARKS = {
  leader: { symbol: "L", label: "Leader" },
  follower: { symbol: "F", label: "Follower" },
  learner: { symbol: "+", label: "Joining" },
  absent: { symbol: "×", label: "Not responding" },
};

/** @param {Api.ShardReport} shard */
const shortName = ({ group }) => group.replace(/^shard-/, "");

/**
 * @param {Api.ShardReport} shard
 * @param {Api.NodeReport} node
 */
function replica(shard, node) {
  const found = shard.replicas.find((candidate) => candidate.node === node.id);
  if (!found) return null;
  const kind = !node.status ? "absent" : shard.leader === node.id ? "leader" : found.voter ? "follower" : "learner";
  const lag = found.lag ?? 0;
  const description = `${MARKS[kind].label}${lag > 0 ? `, ${count(lag)} entries behind` : ""}`;
  return h(
    "span",
    {
      class: `mark ${kind}`,
      role: "img",
      "aria-label": description,
      title: `${shard.group} on ${node.name}: ${description}`,
    },
    MARKS[kind].symbol,
    lag > 0 && h("small", {}, compact(lag)),
  );
}

/** @param {Api.ClusterReport} cluster */
export function shardMap({ nodes, shards }) {
  const names = (/** @type {Api.ShardReport[]} */ list) => list.map((shard) => shard.group).join(", ");
  const moving = shards.filter((shard) => shard.moving);
  const leaderless = shards.filter((shard) => shard.leader === null);
  const hint = "Each column is a replicated group. A small number shows by how many log entries a replica is behind.";
  return card(
    { title: "Shards", hint },
    h(
      "div",
      { class: "scroll", tabindex: 0, role: "group", "aria-label": "Shards" },
      h(
        "table",
        { class: "shards", "aria-label": "Shards" },
        h(
          "thead",
          {},
          h(
            "tr",
            {},
            h("th", { scope: "col" }, "Node"),
            shards.map((shard) => h("th", { scope: "col" }, shortName(shard))),
          ),
        ),
        h(
          "tbody",
          {},
          nodes.map((node) =>
            h(
              "tr",
              {},
              h("th", { scope: "row" }, node.name),
              shards.map((shard) => h("td", {}, replica(shard, node))),
            ),
          ),
        ),
      ),
    ),
    h(
      "div",
      { class: "card-footer" },
      h(
        "div",
        { class: "legend" },
        Object.entries(MARKS).map(([kind, { symbol, label }]) =>
          h("span", {}, h("span", { class: `mark ${kind}`, "aria-hidden": "true" }, symbol), label),
        ),
      ),
      leaderless.length > 0 && h("strong", {}, `Without a leader: ${names(leaderless)}`),
      h("span", {}, moving.length > 0 ? `Moving: ${names(moving)}` : "No replica is being moved"),
    ),
  );
}
