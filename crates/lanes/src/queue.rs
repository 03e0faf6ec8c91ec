//! The ordered contents of a lane, and how they are packed into batches. It performs no I/O.
//!
//! Messages that a publisher sent together arrive as a run (`run.rs`), already in batch encoding. QoS 1 and 2 messages
//! are kept until the peer acknowledges them, because they may be resent (`unacked_batch.rs`). Messages that expire, or that need
//! acknowledgments from several nodes or for shared subscriptions, are queued individually. Start at [`State::fill`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::BytesMut;
use tokio::time::Instant;
use zwerm_sabotage::inject_bug;
use zwerm_wire::QoS;

use crate::ack::AckGuard;
use crate::record::{BATCH_BYTES, BATCH_RECORDS, Body, Target, put_record, record_len};
use crate::run::ForwardRun;
use crate::sole_sender::SoleSender;
use crate::unacked_batch::UnackedBatch;

/// The maximum time between the QoS 0 messages of one batch, which carries a single timestamp for all of them.
const MAX_BATCH_SPAN: Duration = Duration::from_millis(50);

/// The limits of one lane, covering unsent and unacknowledged records. Each publisher may exceed them by one [`ForwardRun`].
#[derive(Debug, Clone, Copy)]
pub struct LaneLimits {
    /// The maximum number of records.
    pub messages: usize,
    /// The maximum total size of their bodies, in bytes.
    pub bytes: usize,
}

impl Default for LaneLimits {
    fn default() -> Self {
        Self { messages: 100_000, bytes: 64 * 1024 * 1024 }
    }
}

/// What the peer and the resolver must know about where a message comes from.
#[derive(Debug, Clone, Default)]
pub struct Provenance {
    /// The incarnation of this node that routed it. The peer drops it if that was declared down (P9). 0 for a message that
    /// may have been acknowledged already, such as a redispatched one.
    pub routed_by: u64,
    /// Set for a QoS 2 outbox message whose picks this node has recorded.
    pub sole_sender: Option<SoleSender>,
}

/// An individually queued message, which may have to be resent or whose expiry runs while it waits.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) sequence: u64,
    pub(crate) target: Target,
    pub(crate) body: Body,
    /// Set for QoS 1 and 2. It is dropped with the entry when the peer acknowledges it.
    pub(crate) guard: Option<AckGuard>,
    pub(crate) qos: QoS,
    /// When it was received from its publisher.
    pub(crate) received_at: Instant,
    /// Whether the peer may have it from an earlier stream.
    pub(crate) sent: bool,
    pub(crate) provenance: Provenance,
}

impl Entry {
    /// Returns whether the peer may have it, so that it must not be redispatched until that is resolved. An outbox
    /// message always counts, because another shard leader may send it to the same peer.
    pub(crate) fn is_in_doubt(&self) -> bool {
        inject_bug!(SettleBeforeAnother, return false);
        self.qos == QoS::ExactlyOnce && (self.sent || self.body.origin().is_some())
    }

    fn waited_ms(&self) -> u64 {
        if !self.body.expires() {
            return 0;
        }
        u64::try_from(self.received_at.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}

/// A batch of QoS 0 messages, which are never resent.
#[derive(Debug)]
pub(crate) struct Qos0Batch {
    first: u64,
    run: ForwardRun,
    /// When the first message was received from its publisher.
    received_at: Instant,
}

impl Qos0Batch {
    fn has_capacity(&self, run: &ForwardRun, now: Instant) -> bool {
        let count = self.run.len() + run.len();
        let bytes = self.run.bytes() + run.bytes();
        let fits = count <= BATCH_RECORDS && bytes <= BATCH_BYTES;
        fits && run.routed_by == self.run.routed_by && now - self.received_at < MAX_BATCH_SPAN
    }
}

/// One item in a lane's queue.
#[derive(Debug)]
pub(crate) enum Queued {
    One(Entry),
    Qos0(Qos0Batch),
    Unacked(UnackedBatch),
}

impl Queued {
    fn first(&self) -> u64 {
        match self {
            Self::One(entry) => entry.sequence,
            Self::Qos0(qos0) => qos0.first,
            Self::Unacked(unacked) => unacked.first,
        }
    }

    fn last(&self) -> u64 {
        self.first() + self.count() as u64 - 1
    }

    pub(crate) fn count(&self) -> usize {
        match self {
            Self::One(_) => 1,
            Self::Qos0(qos0) => qos0.run.len(),
            Self::Unacked(unacked) => unacked.count,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::One(entry) => entry.body.len(),
            Self::Qos0(qos0) => qos0.run.bytes(),
            Self::Unacked(unacked) => unacked.records.len(),
        }
    }

    fn routed_by(&self) -> u64 {
        match self {
            Self::One(entry) => entry.provenance.routed_by,
            Self::Qos0(qos0) => qos0.run.routed_by,
            Self::Unacked(unacked) => unacked.routed_by,
        }
    }

    /// Returns when a QoS 0 item was received from its publisher, or `None` for other items.
    fn received_at(&self) -> Option<Instant> {
        match self {
            Self::One(entry) => (entry.qos == QoS::AtMostOnce).then_some(entry.received_at),
            Self::Qos0(qos0) => Some(qos0.received_at),
            Self::Unacked(_) => None,
        }
    }

    /// Applies an acknowledged range that overlaps this item. Returns true if the whole item is now acknowledged.
    fn accept(&mut self, from: u64, to: u64) -> bool {
        match self {
            Self::Unacked(unacked) => unacked.accept(from, to),
            Self::One(_) | Self::Qos0(_) => true,
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct State {
    pub(crate) queue: VecDeque<Queued>,
    /// Records in `queue` and `inflight`.
    pub(crate) messages: usize,
    /// Queued records that are not yet added to the counters.
    pub(crate) uncounted: u64,
    /// QoS 1 and 2 items sent on the current stream, in sequence order.
    pub(crate) inflight: VecDeque<Queued>,
    /// Whether the peer has a newer incarnation. It then accepted nothing from the current stream, and will reject all
    /// later ones.
    pub(crate) rejected: bool,
    /// Whether the lane's task has been notified and has not yet emptied the queue.
    pub(crate) woken: bool,
    pub(crate) next_sequence: u64,
    pub(crate) bytes: usize,
    pub(crate) closed: bool,
}

impl State {
    /// Moves unacknowledged items back to the front of the queue. The peer may have them, unless it rejected the
    /// stream.
    pub(crate) fn requeue_unacked(&mut self) {
        while let Some(mut sent) = self.inflight.pop_back() {
            match &mut sent {
                Queued::One(entry) => entry.sent |= !self.rejected,
                Queued::Unacked(unacked) => unacked.reset_acks(),
                Queued::Qos0(_) => {}
            }
            self.queue.push_front(sent);
        }
    }

    /// Accounts for `count` new records of `bytes` in total, and returns the first of their sequence numbers.
    pub(crate) fn allocate(&mut self, count: usize, bytes: usize) -> u64 {
        let first = self.next_sequence;
        self.next_sequence += count as u64;
        self.bytes += bytes;
        self.messages += count;
        self.uncounted += count as u64;
        first
    }

    pub(crate) fn is_full(&self, limits: LaneLimits) -> bool {
        self.messages >= limits.messages || self.bytes >= limits.bytes
    }

    /// Queues a run and leaves it empty. A QoS 0 run is merged into the last item if it fits. Their sequence numbers
    /// are adjacent, because items are queued in the order in which they are numbered.
    pub(crate) fn put(&mut self, run: &mut ForwardRun, now: Instant) {
        let first = self.allocate(run.len(), run.bytes());
        let unacked = run.take_unacked(first).map(Queued::Unacked);
        match (unacked, self.queue.back_mut()) {
            (Some(unacked), _) => self.queue.push_back(unacked),
            (None, Some(Queued::Qos0(qos0))) if qos0.has_capacity(run, now) => qos0.run.append(run),
            _ => self.queue.push_back(Queued::Qos0(Qos0Batch { first, run: run.take(), received_at: now })),
        }
    }

    /// Moves the first item into a batch. Returns false if the batch is full or the queue is empty.
    pub(crate) fn fill(&mut self, batch: &mut BatchBuilder) -> bool {
        let Some(next) = self.queue.pop_front_if(|next| batch.has_capacity(next)) else { return false };
        let first = next.first();
        let last = next.last();
        let count = next.count();
        let bytes = next.bytes();
        batch.received_at = batch.received_at.or(next.received_at());
        batch.routed_by = next.routed_by();
        let delta = first - batch.last.unwrap_or(first);
        let awaits_ack = match next {
            Queued::One(entry) => {
                put_record(delta, &entry.target, entry.waited_ms(), &entry.body, &mut batch.records);
                let awaits_ack = entry.qos != QoS::AtMostOnce;
                if awaits_ack {
                    self.inflight.push_back(Queued::One(entry));
                }
                awaits_ack
            }
            Queued::Qos0(qos0) => {
                let records = qos0.run.into_records();
                if batch.records.is_empty() {
                    batch.records = records;
                } else {
                    batch.put(delta, &records);
                }
                false
            }
            Queued::Unacked(unacked) => {
                batch.put(delta, &unacked.records);
                self.inflight.push_back(Queued::Unacked(unacked));
                true
            }
        };
        if !awaits_ack {
            self.release(count, bytes);
        }
        batch.record_range(first, last, count);
        true
    }

    /// Applies an acknowledged range, and moves the fully acknowledged items to `released`.
    pub(crate) fn accept(&mut self, first: u64, last: u64, released: &mut Vec<Queued>) {
        let mut from = self.inflight.partition_point(|sent| sent.last() < first);
        let mut to = self.inflight.partition_point(|sent| sent.first() <= last).max(from);
        // The items at either end may be only partly acknowledged.
        let mut is_fully_acked =
            |at: usize| self.inflight.get_mut(at).is_none_or(|sent| sent.accept(first, last));
        if from < to && !is_fully_acked(from) {
            from += 1;
        }
        if from < to && !is_fully_acked(to - 1) {
            to -= 1;
        }
        let before = released.len();
        let mut count = 0;
        let mut bytes = 0;
        released.extend(self.inflight.drain(from..to));
        for sent in released.iter().skip(before) {
            (count, bytes) = (count + sent.count(), bytes + sent.bytes());
        }
        self.release(count, bytes);
    }

    fn release(&mut self, count: usize, bytes: usize) {
        self.messages -= count;
        self.bytes -= bytes;
    }
}

/// A batch that is being filled.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    pub(crate) first: Option<u64>,
    last: Option<u64>,
    count: usize,
    /// When the first QoS 0 message was received from its publisher.
    pub(crate) received_at: Option<Instant>,
    /// The same for all records of a batch.
    pub(crate) routed_by: u64,
    pub(crate) records: BytesMut,
}

impl BatchBuilder {
    /// Returns whether an item fits. An empty batch takes any item, however large.
    fn has_capacity(&self, next: &Queued) -> bool {
        let bytes = match next {
            Queued::One(entry) => record_len(&entry.target, &entry.body),
            // The delta of its first record overwrites a 0 in place, so it must fit in one byte.
            _ if self.last.is_some_and(|last| next.first() - last >= 0x80) => return false,
            _ => next.bytes(),
        };
        let count = self.count + next.count();
        let is_later = self
            .received_at
            .zip(next.received_at())
            .is_some_and(|(first, next)| next.saturating_duration_since(first) >= MAX_BATCH_SPAN);
        let fits = count <= BATCH_RECORDS && self.records.len() + bytes <= BATCH_BYTES;
        self.count == 0 || (fits && !is_later && next.routed_by() == self.routed_by)
    }

    /// Appends encoded records, and patches the delta of the first.
    fn put(&mut self, delta: u64, records: &[u8]) {
        let at = self.records.len();
        self.records.extend_from_slice(records);
        if let (Some(first), Ok(delta)) = (self.records.get_mut(at), u8::try_from(delta)) {
            *first = delta;
        }
    }

    fn record_range(&mut self, first: u64, last: u64, count: usize) {
        self.first.get_or_insert(first);
        self.last = Some(last);
        self.count += count;
    }
}
