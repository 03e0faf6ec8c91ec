//! Adds up the state that a node holds in memory, from counters. Start at [`Usage::of`].

use zwerm_broker::Broker;
use zwerm_cluster::Cluster;
use zwerm_store::Stores;

use super::levels::Levels;

/// The memory of a user in the access policy.
const USER_BYTES: usize = 900;

/// The estimated bytes of a node's state.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(super) retained: usize,
    sessions: usize,
    subscriptions: usize,
    /// Queued, delayed and unreleased messages, with the indexes of the stores.
    queues: usize,
    users: usize,
    /// The connections beyond their own share.
    connections: usize,
    /// The gaps that deleted state has left in the heap.
    pub(super) fragmentation: usize,
    /// The part of `queues` that consumers can free.
    pub(super) queue_entries: usize,
    /// The most that one small message can add to one shard.
    pub(super) per_message: usize,
}

impl Usage {
    pub(super) fn of(cluster: &Cluster, broker: &Broker, stores: &Stores, levels: Levels) -> Self {
        let mut usage = Self {
            subscriptions: broker.subscription_bytes() + cluster.control.routes().approximate_bytes(),
            queues: stores.index_bytes(),
            users: cluster.control.access().policy.users.len() * USER_BYTES,
            connections: broker.memory().connection_bytes().saturating_sub(levels.connections),
            ..Self::default()
        };
        for state in cluster.replicas.all().values().map(|replica| replica.state()) {
            let shard = state.memory();
            usage.retained += shard.retained;
            usage.sessions += shard.sessions;
            usage.subscriptions += shard.subscriptions;
            usage.queues += shard.queued + shard.pending;
            usage.queue_entries += shard.queued;
            usage.per_message = usage.per_message.max(state.memory_per_message());
        }
        usage
    }

    /// Returns each kind of state with its bytes.
    pub(super) fn parts(&self) -> [(&'static str, usize); 7] {
        [
            ("retained", self.retained),
            ("sessions", self.sessions),
            ("subscriptions", self.subscriptions),
            ("queues", self.queues),
            ("users", self.users),
            ("connections", self.connections),
            ("fragmentation", self.fragmentation),
        ]
    }

    pub(super) fn total(&self) -> usize {
        self.parts().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns the bytes of everything except connections.
    pub(super) fn stored(&self) -> usize {
        self.total() - self.connections
    }
}
