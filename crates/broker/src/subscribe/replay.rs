//! Retained messages for a new subscription (MQTT 5.0 section 3.3.1.3): read linearizably once the
//! subscription is routed.
//!
//! The first ones are read before the SUBACK is answered and queued together with it, so that what is
//! published after the SUBACK comes behind them; the others are queued as fast as the client takes them.
//! Knows no shards. Start at [`Retained::replay`].

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use futures::{StreamExt, poll, stream};
use smallvec::SmallVec;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use zwerm_cluster::receipt::{Bell, Receipt};
use zwerm_cluster::{CaughtUp, Cluster, RetainedMessages, ShardError};
use zwerm_machine::records::{self, Deliver};
use zwerm_wire::{QoS, RetainHandling, SubscribeFilter, TopicFilter};

use super::values::Values;
use crate::access::Rules;
use crate::counters::Counters;
use crate::delivery::{Delivery, Mailbox, Subscriber};
use crate::message::{Message, is_sys};
use crate::publish::Floor;

/// Messages read before the SUBACK.
const HEAD: usize = 1_024;
/// Batches read ahead of the client.
const AHEAD: usize = 2;
/// Filters of one SUBSCRIBE that are read at a time.
const READS: usize = 4;

/// The bytes that one replay may copy into the queue of a full shard before it waits for space. Most clients subscribe whenever
/// they connect, and must not be stalled by a few retained values.
const BYTES_WHILE_FULL: usize = 64 << 10;

/// Where retained messages are: in the shards, and what this node says of itself.
#[derive(Debug)]
pub(crate) struct Retained {
    pub(crate) cluster: Cluster,
    pub(crate) counters: Arc<Counters>,
    pub(crate) rules: Arc<Rules>,
    /// What this node says of itself.
    pub(crate) sys: Values,
}

impl Retained {
    /// Runs the replays of one SUBSCRIBE.
    pub(super) async fn replay(&self, replays: Vec<Replay>) {
        // Once for all of them: they are routed, and see what was safe before.
        let caught_up = self.cluster.retained.catch_up(replays.iter().filter_map(Replay::reads)).await;
        stream::iter(replays).for_each_concurrent(READS, |replay| replay.run(self, &caught_up)).await;
    }
}

/// Whether a line of a SUBSCRIBE may bring retained messages.
pub(crate) fn wants_replay(line: &SubscribeFilter) -> bool {
    line.options.retain_handling != RetainHandling::DoNotSend && !line.filter.is_shared()
}

/// A replay that its mailbox knows of: until this is dropped it remembers what came live.
#[derive(Debug)]
pub(crate) struct Begun(Arc<Mailbox>);

impl Begun {
    /// Begins; to be called before live messages of the subscription can arrive.
    pub(crate) fn new(mailbox: &Arc<Mailbox>) -> Self {
        mailbox.begin_replay();
        Self(Arc::clone(mailbox))
    }
}

impl Drop for Begun {
    fn drop(&mut self) {
        self.0.end_replay();
    }
}

/// What comes before the SUBACK's answer: the first messages of a replay.
#[derive(Debug)]
pub(crate) struct Head {
    deliveries: Vec<Delivery>,
    begun: Arc<Begun>,
}

impl Head {
    /// Queues it, whatever the bounds: it is itself bounded by [`Budget`].
    pub(crate) fn queue(self) {
        for delivery in self.deliveries {
            self.begun.0.replay_now(delivery);
        }
    }
}

/// Messages that the heads of one SUBSCRIBE may hold together.
#[derive(Debug, Clone)]
pub(crate) struct Budget(Arc<AtomicUsize>);

impl Budget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(AtomicUsize::new(HEAD)))
    }

    /// No heads: everything is queued as it is read.
    pub(crate) fn none() -> Self {
        Self(Arc::default())
    }

    fn take(&self) -> bool {
        self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_ok()
    }
}

/// The way into the queue of a durable session.
#[derive(Debug)]
struct DurableReplay {
    epoch: u64,
    bell: Bell,
    receipt: Receipt,
    /// The bytes that were queued while the shard was full.
    bytes_while_full: usize,
}

impl DurableReplay {
    fn new(epoch: u64) -> Self {
        let bell = Bell::new();
        Self { epoch, receipt: Receipt::new(bell.clone()), bell, bytes_while_full: 0 }
    }

    /// Hands a message to the session's shard when that has room. False: the node stops.
    async fn queue(
        &mut self,
        cluster: &Cluster,
        subscriber: &Subscriber,
        record: &records::Message,
        qos: QoS,
    ) -> bool {
        let Some(shard) = cluster.shard_of(&subscriber.client_id) else { return false };
        if cluster.shards.space.is_full(shard) {
            self.bytes_while_full += record.topic.len() + record.payload.len();
            if self.bytes_while_full > BYTES_WHILE_FULL {
                cluster.shards.space.wait(shard, false).await;
            }
        }
        loop {
            let deliver = || Deliver {
                client_id: subscriber.client_id.to_string(),
                message: Some(record.clone()),
                qos: u32::from(qos as u8),
                retain: true,
                identifiers: subscriber.subscription_id.iter().map(|id| id.get()).collect(),
                replay_epoch: self.epoch,
                ..Deliver::default()
            };
            match cluster.shards.deliver(shard, deliver, || self.receipt.ticket()) {
                Ok(()) => return true,
                Err(ShardError::Busy) => cluster.shards.wait_shard(shard).await,
                Err(_) => return false,
            }
        }
    }

    /// Waits until the queue has what was handed over, or the client has another owner.
    async fn committed(self) {
        while !self.receipt.is_complete() {
            self.bell.wait().await;
        }
    }
}

/// One replay to come.
#[derive(Debug)]
pub(crate) struct Replay {
    filter: TopicFilter,
    subscriber: Arc<Subscriber>,
    skip: bool,
    /// `None` when all is with the head: that is the end of it for the mailbox, whenever this task is run again.
    begun: Option<Arc<Begun>>,
    budget: Budget,
    /// `Some` until the head is complete.
    head: Option<(oneshot::Sender<Head>, Vec<Delivery>)>,
    /// Of a durable session: what goes into its queue.
    durable: Option<DurableReplay>,
    /// What the client published since waits for it, unless the replay has to wait for the client.
    floor: Option<Floor>,
}

impl Replay {
    /// The replay, and its head once that is read.
    pub(crate) fn new(
        line: SubscribeFilter,
        subscriber: Arc<Subscriber>,
        is_new: bool,
        (begun, budget): (Begun, Budget),
    ) -> (Self, oneshot::Receiver<Head>) {
        let skip = line.options.retain_handling == RetainHandling::SendIfNew && !is_new;
        let (sender, head) = oneshot::channel();
        let (begun, filter) = (Some(Arc::new(begun)), line.filter);
        (
            Self {
                filter,
                subscriber,
                skip,
                begun,
                budget,
                head: Some((sender, Vec::new())),
                durable: None,
                floor: None,
            },
            head,
        )
    }

    /// Into the queue of a durable session, except for QoS 0, and before what the client published since.
    pub(crate) fn into_durable(self, epoch: u64, floor: Floor) -> Self {
        Self { durable: Some(DurableReplay::new(epoch)), floor: Some(floor), ..self }
    }

    /// What it reads of the shards, if anything.
    fn reads(&self) -> Option<&TopicFilter> {
        (!self.skip).then_some(&self.filter)
    }

    /// Reads everything that matches: the first messages into the head, the others into the queue as the
    /// client takes them.
    async fn run(mut self, retained: &Retained, caught_up: &CaughtUp) {
        if let Some(filter) = self.reads().cloned() {
            let (into, batches) = mpsc::channel::<RetainedMessages>(AHEAD);
            let read = async {
                let read = retained.cluster.retained.read(&filter, caught_up, &into).await;
                drop(into);
                read
            };
            // Whoever ends first ends the other: a dropped channel stops the reader.
            let (read, ()) = tokio::join!(read, self.queue_all(retained, batches));
            if let Err(error) = read {
                retained.counters.replays_failed.add(1);
                tracing::warn!(%error, %filter, "retained messages could not be read for a subscription");
            }
        }
        if !self.skip && is_sys(self.filter.as_str()) {
            self.queue_sys(retained).await;
        }
        let begun = self.begun.take();
        self.end_head(begun);
        if let Some(durable) = self.durable.take() {
            durable.committed().await;
        }
    }

    /// What this node says of itself: QoS 0, so through the mailbox also for a durable session.
    async fn queue_sys(&mut self, retained: &Retained) {
        for message in retained.sys.matching(&self.filter) {
            if !self.subscriber.may_receive(message.topic(), &retained.rules) {
                continue;
            }
            retained.counters.replayed.add(1);
            if !self.queue(self.delivery_of(message, QoS::AtMostOnce)).await {
                return;
            }
        }
    }

    async fn queue_all(&mut self, retained: &Retained, mut batches: mpsc::Receiver<RetainedMessages>) {
        while let Some(batch) = batches.recv().await {
            for record in batch {
                let Some(delivery) = self.delivery(retained, &record) else { continue };
                retained.counters.replayed.add(1);
                let queued = match &mut self.durable {
                    Some(durable) if !self.subscriber.takes(delivery.qos) => {
                        durable.queue(&retained.cluster, &self.subscriber, &record, delivery.qos).await
                    }
                    _ => self.queue(delivery).await,
                };
                if !queued {
                    return;
                }
            }
        }
    }

    /// False: the client is gone.
    async fn queue(&mut self, delivery: Delivery) -> bool {
        if let Some((_, head)) = &mut self.head {
            if self.budget.take() {
                head.push(delivery);
                return true;
            }
            let begun = self.begun.clone();
            self.end_head(begun);
        }
        let mut queued = pin!(self.subscriber.mailbox.replay(delivery));
        if let Poll::Ready(queued) = poll!(&mut queued) {
            return queued;
        }
        // The client takes nothing; its acknowledgements may be behind what it published.
        self.floor = None;
        queued.await
    }

    fn end_head(&mut self, begun: Option<Arc<Begun>>) {
        if let Some(((sender, deliveries), begun)) = self.head.take().zip(begun) {
            // Nobody waits any more: the connection is gone.
            drop(sender.send(Head { deliveries, begun }));
        }
    }

    /// `None`: the client does not get it.
    fn delivery(&self, retained: &Retained, record: &records::Message) -> Option<Delivery> {
        let options = &self.subscriber.options;
        let message = Message::recorded(record, retained.cluster.now_ms(), Instant::now()).ok()?;
        let is_own = options.no_local && *message.publisher() == self.subscriber.client_id;
        if is_own || !self.subscriber.may_receive(message.topic(), &retained.rules) {
            return None;
        }
        let qos = message.qos().min(options.qos);
        Some(self.delivery_of(Arc::new(message), qos))
    }

    fn delivery_of(&self, message: Arc<Message>, qos: QoS) -> Delivery {
        let subscription_ids: SmallVec<_> = self.subscriber.subscription_id.into_iter().collect();
        Delivery { message, qos, retain: true, subscription_ids, dup: false, packet_id: None, group: None }
    }
}
