//! Replays retained messages to a new subscription (MQTT 5.0 section 3.3.1.3). They are read linearizably once the
//! subscription is routed.
//!
//! The first messages, the head, are read before the SUBACK and queued with it. The rest are queued as fast as the client
//! takes them, and the mailbox holds live messages back meanwhile. Most filters match nothing, and need no replay at all. Start
//! at [`Retained::look_up`].
//!
//! A replay waits for its shards for as long as its subscription and connection last. If it fails all the same, it never
//! looks complete (P5): a SUBACK that has not been sent reports an error, and a clean session is disconnected.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures::{FutureExt, StreamExt, poll, stream};
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{CaughtUp, Cluster, Found, RetainedMessages, ShardError};
use zwerm_state_machine::records::{self, Deliver};
use zwerm_wire::{QoS, ReasonCode, RetainHandling, SubscribeFilter, TopicFilter};

use super::sys_values::SysValues;
use crate::access::Rules;
use crate::counters::Counters;
use crate::delivery::{Delivery, Mailbox, ReplayId, Subscriber, Subscriptions};
use crate::message::{Message, is_sys};
use crate::publish::BarrierGuard;

/// The maximum number of messages read before the SUBACK.
const MAX_HEAD_MESSAGES: usize = 1_024;
/// The number of batches read ahead of the client.
const READ_AHEAD_BATCHES: usize = 2;
/// The number of filters of one SUBSCRIBE that are read concurrently.
const MAX_CONCURRENT_READS: usize = 4;

/// The bytes that one replay may copy into the queue of a full shard before it waits for space. Most clients subscribe whenever
/// they connect, and must not be stalled by a few retained values.
const MAX_BYTES_WHILE_FULL: usize = 64 << 10;

/// The sources of retained messages: the shards, and this node's `$SYS` values.
#[derive(Debug)]
pub(crate) struct Retained {
    pub(crate) cluster: Cluster,
    pub(crate) counters: Arc<Counters>,
    pub(crate) rules: Arc<Rules>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) sys: SysValues,
}

impl Retained {
    /// Looks up the filters of one SUBSCRIBE, which must already be routed (P5). Returns the replays that may have
    /// something to send, and ends the others.
    pub(super) async fn look_up(&self, wanted: Vec<WantedReplay>) -> Vec<Replay> {
        let filters: SmallVec<_, 4> = wanted.iter().map(|wanted| wanted.filter.clone()).collect();
        let found = self.cluster.data.retained.look_up(&filters).await;
        let is_needed =
            |wanted: &WantedReplay, found: &Found| !found.is_nothing() || is_sys(wanted.filter.as_str());
        // This comes before the other replays end, or the live messages of their filters could get ahead.
        for (needed, _) in wanted.iter().zip(&found).filter(|(wanted, found)| is_needed(wanted, found)) {
            needed.guard.mailbox.prioritize_replay(needed.guard.id);
        }
        wanted
            .into_iter()
            .zip(found)
            .filter(|(wanted, found)| is_needed(wanted, found))
            .map(|(wanted, found)| Replay::new(wanted, found))
            .collect()
    }

    /// Runs the replays of one SUBSCRIBE, and returns false if one of them failed.
    pub(super) async fn replay(&self, replays: Vec<Replay>) -> bool {
        // One read barrier serves all filters. They are already routed, so each sees everything committed before it.
        let caught_up = self.cluster.data.retained.catch_up(replays.iter().map(Replay::to_read)).await;
        let has_failed = AtomicBool::new(false);
        let run = |replay: Replay| {
            let has_failed = &has_failed;
            replay.run(self, &caught_up).map(move |is_complete| {
                has_failed.fetch_or(!is_complete, Ordering::Relaxed);
            })
        };
        stream::iter(replays).for_each_concurrent(MAX_CONCURRENT_READS, run).await;
        !has_failed.into_inner()
    }
}

/// Returns whether a filter of a SUBSCRIBE may get retained messages.
pub(crate) fn wants_replay(entry: &SubscribeFilter) -> bool {
    entry.options.retain_handling != RetainHandling::DoNotSend && !entry.filter.is_shared()
}

/// A guard for a replay in progress. Until it is dropped, the mailbox holds live messages back.
#[derive(Debug)]
pub(crate) struct ReplayGuard {
    mailbox: Arc<Mailbox>,
    id: ReplayId,
}

impl ReplayGuard {
    /// Starts a replay. Call it before live messages of the subscription can arrive.
    pub(crate) fn new(mailbox: &Arc<Mailbox>, filter: &TopicFilter) -> Self {
        Self { id: mailbox.begin_replay(filter.clone()), mailbox: Arc::clone(mailbox) }
    }
}

impl Drop for ReplayGuard {
    fn drop(&mut self) {
        self.mailbox.end_replay(self.id);
    }
}

/// The first messages of a replay, which are read before the SUBACK.
#[derive(Debug)]
pub(crate) struct Head {
    deliveries: Vec<Delivery>,
    guard: Arc<ReplayGuard>,
}

impl Head {
    /// Queues the messages regardless of the mailbox limits, because [`Budget`] bounds them.
    pub(crate) fn queue(self) {
        for delivery in self.deliveries {
            self.guard.mailbox.replay_now(self.guard.id, delivery);
        }
    }
}

/// The number of messages that the heads of one SUBSCRIBE may still take in total, and its barrier.
///
/// Beyond that number the replays wait for the client, whose acknowledgments may be stuck behind its publishes. The barrier is
/// therefore released then.
#[derive(Debug, Clone)]
pub(crate) struct Budget(Arc<Mutex<(usize, Option<BarrierGuard>)>>);

impl Budget {
    pub(crate) fn new(barrier: BarrierGuard) -> Self {
        Self(Arc::new(Mutex::new((MAX_HEAD_MESSAGES, Some(barrier)))))
    }

    fn take(&self, is_memory_low: bool) -> bool {
        let mut state = self.0.lock();
        let Some(left) = state.0.checked_sub(1).filter(|_| !is_memory_low) else {
            state.1 = None;
            return false;
        };
        state.0 = left;
        true
    }

    pub(crate) fn release_barrier(&self) {
        self.0.lock().1 = None;
    }
}

/// The state of a replay into the queue of a persistent session.
#[derive(Debug)]
struct DurableReplay {
    epoch: u64,
    /// The last position in the queue when the subscription was committed, or 0 if it was empty.
    queue_end: u64,
    notifier: Notifier,
    ack_waiter: AckWaiter,
    /// The bytes that were queued while the shard was full.
    bytes_while_full: usize,
}

impl DurableReplay {
    fn new(epoch: u64, queue_end: u64) -> Self {
        let notifier = Notifier::new();
        Self { epoch, queue_end, ack_waiter: AckWaiter::new(notifier.clone()), notifier, bytes_while_full: 0 }
    }

    /// Submits a message to the session's shard, waiting for capacity. Fails if the node is stopping.
    async fn queue(
        &mut self,
        cluster: &Cluster,
        subscriber: &Subscriber,
        record: &records::Message,
        qos: QoS,
    ) -> Result<(), ShardError> {
        let shard = cluster.shard_of(&subscriber.client_id).ok_or(ShardError::Unavailable)?;
        if cluster.shards.space.is_full(shard) {
            self.bytes_while_full += record.topic.len() + record.payload.len();
            if self.bytes_while_full > MAX_BYTES_WHILE_FULL {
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
            match cluster.shards.deliver(shard, deliver, || self.ack_waiter.guard()) {
                Err(ShardError::Busy) => cluster.shards.wait_capacity(shard).await,
                result => return result,
            }
        }
    }

    /// Waits until the submitted messages are committed. Returns false if the client has another owner or the node is stopping.
    async fn committed(self) -> bool {
        while !self.ack_waiter.is_complete() {
            self.notifier.wait().await;
        }
        !self.ack_waiter.has_failed()
    }
}

/// A subscription that gets retained messages, if there are any.
#[derive(Debug)]
pub(super) struct WantedReplay {
    pub(super) filter: TopicFilter,
    pub(super) subscriber: Arc<Subscriber>,
    pub(super) guard: ReplayGuard,
}

/// A pending replay for one filter.
#[derive(Debug)]
pub(crate) struct Replay {
    id: ReplayId,
    filter: TopicFilter,
    subscriber: Arc<Subscriber>,
    found: Found,
    /// `None` once the head holds the whole replay. Queuing the head then ends it for the mailbox, regardless of when
    /// this task runs.
    guard: Option<Arc<ReplayGuard>>,
    /// `Some` until the head is complete. A persistent session has no head.
    head: Option<(oneshot::Sender<Head>, Vec<Delivery>, Budget)>,
    /// Set for a persistent session.
    durable: Option<DurableReplay>,
    /// Holds back the client's later publishes, unless the replay has to wait for the client.
    barrier: Option<BarrierGuard>,
}

impl Replay {
    fn new(WantedReplay { filter, subscriber, guard }: WantedReplay, found: Found) -> Self {
        Self {
            id: guard.id,
            filter,
            subscriber,
            found,
            guard: Some(Arc::new(guard)),
            head: None,
            durable: None,
            barrier: None,
        }
    }

    /// Diverts the first messages into a head, as far as `budget` allows, and returns its receiver.
    pub(crate) fn head(&mut self, budget: Budget) -> oneshot::Receiver<Head> {
        let (sender, head) = oneshot::channel();
        self.head = Some((sender, Vec::new(), budget));
        head
    }

    /// Directs QoS 1 and 2 messages to the queue of a persistent session, ahead of the client's later publishes.
    pub(crate) fn into_durable(self, epoch: u64, queue_end: u64, barrier: BarrierGuard) -> Self {
        Self { durable: Some(DurableReplay::new(epoch, queue_end)), barrier: Some(barrier), ..self }
    }

    fn to_read(&self) -> (&TopicFilter, &Found) {
        (&self.filter, &self.found)
    }

    /// Reads all matching messages. The first go into the head, and the rest are queued as the client takes them.
    /// Returns false if the replay failed.
    async fn run(mut self, retained: &Retained, caught_up: &CaughtUp) -> bool {
        if !self.found.is_nothing()
            && let Err(error) = self.queue_stored(retained, caught_up).await
        {
            retained.counters.replays_failed.add(1);
            tracing::warn!(%error, filter = %self.filter, "failed to replay retained messages to a subscription");
            if self.durable.is_none() {
                // The SUBACK may have been sent already.
                self.subscriber.mailbox.kick(ReasonCode::UnspecifiedError);
            }
            return false;
        }
        if is_sys(self.filter.as_str()) {
            self.queue_sys(retained).await;
        }
        let guard = self.guard.take();
        self.end_head(guard);
        match self.durable.take() {
            Some(durable) => durable.committed().await,
            None => true,
        }
    }

    /// Queues the messages from the shards, until all are read or the subscription or connection ends.
    async fn queue_stored(&mut self, retained: &Retained, caught_up: &CaughtUp) -> Result<(), ShardError> {
        let filter = self.filter.clone();
        // Watch first, so that an UNSUBSCRIBE is either seen here or cancels the read.
        let cancelled = self.subscriber.mailbox.watch_replay(filter.clone());
        if !retained.subscriptions.is_recorded(&filter, self.subscriber.key) {
            return Ok(());
        }
        let found = std::mem::take(&mut self.found);
        let (into, batches) = mpsc::channel::<RetainedMessages>(READ_AHEAD_BATCHES);
        let read = async {
            let read = retained.cluster.data.retained.read(&filter, found, caught_up, &into).await;
            drop(into);
            read
        };
        // Either side ends the other by dropping its end of the channel.
        let replayed = async { tokio::try_join!(read, self.queue_all(retained, batches)).map(drop) };
        tokio::select! {
            biased;
            _ = cancelled => Ok(()),
            replayed = replayed => replayed,
        }
    }

    /// Queues the matching `$SYS` values. They are QoS 0, so they use the mailbox even for a persistent session.
    async fn queue_sys(&mut self, retained: &Retained) {
        for message in retained.sys.matching(&self.filter) {
            if !self.subscriber.may_receive(message.topic(), &retained.rules) {
                continue;
            }
            retained.counters.replayed.add(1);
            if !self.queue(self.new_delivery(message, QoS::AtMostOnce)).await {
                return;
            }
        }
    }

    async fn queue_all(
        &mut self,
        retained: &Retained,
        mut batches: mpsc::Receiver<RetainedMessages>,
    ) -> Result<(), ShardError> {
        while let Some(batch) = batches.recv().await {
            for record in batch {
                let Some(delivery) = self.delivery(retained, &record) else { continue };
                retained.counters.replayed.add(1);
                let is_queued =
                    self.subscriber.path.queues_replay(self.subscriber.options.qos, delivery.message.qos());
                if let Some(durable) = self.durable.as_mut().filter(|_| is_queued) {
                    // The shard knows only the live messages that it has queued.
                    if self.subscriber.mailbox.is_outdated(self.id, &delivery) {
                        continue;
                    }
                    let qos = delivery.qos.max(QoS::AtLeastOnce);
                    durable.queue(&retained.cluster, &self.subscriber, &record, qos).await?;
                } else if !self.queue(delivery).await {
                    return Ok(());
                }
            }
        }
        Ok(())
    }

    /// Adds a message to the head or the mailbox. Returns false if the client is gone.
    async fn queue(&mut self, delivery: Delivery) -> bool {
        if let Some((_, head, budget)) = &mut self.head {
            if budget.take(self.subscriber.mailbox.is_memory_low()) {
                head.push(delivery);
                return true;
            }
            let guard = self.guard.clone();
            self.end_head(guard);
        }
        let mut queued = pin!(self.subscriber.mailbox.replay(self.id, delivery));
        if let Poll::Ready(queued) = poll!(&mut queued) {
            return queued;
        }
        // The mailbox is full. Release the barrier, because the client's acknowledgments may be stuck behind its
        // publishes.
        self.barrier = None;
        queued.await
    }

    fn end_head(&mut self, guard: Option<Arc<ReplayGuard>>) {
        if let Some(((sender, deliveries, _), guard)) = self.head.take().zip(guard) {
            // Sending fails only if the connection is gone.
            drop(sender.send(Head { deliveries, guard }));
        }
    }

    /// Converts a retained record, or returns `None` if the client must not get it.
    fn delivery(&self, retained: &Retained, record: &records::Message) -> Option<Delivery> {
        let options = &self.subscriber.options;
        let message = Message::from_record(record, retained.cluster.now_ms(), Instant::now()).ok()?;
        let is_own = options.no_local && *message.publisher() == self.subscriber.client_id;
        if is_own || !self.subscriber.may_receive(message.topic(), &retained.rules) {
            return None;
        }
        retained.subscriptions.control_topics.check(&message, std::iter::once(&self.subscriber.client_id));
        let qos = message.qos().min(options.qos);
        let (message, follows_queued) = match &self.durable {
            // The backlog may have older values of the topic.
            Some(durable) => (message.replay_after(durable.queue_end), durable.queue_end > 0),
            None => (message, false),
        };
        Some(self.new_delivery(Arc::new(message).with_version(record.version, follows_queued), qos))
    }

    fn new_delivery(&self, message: Arc<Message>, qos: QoS) -> Delivery {
        let subscription_ids: SmallVec<_, _> = self.subscriber.subscription_id.into_iter().collect();
        Delivery { message, qos, retain: true, subscription_ids, dup: false, packet_id: None, group: None }
    }
}
