//! The sending side of a lane: a bounded queue of unsent and unacknowledged records (`queue.rs`), and the task that
//! streams it (`lane/stream.rs`).
//!
//! When the lane is full, QoS 0 messages are dropped and counted, and publishers of QoS 1 and 2 wait. After a broken
//! stream, unacknowledged records are resent with the same sequence numbers, and the peer drops duplicates. A lane
//! serves one incarnation of its peer. When that ends, so do its sessions, and all guards are released. Start at
//! [`Lane::push`] and [`Lane::post`].

mod flush;
mod stream;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::Instant;
use zwerm_control::Clock;
use zwerm_peers::proto::{ForwardAck, ForwardBatch};
use zwerm_raft::NodeId;
use zwerm_wire::QoS;

pub(crate) use self::stream::run_lane;
use crate::ack::AckGuard;
use crate::in_doubt::{InDoubtDeliveries, InDoubtDelivery};
use crate::queue::{BatchBuilder, Entry, LaneLimits, Provenance, Queued, State};
use crate::record::{Body, Target, VERSION};
use crate::run::ForwardRun;

/// The counters shared by all lanes of a node.
#[derive(Debug, Default)]
pub struct LaneCounters {
    /// Records received from publishers. They are counted when the next batch is built.
    pub received: AtomicU64,
    /// QoS 0 records dropped because a lane was full.
    pub dropped_full: AtomicU64,
    /// Batches written.
    pub batches: AtomicU64,
    /// Records resent after a broken stream.
    pub resent: AtomicU64,
}

/// The lane has no capacity for a QoS 1 or 2 message; see [`Lane::wait_for_capacity`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LaneFull;

/// The forwarding queue to one incarnation of one peer.
#[derive(Debug)]
pub struct Lane {
    peer: NodeId,
    incarnation: u64,
    limits: LaneLimits,
    counters: Arc<LaneCounters>,
    in_doubt: Arc<InDoubtDeliveries>,
    state: Mutex<State>,
    /// Whether a stream to the peer is open.
    is_connected: AtomicBool,
    queued: Notify,
    capacity: Notify,
}

impl Lane {
    pub(crate) fn new(
        peer: NodeId,
        incarnation: u64,
        limits: LaneLimits,
        counters: Arc<LaneCounters>,
        in_doubt: Arc<InDoubtDeliveries>,
    ) -> Self {
        let state = State { next_sequence: 1, ..State::default() };
        let queued = Notify::new();
        let capacity = Notify::new();
        let is_connected = AtomicBool::new(false);
        Self {
            peer,
            incarnation,
            limits,
            counters,
            in_doubt,
            state: Mutex::new(state),
            is_connected,
            queued,
            capacity,
        }
    }

    /// Returns the incarnation of the peer that this lane serves.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// Returns whether a stream to the peer is open. It turns false when the peer's process dies, long before the peer
    /// is declared down.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    /// Returns how many more messages the lane can take, or 0 if it is full.
    #[must_use]
    pub fn capacity(&self) -> usize {
        let state = self.state.lock();
        if state.is_full(self.limits) { 0 } else { self.limits.messages - state.messages }
    }

    /// Queues a batch and leaves `run` empty. A QoS 0 batch is dropped and counted if the lane is full. If the peer is
    /// gone, so are its subscribers, and the messages count as accepted.
    pub fn post(&self, run: &mut ForwardRun) {
        if run.is_empty() {
            return;
        }
        let mut state = self.state.lock();
        if state.closed || (run.is_qos0() && state.is_full(self.limits)) {
            let dropped = if state.closed { 0 } else { run.len() as u64 };
            drop(state);
            run.clear();
            self.counters.dropped_full.fetch_add(dropped, Ordering::Relaxed);
            return;
        }
        state.put(run, Instant::now());
        self.wake_with(state);
    }

    /// Wakes the lane's task to send what was pushed.
    pub fn wake(&self) {
        self.wake_with(self.state.lock());
    }

    fn wake_with(&self, mut state: MutexGuard<'_, State>) {
        let wake = !state.queue.is_empty() && !std::mem::replace(&mut state.woken, true);
        drop(state);
        if wake {
            self.queued.notify_one();
        }
    }

    /// Queues a message. To allow batching, it may not be sent until the lane is [woken](Self::wake).
    ///
    /// The guard of a QoS 1 or 2 message is dropped when the peer has accepted it or is gone. If the peer is gone and
    /// the message was for shared subscriptions, the guard is rejected, unless the delivery is in doubt.
    ///
    /// # Errors
    /// Returns [`LaneFull`], for QoS 1 and 2 only, without queuing the message.
    pub fn push(
        &self,
        qos: QoS,
        target: &Target,
        body: Body,
        provenance: Provenance,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), LaneFull> {
        let mut state = self.state.lock();
        if !state.closed && state.is_full(self.limits) {
            drop(state);
            if qos != QoS::AtMostOnce {
                return Err(LaneFull);
            }
            self.counters.dropped_full.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        let entry = Entry {
            sequence: 0,
            target: target.clone(),
            body,
            guard: guard(),
            qos,
            received_at: Instant::now(),
            sent: false,
            provenance,
        };
        if state.closed {
            drop(state);
            self.release_for_lost_peer(entry);
            return Ok(());
        }
        let sequence = state.allocate(1, entry.body.len());
        state.queue.push_back(Queued::One(Entry { sequence, ..entry }));
        Ok(())
    }

    /// Waits until a full lane may have room again (or is closed).
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_for_capacity(&self) {
        let capacity = self.capacity.notified();
        tokio::pin!(capacity);
        capacity.as_mut().enable();
        if self.is_full() {
            capacity.await;
        }
    }

    fn is_full(&self) -> bool {
        let state = self.state.lock();
        !state.closed && state.is_full(self.limits)
    }

    /// Returns the number of unsent and unacknowledged records, and their bytes.
    #[must_use]
    pub fn usage(&self) -> (usize, usize) {
        let state = self.state.lock();
        (state.messages, state.bytes)
    }

    /// Closes the lane and releases all records, because the peer's incarnation has ended.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        state.closed = true;
        state.requeue_unacked();
        let released = std::mem::take(&mut state.queue);
        (state.bytes, state.messages) = (0, 0);
        drop(state);
        // Dropping a guard wakes its publisher, so do it outside the lock.
        for queued in released {
            if let Queued::One(entry) = queued {
                self.release_for_lost_peer(entry);
            }
        }
        self.queued.notify_one();
        self.capacity.notify_waiters();
    }

    /// Disposes of a message whose peer is gone. For non-shared subscribers, which are gone too, it counts as accepted.
    /// For shared subscriptions the guard is rejected, so that the publisher picks another member. A QoS 2 message
    /// that the peer may have is held in doubt instead, and its publisher does not wait for the outcome.
    fn release_for_lost_peer(&self, entry: Entry) {
        if entry.target.groups.is_empty() {
            return;
        }
        if !entry.is_in_doubt() {
            return entry.guard.map_or((), AckGuard::reject);
        }
        let Entry { sequence, target, body, received_at, sent, provenance, .. } = entry;
        let unsent = provenance.sole_sender.filter(|_| !sent);
        for group in target.groups.into_iter().map(|group| group.filter) {
            let delivery =
                InDoubtDelivery { sequence, group, body: body.clone(), received_at, unsent: unsent.clone() };
            self.in_doubt.add(self.peer, self.incarnation, delivery);
        }
    }

    fn is_closed(&self) -> bool {
        self.state.lock().closed
    }

    fn has_queue(&self) -> bool {
        !self.state.lock().queue.is_empty()
    }

    /// Requeues the unacknowledged records after a broken stream.
    fn rewind(&self) {
        let mut state = self.state.lock();
        let resent: usize = state.inflight.iter().map(Queued::count).sum();
        self.counters.resent.fetch_add(resent as u64, Ordering::Relaxed);
        state.requeue_unacked();
    }

    /// Records that the peer has moved on to a newer incarnation than this lane serves.
    fn mark_rejected(&self) {
        self.state.lock().rejected = true;
    }

    fn is_rejected(&self) -> bool {
        self.state.lock().rejected
    }

    /// Takes the next batch off the queue.
    fn next_batch(&self, sender: &Sender) -> Option<ForwardBatch> {
        let mut batch = BatchBuilder::default();
        let mut state = self.state.lock();
        while state.fill(&mut batch) {}
        state.woken = !state.queue.is_empty();
        let received = std::mem::take(&mut state.uncounted);
        drop(state);
        let first_sequence = batch.first?;
        self.counters.received.fetch_add(received, Ordering::Relaxed);
        self.counters.batches.fetch_add(1, Ordering::Relaxed);
        self.capacity.notify_waiters();
        Some(ForwardBatch {
            incarnation: sender.incarnation,
            receiver_incarnation: self.incarnation,
            version: VERSION,
            first_sequence,
            records: batch.records.freeze(),
            taken_ms: batch.received_at.map_or(0, |received| sender.cluster_time_ms(received)),
            routed_by: batch.routed_by,
        })
    }

    /// Releases the records that the peer acknowledged, which drops their guards.
    fn handle_ack(&self, ack: &ForwardAck) {
        let mut released = Vec::new();
        let mut state = self.state.lock();
        for &[first, last] in ack.runs.as_chunks().0 {
            state.accept(first, last, &mut released);
        }
        drop(state);
        drop(released);
        self.capacity.notify_waiters();
    }
}

/// The identity and clock of this node as a sender.
#[derive(Debug, Clone)]
pub(crate) struct Sender {
    /// The incarnation at which this process started. It scopes the sequence numbers.
    pub(crate) incarnation: u64,
    pub(crate) clock: Arc<Clock>,
}

impl Sender {
    /// Converts an instant to cluster time, in milliseconds.
    fn cluster_time_ms(&self, received: Instant) -> u64 {
        let ago_ms = u64::try_from(received.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.clock.now_ms().saturating_sub(ago_ms)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    use crate::ack::{AckWaiter, AckWatermark, Notifier};
    use crate::record::{BATCH_BYTES, BATCH_RECORDS, take_record};
    use crate::{Origin, Record};
    use bytes::Bytes;
    use futures::FutureExt;
    use zwerm_wire::{TopicFilter, TopicName};

    fn lane(messages: usize) -> Lane {
        Lane::new(7, 1, LaneLimits { messages, bytes: 1 << 20 }, Arc::default(), Arc::default())
    }

    fn sender() -> Sender {
        Sender { incarnation: 1, clock: Arc::new(Clock::new(Arc::new(|| 1_000_000))) }
    }

    fn record(qos: QoS, expires_in_ms: Option<u64>) -> Record {
        Record {
            target: Target { plain: true, groups: Vec::new() },
            publisher: "p".into(),
            topic: TopicName::new("t").unwrap(),
            qos,
            retain: false,
            origin: None,
            version: 0,
            follows_queued: false,
            expires_in_ms,
            properties: None,
            payload: Bytes::from_static(b"x"),
        }
    }

    fn post(lane: &Lane, record: &Record) {
        let mut run = ForwardRun::default();
        run.add(&record.target, &record.outgoing());
        lane.post(&mut run);
        assert!(run.is_empty());
    }

    fn push(lane: &Lane, qos: QoS, waiter: &AckWaiter) -> Result<(), LaneFull> {
        let record = record(qos, None);
        let target = record.target.clone();
        if qos == QoS::AtMostOnce {
            post(lane, &record);
            return Ok(());
        }
        lane.push(qos, &target, Body::encode(&record.outgoing()), Provenance::default(), || {
            Some(waiter.guard())
        })
    }

    #[test]
    fn a_full_lane_drops_qos_0_and_rejects_qos_1() {
        let lane = lane(1);
        let waiter = AckWaiter::new(Notifier::new());
        assert_eq!(push(&lane, QoS::AtLeastOnce, &waiter), Ok(()));
        assert_eq!(push(&lane, QoS::AtMostOnce, &waiter), Ok(()));
        assert_eq!(push(&lane, QoS::AtLeastOnce, &waiter), Err(LaneFull));
        assert_eq!(lane.counters.dropped_full.load(Ordering::Relaxed), 1);
        assert_eq!(lane.usage().0, 1);
    }

    #[test]
    fn guards_are_held_until_their_range_is_acknowledged() {
        let lane = lane(10);
        let waiter = AckWaiter::new(Notifier::new());
        for _ in 0..3 {
            push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        }
        let batch = lane.next_batch(&sender()).unwrap();
        assert_eq!((batch.first_sequence, batch.receiver_incarnation), (1, 1));
        lane.handle_ack(&ForwardAck { runs: vec![1, 1, 3, 3] });
        assert!(!waiter.is_complete());
        lane.handle_ack(&ForwardAck { runs: vec![2, 2] });
        assert!(waiter.is_complete());
        assert_eq!(lane.usage(), (0, 0));
    }

    #[test]
    fn unacknowledged_records_are_resent_before_new_ones() {
        let lane = lane(10);
        let waiter = AckWaiter::new(Notifier::new());
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        push(&lane, QoS::AtMostOnce, &waiter).unwrap();
        push(&lane, QoS::ExactlyOnce, &waiter).unwrap();
        lane.next_batch(&sender()).unwrap();
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        lane.rewind();
        assert_eq!(next_sequences(&lane), Some(vec![1, 3, 4]), "QoS 0 is never resent");
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_timestamps_its_qos_0_messages_and_limits_their_time_span() {
        let lane = lane(100);
        let waiter = AckWaiter::new(Notifier::new());
        let several = record(QoS::AtMostOnce, None);
        for _ in 0..2 {
            post(&lane, &several);
            lane.push(
                QoS::AtMostOnce,
                &several.target,
                Body::encode(&several.outgoing()),
                Provenance::default(),
                || None,
            )
            .unwrap();
            post(&lane, &several);
            tokio::time::advance(Duration::from_secs(2)).await;
        }
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        let batches = std::iter::from_fn(|| lane.next_batch(&sender()));
        let batches: Vec<_> = batches.map(|batch| (batch.first_sequence, batch.taken_ms)).collect();
        assert_eq!(batches, [(1, 996_000), (4, 998_000)]);
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        assert_eq!(lane.next_batch(&sender()).unwrap().taken_ms, 0);
    }

    /// Posts up to `max` QoS 1 messages, as many as fit.
    fn post_awaited(lane: &Lane, max: usize) -> AckWatermark {
        let (progress, advance) = AckWatermark::new(Notifier::new());
        let record = record(QoS::AtLeastOnce, None);
        let mut run = ForwardRun::default();
        run.begin(lane.capacity(), advance);
        while run.len() < max && !run.is_full() {
            run.add(&record.target, &record.outgoing());
        }
        lane.post(&mut run);
        assert!(run.is_empty());
        progress
    }

    #[test]
    fn a_posted_run_is_acknowledged_individually_and_resent_whole() {
        let lane = lane(10);
        post(&lane, &record(QoS::AtMostOnce, None));
        let progress = post_awaited(&lane, 3);
        let is_accepted = || (0..4).map(|at| progress.has_reached(at)).collect::<Vec<_>>();
        assert_eq!(next_sequences(&lane), Some((1..=4).collect()));
        lane.handle_ack(&ForwardAck { runs: vec![1, 2, 4, 4] });
        assert_eq!(is_accepted(), [true, false, false, false]);
        assert_eq!(lane.usage().0, 3);
        lane.rewind();
        assert_eq!(next_sequences(&lane), Some((2..=4).collect()));
        lane.handle_ack(&ForwardAck { runs: vec![2, 4] });
        assert_eq!(is_accepted(), [true; 4]);
        assert_eq!(lane.usage(), (0, 0));
    }

    #[test]
    fn acknowledged_runs_are_limited_by_lane_capacity() {
        let lane = lane(10);
        let first = post_awaited(&lane, 7);
        assert_eq!(lane.capacity(), 3);
        post_awaited(&lane, 7);
        assert_eq!((lane.capacity(), lane.usage().0), (0, 10));
        post(&lane, &record(QoS::AtMostOnce, None));
        assert_eq!(lane.counters.dropped_full.load(Ordering::Relaxed), 1);
        lane.close();
        assert!(first.has_reached(6), "the subscribers are gone with the peer");
    }

    /// Returns the sequence numbers of the next batch, as the receiver computes them.
    fn next_sequences(lane: &Lane) -> Option<Vec<u64>> {
        let batch = lane.next_batch(&sender())?;
        let mut records = batch.records;
        let mut sequence = batch.first_sequence;
        let mut seen = Vec::new();
        while !records.is_empty() {
            let (delta, _) = take_record(&mut records).unwrap();
            sequence += delta;
            seen.push(sequence);
        }
        Some(seen)
    }

    #[test]
    fn order_is_preserved_across_qos_levels() {
        use QoS::{AtLeastOnce, AtMostOnce};
        let lane = lane(10_000);
        let waiter = AckWaiter::new(Notifier::new());
        for qos in [AtMostOnce, AtMostOnce, AtLeastOnce, AtMostOnce, AtMostOnce, AtLeastOnce] {
            push(&lane, qos, &waiter).unwrap();
        }
        assert_eq!(lane.usage().0, 6);
        assert_eq!(next_sequences(&lane), Some((1..=6).collect()));
        assert_eq!(lane.usage().0, 2);
        for _ in 0..BATCH_RECORDS + 1 {
            push(&lane, AtMostOnce, &waiter).unwrap();
        }
        let batch = u64::try_from(BATCH_RECORDS).unwrap();
        assert_eq!(next_sequences(&lane), Some((7..7 + batch).collect()));
        assert_eq!(next_sequences(&lane), Some(vec![7 + batch]));
        assert_eq!(next_sequences(&lane), None);
        assert_eq!(lane.counters.received.load(Ordering::Relaxed), 7 + batch);
    }

    #[test]
    fn a_batch_is_no_longer_than_its_bound_unless_one_message_is() {
        let lane = lane(10_000);
        let sizes = [10, BATCH_BYTES - 100, 200, BATCH_BYTES + 1, 10];
        for size in sizes {
            let record = Record { payload: vec![0; size].into(), ..record(QoS::AtMostOnce, None) };
            post(&lane, &record);
        }
        let mut counts = Vec::new();
        while let Some(batch) = lane.next_batch(&sender()) {
            let mut records = batch.records;
            let mut sequences = Vec::new();
            let mut sequence = batch.first_sequence;
            assert!(records.len() <= BATCH_BYTES + 32, "{} bytes", records.len());
            while !records.is_empty() {
                let (delta, _) = take_record(&mut records).unwrap();
                sequence += delta;
                sequences.push(sequence);
            }
            counts.push(sequences);
        }
        assert_eq!(counts, [vec![1, 2], vec![3], vec![4], vec![5]]);
        assert_eq!(lane.usage(), (0, 0));
    }

    #[test]
    fn a_large_sequence_gap_starts_a_new_batch() {
        let lane = lane(10_000);
        let waiter = AckWaiter::new(Notifier::new());
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        for _ in 0..200 {
            push(&lane, QoS::AtMostOnce, &waiter).unwrap();
        }
        lane.next_batch(&sender()).unwrap();
        push(&lane, QoS::AtMostOnce, &waiter).unwrap();
        lane.rewind();
        assert_eq!(next_sequences(&lane), Some(vec![1]));
        assert_eq!(next_sequences(&lane), Some(vec![202]));
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_the_lane_is_subtracted_from_the_expiry_also_on_resend() {
        let lane = lane(10);
        let target = Target { plain: true, groups: Vec::new() };
        let record = record(QoS::AtLeastOnce, Some(5_000));
        lane.push(QoS::AtLeastOnce, &target, Body::encode(&record.outgoing()), Provenance::default(), || {
            None
        })
        .unwrap();
        for left in [4_000, 3_000] {
            tokio::time::advance(Duration::from_secs(1)).await;
            lane.rewind();
            let mut records = lane.next_batch(&sender()).unwrap().records;
            let (_, received) = take_record(&mut records).unwrap();
            assert_eq!(received.expires_in_ms, Some(left));
        }
    }

    #[test]
    fn a_flush_ends_when_the_marker_behind_all_messages_is_acknowledged() {
        let lane = lane(10);
        push(&lane, QoS::AtLeastOnce, &AckWaiter::new(Notifier::new())).unwrap();
        let mut flush = Box::pin(lane.flush());
        assert!(flush.as_mut().now_or_never().is_none());
        let mut records = lane.next_batch(&sender()).unwrap().records;
        let targets = [(); 2].map(|()| take_record(&mut records).unwrap().1.target);
        assert_eq!(targets.map(|target| target.is_empty()), [false, true]);
        lane.rewind();
        assert_eq!(next_sequences(&lane), Some(vec![1, 2]), "the marker is resent");
        assert!(flush.as_mut().now_or_never().is_none());
        // A slow subscriber has not accepted the message yet.
        lane.handle_ack(&ForwardAck { runs: vec![2, 2] });
        assert!(flush.now_or_never().is_some());
        assert_eq!((lane.counters.received.load(Ordering::Relaxed), lane.usage().0), (1, 1));
    }

    #[test]
    fn a_flush_waits_for_capacity_and_ends_with_its_lane() {
        let lane = lane(1);
        post(&lane, &record(QoS::AtMostOnce, None));
        let mut flush = Box::pin(lane.flush());
        assert!(flush.as_mut().now_or_never().is_none());
        assert_eq!(next_sequences(&lane), Some(vec![1]));
        assert!(flush.as_mut().now_or_never().is_none());
        assert_eq!(next_sequences(&lane), Some(vec![2]));
        lane.close();
        assert!(flush.now_or_never().is_some() && lane.flush().now_or_never().is_some());
    }

    #[test]
    fn closing_releases_everything() {
        let lane = lane(10);
        let waiter = AckWaiter::new(Notifier::new());
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        push(&lane, QoS::AtLeastOnce, &waiter).unwrap();
        lane.next_batch(&sender()).unwrap();
        lane.close();
        assert!(waiter.is_complete());
        assert_eq!(push(&lane, QoS::AtLeastOnce, &waiter), Ok(()), "a closed lane accepts immediately");
        assert_eq!(lane.usage(), (0, 0));
    }

    /// Closes a lane that holds a message for a group. Returns whether its guard was rejected, and the number of
    /// in-doubt deliveries.
    fn close_with_message(qos: QoS, origin: Option<Origin>, is_sent: bool) -> (bool, usize) {
        let lane = lane(10);
        let waiter = AckWaiter::new(Notifier::new());
        let target = Target { plain: true, groups: vec![TopicFilter::new("$share/g/t").unwrap().into()] };
        let record = Record { target: target.clone(), origin, ..record(qos, None) };
        lane.push(qos, &target, Body::encode(&record.outgoing()), Provenance::default(), || {
            Some(waiter.guard())
        })
        .unwrap();
        if is_sent {
            lane.next_batch(&sender()).unwrap();
            lane.rewind();
        }
        lane.close();
        assert!(waiter.is_complete(), "the publisher does not wait");
        (waiter.has_failed(), lane.in_doubt.counts().0)
    }

    #[test]
    fn records_rejected_by_a_newer_incarnation_are_not_in_doubt() {
        let lane = lane(10);
        let waiter = AckWaiter::new(Notifier::new());
        let target = Target { plain: false, groups: vec![TopicFilter::new("$share/g/t").unwrap().into()] };
        let body =
            Body::encode(&Record { target: target.clone(), ..record(QoS::ExactlyOnce, None) }.outgoing());
        let push = || {
            lane.push(QoS::ExactlyOnce, &target, body.clone(), Provenance::default(), || Some(waiter.guard()))
                .unwrap()
        };
        push();
        lane.next_batch(&sender()).unwrap();
        lane.rewind();
        push();
        lane.next_batch(&sender()).unwrap();
        lane.mark_rejected();
        lane.close();
        assert!(waiter.has_failed(), "the second one goes to another member");
        assert_eq!(lane.in_doubt.counts().0, 1, "the first one may have reached the previous process");
    }

    #[test]
    fn qos_2_that_the_peer_may_have_is_held_in_doubt() {
        let origin = Some(Origin { shard: 1, sequence: 5 });
        assert_eq!(
            close_with_message(QoS::AtLeastOnce, None, true),
            (true, 0),
            "QoS 1 may be delivered twice"
        );
        assert_eq!(close_with_message(QoS::AtLeastOnce, origin, true), (true, 0));
        assert_eq!(
            close_with_message(QoS::ExactlyOnce, None, false),
            (true, 0),
            "an unsent message cannot have arrived"
        );
        assert_eq!(
            close_with_message(QoS::ExactlyOnce, None, true),
            (false, 1),
            "a sent message is in doubt even after the stream broke"
        );
        assert_eq!(
            close_with_message(QoS::ExactlyOnce, origin, false),
            (false, 1),
            "it may have arrived through another lane"
        );
    }
}
