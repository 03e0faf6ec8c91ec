//! The steps of the pipeline while some shard is out of disk space or memory.
//!
//! Start at [`Pipeline::check_space`].

use zwerm_cluster::MemoryState;
use zwerm_wire::ReasonCode;

use super::Pipeline;
use crate::publish::remote::FullQueue;
use crate::publish::source::Source;
use crate::publish::space_check::{SpaceDenial, SpaceWait, WhenFull, full_destination};
use crate::publish::stage::Stage;
use crate::trace::Step;

impl<T> Pipeline<T> {
    /// Changes the policy of a connection's pipeline. That of the other sources is fixed.
    pub(crate) fn set_when_full(&mut self, policy: WhenFull) {
        if let Source::Connection { when_full, .. } = &mut self.source {
            *when_full = policy;
        }
    }

    /// Returns whether a message waits for a shard that is out of memory.
    pub(crate) fn waits_for_memory(&self) -> bool {
        let space = &self.cluster.shards.space;
        match (&self.full, &self.space_wait) {
            (Some(FullQueue::Shard(shard)), _) => space.memory(*shard) == MemoryState::Backlogged,
            (None, Some(SpaceWait::Space { shard, .. })) => space.is_memory_full(*shard),
            _ => false,
        }
    }

    #[inline]
    pub(super) fn checks_space(&self) -> bool {
        self.cluster.shards.space.is_reached() && self.source.when_full() != WhenFull::Store
    }

    /// Rejects the entry at this index if it needs a full shard. Returns false if it has to wait for space instead.
    ///
    /// Only entries that have had no effect yet are checked, so a message that was stored as retained is always routed.
    pub(super) fn check_space(&mut self, index: usize) -> bool {
        let Self { cluster, resolver, local, pending, .. } = self;
        let Some(pending) = pending.get_mut(index) else { return true };
        let message = match &pending.stage {
            Stage::ToStore(message) | Stage::ToRoute(message) => message,
            Stage::ToDelay(delay) => &delay.0,
            _ => return true,
        };
        let replacement = &mut pending.selection.get_or_insert_default().replacement;
        let shard = full_destination(cluster, resolver, local, message, replacement);
        if let Some(lookup) = shard.and(replacement.pending_lookup()) {
            self.space_wait = Some(SpaceWait::Lookup(lookup));
            return false;
        }
        let is_acknowledged = pending.token.is_some();
        let when_full = self.source.when_full().for_message(pending.is_resent);
        match shard.and_then(|shard| when_full.deny(cluster, shard, message.qos(), is_acknowledged)) {
            None => {}
            Some(SpaceDenial::Rejected) => {
                local.counters.rejected_no_space.add(1);
                local.rejections.record(message.publisher(), message.topic(), ReasonCode::QuotaExceeded);
                local.trace(Step::Rejected, message, "QuotaExceeded: a shard is out of disk space or memory");
                pending.stage = Stage::done(ReasonCode::QuotaExceeded);
            }
            Some(SpaceDenial::Waits(wait)) => {
                self.space_wait = Some(wait);
                return false;
            }
        }
        true
    }

    /// Drops the next message if it waits for disk space, and everything behind it. None of them was acknowledged.
    pub(crate) fn abandon_space_wait(&mut self) {
        self.advance();
        let is_next = self.space_wait.is_some() && !self.check_space(self.routed);
        if is_next && !matches!(self.space_wait, Some(SpaceWait::Lookup(_))) {
            self.drop_unrouted();
            self.space_wait = None;
        }
    }

    /// Checks the entries that are not routed yet, and returns the index of the first one that cannot go on. Nothing behind it is
    /// stored, or it would overtake.
    pub(super) fn check_unrouted(&mut self) -> usize {
        let end = self.pending.len();
        (self.routed..end).find(|index| !self.check_space(*index)).unwrap_or(end)
    }
}
