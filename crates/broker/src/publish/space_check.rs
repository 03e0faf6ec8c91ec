//! Decides whether a client's message would add data to a shard that is out of disk space or memory.
//!
//! The check covers every destination, and comes before the message goes to any of them. A rejected message has therefore reached
//! nobody, and publishing it again cannot duplicate it. Start at [`full_destination`].

use zwerm_cluster::{Cluster, MemoryState, SpaceVerdict};
use zwerm_wire::QoS;

use super::replacement::{Lookup, Replacement};
use crate::delivery::{LocalSessions, Resolver};
use crate::message::{Delayed, Message};

/// The bytes of one publisher that may wait for disk space or the lease before its connection is no longer read. Until
/// then its acknowledgments and pings are read, so a client that publishes can still drain the queue that fills the disk.
pub(crate) const MAX_WAITING_BYTES: usize = 1 << 20;

/// What happens to the messages of a publisher when they need a full shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhenFull {
    /// They are stored anyway, because they were accepted earlier. This applies to outboxes.
    Store,
    /// They wait, because the protocol has no negative acknowledgment.
    Wait,
    /// They wait only for disk space or exhausted memory, because each replaces a message in the publisher's own queue.
    Relay,
    /// They are rejected with Quota exceeded (0x97).
    Reject,
}

/// A message that is not admitted now.
#[derive(Debug)]
pub(super) enum SpaceDenial {
    Rejected,
    Waits(SpaceWait),
}

/// What a message waits for.
#[derive(Debug)]
pub(super) enum SpaceWait {
    Space { shard: u32, can_reject: bool },
    Lookup(Lookup),
}

impl SpaceWait {
    /// Waits until the message should be checked again. Cancel safe.
    pub(super) async fn wait(&self, cluster: &Cluster) {
        match self {
            Self::Space { shard, can_reject } => {
                cluster.shards.space.wait_to_recheck(*shard, *can_reject).await
            }
            Self::Lookup(lookup) => drop(lookup.clone().await),
        }
    }
}

impl WhenFull {
    /// The policy for one message. A retransmission is never rejected: its first copy may have been stored, or may still be on its
    /// way from another node, and would then arrive after messages that were published later (P9).
    pub(crate) fn for_message(self, is_resent: bool) -> Self {
        if is_resent && self == Self::Reject { Self::Wait } else { self }
    }

    /// Decides on a message that needs this shard. `is_acknowledged` is true if its publisher gets an acknowledgment.
    pub(super) fn deny(
        self,
        cluster: &Cluster,
        shard: u32,
        qos: QoS,
        is_acknowledged: bool,
    ) -> Option<SpaceDenial> {
        let space = &cluster.shards.space;
        if self == Self::Relay && space.full_shards() == 0 && !space.is_any_exhausted() {
            return None;
        }
        let can_reject = self == Self::Reject && is_acknowledged;
        match space.verdict(shard, can_reject) {
            SpaceVerdict::Accept => None,
            // QoS 0 promises nothing, and must not hold up the live messages behind it.
            SpaceVerdict::Wait if qos != QoS::AtMostOnce => {
                Some(SpaceDenial::Waits(SpaceWait::Space { shard, can_reject }))
            }
            SpaceVerdict::Wait | SpaceVerdict::Reject => Some(SpaceDenial::Rejected),
        }
    }
}

/// Returns a full shard that would store the message, if there is one.
pub(crate) fn full_destination(
    cluster: &Cluster,
    resolver: &mut Resolver,
    local: &LocalSessions,
    message: &Message,
    replacement: &mut Replacement,
) -> Option<u32> {
    let space = &cluster.shards.space;
    let is_full = |shard: &u32| space.is_full(*shard);
    if let Some(Ok(delayed)) = Delayed::parse(message.topic()) {
        return cluster.shard_of(&delayed.topic).filter(is_full);
    }
    let is_deletion = message.retain() && message.payload().is_empty();
    if message.retain()
        && !is_deletion
        && let Some(shard) = cluster.shard_of(message.topic()).filter(is_full)
        && (space.is_disk_full(shard) || !replacement.is_admitted(cluster, &local.memory, shard, message))
    {
        return Some(shard);
    }
    if message.qos() == QoS::AtMostOnce {
        return None;
    }
    let targets = resolver.resolve(message, &local.subscriptions);
    let shared = targets.groups.iter().flat_map(|group| group.shards());
    let mut queues = targets.shards.iter().copied().chain(shared);
    // Deleting a retained message frees space, unless its copies in queues are what fills it.
    if is_deletion {
        queues.find(|shard| space.memory(*shard) == MemoryState::Backlogged)
    } else {
        queues.find(is_full)
    }
}
