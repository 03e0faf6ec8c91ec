//! The requesting side of joining an existing cluster. `admission.rs` handles the request. Start at [`request_join`].

use zwerm_peers::Peers;
use zwerm_peers::proto::{BootstrapInfo, JoinRequest, NodeInfo};
use zwerm_state_machine::level::Levels;

use crate::levels;

/// The version of the peer protocol and the on-disk format. Nodes with different versions cannot share a cluster.
pub(crate) const PROTOCOL_VERSION: u32 = 1;

/// Sends one join request to `member` on behalf of the node `own`.
///
/// # Errors
/// Returns a human-readable reason why the node has not joined.
pub(crate) async fn request_join(
    peers: &Peers,
    own: NodeInfo,
    levels: Levels,
    member: &NodeInfo,
) -> Result<BootstrapInfo, String> {
    let cluster = &member.cluster_id;
    levels::check(levels, member.level).map_err(|error| format!("cannot join cluster {cluster}: {error}"))?;
    let request = JoinRequest { node: Some(own), version: PROTOCOL_VERSION, ..JoinRequest::default() };
    let reply = peers.join(member.id, request).await;
    let reply =
        reply.map_err(|error| format!("cluster {cluster} did not respond to the join request: {error}"))?;
    let Some(formation) = reply.bootstrap else {
        let refused = if reply.retryable { "cannot admit this node yet" } else { "rejected this node" };
        return Err(format!("cluster {cluster} {refused}: {}", reply.refused));
    };
    if formation.cluster_id != *cluster || !formation.joined {
        return Err(format!(
            "invalid response from node {} to the request to join cluster {cluster}",
            member.name
        ));
    }
    Ok(formation)
}
