//! The queue of one session: consecutive positions from 1, each with a message number and a delivery state.
//!
//! A position is *pending*, *released* (after PUBREC) or done. Positions can finish in any order, and a chunk is freed
//! when all of its are done. The session enforces the limits. Start at [`Queue::push`].

use std::sync::Arc;

use zwerm_routing::SmallMap;
use zwerm_wire::TopicFilter;

use super::chunk::{CHUNK_SIZE, Chunk, DeliveryOptions, Removed, locate, offsets};
use crate::session::{QueueUsage, Queued};

/// The positions of a queue and their messages. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub(crate) struct Queue {
    /// The last position assigned.
    last: u64,
    /// The chunks with unfinished positions, keyed by position divided by [`CHUNK_SIZE`].
    chunks: SmallMap<u64, Arc<Chunk>>,
    /// The size of the pending messages.
    usage: QueueUsage,
    /// A search hint: no chunk before this index has a pending message.
    oldest: u64,
}

impl Queue {
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Returns the last pending position, or 0 if there is none.
    pub(crate) fn last_pending(&self) -> u64 {
        let last = self.chunks.iter().rev().find(|(_, chunk)| chunk.pending != 0);
        last.map_or(0, |(index, chunk)| index * CHUNK_SIZE + u64::from(chunk.pending.ilog2()))
    }

    pub(crate) fn usage(&self) -> QueueUsage {
        self.usage
    }

    /// Appends a message, and returns its position.
    pub(crate) fn push(&mut self, message: u64, bytes: u32, options: DeliveryOptions) -> u64 {
        self.last += 1;
        let (index, offset) = locate(self.last);
        let before = self.chunks.get(&index.wrapping_sub(1)).cloned();
        if let Some(chunk) = self.chunks.get_mut(&index) {
            debug_assert_eq!(
                usize::from(chunk.first) + chunk.slots.len(),
                usize::from(offset),
                "the slots of a chunk are consecutive positions"
            );
            Arc::make_mut(chunk).push(message, bytes, options, before.as_deref());
        } else {
            let mut chunk = Chunk::new(offset);
            chunk.push(message, bytes, options, before.as_deref());
            self.chunks.insert(index, Arc::new(chunk));
        }
        self.usage.add(QueueUsage::single(bytes));
        self.last
    }

    /// Skips the positions up to `upto`. Those without a message count as done.
    pub(crate) fn skip_to(&mut self, upto: u64) {
        if upto <= self.last {
            return;
        }
        let (current, _) = locate(self.last);
        let (index, end) = locate(upto);
        if let Some(chunk) = self.chunks.get_mut(&current) {
            // Only the last chunk may have unused slots.
            let end = if index == current { end } else { (CHUNK_SIZE - 1) as u8 };
            Arc::make_mut(chunk).skip_to(end);
        }
        self.last = upto;
    }

    /// Marks a position as done, and returns its message if it still had one.
    pub(crate) fn finish(&mut self, position: u64) -> Option<Removed> {
        self.change(position, Chunk::finish)
    }

    /// Handles PUBREC: removes the message, but keeps the position open. It has no effect unless the position is
    /// pending with QoS 2.
    pub(crate) fn release(&mut self, position: u64) -> Option<Removed> {
        self.change(position, Chunk::release)
    }

    fn change(
        &mut self,
        position: u64,
        change: impl FnOnce(&mut Chunk, u8) -> Option<Removed>,
    ) -> Option<Removed> {
        let (index, offset) = locate(position);
        // Check first, to avoid a copy-on-write for a position that is already done.
        self.chunks.get(&index).filter(|chunk| chunk.unfinished() & (1 << offset) != 0)?;
        let chunk = Arc::make_mut(self.chunks.get_mut(&index)?);
        let removed = change(chunk, offset);
        debug_assert_eq!(chunk.pending & chunk.released, 0, "no position is both pending and released");
        if chunk.is_done() {
            self.chunks.remove(&index);
        }
        if let Some(removed) = &removed {
            self.usage.subtract(QueueUsage::single(removed.bytes));
        }
        removed
    }

    /// Returns the oldest pending position, except for the first `spared` with QoS 2 and those with QoS 2 up to
    /// `spared_upto`.
    pub(crate) fn oldest_except(&mut self, mut spared: u32, spared_upto: u64) -> Option<u64> {
        let first = self.chunks.starting_at(&self.oldest).find(|(_, chunk)| chunk.pending != 0);
        debug_assert_eq!(
            first.is_some(),
            self.usage.messages > 0,
            "the search hint skips no pending message"
        );
        self.oldest = *first?.0;
        self.chunks.starting_at(&self.oldest).find_map(|(index, chunk)| {
            let qos2 = chunk.pending_qos2();
            if qos2 == chunk.pending && qos2.count_ones() <= spared {
                spared -= qos2.count_ones();
                return None;
            }
            offsets(chunk.pending).find_map(|offset| {
                let position = index * CHUNK_SIZE + u64::from(offset);
                let is_spared = qos2 & (1 << offset) != 0 && (spared > 0 || position <= spared_upto);
                spared = spared.saturating_sub(is_spared.into());
                (!is_spared).then_some(position)
            })
        })
    }

    /// Returns the number of pending QoS 2 messages before a position.
    pub(crate) fn qos2_before(&self, position: u64) -> u32 {
        let (last, offset) = locate(position);
        let chunks = self.chunks.iter().take_while(|(index, _)| **index <= last);
        let counts = chunks.map(|(index, chunk)| {
            let earlier = if *index == last { (1 << offset) - 1 } else { u64::MAX };
            (chunk.pending_qos2() & earlier).count_ones()
        });
        counts.sum()
    }

    /// Returns the pending messages after a position, in order.
    pub(crate) fn queued(&self, after: u64) -> impl Iterator<Item = Queued> {
        let (first, from) = locate(after.saturating_add(1));
        self.chunks
            .starting_at(&first)
            .flat_map(move |(index, chunk)| chunk.queued(*index, if *index == first { from } else { 0 }))
    }

    /// Returns the pending positions after `after` that were queued for this shared subscription, in order.
    pub(crate) fn group_positions(&self, group: &TopicFilter, after: u64) -> impl Iterator<Item = u64> {
        let chunks = self.chunks.starting_at(&locate(after).0);
        let positions = chunks.flat_map(move |(index, chunk)| {
            chunk.group_offsets(group).map(move |offset| index * CHUNK_SIZE + u64::from(offset))
        });
        positions.filter(move |position| *position > after)
    }

    /// Returns the positions that await PUBCOMP, in order.
    pub(crate) fn released(&self) -> impl Iterator<Item = u64> {
        self.chunks.iter().flat_map(|(index, chunk)| {
            offsets(chunk.released).map(move |offset| index * CHUNK_SIZE + u64::from(offset))
        })
    }

    /// Returns the last position of the longest prefix that has at most `count` unfinished positions, of which at most
    /// `qos2` are pending with QoS 2. Returns 0 if nothing is unfinished.
    pub(crate) fn window_end(&self, count: usize, mut qos2: usize) -> u64 {
        let unfinished = self.chunks.iter().flat_map(|(index, chunk)| {
            let qos2 = chunk.pending_qos2();
            offsets(chunk.unfinished())
                .map(move |offset| (index * CHUNK_SIZE + u64::from(offset), qos2 & (1 << offset) != 0))
        });
        let within = unfinished.take(count).map_while(|(position, is_qos2)| {
            qos2 = qos2.checked_sub(is_qos2.into())?;
            Some(position)
        });
        within.last().unwrap_or_default()
    }

    /// Removes the first chunk, and returns its pending messages with their positions. Returns `None` if the queue is
    /// empty.
    pub(crate) fn remove_chunk(&mut self) -> Option<Vec<(u64, Removed)>> {
        let index = *self.chunks.keys().next()?;
        let chunk = self.chunks.remove(&index)?;
        let positions = offsets(chunk.pending).map(|offset| index * CHUNK_SIZE + u64::from(offset));
        let removed: Vec<_> = positions.zip(chunk.pending_messages()).collect();
        removed.iter().for_each(|(_, removed)| self.usage.subtract(QueueUsage::single(removed.bytes)));
        debug_assert!(
            !self.chunks.is_empty() || self.usage.messages == 0,
            "a queue without chunks has no messages"
        );
        Some(removed)
    }

    /// Returns all pending messages, without removing them.
    pub(crate) fn pending_messages(&self) -> impl Iterator<Item = Removed> {
        self.chunks.iter().flat_map(|(_, chunk)| chunk.pending_messages())
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = (u64, &Chunk)> {
        self.chunks.iter().map(|(index, chunk)| (*index, &**chunk))
    }

    pub(super) fn restore_last(&mut self, last: u64) {
        self.last = last;
    }

    /// Restores a chunk, or returns `None` if it is inconsistent with this queue.
    pub(super) fn restore_chunk(&mut self, index: u64, chunk: Chunk) -> Option<()> {
        let end = u64::from(chunk.first) + chunk.slots.len() as u64;
        let slot_mask =
            u64::MAX.checked_shr((CHUNK_SIZE - end.min(CHUNK_SIZE)) as u32)? & (u64::MAX << chunk.first);
        let last = index.checked_mul(CHUNK_SIZE)?.checked_add(end)?.checked_sub(1)?;
        let whole = index.checked_mul(CHUNK_SIZE)?.checked_add(CHUNK_SIZE - 1)?;
        // Only the last chunk may have unused slots.
        let is_consistent = end <= CHUNK_SIZE
            && last == self.last.min(whole)
            && !chunk.is_done()
            && chunk.unfinished() & !slot_mask == 0
            && chunk.pending & chunk.released == 0
            && chunk.slots.iter().all(|slot| usize::from(slot.options) < chunk.options.len());
        if !is_consistent {
            return None;
        }
        chunk.pending_messages().for_each(|removed| self.usage.add(QueueUsage::single(removed.bytes)));
        self.chunks.insert(index, Arc::new(chunk)).is_none().then_some(())
    }

    /// Returns the delivery options of the chunk before `index`, for sharing.
    pub(super) fn options_before(&self, index: u64) -> &[Arc<DeliveryOptions>] {
        self.chunks.get(&index.wrapping_sub(1)).map_or(&[], |chunk| chunk.options.as_slice())
    }
}
