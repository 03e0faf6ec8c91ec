//! Decides whether a client's message would add data to a shard that is out of disk space or memory.
//!
//! The check covers every destination, and comes before the message goes to any of them. A rejected message has therefore reached
//! nobody, and publishing it again cannot duplicate it. Start at [`full_destination`].

use zwerm_cluster::{Cluster, MIN_OUT_OF_LINE_BYTES, SpaceVerdict};
use zwerm_state_machine::message::content_size;
use zwerm_wire::QoS;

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
    /// They are rejected with Quota exceeded (0x97).
    Reject,
}

/// A message that is not admitted now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SpaceDenial {
    Rejected,
    Waits(SpaceWait),
}

/// What a message waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SpaceWait {
    pub(super) shard: u32,
    pub(super) can_reject: bool,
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
        let can_reject = self == Self::Reject && is_acknowledged;
        match cluster.shards.space.verdict(shard, can_reject) {
            SpaceVerdict::Accept => None,
            // QoS 0 promises nothing, and must not hold up the live messages behind it.
            SpaceVerdict::Wait if qos != QoS::AtMostOnce => {
                Some(SpaceDenial::Waits(SpaceWait { shard, can_reject }))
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
) -> Option<u32> {
    let is_full = |shard: &u32| cluster.shards.space.is_full(*shard);
    if let Some(Ok(delayed)) = Delayed::parse(message.topic()) {
        return cluster.shard_of(&delayed.topic).filter(is_full);
    }
    if message.retain() {
        // Deleting a retained message frees space.
        if message.payload().is_empty() {
            return None;
        }
        if let Some(shard) = cluster.shard_of(message.topic()).filter(is_full)
            && !may_replace(cluster, local, shard, message)
        {
            return Some(shard);
        }
    }
    if message.qos() == QoS::AtMostOnce {
        return None;
    }
    let targets = resolver.resolve(message, &local.subscriptions);
    let shared = targets.groups.iter().flat_map(|group| group.shards());
    targets.shards.iter().copied().chain(shared).find(is_full)
}

/// Returns whether a retained message may replace a value in a shard that is only out of memory. A larger one uses the reserve.
fn may_replace(cluster: &Cluster, local: &LocalSessions, shard: u32, message: &Message) -> bool {
    let Some(replica) = cluster.replicas.get(shard).filter(|_| !cluster.shards.space.is_disk_full(shard))
    else {
        return false;
    };
    let state = replica.state();
    state.retained_message(message.topic(), cluster.now_ms()).is_some_and(|old| {
        let on_disk =
            Some(message.payload().len()).filter(|bytes| *bytes >= MIN_OUT_OF_LINE_BYTES).unwrap_or(0);
        let old = content_size(&old.message(message.topic()));
        local.memory.try_grow((message.size() - on_disk).saturating_sub(old))
    })
}
