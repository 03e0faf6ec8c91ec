//! Opens one shard on this node: its replica, its view for readers, and its background tasks.
//!
//! `reconcile.rs` decides which shards to open. Start at [`ReplicaOpener::open`].

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use zwerm_control::{FeatureGate, GroupOpener, InitialRole, Volume, group_of};
use zwerm_runtime::MemoryShare;
use zwerm_state_machine::records::Placement;

use crate::commands::Shards;
use crate::leader_tasks::LeaderTasks;
use crate::losses::LossReporter;
use crate::queue::MessageStore;
use crate::replica::{ShardReplica, ShardView};

/// Opens shard replicas.
#[derive(Debug)]
pub struct ReplicaOpener {
    opening: GroupOpener,
    volume: Volume,
    feature_gate: FeatureGate,
    shards: Arc<Shards>,
    leader_tasks: LeaderTasks,
}

impl ReplicaOpener {
    /// Creates the opener. `feature_gate` stops each replica at the first unsupported command.
    #[must_use]
    pub fn new(
        opening: GroupOpener,
        volume: Volume,
        feature_gate: FeatureGate,
        shards: Arc<Shards>,
        leader_tasks: LeaderTasks,
    ) -> Self {
        Self { opening, volume, feature_gate, shards, leader_tasks }
    }

    /// Opens a shard as a voter or, without `is_voter`, as a learner. Returns its view and the token that cancels its
    /// supervision, which must be cancelled before the replica is closed.
    pub(crate) async fn open(
        &self,
        placement: &Placement,
        is_voter: bool,
    ) -> (Arc<ShardView>, CancellationToken) {
        let shard = placement.shard;
        let id = group_of(shard);
        let volume = &self.volume;
        let messages = MessageStore::new(id, Arc::clone(&volume.engine), volume.disk_work.clone())
            .within(self.shards.memory.clone(), self.shards.share(MemoryShare::MessageCaches));
        let view = Arc::new(ShardView::new(messages));
        let losses = LossReporter::new(shard, Arc::clone(&self.shards.counters));
        let replica = ShardReplica::new(self.feature_gate.clone(), id, volume, Arc::clone(&view), losses);
        // A replica that is added later gets the voters from the leader.
        let initial_voters = if placement.moved { &[][..] } else { &placement.voters };
        let initial_voters = initial_voters.iter().copied().collect();
        let supervision = CancellationToken::new();
        let standing = if is_voter { InitialRole::Voter } else { InitialRole::Learner };
        let group =
            self.opening.open(id, Box::new(replica), standing, initial_voters, supervision.clone()).await;
        if let Some(client) = self.shards.client(shard).cloned() {
            self.leader_tasks.spawn(group, Arc::clone(&view), client);
        }
        (view, supervision)
    }
}
