//! Divides a memory limit between state and messages in transit. Start at [`Levels::new`].

use zwerm_cluster::MemoryState;
use zwerm_runtime::{MemoryBudget, MemoryShare, Watermarks};

/// What the allocator does not count: the program's code, stacks, and freed pages that it has yet to return.
const UNCOUNTED_BYTES: usize = 64 << 20;
/// What a node allocates without any state, with a margin for the buffers of its peers.
const BASE_BYTES: usize = 34 << 20;
/// With less, a node would be short of memory without any load.
const MIN_USABLE_BYTES: usize = 96 << 20;
/// The shares that can stay in use while no message is in transit.
const CACHES: [MemoryShare; 5] = [
    MemoryShare::PageCache,
    MemoryShare::MessageCaches,
    MemoryShare::LogCaches,
    MemoryShare::Superseded,
    MemoryShare::History,
];

/// The levels of one limit, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Levels {
    limit: usize,
    usable: usize,
    /// The room for connections that does not count as state, because clients must connect in order to consume and delete.
    pub(super) connections: usize,
    /// The state at which growth is refused.
    pub(super) full: usize,
    /// The room above that, for messages that were already admitted, for larger values and for clients that fail over.
    pub(super) reserve: usize,
}

impl Levels {
    pub(super) fn new(limit: usize) -> Self {
        let usable = limit.saturating_sub(UNCOUNTED_BYTES).max(MIN_USABLE_BYTES);
        let full = usable / 32 * 15 - BASE_BYTES;
        Self { limit, usable, connections: limit / 32, full, reserve: full / 8 }
    }

    /// Returns whether this much state is full. A full node stays so until a sixteenth is free again.
    fn is_full(self, was_full: bool, state: usize) -> bool {
        state >= if was_full { self.full - self.full / 16 } else { self.full }
    }

    /// Classifies this much state, of which `retained` and `queued` are parts. Allowances end with the reserve, so only messages that
    /// were accepted earlier go far beyond it. They wait only for state that an operator can delete.
    pub(super) fn classify(
        self,
        before: MemoryState,
        state: usize,
        retained: usize,
        queued: usize,
    ) -> MemoryState {
        let margin = self.reserve / if before >= MemoryState::Exhausted { 4 } else { 2 };
        if !self.is_full(before >= MemoryState::Full, state) {
            MemoryState::Available
        } else if state < self.full + self.reserve + margin || retained.max(queued) < margin {
            MemoryState::Full
        } else if queued < margin {
            MemoryState::Exhausted
        } else {
            MemoryState::Backlogged
        }
    }

    /// Returns what state may still add, including the reserve.
    pub(super) fn room(self, state: usize) -> usize {
        (self.full + self.reserve).saturating_sub(state)
    }

    /// Returns the bytes for connections. They borrow from the room for state, but never so much that the node becomes full.
    pub(super) fn for_connections(self, stored: usize) -> usize {
        self.connections + (self.full - self.reserve).saturating_sub(stored)
    }

    /// Returns the watermarks for this much state and this much overhead outside the allocator's count.
    ///
    /// Neither takes the room that messages have on a full node. State above the budget, from an earlier version or a higher limit,
    /// must remain readable, and receive buffers empty only if they are read.
    pub(super) fn watermarks(self, state: usize, overhead: usize) -> Watermarks {
        let excess = state.saturating_sub(self.full + self.reserve);
        let at = |parts: usize| self.usable / 32 * parts + excess - overhead.min(self.room(state));
        // Nothing frees what an idle node holds, so the largest packet must fit on top of that, or it would wait forever.
        let largest = MemoryBudget::PACKET_COPIES * MemoryShare::Packet.of(self.limit);
        let copies = at(26).max(self.idle(state) + largest);
        Watermarks { low: at(22), packets: at(24), high: at(25), critical: at(26), copies }
    }

    /// Returns the most that a node with this much state allocates while no message is in transit.
    fn idle(self, state: usize) -> usize {
        BASE_BYTES + state + self.connections + CACHES.iter().map(|share| share.of(self.limit)).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicIsize, Ordering};

    use super::*;

    #[test]
    fn full_state_and_full_caches_leave_room_for_the_largest_packet() {
        static ALLOCATED: AtomicIsize = AtomicIsize::new(0);
        for limit in [256 << 20, 512 << 20, 1 << 30, 2 << 30, 64 << 30] {
            let levels = Levels::new(limit);
            let budget = MemoryBudget::new(limit, 1, &ALLOCATED);
            let most = levels.full + levels.reserve;
            for (stored, sockets) in [(0, limit), (most, 0), (limit / 10 * 7, limit)] {
                budget.set_watermarks(levels.watermarks(stored, sockets));
                ALLOCATED.store(levels.idle(stored).cast_signed(), Ordering::Relaxed);
                assert!(!budget.is_low(), "{limit}: {stored}");
                assert!(budget.admits_packet(MemoryShare::Packet.of(limit)), "{limit}: {stored}");
            }
            assert!(levels.watermarks(most, 0).copies < levels.usable);
        }
    }

    #[test]
    fn queues_are_held_back_only_if_they_have_helped_to_exhaust_the_reserve() {
        let levels = Levels::new(256 << 20);
        let classify = |state, queued| levels.classify(MemoryState::Full, state, state - queued, queued);
        assert_eq!(levels.classify(MemoryState::Backlogged, 2 * levels.full, 0, 0), MemoryState::Full);
        assert_eq!(classify(levels.full + levels.reserve, levels.full), MemoryState::Full);
        assert_eq!(classify(2 * levels.full, 1_000), MemoryState::Exhausted);
        assert_eq!(classify(2 * levels.full, levels.reserve), MemoryState::Backlogged);
    }

    #[test]
    fn connections_alone_never_make_a_node_full() {
        let levels = Levels::new(256 << 20);
        let accepted = levels.for_connections(0) / 16 * 17;
        assert!(!levels.is_full(false, accepted - levels.connections));
    }

    #[test]
    fn a_full_node_recovers_below_the_level_that_made_it_full() {
        let levels = Levels::new(2 << 30);
        assert!(levels.is_full(false, levels.full) && !levels.is_full(false, levels.full - 1));
        assert!(levels.is_full(true, levels.full - 1) && !levels.is_full(true, levels.full / 10 * 9));
    }
}
