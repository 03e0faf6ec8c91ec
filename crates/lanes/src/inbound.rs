//! The receiving side of a lane. It passes the records of each batch to the broker, and acknowledges ranges of sequence
//! numbers.
//!
//! A record is accepted when every matching local session has taken it. Acknowledgments are selective rather than
//! cumulative, so that one slow client does not delay those for other clients. Retransmissions after a broken stream
//! are deduplicated by sequence number. Start at [`accept_lane`].

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_stream::{Stream, StreamExt};
use tonic::{Status, Streaming};
use zwerm_control::NodeContext;
use zwerm_peers::proto::{ForwardAck, ForwardBatch, InDoubtQuery, SettleReply, SettleRequest};
use zwerm_raft::NodeId;
use zwerm_runtime::MemoryBudget;
use zwerm_wire::{QoS, TopicFilter};

use crate::ack::{AckWaiter, Notifier};
use crate::record::{Origin, Record, VERSION, take_record};
use crate::redispatch_dedup::RedispatchDedup;

/// The callbacks through which lanes reach the broker.
pub trait Inbound: Send + Sync + 'static {
    /// Creates the receiver for one lane. It may keep its own cache.
    fn receiver(&self) -> Box<dyn Receiver>;

    /// Returns whether an outbox message arrived here for this shared subscription. If not, it is marked as arrived, so
    /// that a late copy is dropped.
    fn has_arrived(&self, origin: Origin, group: &TopicFilter) -> bool;

    /// Redispatches a message of shared subscriptions that another node will never deliver. Waits while the redispatch
    /// queue is full.
    fn redispatch(&self, record: Record) -> BoxFuture<'_, ()>;
}

/// The timestamps of a forwarded message.
#[derive(Debug, Clone, Copy)]
pub struct Times {
    /// When it arrived.
    pub now: Instant,
    /// When the sending node received it from its publisher, subject to clock skew. Known only for QoS 0, where it
    /// reveals a stalled lane.
    pub received_at: Option<Instant>,
}

/// Delivers the messages that arrive on one lane.
pub trait Receiver: Send + 'static {
    /// Delivers a record to local sessions, without routing it again. Returns `None` if there is nothing to wait for. A
    /// message that needs no acknowledgment may be batched until `flush`.
    fn deliver(&mut self, record: Record, times: Times, notifier: &Notifier) -> Option<AckWaiter>;

    /// Flushes the batched messages.
    fn flush(&mut self);
}

/// The number of ended lanes remembered per sender, one for each incarnation of this process.
const MAX_ENDED_LANES: usize = 64;

/// The receive state for each sending node, which outlives individual streams.
#[derive(Default)]
pub struct InboundState {
    producers: Mutex<BTreeMap<NodeId, Arc<Mutex<Producer>>>>,
    /// The sender that each missing outbox message was returned to. It gets the same reply again, in case the first was
    /// lost, but no other sender does.
    redispatched: Mutex<RedispatchDedup<(NodeId, u64)>>,
    /// Set when the node is stopping and accepts no more batches.
    closed: Arc<AtomicBool>,
    memory: MemoryBudget,
}

impl std::fmt::Debug for InboundState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InboundState").finish_non_exhaustive()
    }
}

struct Producer {
    /// The incarnations of the sender and the receiver. Each pair has its own lane, numbered from 1.
    incarnations: (u64, u64),
    /// The number of the newest stream. Older streams stop.
    stream: u64,
    /// The highest sequence number passed to the receiver.
    last: u64,
    /// The final value of `last` for older incarnations of the receiver.
    ended: BTreeMap<u64, u64>,
    /// Lanes to this and older incarnations of the receiver are fenced.
    fenced_through: u64,
    /// Records that some subscriber has yet to accept, in order.
    pending: VecDeque<(u64, AckWaiter)>,
    receiver: Box<dyn Receiver>,
    /// Notified when a pending record is accepted. All streams share it, but only the newest acts on it.
    notifier: Notifier,
}

struct InboundLane {
    batches: Streaming<ForwardBatch>,
    producer: Arc<Mutex<Producer>>,
    stream: u64,
    notifier: Notifier,
    own_incarnation: u64,
    from: NodeId,
    context: NodeContext,
    closed: Arc<AtomicBool>,
    memory: MemoryBudget,
    ended: bool,
}

/// The stream of acknowledgments for a lane.
pub type Acks = Pin<Box<dyn Stream<Item = Result<ForwardAck, Status>> + Send>>;

/// Serves one stream of a lane, and returns the acknowledgments for its batches.
pub fn accept_lane(
    state: &InboundState,
    inbound: &dyn Inbound,
    from: NodeId,
    own_incarnation: u64,
    context: NodeContext,
    batches: Streaming<ForwardBatch>,
) -> Acks {
    let producer = state.producer(inbound, from);
    let (stream, notifier) = {
        let mut producer = producer.lock();
        producer.stream += 1;
        (producer.stream, producer.notifier.clone())
    };
    // Records that an older stream left pending may have completed, so check once.
    notifier.notify();
    let closed = Arc::clone(&state.closed);
    let lane = InboundLane {
        batches,
        producer,
        stream,
        notifier,
        own_incarnation,
        from,
        context,
        closed,
        memory: state.memory.clone(),
        ended: false,
    };
    Box::pin(stream::unfold(lane, |mut lane| async move {
        let ack = lane.next_ack().await?;
        lane.ended = ack.is_err();
        Some((ack, lane))
    }))
}

impl InboundState {
    /// Creates the state of a node that has received nothing.
    #[must_use]
    pub fn new(memory: MemoryBudget) -> Self {
        Self { memory, ..Self::default() }
    }

    /// Stops accepting batches, because a stopping node can no longer redispatch messages.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
        // A batch in progress holds its producer's lock, so it finishes before `settle` reports how far that lane got.
    }

    fn producer(&self, inbound: &dyn Inbound, from: NodeId) -> Arc<Mutex<Producer>> {
        let mut producers = self.producers.lock();
        let fresh = || {
            let pending = VecDeque::new();
            let receiver = inbound.receiver();
            let notifier = Notifier::new();
            Arc::new(Mutex::new(Producer {
                incarnations: (0, 0),
                stream: 0,
                last: 0,
                ended: BTreeMap::new(),
                fenced_through: 0,
                pending,
                receiver,
                notifier,
            }))
        };
        Arc::clone(producers.entry(from).or_insert_with(fresh))
    }

    /// Reports which messages sent to an ended incarnation of this node arrived. The others are fenced and never will.
    /// `first` and `current` are the first and current incarnations of this process.
    ///
    /// # Errors
    /// Fails if that incarnation has not ended.
    pub fn settle(
        &self,
        inbound: &dyn Inbound,
        from: NodeId,
        first: u64,
        current: u64,
        request: &SettleRequest,
    ) -> Result<SettleReply, Status> {
        let sender = request.incarnation;
        let receiver = request.receiver_incarnation;
        let has_ended = receiver < current || (receiver == current && self.closed.load(Ordering::Acquire));
        if !has_ended {
            return Err(Status::failed_precondition("this incarnation has not ended"));
        }
        let last = self.producer(inbound, from).lock().fence(sender, receiver);
        let Some(last) = last.filter(|_| receiver >= first) else {
            return Ok(SettleReply { died: true, missing: Vec::new() });
        };
        let has_arrived = |doubt: &InDoubtQuery| match doubt.outbox_sequence {
            0 => doubt.sequence <= last,
            _ => self.has_arrived(inbound, (from, sender), doubt),
        };
        let missing = (0..).zip(&request.queries).filter(|(_, doubt)| !has_arrived(doubt));
        Ok(SettleReply { died: false, missing: missing.map(|(index, _)| index).collect() })
    }

    /// Returns whether an outbox message arrived here, or was already returned to another sender.
    fn has_arrived(&self, inbound: &dyn Inbound, requester: (NodeId, u64), doubt: &InDoubtQuery) -> bool {
        // An invalid filter matches no shared subscription, so there is nothing to redispatch.
        let Ok(group) = TopicFilter::new(doubt.group.as_str()) else { return true };
        let message = (Origin { shard: doubt.shard, sequence: doubt.outbox_sequence }, group);
        let mut redispatched = self.redispatched.lock();
        if let Some(to) = redispatched.get(&message) {
            return *to != requester;
        }
        let arrived = inbound.has_arrived(message.0, &message.1);
        if !arrived {
            redispatched.try_insert(message, requester);
        }
        arrived
    }
}

impl InboundLane {
    /// Returns the next acknowledgment, or `None` when the sender has closed the lane.
    async fn next_ack(&mut self) -> Option<Result<ForwardAck, Status>> {
        while !self.ended {
            // Both branches are cancel safe: a batch stays in the stream, and a notification is kept.
            let runs = tokio::select! {
                batch = self.batches.next() => match batch? {
                    Ok(batch) => {
                        self.memory.admit_forwarded().await;
                        self.handle_batch(batch)
                    }
                    Err(status) => Err(status),
                },
                () = self.notifier.wait() => self.completed(),
            };
            match runs {
                Ok(runs) if runs.is_empty() => {}
                Ok(runs) => return Some(Ok(ForwardAck { runs })),
                Err(status) => return Some(Err(status)),
            }
        }
        None
    }

    fn handle_batch(&self, batch: ForwardBatch) -> Result<Vec<u64>, Status> {
        if batch.version != VERSION {
            return Err(Status::unimplemented(format!(
                "unsupported forward record version {}",
                batch.version
            )));
        }
        if batch.receiver_incarnation != self.own_incarnation {
            // This code signals to the sender that nothing from this stream was accepted.
            return Err(Status::failed_precondition(
                "the forwarding stream is for an older incarnation of this node",
            ));
        }
        let mut producer = self.producer.lock();
        self.check_current(&producer)?;
        if self.closed.load(Ordering::Acquire) {
            return Err(Status::unavailable("this node is shutting down"));
        }
        let now = Instant::now();
        let age = Duration::from_millis(self.context.now_ms().saturating_sub(batch.taken_ms));
        let received_at = if batch.taken_ms == 0 { None } else { now.checked_sub(age) };
        let is_stale = self.is_stale(batch.routed_by);
        producer.handle_batch(batch, Times { now, received_at }, is_stale)
    }

    /// Returns whether the incarnation that routed a batch was declared down. The records are then dropped, because their
    /// publishers may have sent them again through another node, and they must not follow what came next (P9).
    ///
    /// None of them was acknowledged. That needs a lease, and either this node's acceptance or the end of this incarnation.
    fn is_stale(&self, routed_by: u64) -> bool {
        let NodeContext { control, own, .. } = &self.context;
        routed_by > 0
            && control.is_gone(self.from, routed_by)
            && !control.is_gone(own.id, self.own_incarnation)
    }

    fn completed(&self) -> Result<Vec<u64>, Status> {
        let mut producer = self.producer.lock();
        self.check_current(&producer)?;
        Ok(producer.completed())
    }

    fn check_current(&self, producer: &Producer) -> Result<(), Status> {
        if producer.stream == self.stream {
            return Ok(());
        }
        // Pass on the notification, which was meant for the newer stream.
        self.notifier.notify();
        Err(Status::aborted("the forwarding stream was replaced by a newer one"))
    }
}

impl Producer {
    /// Delivers a batch, and returns the ranges that are already accepted.
    fn handle_batch(
        &mut self,
        batch: ForwardBatch,
        times: Times,
        is_stale: bool,
    ) -> Result<Vec<u64>, Status> {
        if batch.receiver_incarnation <= self.fenced_through {
            // Do not use `failed_precondition`, because earlier batches of this stream may have been accepted.
            return Err(Status::aborted("the forwarding stream is for an incarnation that has ended"));
        }
        if batch.incarnation < self.incarnations.0 {
            // Starting its lane again would forget which records of the current process have arrived.
            return Err(Status::aborted("the forwarding stream is from a previous process of its node"));
        }
        self.begin(batch.incarnation, batch.receiver_incarnation);
        let runs = self.deliver(batch, times, is_stale);
        self.receiver.flush();
        runs
    }

    fn deliver(&mut self, batch: ForwardBatch, times: Times, is_stale: bool) -> Result<Vec<u64>, Status> {
        let mut runs = Vec::new();
        let mut sequence = batch.first_sequence;
        let mut is_awaited = false;
        let mut records = batch.records;
        while !records.is_empty() {
            let (delta, record) =
                take_record(&mut records).map_err(|error| Status::invalid_argument(error.to_string()))?;
            sequence += delta;
            is_awaited |= record.qos != QoS::AtMostOnce || record.origin.is_some();
            if sequence <= self.last {
                // This is a duplicate. If it is still pending, it is acknowledged when it completes.
                if self.pending.binary_search_by_key(&sequence, |(pending, _)| *pending).is_err() {
                    extend(&mut runs, sequence);
                }
                continue;
            }
            self.last = sequence;
            let is_skipped = is_stale || record.target.is_empty();
            let waiter = if is_skipped { None } else { self.receiver.deliver(record, times, &self.notifier) };
            match waiter.filter(|waiter| !waiter.is_complete()) {
                Some(waiter) => self.pending.push_back((sequence, waiter)),
                None => extend(&mut runs, sequence),
            }
        }
        // A batch with only QoS 0 messages needs no acknowledgment, unless one of them may be a will.
        Ok(if is_awaited { runs } else { Vec::new() })
    }

    /// Continues the lane for this pair of incarnations, or starts it and ends the previous one.
    fn begin(&mut self, sender: u64, receiver: u64) {
        if self.incarnations == (sender, receiver) {
            return;
        }
        let (before, ended) = self.incarnations;
        if before == sender {
            self.ended.insert(ended, self.last);
            if self.ended.len() > MAX_ENDED_LANES {
                self.ended.pop_first();
            }
        } else {
            self.ended.clear();
        }
        self.incarnations = (sender, receiver);
        self.last = 0;
        self.fenced_through = self.fenced_through.max(receiver.saturating_sub(1));
        self.pending.clear();
    }

    /// Fences a lane permanently, and returns the highest sequence number received, or `None` if that has been evicted.
    fn fence(&mut self, sender: u64, receiver: u64) -> Option<u64> {
        self.fenced_through = self.fenced_through.max(receiver);
        if self.incarnations == (sender, receiver) {
            return Some(self.last);
        }
        if self.incarnations.0 != sender {
            // Nothing has arrived from this incarnation of the sender. The stored state is for another one.
            return Some(0);
        }
        // An incarnation that never received anything has no entry.
        let known = self.ended.get(&receiver).copied();
        let is_evicted = self.ended.len() >= MAX_ENDED_LANES && self.ended.first_key_value()?.0 > &receiver;
        if is_evicted { None } else { Some(known.unwrap_or(0)) }
    }

    /// Removes the pending records that have been accepted, and returns their ranges.
    fn completed(&mut self) -> Vec<u64> {
        let mut runs = Vec::new();
        self.pending.retain(|(sequence, waiter)| {
            let complete = waiter.is_complete();
            if complete {
                extend(&mut runs, *sequence);
            }
            !complete
        });
        runs
    }
}

/// Appends a sequence number to a flat list of inclusive (first, last) ranges.
fn extend(runs: &mut Vec<u64>, sequence: u64) {
    match runs.last_mut() {
        Some(last) if *last + 1 == sequence => *last = sequence,
        _ => runs.extend([sequence, sequence]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Records the outbox messages that arrived.
    #[derive(Default)]
    struct FakeInbound(Mutex<Vec<Origin>>);

    impl Inbound for FakeInbound {
        fn receiver(&self) -> Box<dyn Receiver> {
            Box::new(NoopReceiver)
        }

        fn has_arrived(&self, origin: Origin, _: &TopicFilter) -> bool {
            let mut arrived = self.0.lock();
            let is_known = arrived.contains(&origin);
            arrived.push(origin);
            is_known
        }

        fn redispatch(&self, _: Record) -> BoxFuture<'_, ()> {
            Box::pin(async {})
        }
    }

    struct NoopReceiver;

    impl Receiver for NoopReceiver {
        fn deliver(&mut self, _: Record, _: Times, _: &Notifier) -> Option<AckWaiter> {
            None
        }

        fn flush(&mut self) {}
    }

    fn doubt(sequence: u64, outbox_sequence: u64) -> InDoubtQuery {
        InDoubtQuery { sequence, shard: 1, outbox_sequence, group: "$share/g/t".to_owned() }
    }

    /// Returns what node 7, whose process started as `incarnation`, is told is missing from incarnation 20 of this
    /// node. This process started as 19 and is now 22.
    fn missing(
        state: &InboundState,
        inbound: &FakeInbound,
        incarnation: u64,
        queries: &[InDoubtQuery],
    ) -> Vec<u32> {
        let queries = queries.to_vec();
        let request = SettleRequest { incarnation, receiver_incarnation: 20, queries };
        let reply = state.settle(inbound, 7, 19, 22, &request).unwrap();
        assert!(!reply.died);
        reply.missing
    }

    #[test]
    fn an_ended_lane_reports_its_progress_and_is_fenced() {
        let state = InboundState::default();
        let inbound = FakeInbound::default();
        {
            let producer = state.producer(&inbound, 7);
            let mut producer = producer.lock();
            producer.begin(5, 20);
            producer.last = 3;
            producer.begin(5, 21);
            producer.last = 9;
        }
        let doubts = [doubt(2, 0), doubt(3, 0), doubt(4, 0)];
        for _ in 0..2 {
            assert_eq!(missing(&state, &inbound, 5, &doubts), [2], "a repeated query gets the same reply");
        }
        let batch = ForwardBatch { incarnation: 5, receiver_incarnation: 20, ..ForwardBatch::default() };
        assert!(
            state
                .producer(&inbound, 7)
                .lock()
                .handle_batch(batch, Times { now: Instant::now(), received_at: None }, false)
                .is_err()
        );
        assert_eq!(
            missing(&state, &inbound, 6, &doubts),
            [0, 1, 2],
            "nothing arrived from another incarnation of the sender"
        );
    }

    #[test]
    fn a_missing_outbox_message_is_returned_to_only_one_sender() {
        let state = InboundState::default();
        let inbound = FakeInbound(Mutex::new(vec![Origin { shard: 1, sequence: 8 }]));
        let doubts = [doubt(0, 8), doubt(0, 9)];
        assert_eq!(missing(&state, &inbound, 5, &doubts), [1]);
        assert_eq!(missing(&state, &inbound, 5, &doubts), [1], "a repeated query gets the same reply");
        assert!(
            missing(&state, &inbound, 6, &doubts).is_empty(),
            "the message was returned to the first requester"
        );
    }

    #[test]
    fn a_restarted_process_reports_death_and_a_live_incarnation_rejects_the_query() {
        let state = InboundState::default();
        let inbound = FakeInbound::default();
        let asks = |receiver_incarnation| {
            let request = SettleRequest { incarnation: 5, receiver_incarnation, queries: vec![doubt(1, 0)] };
            state.settle(&inbound, 7, 19, 22, &request)
        };
        assert!(asks(18).unwrap().died);
        assert!(asks(22).is_err());
        state.close();
        assert_eq!(asks(22).unwrap().missing, [0], "a stopping node answers for its current incarnation");
    }

    #[test]
    fn consecutive_sequence_numbers_extend_a_range() {
        let mut runs = Vec::new();
        for sequence in [4, 5, 6, 9, 10, 12] {
            extend(&mut runs, sequence);
        }
        assert_eq!(runs, [4, 6, 9, 10, 12, 12]);
    }
}
