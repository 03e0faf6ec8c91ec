//! QoS 2 messages of a persistent session that arrive while some shard is out of disk space or memory.
//!
//! After PUBREC such a message is stored whatever happens, so its destinations are checked before that. Messages wait here in
//! order, apart from PUBREL packets, which must keep flowing. Start at [`SpaceWait::admit`].

use std::collections::VecDeque;
use std::sync::Arc;

use zwerm_cluster::SpaceVerdict;
use zwerm_state_machine::records::MemoryState;
use zwerm_wire::{PacketId, ReasonCode};

use super::inbound::Inbound;
use super::owner::Owner;
use crate::delivery::LocalSessions;
use crate::message::Message;
use crate::publish::{MAX_WAITING_BYTES, Replacement, full_destination};

/// The memory of a message until its PUBREL.
const UNRELEASED_BYTES: usize = 192;

/// A message, or the reason for which it was already refused.
pub(crate) type Arrival = Result<Arc<Message>, ReasonCode>;

/// The messages of one connection that wait. When they reach [`MAX_WAITING_BYTES`], the connection is no longer read.
#[derive(Debug, Default)]
pub(super) struct SpaceWait {
    /// Each message, and whether it may be rejected.
    arrivals: VecDeque<(PacketId, Arrival, bool)>,
    bytes: usize,
    /// The shard that the first message waits for.
    pub(super) shard: u32,
    /// What is known about the first message.
    replacement: Replacement,
}

fn size(arrival: &Arrival) -> usize {
    arrival.as_ref().map_or(0, |message| message.size())
}

impl SpaceWait {
    pub(super) fn push(&mut self, packet_id: PacketId, arrival: Arrival, can_reject: bool) {
        self.bytes += size(&arrival);
        self.arrivals.push_back((packet_id, arrival, can_reject));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.arrivals.is_empty()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes >= MAX_WAITING_BYTES
    }

    /// Passes messages on, or rejects them, up to the first one that has to wait.
    pub(super) fn admit(&mut self, owner: &Owner, local: &LocalSessions, inbound: &mut Inbound) {
        let cluster = &owner.cluster;
        let space = &owner.cluster.shards.space;
        let mut resolver = local.resolver(Some(cluster.clone()));
        while let Some((packet_id, arrival, can_reject)) = self.arrivals.pop_front() {
            let full = arrival.as_ref().ok().and_then(|message| {
                full_destination(cluster, &mut resolver, local, message, &mut self.replacement)
                    .or_else(|| (!can_hold(owner, local)).then_some(owner.shard))
            });
            let verdict = full.map_or(SpaceVerdict::Accept, |shard| space.verdict(shard, can_reject));
            if let Some(shard) = full
                && (verdict == SpaceVerdict::Wait || self.replacement.pending_lookup().is_some())
            {
                self.shard = shard;
                return self.arrivals.push_front((packet_id, arrival, can_reject));
            }
            self.bytes -= size(&arrival);
            self.replacement = Replacement::default();
            match arrival {
                Ok(message) if verdict == SpaceVerdict::Reject => {
                    local.counters.rejected_no_space.add(1);
                    local.rejections.record(message.publisher(), message.topic(), ReasonCode::QuotaExceeded);
                    inbound.reject(packet_id, ReasonCode::QuotaExceeded);
                }
                Ok(message) => inbound.receive(packet_id, message),
                Err(reason) => inbound.reject(packet_id, reason),
            }
        }
    }

    /// Waits until the first message may be admitted or rejected. Cancel safe.
    pub(super) async fn wait(&self, owner: &Owner) {
        let can_reject = self.arrivals.front().is_some_and(|(_, _, can_reject)| *can_reject);
        match self.replacement.pending_lookup() {
            Some(lookup) => drop(lookup.await),
            None => owner.cluster.shards.space.wait_to_recheck(self.shard, can_reject).await,
        }
    }
}

/// Returns whether the session's own shard can hold one more message until its PUBREL, for which it may use its reserve of memory.
fn can_hold(owner: &Owner, local: &LocalSessions) -> bool {
    let space = &owner.cluster.shards.space;
    !space.is_disk_full(owner.shard)
        && match space.memory(owner.shard) {
            MemoryState::Available => true,
            MemoryState::Full => local.memory.try_grow(UNRELEASED_BYTES),
            MemoryState::Exhausted | MemoryState::Backlogged => false,
        }
}
