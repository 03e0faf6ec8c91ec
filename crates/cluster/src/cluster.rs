//! The handle of this node's part in the cluster: what the broker and the program ask of it, by the part that answers.
//!
//! Decides nothing itself. What is made of what is in `start.rs`. Start at [`Cluster::start`].

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use zwerm_control::{
    AccessError, Ceiling, ChangeAccess, ControlView, Forming, Groups, Here, Lease, LeaveError, Ledger,
    Membership, Rebuild, ReplicasError, RouteClient, Tasks, can_take_over, change_access, hand_over,
    set_replicas, spared, take_out, until_next,
};
use zwerm_lanes::{Doubts, Inbound, InboundState, Lanes};
use zwerm_machine::records::Node;
use zwerm_peers::Own;
use zwerm_raft::{Health, NodeId};
use zwerm_shards::{Connections, Exclusives, Queues, Replicas, Retained, RoutedShards, Shards, Takeovers};

use crate::backup::Backups;
use crate::relays::Relays;
use crate::scrub::Scrub;

/// What the cluster asks of the broker on this node.
pub trait Local: Inbound + Connections {
    /// This node was declared down: other nodes may own its clients by now, so all connections go.
    fn fenced(&self);
}

/// This node's part in the cluster. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Cluster(pub(crate) Arc<Parts>);

/// The parts, by what they are for.
#[derive(Debug)]
pub struct Parts {
    /// Who this node is.
    pub own: Arc<Own>,
    /// What all nodes know.
    pub control: Arc<ControlView>,
    /// This node's lease.
    pub lease: Arc<Lease>,
    /// Publishes this node's routes.
    pub routes: RouteClient,
    /// The lanes to other nodes.
    pub lanes: Arc<Lanes>,
    /// Messages that other nodes may have taken before they were declared down.
    pub doubts: Arc<Doubts>,
    /// Commands for shards.
    pub shards: Arc<Shards>,
    /// The shards that this node holds.
    pub replicas: Arc<Replicas>,
    /// Who owns a client.
    pub takeovers: Arc<Takeovers>,
    /// Who holds an exclusive filter.
    pub exclusives: Arc<Exclusives>,
    /// The queues of durable sessions.
    pub queues: Arc<Queues>,
    /// Retained messages.
    pub retained: Retained,
    /// Whether all nodes route to a durable session.
    pub routed: RoutedShards,
    /// The gateways of other nodes.
    pub relays: Arc<Relays>,
    /// This node, and what time it is there.
    pub here: Here,
    /// The faults of this node's storage.
    pub health: Health,
    /// Verifies this node's storage.
    pub scrub: Arc<Scrub>,
    pub(crate) rebuild: Arc<Rebuild>,
    /// Whether this node has had its share of the shards since it started. It does not become unready for them again.
    pub(crate) has_shards: AtomicBool,
    pub(crate) membership: Arc<Membership>,
    pub(crate) forming: Arc<Forming>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) inbound: Arc<InboundState>,
    pub(crate) backups: Backups,
    pub(crate) ceiling: Ceiling,
    /// Between two heartbeats of Raft.
    pub(crate) heartbeat: Duration,
    pub(crate) tasks: Tasks,
    /// No lease is kept any more.
    pub(crate) leaving: CancellationToken,
    /// A group of this node ended by itself, or its program is not enough.
    pub(crate) broken: CancellationToken,
}

impl Deref for Cluster {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.0
    }
}

impl Cluster {
    /// The time of day in milliseconds, the same on all nodes.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.here.now_ms()
    }

    /// Waits for the next moment at which Raft's heartbeats are due: what is done by the clock, and may wait for that, wakes
    /// no node then.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next_round(&self) {
        sleep(until_next(self.heartbeat, self.now_ms())).await;
    }

    /// The shard that a client id or a topic belongs to; `None` before this node belongs to a cluster.
    #[must_use]
    pub fn shard_of(&self, name: &str) -> Option<u32> {
        self.membership.shard_of(name)
    }

    /// Waits until this node belongs to a cluster; its id.
    pub async fn cluster_id(&self) -> String {
        self.membership.formed().await.cluster_id.clone()
    }

    /// Tells the others with the next heartbeat whether this node drains. While it does it leads nothing that another
    /// node can lead, and comes last when leaders are chosen.
    pub fn set_draining(&self, draining: bool) {
        self.own.set_draining(draining);
    }

    /// Nodes where clients of this one can go: up, and not draining. By id.
    #[must_use]
    pub fn alternatives(&self) -> Vec<Node> {
        let control = self.control.state();
        control.nodes().filter(|node| node.id != self.own.id && can_take_over(node)).cloned().collect()
    }

    /// Raft groups that this node leads.
    #[must_use]
    pub fn groups_led(&self) -> usize {
        self.groups.open().iter().filter(|group| group.is_leader()).count()
    }

    /// Waits until no group loses its majority when this node ends, for `patience` at most; false: that is over. From now
    /// on the others send it no clients and no leaderships. It serves on.
    ///
    /// # Cancel safety
    /// Cancel safe, but what the others were told stays.
    pub async fn spared(&self, patience: Duration) -> bool {
        spared(&self.here, &self.groups, &self.lease, patience).await
    }

    /// Has a node give up its shards and its vote and then end ([`Cluster::left`]). Returns when that is decided, not
    /// when it is done: the node is no member any more then. It may be asked of any node, and again.
    ///
    /// # Errors
    /// See [`LeaveError`].
    pub async fn leave(&self, node: NodeId) -> Result<(), LeaveError> {
        take_out(&self.control, &self.ledger, node, false).await
    }

    /// Has the others take the place of a node that is dead for ever: it must be down, and its id never comes back.
    /// Returns when that is decided, not when it is done.
    ///
    /// # Errors
    /// See [`LeaveError`].
    pub async fn remove(&self, node: NodeId) -> Result<(), LeaveError> {
        take_out(&self.control, &self.ledger, node, true).await
    }

    /// Has every shard be held by so many nodes, or by all if there are fewer: 1, 3, 5 or 7. Returns when that is
    /// decided; then shards get and give up replicas one at a time.
    ///
    /// # Errors
    /// See [`ReplicasError`].
    pub async fn set_replicas(&self, replicas: u32) -> Result<(), ReplicasError> {
        set_replicas(&self.control, &self.ledger, replicas).await
    }

    /// Changes who may do what. When it returns all nodes that are up go by it; its version.
    ///
    /// # Errors
    /// See [`AccessError`].
    pub async fn change_access(&self, change: ChangeAccess) -> Result<u64, AccessError> {
        change_access(&self.here, &self.ledger, change).await
    }

    /// Resolves when this node has given up everything that it held and is to end, because it was told to leave; or
    /// when it was removed from the cluster. Its volume is of no use any more: whoever starts it again starts it empty.
    pub async fn left(&self) {
        self.forming.departed().cancelled().await;
    }

    /// Takes no messages of other nodes any more; they keep what they have for this one, and give it to others when
    /// it is gone. Before [`stop`](Self::stop), when nobody would pass on what no member here takes.
    pub fn close_lanes(&self) {
        self.inbound.close();
    }

    /// Gives leadership and routes up and stops everything. The broker has let all clients go before.
    pub async fn stop(&self) {
        // First: a node that says farewell must not come back as a new incarnation.
        self.leaving.cancel();
        self.inbound.close();
        if self.membership.formation().is_some() {
            // Boxed: whoever waits for this would be as deep as all that it is made of.
            Box::pin(hand_over(&self.here, &self.ledger, &self.groups)).await;
        }
        self.tasks.stop();
        self.lanes.close();
        self.tasks.ended().await;
        self.groups.host.shutdown().await;
    }
}
