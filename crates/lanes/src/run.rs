//! A batch of one publisher's messages for a lane, so that the lane is locked once for all of them.
//!
//! Messages are encoded as they are added, in the format that is sent. Start at [`ForwardRun::add`].

use bytes::{Bytes, BytesMut};
use zwerm_wire::QoS;

use crate::ack::WatermarkWriter;
use crate::record::{BATCH_RECORDS, Outgoing, Target, put_message};
use crate::unacked_batch::UnackedBatch;

/// The size in bytes at which a run is full.
const MAX_RUN_BYTES: usize = 64 * 1024;
/// The initial buffer capacity. Later buffers are sized like the previous one.
const INITIAL_CAPACITY: usize = 4 * 1024;

/// An ordered batch of messages without expiry. Either all are QoS 0, or all need an acknowledgment.
#[derive(Debug, Default)]
pub struct ForwardRun {
    count: usize,
    /// The first record has a delta of 0, and the sequence numbers are consecutive.
    records: BytesMut,
    /// The size of the previous buffer, as a capacity hint.
    capacity_hint: usize,
    /// `None` for QoS 0.
    awaited: Option<Awaited>,
    /// As in [`Provenance`](crate::Provenance).
    pub routed_by: u64,
}

#[derive(Debug)]
struct Awaited {
    /// The number of messages that the lane had capacity for.
    limit: usize,
    watermark: WatermarkWriter,
}

impl ForwardRun {
    /// Adds a message.
    pub fn add(&mut self, target: &Target, message: &Outgoing<'_>) {
        debug_assert!(message.expires_in_ms.is_none());
        debug_assert!((message.qos == QoS::AtMostOnce) == self.awaited.is_none());
        if self.records.capacity() == 0 {
            self.records.reserve(self.capacity_hint.clamp(INITIAL_CAPACITY, MAX_RUN_BYTES));
        }
        put_message(u64::from(self.count > 0), target, message, &mut self.records);
        self.count += 1;
    }

    /// Starts a run of at most `limit` acknowledged messages, which is the lane's [capacity](crate::Lane::capacity). The run
    /// must be empty.
    pub fn begin(&mut self, limit: usize, watermark: WatermarkWriter) {
        debug_assert!(self.is_empty());
        self.awaited = Some(Awaited { limit, watermark });
    }

    /// Returns whether the run is full and must be passed to [`Lane::post`](crate::Lane::post).
    #[must_use]
    pub fn is_full(&self) -> bool {
        let limit = self.awaited.as_ref().map_or(BATCH_RECORDS, |awaited| awaited.limit.min(BATCH_RECORDS));
        self.count >= limit || self.records.len() >= MAX_RUN_BYTES
    }

    /// Returns the number of messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.count
    }

    /// Returns whether the run has no messages.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the records in batch encoding.
    pub(crate) fn into_records(self) -> BytesMut {
        self.records
    }

    /// Returns the encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.records.len()
    }

    /// Returns whether this is a QoS 0 run.
    pub(crate) fn is_qos0(&self) -> bool {
        self.awaited.is_none()
    }

    /// Takes all messages, leaving the run empty.
    pub(crate) fn take(&mut self) -> Self {
        let next = Self { capacity_hint: self.records.len(), ..Self::default() };
        std::mem::replace(self, next)
    }

    /// Takes all messages as a row that starts at sequence number `first`. Returns `None` for a QoS 0 run.
    pub(crate) fn take_unacked(&mut self, first: u64) -> Option<UnackedBatch> {
        let Awaited { watermark, .. } = self.awaited.take()?;
        // The row may be held for long, so copy it out of a mostly empty buffer, which can then be reused.
        let records = if self.records.len() < self.records.capacity() / 2 {
            Bytes::copy_from_slice(&self.records)
        } else {
            self.capacity_hint = self.records.len();
            std::mem::take(&mut self.records).freeze()
        };
        let batch = UnackedBatch::new(first, self.count, records, watermark, self.routed_by);
        self.clear();
        Some(batch)
    }

    /// Appends the messages of `next`, which is left empty with its capacity.
    pub(crate) fn append(&mut self, next: &mut Self) {
        // Patch the first delta from 0 to 1. Both take one byte.
        if let Some(first) = next.records.first_mut() {
            *first = 1;
        }
        self.records.extend_from_slice(&next.records);
        self.count += next.count;
        next.clear();
    }

    /// Removes all messages and keeps the capacity.
    pub(crate) fn clear(&mut self) {
        self.count = 0;
        self.records.clear();
        self.awaited = None;
    }
}
