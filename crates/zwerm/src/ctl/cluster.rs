//! `zwerm ctl cluster`: shows and changes the cluster-wide replication factor.
//!
//! Start at [`run`].

use anyhow::bail;
use clap::{Args, Subcommand};
use serde_json::json;
use zwerm_api_types::Replicas;
use zwerm_terminal::{print, print_json};

use super::target::Target;

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl cluster replicas 5                   keep five replicas per shard, to tolerate two failures";

const REPLICAS: &str = "\
Examples:
  zwerm ctl cluster replicas                     show the replication factor
  zwerm ctl cluster replicas 5                   set it to 5, which tolerates two simultaneous node failures
  zwerm ctl cluster replicas 5 --http http://10.0.0.1:8080

The replication factor must be 1, 3, 5 or 7. If the cluster has fewer nodes, each shard has one replica per node.
Replicas are added and removed one at a time while the shards stay available; `zwerm status` shows the voters of
each shard. All nodes must run a version that supports the change (see `zwerm ctl node list`); otherwise the error
names the node that does not.";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show or change the replication factor (the number of replicas of each shard)
    #[command(after_help = REPLICAS)]
    Replicas(ReplicasArguments),
}

#[derive(Debug, Args)]
pub(super) struct ReplicasArguments {
    /// New replication factor: 1, 3, 5 or 7; omit it to show the current one
    replicas: Option<u32>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    let Command::Replicas(ReplicasArguments { replicas, target }) = command;
    let (node, status) = target.any().await?;
    let current = status.known.replicas;
    let nodes = status.known.nodes.len();
    let replicas = match replicas {
        None if current == 0 => bail!("the cluster is not bootstrapped yet"),
        None => current,
        Some(replicas) => {
            let set: Replicas = node.change("/api/v1/cluster/replicas", &Replicas { replicas }).await?;
            set.replicas
        }
    };
    if target.json {
        return print_json(&json!({ "replicas": replicas, "nodes": nodes }));
    }
    print(&format_replicas(replicas, nodes))
}

fn format_replicas(replicas: u32, nodes: usize) -> String {
    let wanted =
        format!("replication factor: {replicas} replica{} per shard", if replicas == 1 { "" } else { "s" });
    if usize::try_from(replicas).is_ok_and(|replicas| replicas > nodes) {
        return format!("{wanted}; limited to {nodes}, because the cluster has {nodes} nodes\n");
    }
    wanted + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_mentions_too_few_nodes() {
        for (replicas, nodes, wanted) in [
            (1, 3, "replication factor: 1 replica per shard\n"),
            (3, 3, "replication factor: 3 replicas per shard\n"),
            (
                5,
                3,
                "replication factor: 5 replicas per shard; limited to 3, because the cluster has 3 nodes\n",
            ),
        ] {
            assert_eq!(format_replicas(replicas, nodes), wanted);
        }
    }
}
