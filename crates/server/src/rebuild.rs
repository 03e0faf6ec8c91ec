//! The rebuild request of a node that cannot trust its data directory. Instead of starting, the node asks its cluster
//! for permission to discard the data, and changes nothing until it is granted.

use std::time::Duration;

use anyhow::{Context as _, bail};
use zwerm_api_types::Readiness;
use zwerm_cluster::{RebuildClient, RebuildError};
use zwerm_config::Config;

use crate::damage::{Damage, Successor};
use crate::http_port::HttpPort;
use crate::peer_security::PeerSecurity;
use crate::{identity, settings};

/// The interval between two requests.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Asks until the cluster admits a successor, and records that in the data directory.
///
/// # Errors
/// The node cannot be rebuilt automatically. The error names the remedy.
pub(crate) async fn await_admission(
    config: &Config,
    damage: Damage,
    port: &mut HttpPort,
) -> anyhow::Result<()> {
    let dir = &config.node.data_dir;
    let _lock = identity::lock(dir)?;
    let cause = &damage.cause;
    let shown = dir.display();
    if damage.diverged {
        bail!(
            "{cause}. Other nodes were rolled back, and {shown} may hold the only copy of acknowledged messages, so it was not \
             changed. Save them with `zwerm recover {shown} --out FILE`, then start this node with an empty data directory"
        );
    }
    let (predecessor, cluster_id) = identity::peek(dir).unzip();
    let mut successor = settings::cluster(config, identity::new_id(), 0);
    successor.peers = with_peers(&successor.peers, &damage.peers);
    let dial = PeerSecurity::dial_only(&config.cluster)?;
    let client = RebuildClient::new(&successor, predecessor, cluster_id.flatten(), dial);
    let Some(cluster_id) = request_until_granted(&client, cause, port).await else {
        bail!(
            "storage is damaged: {cause}. This node has no peers to be rebuilt from, and {shown} was not changed. Salvage the \
             data with `zwerm recover {shown} --out FILE` and `zwerm restore`, or add another member to cluster.peers"
        );
    };
    let admitted = Damage { successor: Some(Successor::new(successor.id, cluster_id)), ..damage };
    admitted.write(dir).with_context(|| format!("failed to record the rebuild in {}", dir.display()))
}

/// Returns the configured peers, followed by the other members.
pub(crate) fn with_peers(configured: &[String], members: &[String]) -> Vec<String> {
    configured.iter().chain(members.iter().filter(|member| !configured.contains(member))).cloned().collect()
}

/// Retries until the rebuild is granted. Returns the cluster ID, or `None` if there are no peers to ask.
async fn request_until_granted(client: &RebuildClient, cause: &str, port: &mut HttpPort) -> Option<String> {
    let damaged = Readiness::damage_reason(cause);
    let mut shown = damaged.clone();
    port.stand_by(&shown);
    loop {
        let reason = match client.send_request().await {
            Ok(cluster_id) => return Some(cluster_id),
            Err(RebuildError::NoPeers) => return None,
            Err(RebuildError::NotYet(reason)) => reason,
        };
        let state = format!("{damaged}; this node keeps its data and waits to be rebuilt: {reason}");
        if state != shown {
            tracing::error!("{state}");
            port.stand_by(&state);
            shown = state;
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
