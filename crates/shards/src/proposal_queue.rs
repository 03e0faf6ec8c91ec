//! The proposal queue: one bounded, ordered queue of commands in front of each shard.
//!
//! Published messages are rejected as busy when the queue is full. Claims, subscriptions and acknowledgments have
//! extra capacity, so that a flood of messages cannot keep clients from connecting. `batches.rs` drains the queue into
//! the shard. Start at [`ShardClient`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};
use zwerm_lanes::ack::{AckGuard, WakeBatch};
use zwerm_state_machine::records::{
    AcquireExclusive, CheckExclusive, CheckOutbox, Claim, Claimed, EndReplay, Held, Holder, Reassign,
    Refusal, Release, ReleaseExclusive, ShardReply, Subscribe, Subscribed, Trim, Unsubscribe, Unsubscribed,
    shard_command::Command, shard_reply::Reply,
};

use crate::cycle::{Cycle, Tick, Ticket, Urgency};
use crate::large_window::{LARGE_BYTES, LargePermit, LargeWindow};

/// The number of commands at which a batch stops waiting, because its own cost is then small compared to theirs.
const FULL_BATCH: usize = 32;
/// The same in bytes.
const FULL_BATCH_BYTES: usize = 32 << 10;
/// How long QoS 0 messages wait for a full queue that does not move. Their other subscribers wait with them.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How soon a caller tries again if only the window for large messages is full, because its message may be small.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The limits of one proposal queue. The command that crosses a limit is still accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ProposalLimits {
    commands: usize,
    bytes: usize,
    /// Whether [`ShardClient::limit_message_bytes`] lowers the bound.
    is_for_messages: bool,
}

/// The limits for messages. When full, the result is [`ShardError::Busy`] and the publisher waits.
pub(crate) const MESSAGE_LIMITS: ProposalLimits =
    ProposalLimits { commands: 2_048, bytes: 8 << 20, is_for_messages: true };
/// The higher limits for commands that a caller awaits or that free space in the shard. When full, the caller waits, or
/// gets [`ShardError::Busy`] if it cannot.
pub(crate) const PRIORITY_LIMITS: ProposalLimits =
    ProposalLimits { commands: 4_096, bytes: 16 << 20, is_for_messages: false };

/// Why a shard command failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ShardError {
    /// This node is shutting down or has not joined its cluster yet. Use another node.
    #[error("this node is shutting down or has not joined the cluster yet")]
    Unavailable,
    /// The state machine rejected the command because of a limit or an invalid value.
    #[error("the shard rejected the command ({0:?})")]
    Refused(Refusal),
    /// The shard's proposal queue is full. Retry soon.
    #[error("the shard's proposal queue is full")]
    Busy,
}

/// Counters for the proposal queues of all shards.
#[derive(Debug, Default)]
pub struct ShardCounters {
    /// Batches that got a reply.
    pub batches: AtomicU64,
    /// Commands in proposed batches.
    pub commands: AtomicU64,
    /// Commands rejected because a proposal queue was full.
    pub busy: AtomicU64,
    /// Messages evicted or rejected because a persistent session's queue was full.
    pub dropped_full: AtomicU64,
    /// Messages trimmed from the largest queues, at this node's request, to free disk space.
    pub trimmed: AtomicU64,
    /// Persistent sessions that expired in a shard while this node was its leader.
    pub sessions_expired: AtomicU64,
}

/// Where the outcome of a command goes.
pub(crate) enum Responder {
    Channel(oneshot::Sender<ShardReply>),
    /// The reply to a claim of this client ID. If the receiver is gone, the claim is released.
    Claim(String, oneshot::Sender<ShardReply>),
    /// A guard that reports only success or rejection.
    Completion(Completion),
    /// The outcome is discarded.
    Discard,
}

/// The guard of a command. It is rejected on drop unless [`resolve`](Self::resolve) has resolved it.
pub(crate) struct Completion(Option<AckGuard>);

impl Completion {
    pub(crate) fn resolve(mut self, reply: Option<Reply>, wakes: &mut WakeBatch) {
        match (self.0.take(), reply) {
            (Some(guard), Some(Reply::Ignored(ignored))) => guard.reject_with(ignored.reason()),
            (Some(guard), Some(Reply::Retained(retained))) => wakes.accept_retained(guard, retained),
            (Some(guard), Some(Reply::Subscribed(subscribed))) => {
                wakes.accept_with_version(guard, subscribed.queue_end)
            }
            (Some(guard), Some(Reply::OutboxPending(pending))) => {
                wakes.accept_with_version(guard, pending.sequence)
            }
            (Some(guard), None) => guard.reject_with(Refusal::Unspecified),
            (Some(guard), Some(_)) => wakes.accept(guard),
            (None, _) => {}
        }
    }
}

impl Drop for Completion {
    fn drop(&mut self) {
        if let Some(guard) = self.0.take() {
            guard.reject();
        }
    }
}

/// A queued command.
pub(crate) struct Job {
    pub(crate) command: Command,
    /// The encoded size of the command.
    pub(crate) len: usize,
    pub(crate) responder: Responder,
    pub(crate) urgency: Urgency,
    pub(crate) ticket: Option<Ticket>,
    pub(crate) large: Option<LargePermit>,
    /// Whether it was admitted under [`MESSAGE_LIMITS`].
    is_message: bool,
}

impl Job {
    pub(crate) fn new(command: Command, responder: Responder) -> Self {
        let len = command.encoded_len();
        Self {
            command,
            len,
            responder,
            urgency: Urgency::Immediate,
            ticket: None,
            large: None,
            is_message: false,
        }
    }

    fn deferred(command: Command, responder: Responder) -> Self {
        Self { urgency: Urgency::Deferred, ..Self::new(command, responder) }
    }

    /// Returns whether this is a claim whose connection closed before it was proposed.
    pub(crate) fn is_abandoned(&self) -> bool {
        matches!(&self.responder, Responder::Claim(_, sender) if sender.is_closed())
    }
}

#[derive(Default)]
struct QueueState {
    jobs: VecDeque<Job>,
    bytes: usize,
    /// The number of jobs of each urgency.
    counts: [usize; Urgency::ALL.len()],
    /// The number of jobs that are messages.
    messages: usize,
    closed: bool,
    /// A lower byte limit than that of [`MESSAGE_LIMITS`], for small volumes and little memory.
    message_bytes: Option<usize>,
    /// A lower limit on their number, for messages that may each add much to the state.
    message_count: Option<usize>,
    /// When [`ShardClient::is_stalled`] was first called since the consumer last took jobs.
    full_since: Option<Instant>,
    /// [`LargeWindow::finished`] at the last such call.
    large_finished: u64,
}

impl QueueState {
    fn is_batch_full(&self) -> bool {
        self.jobs.len() >= FULL_BATCH || self.bytes >= FULL_BATCH_BYTES
    }

    fn has_capacity(&self, room: ProposalLimits) -> bool {
        let is_over_limit = room.is_for_messages
            && (self.message_bytes.is_some_and(|limit| self.bytes >= limit)
                || self.message_count.is_some_and(|limit| self.messages >= limit));
        self.jobs.len() < room.commands && self.bytes < room.bytes && !is_over_limit
    }
}

struct ProposalQueue {
    state: Mutex<QueueState>,
    /// Notified when the next batch may have become due earlier.
    more_urgent: Notify,
    not_full: Notify,
    counters: Arc<ShardCounters>,
    cycle: Arc<Cycle>,
    large: Arc<LargeWindow>,
}

/// A handle for submitting commands to one shard. Cheap to clone.
#[derive(Clone)]
pub struct ShardClient(Arc<ProposalQueue>);

impl std::fmt::Debug for ShardClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let state = self.0.state.lock();
        f.debug_struct("ShardClient")
            .field("commands", &state.jobs.len())
            .field("bytes", &state.bytes)
            .finish()
    }
}

/// The consuming end of a proposal queue. Dropping it closes the queue and rejects the queued commands.
pub(crate) struct ShardQueue(Arc<ProposalQueue>);

/// Why a job was not queued. A full queue returns the job.
enum PushError {
    Closed,
    Full(Box<Job>),
}

impl ShardClient {
    pub(crate) fn new(
        counters: Arc<ShardCounters>,
        cycle: Arc<Cycle>,
        large: Arc<LargeWindow>,
    ) -> (Self, ShardQueue) {
        let (state, more_urgent, not_full) = Default::default();
        let proposal_queue = Arc::new(ProposalQueue { state, more_urgent, not_full, counters, cycle, large });
        (Self(Arc::clone(&proposal_queue)), ShardQueue(proposal_queue))
    }

    /// Rejects messages while at least this many bytes are queued. An empty queue always accepts one.
    pub(crate) fn limit_message_bytes(&self, bytes: usize) {
        self.0.state.lock().message_bytes = Some(bytes.max(1));
    }

    /// Rejects messages while at least this many are queued, or one if that is 0. Other commands do not count, or they would starve them.
    pub fn limit_message_count(&self, count: usize) {
        self.0.state.lock().message_count = Some(count.max(1));
    }

    fn job(&self, command: Command, responder: Responder) -> Job {
        let ticket = self.0.cycle.admit(&command);
        let urgency = ticket.as_ref().map_or(Urgency::Immediate, |ticket| ticket.urgency);
        Job { urgency, ticket, ..Job::new(command, responder) }
    }

    fn try_push(&self, job: Job, room: ProposalLimits) -> Result<(), PushError> {
        let mut state = self.0.state.lock();
        if state.closed {
            return Err(PushError::Closed);
        }
        if !state.has_capacity(room) {
            return Err(PushError::Full(Box::new(job)));
        }
        state.bytes += job.len;
        state.messages += usize::from(job.is_message);
        let urgency = job.urgency as usize;
        state.counts[urgency] += 1;
        state.jobs.push_back(job);
        let should_wake = state.counts[urgency] == 1 || state.is_batch_full();
        drop(state);
        if should_wake {
            self.0.more_urgent.notify_one();
        }
        Ok(())
    }

    async fn push(&self, mut job: Job) -> Result<(), ShardError> {
        loop {
            let room = self.0.not_full.notified();
            tokio::pin!(room);
            // Register before checking, so that capacity freed after the check is not missed.
            room.as_mut().enable();
            job = match self.try_push(job, PRIORITY_LIMITS) {
                Ok(()) => return Ok(()),
                Err(PushError::Closed) => return Err(ShardError::Unavailable),
                Err(PushError::Full(job)) => *job,
            };
            room.await;
        }
    }

    /// Queues a command and waits for its reply.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn request(&self, command: Command) -> Result<Reply, ShardError> {
        let (sender, receiver) = oneshot::channel();
        let responder = match &command {
            Command::Claim(claim) => Responder::Claim(claim.client_id.clone(), sender),
            _ => Responder::Channel(sender),
        };
        self.push(self.job(command, responder)).await?;
        match receiver.await.map_err(|_| ShardError::Unavailable)?.reply {
            Some(Reply::Ignored(ignored)) => Err(ShardError::Refused(ignored.reason())),
            Some(reply) => Ok(reply),
            None => Err(ShardError::Unavailable),
        }
    }

    /// Claims ownership of a client ID.
    pub(crate) async fn claim(&self, claim: Claim) -> Result<Claimed, ShardError> {
        match self.request(Command::Claim(claim)).await? {
            Reply::Claimed(claimed) => Ok(claimed),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Releases a client ID. It is not an error if a newer owner has already replaced this one.
    pub(crate) async fn release(&self, release: Release) -> Result<(), ShardError> {
        match self.request(Command::Release(release)).await {
            Ok(_) | Err(ShardError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Adds subscriptions to a persistent session.
    pub(crate) async fn subscribe(&self, subscribe: Subscribe) -> Result<Subscribed, ShardError> {
        match self.request(Command::Subscribe(subscribe)).await? {
            Reply::Subscribed(subscribed) => Ok(subscribed),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Removes subscriptions from a persistent session.
    pub(crate) async fn unsubscribe(&self, unsubscribe: Unsubscribe) -> Result<Unsubscribed, ShardError> {
        match self.request(Command::Unsubscribe(unsubscribe)).await? {
            Reply::Unsubscribed(unsubscribed) => Ok(unsubscribed),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Ends the replay that [`subscribe`](Self::subscribe) started with `replay`. Returns once it is queued.
    pub(crate) async fn end_replay(&self, end: EndReplay) -> Result<(), ShardError> {
        self.push(Job::deferred(Command::EndReplay(end), Responder::Discard)).await
    }

    /// Tries to acquire an exclusive filter, and returns the resulting holder.
    pub(crate) async fn acquire_exclusive(&self, request: AcquireExclusive) -> Result<Holder, ShardError> {
        match self.request(Command::AcquireExclusive(request)).await? {
            Reply::ExclusiveAcquired(acquired) => acquired.holder.ok_or(ShardError::Unavailable),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Releases an exclusive filter.
    pub(crate) async fn release_exclusive(&self, request: ReleaseExclusive) -> Result<(), ShardError> {
        self.submit(Command::ReleaseExclusive(request)).await
    }

    /// Checks whether a connection of one of this shard's clients may still hold an exclusive filter.
    pub(crate) async fn check_exclusive(&self, holds: CheckExclusive) -> Result<Held, ShardError> {
        match self.request(Command::CheckExclusive(holds)).await? {
            Reply::Held(held) => Ok(held),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Returns the first of these outbox entries that is not published yet, or 0.
    pub(crate) async fn check_outbox(&self, sequences: Vec<u64>) -> Result<u64, ShardError> {
        match self.request(Command::CheckOutbox(CheckOutbox { sequences })).await? {
            Reply::OutboxPending(pending) => Ok(pending.sequence),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Drops some of the oldest messages of a queue, and returns how many.
    pub(crate) async fn trim(&self, trim: Trim) -> Result<u64, ShardError> {
        match self.request(Command::Trim(trim)).await? {
            Reply::Trimmed(trimmed) => Ok(trimmed.messages),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Moves unsent messages of a shared subscription out of a queue, and returns their positions.
    pub(crate) async fn reassign(&self, reassign: Reassign) -> Result<Vec<u64>, ShardError> {
        match self.request(Command::Reassign(reassign)).await? {
            Reply::Reassigned(reassigned) => Ok(reassigned.positions),
            _ => Err(ShardError::Unavailable),
        }
    }

    /// Submits any command and waits until it is committed, discarding the reply.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn submit(&self, command: Command) -> Result<(), ShardError> {
        self.request(command).await.map(|_| ())
    }

    /// Queues a command without waiting. Its guard is dropped on commit, or rejected if the state machine ignores the
    /// command or this node shuts down. On [`ShardError::Busy`], `guard` is not called.
    pub(crate) fn try_submit(
        &self,
        room: ProposalLimits,
        command: impl FnOnce() -> Command,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        self.try_submit_job(room, || self.job(command(), Responder::Discard), guard)
    }

    /// Like [`try_submit`](Self::try_submit), for a command that nobody waits for.
    pub(crate) fn try_defer(
        &self,
        command: impl FnOnce() -> Command,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        self.try_submit_job(PRIORITY_LIMITS, || Job::deferred(command(), Responder::Discard), guard)
    }

    fn try_submit_job(
        &self,
        room: ProposalLimits,
        job: impl FnOnce() -> Job,
        guard: impl FnOnce() -> Option<AckGuard>,
    ) -> Result<(), ShardError> {
        {
            let state = self.0.state.lock();
            if state.closed {
                return Err(ShardError::Unavailable);
            }
            if !state.has_capacity(room) {
                self.0.counters.busy.fetch_add(1, Ordering::Relaxed);
                return Err(ShardError::Busy);
            }
        }
        // The closures run without the lock, so concurrent callers may exceed the limit by one command each.
        let mut job = job();
        job.is_message = room.is_for_messages;
        if room.is_for_messages && job.len > LARGE_BYTES {
            job.large = self.0.large.try_enter(&job.command, job.len);
            if job.large.is_none() {
                self.0.counters.busy.fetch_add(1, Ordering::Relaxed);
                return Err(ShardError::Busy);
            }
        }
        job.responder =
            guard().map_or(Responder::Discard, |guard| Responder::Completion(Completion(Some(guard))));
        let unbounded = ProposalLimits { commands: usize::MAX, bytes: usize::MAX, is_for_messages: false };
        self.try_push(job, unbounded).map_err(|_| ShardError::Unavailable)
    }

    /// Returns whether the queue, which the caller has found full, has not moved for [`STALL_TIMEOUT`].
    pub(crate) fn is_stalled(&self) -> bool {
        let mut state = self.0.state.lock();
        let finished = self.0.large.finished();
        // If the queue itself has room, the caller waits for the window, and the progress of that counts.
        if std::mem::replace(&mut state.large_finished, finished) != finished
            && state.has_capacity(MESSAGE_LIMITS)
        {
            state.full_since = None;
        }
        state.full_since.get_or_insert_with(Instant::now).elapsed()
            >= STALL_TIMEOUT + self.0.large.expected_time()
    }

    /// Returns whether [`wait_capacity`](Self::wait_capacity) would return at once.
    pub(crate) fn has_capacity(&self) -> bool {
        let (is_closed, has_capacity) = {
            let state = self.0.state.lock();
            (state.closed, state.has_capacity(MESSAGE_LIMITS))
        };
        is_closed || (has_capacity && self.0.large.has_room())
    }

    /// Waits until there may be capacity for another message, or the queue is closed. Cancel safe.
    pub(crate) async fn wait_capacity(&self) {
        // They are created before the check, so that no notification is missed.
        let not_full = self.0.not_full.notified();
        let freed = self.0.large.freed.notified();
        let has_capacity = {
            let state = self.0.state.lock();
            if state.closed {
                return;
            }
            state.has_capacity(MESSAGE_LIMITS)
        };
        if has_capacity && self.0.large.has_room() {
            return;
        }
        tokio::select! {
            biased;
            () = not_full => {}
            () = freed => {}
            () = tokio::time::sleep(RETRY_INTERVAL), if has_capacity => {}
        }
    }
}

impl ShardQueue {
    /// Waits until the batch is full or one of its jobs is due, and returns the tick of the most urgent job, or `None` if
    /// one could not wait. `tick` is asked once for each urgency in the batch.
    pub(crate) async fn wait_due(&self, tick: impl Fn(Urgency) -> Option<Tick>) -> Option<Tick> {
        let mut ticks = [None; Urgency::ALL.len()];
        loop {
            let (counts, is_full) = {
                let state = self.0.state.lock();
                (state.counts, state.is_batch_full())
            };
            for ((urgency, count), known) in Urgency::ALL.into_iter().zip(counts).zip(&mut ticks) {
                if count > 0 && known.is_none() {
                    *known = Some(tick(urgency)?);
                }
            }
            let more_urgent = self.0.more_urgent.notified();
            let Some(at) = ticks.iter().flatten().map(|tick| tick.at).min() else {
                more_urgent.await;
                continue;
            };
            if is_full || timeout_at(at, more_urgent).await.is_err() {
                return ticks.into_iter().flatten().next();
            }
        }
    }

    /// Returns the queued jobs up to the limits `commands` and `bytes`, but at least one if there is one.
    pub(crate) fn take(&self, commands: usize, bytes: usize) -> Vec<Job> {
        let mut state = self.0.state.lock();
        let bytes = state.message_bytes.map_or(bytes, |limit| limit.max(LARGE_BYTES).min(bytes));
        let mut jobs = Vec::<Job>::with_capacity(state.jobs.len().min(commands));
        let mut taken = 0;
        while let Some(job) = state.jobs.front() {
            if !jobs.is_empty() && (jobs.len() >= commands || taken + job.len > bytes) {
                break;
            }
            taken += job.len;
            jobs.extend(state.jobs.pop_front());
        }
        state.bytes -= taken;
        for job in &jobs {
            state.counts[job.urgency as usize] -= 1;
            state.messages -= usize::from(job.is_message);
        }
        debug_assert_eq!(state.counts.iter().sum::<usize>(), state.jobs.len(), "every job is counted once");
        debug_assert!(!state.jobs.is_empty() || state.bytes == 0, "an empty queue has no bytes");
        state.full_since = None;
        drop(state);
        if !jobs.is_empty() {
            self.0.not_full.notify_waiters();
        }
        jobs
    }

    pub(crate) fn counters(&self) -> &ShardCounters {
        &self.0.counters
    }
}

impl Drop for ShardQueue {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.closed = true;
        state.bytes = 0;
        let rejected = std::mem::take(&mut state.jobs);
        drop(state);
        // Dropping guards wakes their waiters, so do it outside the lock.
        drop(rejected);
        self.0.not_full.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use zwerm_lanes::ack::{AckWaiter, Notifier};
    use zwerm_state_machine::records::{Acknowledge, Applied, Enqueue, Ignored, Message};

    use super::*;

    fn proposal_queue() -> (ShardClient, ShardQueue) {
        ShardClient::new(
            Arc::default(),
            Arc::new(Cycle::new(Duration::from_millis(4))),
            LargeWindow::new(usize::MAX),
        )
    }

    fn enqueue(size: usize) -> Command {
        let message = Message { payload: vec![0; size].into(), ..Message::default() };
        Command::Enqueue(Enqueue { message: Some(message), ..Enqueue::default() })
    }

    fn try_submit(
        client: &ShardClient,
        room: ProposalLimits,
        size: usize,
        waiter: &AckWaiter,
    ) -> Result<(), ShardError> {
        client.try_submit(room, || enqueue(size), || Some(waiter.guard()))
    }

    #[test]
    fn queue_is_bounded_and_reserves_capacity_for_priority_commands() {
        for (size, capacity) in [(1, 2_048), (60_000, 140), (1 << 20, 4), (64 << 20, 1)] {
            let (client, queue) = proposal_queue();
            let waiter = AckWaiter::new(Notifier::new());
            for _ in 0..capacity {
                assert_eq!(try_submit(&client, MESSAGE_LIMITS, size, &waiter), Ok(()));
            }
            assert_eq!(try_submit(&client, MESSAGE_LIMITS, size, &waiter), Err(ShardError::Busy));
            assert_eq!(queue.counters().busy.load(Ordering::Relaxed), 1);
            if size < PRIORITY_LIMITS.bytes {
                assert_eq!(try_submit(&client, PRIORITY_LIMITS, 1, &waiter), Ok(()));
            }
            while !queue.take(100, 1 << 20).is_empty() {}
            assert_eq!(try_submit(&client, MESSAGE_LIMITS, size, &waiter), Ok(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_holds_back_only_large_ones_until_it_is_committed() {
        let (client, queue) = proposal_queue();
        let waiter = AckWaiter::new(Notifier::new());
        try_submit(&client, MESSAGE_LIMITS, 8 << 20, &waiter).unwrap();
        let in_flight = queue.take(1, 1);
        assert_eq!(try_submit(&client, MESSAGE_LIMITS, 100_000, &waiter), Err(ShardError::Busy));
        assert_eq!(try_submit(&client, MESSAGE_LIMITS, 1_000, &waiter), Ok(()));
        let mut room = std::pin::pin!(client.wait_capacity());
        assert!(futures::poll!(&mut room).is_pending());
        drop(in_flight);
        assert!(futures::poll!(&mut room).is_ready());
        assert_eq!(try_submit(&client, MESSAGE_LIMITS, 100_000, &waiter), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_message_reaches_all_its_shards_before_the_next_one_begins() {
        let window = LargeWindow::new(1);
        let [first, second] = [1, 1].map(enqueue);
        let enters = |command| window.try_enter(command, 1).is_some();
        for is_abandoned in [false, true] {
            let in_flight = window.try_enter(&first, 1).unwrap();
            assert!(!enters(&first));
            drop(in_flight);
            assert!(!enters(&second));
            if is_abandoned {
                tokio::time::sleep(Duration::from_secs(1)).await;
            } else {
                assert!(enters(&first));
            }
            assert!(enters(&second));
        }
    }

    #[tokio::test]
    async fn capacity_waiter_wakes_when_space_is_freed_or_the_queue_closes() {
        let (client, queue) = proposal_queue();
        let waiter = AckWaiter::new(Notifier::new());
        try_submit(&client, MESSAGE_LIMITS, MESSAGE_LIMITS.bytes, &waiter).unwrap();
        let mut room = std::pin::pin!(client.wait_capacity());
        assert!(futures::poll!(&mut room).is_pending());
        queue.take(1, 1);
        assert!(futures::poll!(&mut room).is_ready());
        try_submit(&client, MESSAGE_LIMITS, MESSAGE_LIMITS.bytes, &waiter).unwrap();
        let mut room = std::pin::pin!(client.wait_capacity());
        assert!(futures::poll!(&mut room).is_pending());
        drop(queue);
        assert!(futures::poll!(&mut room).is_ready());
        assert_eq!(try_submit(&client, MESSAGE_LIMITS, 1, &waiter), Err(ShardError::Unavailable));
    }

    #[test]
    fn batch_respects_its_limits_but_has_at_least_one_job() {
        let (client, queue) = proposal_queue();
        let waiter = AckWaiter::new(Notifier::new());
        for size in [10, 20, 5_000, 30] {
            try_submit(&client, MESSAGE_LIMITS, size, &waiter).unwrap();
        }
        let sizes = |jobs: Vec<Job>| -> Vec<usize> {
            let size = |job: &Job| match &job.command {
                Command::Enqueue(enqueue) => enqueue.message.as_ref().unwrap().payload.len(),
                other => panic!("{other:?}"),
            };
            jobs.iter().map(size).collect()
        };
        assert_eq!(sizes(queue.take(9, 1_000)), [10, 20]);
        assert_eq!(sizes(queue.take(9, 1_000)), [5_000]);
        assert_eq!(sizes(queue.take(9, 1_000)), [30]);
        assert!(queue.take(9, 1_000).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_leaves_in_order_when_it_is_full_or_its_most_urgent_command_is_due() {
        let claim = || Command::Claim(Claim::default());
        for (more, expected_ms) in [
            (vec![], 100),
            (vec![claim()], 16),
            (vec![claim(), enqueue(1)], 4),
            (vec![enqueue(1), Command::Trim(Trim::default())], 1),
            (vec![claim(); FULL_BATCH - 1], 1),
            (vec![enqueue(FULL_BATCH_BYTES)], 1),
        ] {
            let (client, queue) = proposal_queue();
            let began = Instant::now();
            let tick = |urgency| {
                let interval = Duration::from_millis([None, Some(4), Some(16), Some(100)][urgency as usize]?);
                Some(Tick { at: began + interval, interval })
            };
            let acknowledge = Command::Acknowledge(Acknowledge::default());
            client.try_defer(|| acknowledge.clone(), || None).unwrap();
            let arrive = async {
                tokio::time::sleep(Duration::from_millis(1)).await;
                for command in &more {
                    client.try_submit(PRIORITY_LIMITS, || command.clone(), || None).unwrap();
                }
            };
            tokio::join!(queue.wait_due(tick), arrive);
            assert_eq!(began.elapsed(), Duration::from_millis(expected_ms));
            let taken = queue.take(100, 1 << 20).into_iter().map(|job| job.command);
            assert!(taken.eq([acknowledge].into_iter().chain(more)));
        }
    }

    #[test]
    fn ack_guard_reports_the_outcome_of_its_command() {
        let reason = Refusal::NoSession;
        let ignored = Reply::Ignored(Ignored { reason: reason.into() });
        for (reply, refusal) in [
            (Some(Reply::Applied(Applied {})), None),
            (Some(ignored), Some(reason)),
            (None, Some(Refusal::Unspecified)),
        ] {
            let (client, queue) = proposal_queue();
            let waiter = AckWaiter::new(Notifier::new());
            try_submit(&client, MESSAGE_LIMITS, 1, &waiter).unwrap();
            let Some(Job { responder: Responder::Completion(done), .. }) = queue.take(1, 1).pop() else {
                panic!()
            };
            assert!(!waiter.is_complete());
            done.resolve(reply, &mut WakeBatch::default());
            assert!(waiter.is_complete());
            assert_eq!(waiter.refusal(), refusal);
        }
    }

    #[test]
    fn closing_the_queue_rejects_queued_commands() {
        let (client, queue) = proposal_queue();
        let waiter = AckWaiter::new(Notifier::new());
        try_submit(&client, MESSAGE_LIMITS, 1, &waiter).unwrap();
        drop(queue);
        assert!(waiter.is_complete() && waiter.has_failed());
    }

    #[test]
    fn acknowledgments_do_not_use_up_a_low_limit_on_messages() {
        let (client, queue) = proposal_queue();
        client.limit_message_count(1);
        let message = || client.try_submit(MESSAGE_LIMITS, || enqueue(1), || None);
        client.try_defer(|| Command::Acknowledge(Acknowledge::default()), || None).unwrap();
        assert_eq!([message(), message()], [Ok(()), Err(ShardError::Busy)]);
        assert_eq!(queue.take(10, 1_000).len(), 2);
        assert_eq!(message(), Ok(()));
    }
}
