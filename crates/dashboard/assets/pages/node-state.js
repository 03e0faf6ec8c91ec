// The state of a node, as the Overview and Cluster pages show it.

import { age } from "../format.js";
import { badge } from "../widgets/status.js";

/** @param {NonNullable<Api.NodeReport["last_suspension"]>} suspension */
function cause({ symptom, peer }) {
  const link = `no link to ${peer ?? "another node"}`;
  return { silence: "no heartbeats", disk: "disk stalled", lag: "lagging", link }[symptom];
}

/** @param {Api.NodeReport} node */
export function nodeState(node) {
  if (node.state === "down") return badge("bad", `Down for ${age(node.since_ms)}`);
  if (node.suspended && node.last_suspension) return badge("bad", `Suspended: ${cause(node.last_suspension)}`);
  if (!node.status) return badge("bad", "Not responding");
  if (node.damaged) return badge("bad", "Storage damaged");
  if (node.full) return badge("bad", "Disk full");
  if (node.leaving) return badge("warn", "Leaving");
  if (node.status.drain.state === "drained") return badge("warn", "Drained");
  if (node.status.drain.state === "draining" || node.draining) return badge("warn", "Draining");
  return badge("ok", "Up");
}
