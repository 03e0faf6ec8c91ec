//! The broker's interface to the shards: client ID ownership, persistent sessions, their queues, and retained messages.
//!
//! Methods that take a guard never block. The commands that one caller submits to one shard are committed in order and
//! exactly once, and each guard is dropped on commit. If the shard ignores the command or this node shuts down, the
//! guard is rejected with a reason ([`AckWaiter::refusal`](zwerm_lanes::ack::AckWaiter::refusal)). Start at
//! [`Shards::claim`].

use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::try_join_all;
use zwerm_control::{Membership, NodeContext};
use zwerm_lanes::ack::AckGuard;
use zwerm_routing::Destination;
use zwerm_runtime::{Backoff, MemoryBudget, MemoryShare};
use zwerm_state_machine::limits::{MAX_DISOWNED, MAX_SUPERSEDED, MAX_TRIMMED};
use zwerm_state_machine::records::{
    Acknowledge, Claim, Claimed, Complete, Delay, Deliver, Disown, EndReplay, Enqueue, MemoryState, Pick,
    PinRoute, Reassign, Receive, Release, Retain, Subscribe, Subscribed, Trim, Unsubscribe, Unsubscribed,
    shard_command::Command,
};
use zwerm_store::MIN_PART_BYTES;
use zwerm_wire::TopicFilter;

use crate::proposal_queue::{
    MESSAGE_LIMITS, PRIORITY_LIMITS, ProposalLimits, ShardClient, ShardCounters, ShardError,
};
use crate::replica::ShardView;
use crate::space_limit::SpaceLimit;

/// The first and the longest interval at which a shard is asked whether an outbox entry is published.
const OUTBOX_CHECK_INTERVALS: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(500));
/// How often this node's replica is checked for that, because those intervals grow too long for a failover.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// How often a message tries again while its shard has used up its reserve of memory.
const EXHAUSTED_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The size from which a retained payload is kept on disk. The copy in the Raft log is then reused, so it is not written twice.
pub const MIN_OUT_OF_LINE_BYTES: usize = MIN_PART_BYTES;
/// The memory of a record of a superseded retained message.
const SUPERSEDED_RECORD_BYTES: usize = 192;

/// Resolves when an entry has left the outbox of a replica, or with `None` if there is none.
async fn left_outbox(replica: Option<&ShardView>, sequence: Option<u64>) -> Option<()> {
    let (replica, sequence) = replica.zip(sequence)?;
    let is_present = || {
        replica
            .state()
            .outbox_after(sequence.saturating_sub(1))
            .next()
            .is_some_and(|(next, _)| next == sequence)
    };
    for awaited in [true, false] {
        while is_present() != awaited {
            tokio::time::sleep(REPLICA_CHECK_INTERVAL).await;
        }
    }
    Some(())
}

/// The proposal queues of all shards.
#[derive(Debug)]
pub struct Shards {
    context: NodeContext,
    membership: Arc<Membership>,
    /// Indexed by shard; set once, when this node belongs to a cluster.
    queues: OnceLock<Vec<ShardClient>>,
    /// The counters shared by all proposal queues.
    pub counters: Arc<ShardCounters>,
    /// The shards that are out of disk space or memory.
    pub space: SpaceLimit,
    pub(crate) memory: MemoryBudget,
    /// The limit on message bytes in all proposal queues together.
    message_bytes: AtomicUsize,
}

impl Shards {
    /// Creates the interface, with no proposal queues yet.
    #[must_use]
    pub fn new(context: NodeContext, membership: Arc<Membership>, memory: MemoryBudget) -> Self {
        let (queues, counters, space) = Default::default();
        Self {
            context,
            membership,
            queues,
            counters,
            space,
            memory,
            message_bytes: AtomicUsize::new(usize::MAX),
        }
    }

    /// Installs the proposal queues, in shard order.
    pub(crate) fn open(&self, queues: Vec<ShardClient>) {
        // This is the only place that sets it, and it runs once.
        drop(self.queues.set(queues));
        self.share_message_bytes();
    }

    /// Bounds the bytes of messages that wait for all shards together. They are stored even if the volume reaches its limit
    /// meanwhile, so they must fit into its reserve.
    pub fn limit_message_bytes(&self, bytes: usize) {
        self.message_bytes.store(bytes, Ordering::SeqCst);
        self.share_message_bytes();
    }

    fn share_message_bytes(&self) {
        let Some(queues) = self.queues.get() else { return };
        let share = self.message_bytes.load(Ordering::SeqCst) / queues.len().max(1);
        queues
            .iter()
            .for_each(|queue| queue.limit_message_bytes(share.min(self.share(MemoryShare::Proposals))));
    }

    /// Returns one shard's part of a share of the memory.
    pub(crate) fn share(&self, share: MemoryShare) -> usize {
        self.memory.share(share) / self.queues.get().map_or(1, |queues| queues.len().max(1))
    }

    /// Returns the value for [`Retain::max_superseded`].
    fn max_superseded(&self) -> u32 {
        let fitting = self.share(MemoryShare::Superseded) / SUPERSEDED_RECORD_BYTES;
        if fitting < MAX_SUPERSEDED { fitting.max(1) as u32 } else { 0 }
    }

    /// Keeps [`space`](Self::space) up to date until the node stops.
    pub(crate) async fn follow_space(&self) {
        self.space.follow(&self.context).await;
    }

    /// Drops the oldest messages of a client's queue until at most `keep_bytes` remain, and returns how many it dropped.
    ///
    /// # Errors
    /// [`ShardError::Refused`] if the session has ended, and [`ShardError::Unavailable`] if the node shuts down first.
    pub async fn trim(&self, client_id: &str, keep_bytes: u64) -> Result<u64, ShardError> {
        let mut total = 0;
        loop {
            let dropped =
                self.client_of(client_id)?.trim(Trim { client_id: client_id.to_owned(), keep_bytes }).await?;
            self.counters.trimmed.fetch_add(dropped, Ordering::Relaxed);
            total += dropped;
            if dropped < MAX_TRIMMED {
                return Ok(total);
            }
        }
    }

    /// Moves unsent messages of a shared subscription from a client's queue to other members, and returns their
    /// positions.
    ///
    /// # Errors
    /// After [`ShardError::Refused`], nothing was moved. After any other error, the outcome is unknown.
    pub async fn reassign(&self, reassign: Reassign) -> Result<Vec<u64>, ShardError> {
        self.client_of(&reassign.client_id)?.reassign(reassign).await
    }

    /// Returns the client for a shard, or `None` before this node belongs to a cluster.
    #[must_use]
    pub fn client(&self, shard: u32) -> Option<&ShardClient> {
        self.queues.get()?.get(usize::try_from(shard).ok()?)
    }

    /// Returns the client for the shard of a client ID or topic.
    pub(crate) fn client_of(&self, name: &str) -> Result<&ShardClient, ShardError> {
        self.membership.shard_of(name).and_then(|shard| self.client(shard)).ok_or(ShardError::Unavailable)
    }

    /// Picks the shard through which a shared subscription's message is redispatched. If possible, it avoids shards
    /// whose own members are all offline, because they would get the message ahead of online members elsewhere.
    #[must_use]
    pub fn redispatch_shard(&self, topic: &str, group: &TopicFilter) -> Option<u32> {
        let first = self.membership.shard_of(topic)?;
        let shards = u32::try_from(self.queues.get()?.len()).ok()?;
        let routes = self.context.control.routes();
        let has_only_offline = |shard| {
            let members = routes.interest(Destination::Shard(shard), group);
            members.members > 0 && members.online == 0
        };
        (first..shards).chain(0..first).find(|shard| !has_only_offline(*shard)).or(Some(first))
    }

    /// Claims ownership of a client ID.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn claim(&self, claim: Claim) -> Result<Claimed, ShardError> {
        self.client_of(&claim.client_id)?.claim(claim).await
    }

    /// Releases a client ID, and returns when that is committed.
    ///
    /// # Errors
    /// [`ShardError::Unavailable`] if the node shuts down first.
    pub async fn release(&self, release: Release) -> Result<(), ShardError> {
        self.client_of(&release.client_id)?.release(release).await
    }

    /// Releases the client IDs of deleted users in every shard. `users` are numbers as in [`Claim::user`].
    ///
    /// # Errors
    /// [`ShardError::Unavailable`] if the node shuts down first.
    pub async fn disown(&self, users: &[u64]) -> Result<(), ShardError> {
        let queues = self.queues.get().ok_or(ShardError::Unavailable)?;
        for users in users.chunks(MAX_DISOWNED) {
            try_join_all(
                queues.iter().map(|queue| queue.submit(Command::Disown(Disown { users: users.to_vec() }))),
            )
            .await?;
        }
        Ok(())
    }

    /// Adds subscriptions to a persistent session. Returns when that is committed, which is before all nodes have the
    /// new routes.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn subscribe(&self, subscribe: Subscribe) -> Result<Subscribed, ShardError> {
        self.client_of(&subscribe.client_id)?.subscribe(subscribe).await
    }

    /// Reads the last pending position of a session's queue, after all commands that this node has submitted to its shard. It
    /// becomes the [version](zwerm_lanes::ack::AckWaiter::version) of the guard's waiter. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if the proposal queue is full.
    pub fn read_queue_end(
        &self,
        client_id: &str,
        epoch: u64,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        let read = || {
            Command::Subscribe(Subscribe { client_id: client_id.to_owned(), epoch, ..Subscribe::default() })
        };
        self.client_of(client_id)?.try_submit(PRIORITY_LIMITS, read, || Some(guard()))
    }

    /// Removes subscriptions from a persistent session, and returns when that is committed.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn unsubscribe(&self, unsubscribe: Unsubscribe) -> Result<Unsubscribed, ShardError> {
        self.client_of(&unsubscribe.client_id)?.unsubscribe(unsubscribe).await
    }

    /// Records that all retained messages for a [`subscribe`](Self::subscribe) with `replay` have been queued. It does
    /// not wait for the commit, which only frees memory and precedes that of the client's later commands.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn end_replay(&self, end: EndReplay) -> Result<(), ShardError> {
        self.client_of(&end.client_id)?.end_replay(end).await
    }

    /// Waits until the first of some outbox entries is published, and returns how many of them are, up to the first that is
    /// not. The shard may have no replica on this node, so it is asked at growing intervals. If there is a
    /// `replica`, it only says when to ask again.
    ///
    /// # Errors
    /// [`ShardError::Unavailable`] if the node shuts down first.
    pub async fn wait_published(
        &self,
        shard: u32,
        replica: Option<&ShardView>,
        sequences: &[u64],
    ) -> Result<usize, ShardError> {
        let client = self.client(shard).ok_or(ShardError::Unavailable)?;
        let mut intervals = OUTBOX_CHECK_INTERVALS;
        let mut has_left = pin!(left_outbox(replica, sequences.first().copied()).fuse());
        loop {
            tokio::select! {
                () = tokio::time::sleep(intervals.next_delay()) => {}
                Some(()) = &mut has_left => intervals.reset(),
            }
            let pending = client.check_outbox(sequences.to_vec()).await?;
            if sequences.first() != Some(&pending) {
                return Ok(sequences.iter().take_while(|sequence| **sequence != pending).count());
            }
        }
    }

    /// Queues a message for all matching persistent sessions in a shard. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn enqueue(
        &self,
        shard: u32,
        message: impl FnOnce() -> Enqueue,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        // This holds back even a message that was accepted earlier, because it can add an entry to any number of queues.
        if self.space.memory(shard) == MemoryState::Backlogged {
            return Err(ShardError::Busy);
        }
        self.try_submit(shard, MESSAGE_LIMITS, || Command::Enqueue(message()), || Some(guard()))
    }

    /// Like [`enqueue`](Self::enqueue), for a QoS 0 message, whose outcome nobody waits for.
    ///
    /// # Errors
    /// [`ShardError::Busy`] if the proposal queue is full, and [`ShardError::Unavailable`] if it has stopped moving too.
    pub fn enqueue_unconfirmed(
        &self,
        shard: u32,
        message: impl FnOnce() -> Enqueue,
    ) -> Result<(), ShardError> {
        let client = self.client(shard).ok_or(ShardError::Unavailable)?;
        match client.try_submit(MESSAGE_LIMITS, || Command::Enqueue(message()), || None) {
            Err(ShardError::Busy) if client.is_stalled() => Err(ShardError::Unavailable),
            outcome => outcome,
        }
    }

    /// Queues a message for one persistent session. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn deliver(
        &self,
        shard: u32,
        message: impl FnOnce() -> Deliver,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, MESSAGE_LIMITS, || Command::Deliver(message()), || Some(guard()))
    }

    /// Stores an incoming QoS 2 message of a persistent session until its PUBREL. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn receive(
        &self,
        shard: u32,
        message: impl FnOnce() -> Receive,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, MESSAGE_LIMITS, || Command::Receive(message()), || Some(guard()))
    }

    /// Publishes the message that [`receive`](Self::receive) stored. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn complete(
        &self,
        shard: u32,
        complete: impl FnOnce() -> Complete,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, PRIORITY_LIMITS, || Command::Complete(complete()), || Some(guard()))
    }

    /// Removes acknowledged messages from a client's queue. This frees space in the shard, so it is still accepted when
    /// the proposal queue is full for new messages. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn acknowledge(
        &self,
        shard: u32,
        acknowledge: impl FnOnce() -> Acknowledge,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, PRIORITY_LIMITS, || Command::Acknowledge(acknowledge()), guard)
    }

    /// Like [`acknowledge`](Self::acknowledge), but the command leaves with the next one for its shard, or after about 100 ms.
    /// The client's release is such a command, so only the failure of this node can lose it.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn acknowledge_later(
        &self,
        shard: u32,
        acknowledge: impl FnOnce() -> Acknowledge,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        self.client(shard)
            .ok_or(ShardError::Unavailable)?
            .try_defer(|| Command::Acknowledge(acknowledge()), guard)
    }

    /// Stores the retained message of a topic, or deletes it if the payload is empty. The guard is dropped on commit.
    /// On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_retain`](Self::wait_retain).
    pub fn retain(
        &self,
        topic: &str,
        retain: impl FnOnce() -> Retain,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        let retain = || {
            let retain = retain();
            let is_large =
                retain.message.as_ref().is_some_and(|message| message.payload.len() >= MIN_OUT_OF_LINE_BYTES);
            Command::Retain(Retain {
                track_superseded: true,
                max_superseded: self.max_superseded(),
                out_of_line: is_large,
                ..retain
            })
        };
        self.client_of(topic)?.try_submit(MESSAGE_LIMITS, retain, || Some(guard()))
    }

    /// Stores a delayed message until it is due. The guard is dropped on commit, or rejected if too many messages are
    /// waiting. On error, `guard` is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn delay(
        &self,
        shard: u32,
        delay: impl FnOnce() -> Delay,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, MESSAGE_LIMITS, || Command::Delay(delay()), || Some(guard()))
    }

    /// Records the shared subscription destinations chosen for a QoS 2 outbox message, before it is sent. A later
    /// publisher of the same message then uses the same destinations, which deduplicate it.
    ///
    /// The guard is dropped on commit, or rejected if a different choice is already recorded. On error, `guard`
    /// is not called.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn pick(
        &self,
        shard: u32,
        pick: impl FnOnce() -> Pick,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, MESSAGE_LIMITS, || Command::Pick(pick()), || Some(guard()))
    }

    /// Like [`pick`](Self::pick), for the non-shared subscriptions of a will or a retained QoS 2 message.
    ///
    /// # Errors
    /// [`ShardError::Busy`]: retry after [`wait_capacity`](Self::wait_capacity).
    pub fn pin_route(
        &self,
        shard: u32,
        pin: impl FnOnce() -> PinRoute,
        guard: impl FnOnce() -> AckGuard,
    ) -> Result<(), ShardError> {
        self.try_submit(shard, MESSAGE_LIMITS, || Command::PinRoute(pin()), || Some(guard()))
    }

    /// Waits until a shard's proposal queue has capacity for messages again.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_capacity(&self, shard: u32) {
        let Some(client) = self.client(shard) else { return };
        // If the queue has capacity, the caller waits for memory. Otherwise it may be deleting, and must not be slowed down.
        if self.space.memory(shard) >= MemoryState::Exhausted && client.has_capacity() {
            Box::pin(tokio::time::sleep(EXHAUSTED_RETRY_INTERVAL)).await;
        } else {
            client.wait_capacity().await;
        }
    }

    /// Waits until [`retain`](Self::retain) has capacity for a message on this topic again.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait_retain(&self, topic: &str) {
        if let Some(shard) = self.membership.shard_of(topic) {
            self.wait_capacity(shard).await;
        }
    }

    fn try_submit(
        &self,
        shard: u32,
        limits: ProposalLimits,
        command: impl FnOnce() -> Command,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        self.client(shard).ok_or(ShardError::Unavailable)?.try_submit(limits, command, guard)
    }
}
