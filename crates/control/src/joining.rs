//! How an empty node asks to become a member of a cluster that is formed already. Who is asked, and says why not, is in
//! `admission.rs`. Start at [`ask_to_join`].

use zwerm_machine::level::Levels;
use zwerm_peers::Peers;
use zwerm_peers::proto::{Formation, Introduction, JoinRequest};

use crate::levels;

/// Of what nodes say to each other and keep on their disks. Nodes of different versions form no cluster.
pub(crate) const VERSION: u32 = 1;

/// Asks a member once, as the node that introduces itself so.
///
/// # Errors
/// Where it stands, for people.
pub(crate) async fn ask_to_join(
    peers: &Peers,
    own: Introduction,
    levels: Levels,
    member: &Introduction,
) -> Result<Formation, String> {
    let cluster = &member.cluster_id;
    if member.level > 0
        && let Err(error) = levels::check(levels, member.level)
    {
        return Err(format!("cannot join cluster {cluster}: {error}"));
    }
    let request = JoinRequest { node: Some(own), version: VERSION, ..JoinRequest::default() };
    let reply = peers.join(member.id, request).await;
    let reply =
        reply.map_err(|error| format!("cluster {cluster} does not answer a request to join: {error}"))?;
    let Some(formation) = reply.formation else {
        let refused = if reply.later { "cannot take this node in yet" } else { "refuses this node" };
        return Err(format!("cluster {cluster} {refused}: {}", reply.refused));
    };
    if formation.cluster_id != *cluster || !formation.joined {
        return Err(format!("node {} gave a wrong answer to a request to join {cluster}", member.name));
    }
    Ok(formation)
}
