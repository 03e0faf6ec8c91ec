//! The compact representation of up to 64 consecutive queue positions. Start at [`Chunk`].
//!
//! A queued message takes a 16-byte slot. Delivery options (QoS, identifiers, group) are interned, and the states are
//! two bitmaps.

use std::sync::Arc;

use smallvec::SmallVec;
use zwerm_wire::{QoS, TopicFilter};

use crate::session::Queued;

/// The number of positions in a chunk.
pub(super) const CHUNK_SIZE: u64 = 64;

/// The options for delivering a message to one session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DeliveryOptions {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    /// The subscription identifiers, ascending.
    pub(crate) identifiers: SmallVec<u32, 1>,
    /// The shared subscription that picked the session.
    pub(crate) group: Option<TopicFilter>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Slot {
    /// The number of the message.
    pub(super) message: u64,
    /// The size that counts against the queue limit.
    pub(super) bytes: u32,
    /// An index into the chunk's `options`.
    pub(super) options: u8,
}

/// A message that was removed from a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) message: u64,
    pub(crate) bytes: u32,
    pub(crate) options: Arc<DeliveryOptions>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Chunk {
    /// The offset of the first slot. Earlier positions were done before the chunk was created.
    pub(super) first: u8,
    /// One bit per offset, set while the message is queued, whether or not it was sent.
    pub(super) pending: u64,
    /// One bit per offset, set between PUBREC and PUBCOMP. The message itself is gone by then.
    pub(super) released: u64,
    pub(super) slots: Vec<Slot>,
    /// The distinct delivery options, shared with the previous chunk where they are equal. Most chunks have one set.
    pub(super) options: SmallVec<Arc<DeliveryOptions>, 1>,
}

/// Splits a position into its chunk index and offset.
pub(super) fn locate(position: u64) -> (u64, u8) {
    (position / CHUNK_SIZE, (position % CHUNK_SIZE) as u8)
}

impl Chunk {
    /// Creates an empty chunk that starts at offset `first`.
    pub(super) fn new(first: u8) -> Self {
        Self { first, pending: 0, released: 0, slots: Vec::new(), options: SmallVec::new() }
    }

    /// Returns whether all its positions are done.
    pub(super) fn is_done(&self) -> bool {
        self.unfinished() == 0
    }

    pub(super) fn unfinished(&self) -> u64 {
        self.pending | self.released
    }

    /// Appends a message. `before` is the previous chunk, whose options can be shared.
    pub(super) fn push(&mut self, message: u64, bytes: u32, options: DeliveryOptions, before: Option<&Self>) {
        // A snapshot stores the differences between consecutive numbers.
        debug_assert!(
            self.slots.last().is_none_or(|last| last.message <= message),
            "the message numbers in a queue never decrease"
        );
        let offset = usize::from(self.first) + self.slots.len();
        let options = self.intern(options, before);
        self.slots.push(Slot { message, bytes, options });
        self.pending |= 1 << offset;
        if offset as u64 == CHUNK_SIZE - 1 {
            // The chunk is full. Release the spare capacity that copy-on-write clones have accumulated.
            self.slots.shrink_to_fit();
            self.options.shrink_to_fit();
        }
    }

    /// Skips the offsets up to `upto`. Those without a message count as done.
    pub(super) fn skip_to(&mut self, upto: u8) {
        let length = (usize::from(upto) + 1).saturating_sub(usize::from(self.first));
        if let Some(last) = self.slots.last().copied().filter(|_| length > self.slots.len()) {
            self.slots.resize(length, Slot { bytes: 0, ..last });
        }
    }

    /// Interns delivery options and returns their index. It fits in a byte, because there are no more of them than
    /// slots.
    fn intern(&mut self, options: DeliveryOptions, before: Option<&Self>) -> u8 {
        if let Some(index) = self.options.iter().rposition(|existing| **existing == options) {
            return index as u8;
        }
        let known =
            before.and_then(|before| before.options.iter().rev().find(|existing| ***existing == options));
        self.options.push(known.cloned().unwrap_or_else(|| Arc::new(options)));
        (self.options.len() - 1) as u8
    }

    fn slot(&self, offset: u8) -> Option<&Slot> {
        self.slots.get(usize::from(offset.checked_sub(self.first)?))
    }

    fn options(&self, slot: &Slot) -> Option<&Arc<DeliveryOptions>> {
        self.options.get(usize::from(slot.options))
    }

    /// Marks an offset as done, and returns its message if it still had one.
    pub(super) fn finish(&mut self, offset: u8) -> Option<Removed> {
        self.released &= !(1 << offset);
        self.take(offset)
    }

    /// Handles PUBREC for a QoS 2 message: removes the message, but keeps the position open.
    pub(super) fn release(&mut self, offset: u8) -> Option<Removed> {
        let slot = self.slot(offset).filter(|_| self.pending & (1 << offset) != 0)?;
        self.options(slot).filter(|options| options.qos == QoS::ExactlyOnce)?;
        self.released |= 1 << offset;
        self.take(offset)
    }

    fn take(&mut self, offset: u8) -> Option<Removed> {
        let bit = 1 << offset;
        let slot = *self.slot(offset).filter(|_| self.pending & bit != 0)?;
        self.pending &= !bit;
        let options = Arc::clone(self.options(&slot)?);
        Some(Removed { message: slot.message, bytes: slot.bytes, options })
    }

    /// Returns the bits of the pending messages that have QoS 2.
    pub(super) fn pending_qos2(&self) -> u64 {
        let is_qos2 = |options: &Arc<DeliveryOptions>| options.qos == QoS::ExactlyOnce;
        match self.options.iter().filter(|options| is_qos2(options)).count() {
            0 => 0,
            all if all == self.options.len() => self.pending,
            _ => offsets(self.pending)
                .filter(|offset| self.slot(*offset).and_then(|slot| self.options(slot)).is_some_and(is_qos2))
                .fold(0, |bits, offset| bits | 1 << offset),
        }
    }

    /// Returns the pending messages from offset `from` on. `index` is the chunk's index.
    pub(super) fn queued(&self, index: u64, from: u8) -> impl Iterator<Item = Queued> {
        offsets(self.pending & (u64::MAX << from)).filter_map(move |offset| {
            let slot = self.slot(offset)?;
            let options = self.options(slot)?;
            Some(Queued {
                position: index * CHUNK_SIZE + u64::from(offset),
                message: slot.message,
                qos: options.qos,
                retain: options.retain,
                identifiers: options.identifiers.clone(),
                group: options.group.is_some(),
            })
        })
    }

    /// Returns the pending offsets that were queued for this shared subscription, in order.
    pub(super) fn group_offsets(&self, group: &TopicFilter) -> impl Iterator<Item = u8> {
        let is_in_group = move |options: &Arc<DeliveryOptions>| options.group.as_ref() == Some(group);
        let candidates = if self.options.iter().any(is_in_group) { self.pending } else { 0 };
        offsets(candidates).filter(move |offset| {
            self.slot(*offset).and_then(|slot| self.options(slot)).is_some_and(is_in_group)
        })
    }

    /// Returns all pending messages, without removing them.
    pub(super) fn pending_messages(&self) -> impl Iterator<Item = Removed> {
        offsets(self.pending).filter_map(|offset| {
            let slot = self.slot(offset)?;
            let options = Arc::clone(self.options(slot)?);
            Some(Removed { message: slot.message, bytes: slot.bytes, options })
        })
    }
}

/// Returns the offsets of the set bits, ascending.
pub(super) fn offsets(mut bits: u64) -> impl Iterator<Item = u8> {
    std::iter::from_fn(move || {
        let offset = bits.trailing_zeros() as u8;
        (bits != 0).then(|| {
            bits &= bits - 1;
            offset
        })
    })
}
