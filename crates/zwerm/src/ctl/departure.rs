//! Waits until a node has left its cluster.
//!
//! A node exits once it has left, but it also stops responding if it crashes or the network fails. Only the other nodes
//! can tell the difference. Start at [`Departure::is_complete`].

use std::time::Duration;

use anyhow::bail;
use futures::future::join_all;
use tokio::time::Instant;
use zwerm_api_types::{NodeId, Status};
use zwerm_http_client::HttpAddress;

use super::selected_node::SelectedNode;
use crate::status;

/// How long the node may be silent before the other nodes must confirm that it has left.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for the status of another node.
const WITNESS_TIMEOUT: Duration = Duration::from_secs(2);

/// The progress of a node that was asked to leave.
pub(super) struct Departure<'a> {
    node: &'a SelectedNode,
    id: NodeId,
    cluster_id: Option<String>,
    /// The addresses at which other nodes of the cluster may respond.
    witnesses: Vec<HttpAddress>,
    last_response: Instant,
}

impl<'a> Departure<'a> {
    /// `before` is the status of the node before it was asked to leave, and `given` are the addresses in `--http`.
    pub(super) fn new(node: &'a SelectedNode, before: Status, given: &[HttpAddress]) -> Self {
        let id = before.known.node.id;
        let others = before.known.nodes.iter().filter(|other| other.id != id);
        let advertised = others.filter_map(|other| status::advertised_address(other, given).ok());
        let witnesses = given.iter().cloned().chain(advertised).collect();
        Self { node, id, cluster_id: before.known.cluster_id, witnesses, last_response: Instant::now() }
    }

    /// Returns whether the node has stopped responding and is no longer a member.
    ///
    /// # Errors
    /// Fails if the node has been silent for some time, and no other node confirms that it has left.
    pub(super) async fn is_complete(&mut self) -> anyhow::Result<bool> {
        let silence = match self.node.status().await {
            Ok(status) if status.known.node.id == self.id => {
                self.last_response = Instant::now();
                return Ok(false);
            }
            Ok(_) => "another node responds at its address".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        let answers =
            join_all(self.witnesses.iter().map(|address| status::fetch_status(address, WITNESS_TIMEOUT)));
        let mut views: Vec<_> = answers.await.into_iter().flatten().map(|status| status.known).collect();
        // A node that is still joining does not know all members.
        views.retain(|view| {
            view.cluster_id == self.cluster_id && view.nodes.iter().any(|row| row.id == view.node.id)
        });
        if views.iter().any(|view| view.nodes.iter().all(|member| member.id != self.id)) {
            return Ok(true);
        }
        if self.last_response.elapsed() < CONFIRMATION_TIMEOUT {
            return Ok(false);
        }
        let name = &self.node.name;
        if views.is_empty() {
            bail!(
                "cannot confirm that {name} has left: it no longer responds ({silence}), and no other node is reachable; \
                 check with `zwerm ctl node list` on another node"
            );
        }
        bail!(
            "{name} no longer responds ({silence}), but is still a member of the cluster; check its log, and follow its \
             removal with `zwerm ctl node list`"
        )
    }
}
