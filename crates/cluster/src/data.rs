//! The handle of the components that work with the replicated data, such as connectors and the admin API's queries.
//!
//! Unlike [`Cluster`](crate::Cluster), it can neither forward messages nor control the node. `stream.rs` and
//! `queue_cleanup.rs` add their operations. Start at [`ClusterData`].

use std::sync::Arc;

use zwerm_control::{
    Clock, ConnectorRefusal, ControlView, Lease, Membership, ProposalRouter, change_connector,
};
use zwerm_peers::LocalNode;
use zwerm_runtime::Tasks;
use zwerm_shards::{Queues, Replicas, Retained, Shards, Takeovers};
use zwerm_state_machine::records::{Presence, set_connector};

/// Reads and changes what the control group and the shards store. Clones share their state.
#[derive(Debug, Clone)]
pub struct ClusterData {
    /// This node's identity.
    pub own: Arc<LocalNode>,
    /// The local view of the control group's state.
    pub control: Arc<ControlView>,
    /// This node's lease, without which that view may be stale.
    pub lease: Arc<Lease>,
    /// Submits commands to shards.
    pub shards: Arc<Shards>,
    /// The shard replicas on this node.
    pub replicas: Arc<Replicas>,
    /// Acquires client IDs and closes their older connections.
    pub takeovers: Arc<Takeovers>,
    /// The queues of persistent sessions.
    pub queues: Arc<Queues>,
    /// Reads retained messages.
    pub retained: Arc<Retained>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) membership: Arc<Membership>,
    pub(crate) proposals: Arc<ProposalRouter>,
    pub(crate) tasks: Tasks,
}

impl ClusterData {
    /// Returns the cluster time in milliseconds since the Unix epoch.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Returns the shard of a client ID or topic, or `None` before this node belongs to a cluster.
    #[must_use]
    pub fn shard_of(&self, name: &str) -> Option<u32> {
        self.membership.shard_of(name)
    }

    /// Waits until this node belongs to a cluster, and returns the cluster's ID.
    pub async fn cluster_id(&self) -> String {
        self.membership.formed().await.cluster_id.clone()
    }

    /// Returns what a claim or a release by this node needs to produce presence events, or `None` while nobody
    /// subscribes to them. Without a lease, this node may have missed a route (P4), so it assumes that there is one.
    #[must_use]
    pub fn presence(&self) -> Option<Presence> {
        // Check the lease first, so that the routes are at least as new as the last ones that it vouches for.
        let may_be_stale = !self.lease.is_valid();
        self.control.state().presence(self.own.id, may_be_stale)
    }

    /// Changes a connector, and returns once all nodes that are up have applied the change. `by` identifies the requester
    /// in the audit log. It retries for as long as the control group has no quorum.
    ///
    /// # Errors
    /// See [`ConnectorRefusal`].
    pub async fn change_connector(
        &self,
        name: &str,
        change: set_connector::Change,
        by: &str,
    ) -> Result<(), ConnectorRefusal> {
        change_connector(&self.proposals, name, change, by).await
    }
}
