//! The bounded in-memory queue of one connected client, with an overflow policy per QoS.
//!
//! Publishers push and the client's connection takes, each holding the lock only briefly. Over the limits, QoS 0
//! messages are dropped, oldest first. QoS 1 and 2 messages are still queued, but are not acknowledged until the client
//! takes them, so the excess is bounded by what publishers may have in flight.
//!
//! Blocking instead would stop a publisher's messages to all other subscribers, and one slow client would stall a lane
//! for all topics. A client that takes nothing for too long is disconnected. `overflow` has the exceptions
//! for tenants, and `replay_order` the order after a SUBSCRIBE. Start at [`Mailbox::push`].

mod contents;
mod load;
mod merging;
mod overflow;
mod pressure;
mod replay_order;
mod replay_queuing;

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use bytestring::ByteString;
use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::Instant;
use zwerm_access::RoleLimits;
use zwerm_cluster::ack::{AckGuard, Notifier};
use zwerm_runtime::MemoryBudget;
use zwerm_sabotage::inject_bug;
use zwerm_wire::{PacketId, QoS, ReasonCode, TopicFilter};

pub(crate) use self::load::ReassignRequest;
pub(crate) use self::merging::Waiting;
pub(crate) use self::replay_order::ReplayId;
use self::replay_order::Replays;
use super::activity::Activity;
use crate::access::ClientPermissions;
use crate::config::QueueLimits;
use crate::message::Message;

/// How many entries from the front are searched for a QoS 0 message to drop.
const QOS0_SEARCH_DEPTH: usize = 64;
/// The maximum number of bytes taken at once, which one message can exceed. The rest stays queued, where it exerts
/// backpressure.
const MAX_TAKE_BYTES: usize = 1024 * 1024;

/// Returns whether a client is disconnected with this reason because its node drains or shuts down.
#[must_use]
pub fn is_planned_stop(reason: ReasonCode) -> bool {
    matches!(reason, ReasonCode::UseAnotherServer | ReasonCode::ServerMoved | ReasonCode::ServerShuttingDown)
}

/// One message for one client.
#[derive(Debug, Clone)]
pub struct Delivery {
    /// The message.
    pub message: Arc<Message>,
    /// The QoS to send it with: the lower of the publisher's and the subscription's.
    pub qos: QoS,
    /// The RETAIN flag to send it with.
    pub retain: bool,
    /// Subscription identifiers of the subscriptions that matched (5.0).
    pub subscription_ids: SmallVec<NonZeroU32, 1>,
    /// Whether it may have been sent before.
    pub dup: bool,
    /// The packet ID of a message from a persistent queue. If `None`, the session allocates one.
    pub packet_id: Option<PacketId>,
    /// The shared subscription that assigned it to this client, if any. The pointer keeps all deliveries small.
    pub group: Option<Arc<TopicFilter>>,
}

/// An amount of messages, or a limit on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct QueueSize {
    messages: usize,
    bytes: usize,
}

impl QueueSize {
    /// Returns whether either the messages or the bytes have reached their limit.
    #[inline(always)]
    fn reaches(self, limit: Self) -> bool {
        self.messages >= limit.messages || self.bytes >= limit.bytes
    }

    #[inline(always)]
    fn doubled(self) -> Self {
        Self { messages: 2 * self.messages, bytes: 2 * self.bytes }
    }

    /// Returns these limits, lowered to those of a role.
    fn within(self, role: &RoleLimits) -> Self {
        let least = |node: usize, role: Option<u64>| {
            role.and_then(|role| usize::try_from(role).ok()).map_or(node, |role| role.min(node))
        };
        Self {
            messages: least(self.messages, role.max_queued_messages.map(u64::from)),
            bytes: least(self.bytes, role.max_queued_bytes),
        }
    }
}

/// Deliveries to which the limits of a mailbox apply: those in its queue, or those that wait behind a replay.
trait Backlog {
    fn size(&self) -> QueueSize;

    /// Returns the deliveries, oldest first.
    fn deliveries(&self) -> impl Iterator<Item = &Delivery>;

    fn remove(&mut self, index: usize) -> Option<Delivery>;
}

#[derive(Debug)]
struct Queued {
    delivery: Delivery,
    /// The message's size, cached so that the message is not dereferenced under the lock.
    size: usize,
    /// Dropped when the client takes the delivery, which accepts this message and its publisher's earlier ones. If a
    /// shared message is redispatched, the guard goes with it.
    ack_guard: Option<AckGuard>,
}

#[derive(Debug, Default)]
struct Queue {
    items: VecDeque<Queued>,
    bytes: usize,
    /// The oldest policy version that authorized a queued message, or 0 if some were not checked.
    allowed_by: u64,
    /// While the queue is over its limits, the time since which the client has taken nothing. With the limits of a
    /// role, it is the time at which it exceeded them.
    idle_since: Option<Instant>,
    /// Whether the mailbox is on the list of congested ones.
    watched: bool,
    closed: bool,
    /// Whether the connection is closing, and only waits for its client's input to be processed.
    closing: bool,
    /// Whether the connection has left messages here that were not due, so that it must learn when they pile up.
    is_paused: bool,
    /// The retained replays in progress. Boxed because there usually are none.
    replays: Option<Box<Replays>>,
    reassign: Option<Box<ReassignRequest>>,
}

/// The outcome of pushing a batch of deliveries.
#[derive(Debug, Default)]
pub(crate) struct PushOutcome {
    /// The number of messages queued.
    pub(crate) queued: u64,
    /// The number of QoS 0 messages dropped, from this batch or to make room for it.
    pub(crate) dropped: u64,
    /// The last of the dropped messages.
    pub(crate) last_dropped: Option<Arc<Message>>,
    /// Whether the queue has just become congested, so that the caller must start watching it.
    pub(crate) is_congested: bool,
    /// Whether the client is being disconnected because of this batch, whose publisher does not wait for it.
    pub(crate) is_overrun: bool,
    /// Whether live messages have just overtaken a retained replay.
    pub(crate) has_overtaken_replay: bool,
    /// Whether the client is gone or closing, in which case nothing was queued.
    pub(crate) is_gone: bool,
}

/// The messages that were still queued when a connection closed.
#[derive(Debug, Default)]
pub(crate) struct Undelivered {
    /// Messages of shared subscriptions, with their guards.
    pub(crate) shared: Vec<(Delivery, Option<AckGuard>)>,
    /// The number of other messages, which are dropped.
    pub(crate) dropped: u64,
}

/// A delivery and the number by which a guard for its message is requested.
pub(crate) type NumberedDelivery = (Delivery, u64);

/// Returns a guard for the message with this number, or `None` if no acknowledgment depends on it.
pub(crate) type AckGuardSource<'a> = &'a mut dyn FnMut(u64) -> Option<AckGuard>;

/// The queue of one connection.
#[derive(Debug)]
pub(crate) struct Mailbox {
    attached_at: Instant,
    /// The client's ID and permissions.
    permissions: ClientPermissions,
    /// The limits that it would have without a role.
    node_limits: QueueSize,
    memory: Option<MemoryBudget>,
    queue: Mutex<Queue>,
    notifier: Notifier,
    /// The reason code for disconnecting the client, or 0 for none.
    kicked: AtomicU8,
    /// Whether the client was taken over while this node had no lease; see [`fence`](Self::fence).
    is_fenced: AtomicBool,
    /// Whether the connection's in-flight window or write buffer is full.
    is_saturated: AtomicBool,
    /// Whether `Queue::reassign` is set. It saves taking the lock in each turn of the connection.
    has_request: AtomicBool,
    /// The paths that the subscriptions of a persistent session have used, and whether one was removed; see `merging`.
    paths: AtomicU8,
    /// The key of the connection in the subscription table.
    key: u64,
    activity: Activity,
}

impl Mailbox {
    pub(crate) fn new(limits: QueueLimits, notifier: Notifier) -> Self {
        Self {
            attached_at: Instant::now(),
            permissions: ClientPermissions::default(),
            node_limits: QueueSize { messages: limits.messages, bytes: limits.bytes },
            memory: None,
            queue: Mutex::default(),
            notifier,
            kicked: AtomicU8::new(0),
            is_fenced: AtomicBool::new(false),
            is_saturated: AtomicBool::new(false),
            has_request: AtomicBool::new(false),
            paths: AtomicU8::new(0),
            key: 0,
            activity: Activity::default(),
        }
    }

    /// Assigns the mailbox to a client, whose roles can lower its limits.
    pub(crate) fn with_client(self, permissions: ClientPermissions, key: u64) -> Self {
        Self { permissions, key, ..self }
    }

    #[inline(always)]
    fn limits(&self) -> QueueSize {
        self.permissions.limits.as_deref().map_or(self.node_limits, |role| self.node_limits.within(role))
    }

    pub(crate) fn key(&self) -> u64 {
        self.key
    }

    #[inline(always)]
    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// Returns when the client attached to this node.
    pub(crate) fn attached_at(&self) -> Instant {
        self.attached_at
    }

    pub(crate) fn permissions(&self) -> &ClientPermissions {
        &self.permissions
    }

    pub(crate) fn client_id(&self) -> &ByteString {
        self.permissions.client_id()
    }

    pub(crate) fn notifier(&self) -> &Notifier {
        &self.notifier
    }

    /// Queues one publisher's live messages, unless the client is gone. `allowed_by` is the policy version that
    /// authorized them.
    ///
    /// If some exceed the limits, the last of those holds a guard for the first until it is taken. Acknowledgments
    /// are sent in order, so that one guard delays them all.
    pub(crate) fn push(
        &self,
        allowed_by: u64,
        deliveries: impl Iterator<Item = NumberedDelivery>,
        ack_guard: AckGuardSource<'_>,
    ) -> PushOutcome {
        let mut pushed = PushOutcome::default();
        let mut queue = self.queue.lock();
        // A closing client is sent nothing more.
        if queue.closed || queue.closing || self.kicked().is_some() {
            pushed.is_gone = true;
            return pushed;
        }
        // Wake the connection when it becomes congested. It then keeps reading even under backpressure, because the
        // clients it waits for may be waiting for it.
        let was_empty = queue.items.is_empty();
        let was_over = queue.idle_since.is_some();
        queue.allowed_by = if was_empty { allowed_by } else { queue.allowed_by.min(allowed_by) };
        let mut slow = None;
        // The client has had no chance to take anything of this batch.
        let before = queue.size();
        for (mut delivery, number) in deliveries {
            if queue.replays.is_some() {
                let Some(passed) = self.hold(&mut queue, delivery, &mut pushed) else { continue };
                delivery = passed;
            }
            if self.is_over_limits(&queue) {
                if delivery.qos == QoS::AtMostOnce {
                    if !self.evict_qos0(&mut *queue, &mut pushed) {
                        pushed.last_dropped = Some(delivery.message);
                        continue;
                    }
                } else {
                    if self.holds_back(&delivery.message) {
                        slow.get_or_insert(number);
                    } else if self.is_overrun(before) {
                        pushed.is_overrun |= self.kick(ReasonCode::QuotaExceeded);
                    }
                    queue.idle_since.get_or_insert_with(Instant::now);
                    pushed.is_congested |= !std::mem::replace(&mut queue.watched, true);
                }
            }
            queue.append(delivery);
            pushed.queued += 1;
        }
        if let Some(first) = slow {
            let is_slow = |queued: &&mut Queued| queued.delivery.qos != QoS::AtMostOnce;
            if let Some(last) = queue.items.iter_mut().rev().find(is_slow) {
                last.ack_guard = ack_guard(first);
            }
        }
        let wake = (was_empty && !queue.items.is_empty())
            || (!was_over && queue.idle_since.is_some())
            || self.must_resume(&queue);
        drop(queue);
        if wake {
            self.notifier.notify();
        }
        pushed
    }

    /// Parks a message of a shared subscription with this closing client, to be redispatched when the mailbox is
    /// [closed](Self::close). Its guard is held until it is accepted elsewhere, because this node could fail first.
    /// Returns false if the mailbox is already closed.
    pub(crate) fn park(&self, delivery: Delivery, ack_guard: &mut dyn FnMut() -> Option<AckGuard>) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed {
            return false;
        }
        queue.append(delivery);
        if let Some(parked) = queue.items.back_mut() {
            parked.ack_guard = ack_guard();
        }
        true
    }

    /// Drops older QoS 0 messages until a backlog is under the limits, which can take several after a large message.
    /// Returns false if none is found near the front, and the new message must be dropped instead.
    fn evict_qos0(&self, backlog: &mut impl Backlog, pushed: &mut PushOutcome) -> bool {
        while self.exceeds_limits(backlog.size()) {
            pushed.dropped += 1;
            let is_qos0 = |delivery: &Delivery| delivery.qos == QoS::AtMostOnce;
            let index = backlog.deliveries().take(QOS0_SEARCH_DEPTH).position(is_qos0);
            let Some(oldest) = index.and_then(|index| backlog.remove(index)) else { return false };
            pushed.last_dropped = Some(oldest.message);
        }
        true
    }

    fn is_over_limits(&self, queue: &Queue) -> bool {
        self.exceeds_limits(queue.size())
    }

    #[inline(always)]
    fn exceeds_limits(&self, size: QueueSize) -> bool {
        size.reaches(self.limits()) || (size.bytes >= MemoryBudget::MIN_BUFFER && self.is_squeezed())
    }

    /// Returns whether the queue exceeds the limits of a role. Unlike a lack of memory, progress does not excuse that.
    fn exceeds_role_limit(&self, queue: &Queue) -> bool {
        self.has_role_limit() && queue.size().reaches(self.limits())
    }

    /// Returns whether publishers are waiting for this client.
    pub(crate) fn is_congested(&self) -> bool {
        self.queue.lock().idle_since.is_some()
    }

    #[cfg(test)]
    pub(crate) fn take(&self, max: usize, into: &mut Vec<Delivery>) -> u64 {
        self.take_due(max, Waiting::all, into)
    }

    /// Takes up to `max` deliveries in order, and wakes the connection again if the byte limit cut the batch short.
    /// Returns the policy version that authorized them. If the policy is newer, they must be checked again.
    ///
    /// `due` returns how many of them may be sent now. It runs under the lock.
    pub(crate) fn take_due(
        &self,
        max: usize,
        due: impl FnOnce(&Waiting<'_>) -> usize,
        into: &mut Vec<Delivery>,
    ) -> u64 {
        let mut released = SmallVec::<Option<AckGuard>, 8>::new();
        let mut queue = self.queue.lock();
        // A client that is being disconnected gets nothing more, so that its messages can be redispatched.
        let offered = if self.kicked().is_some() { 0 } else { max.min(queue.items.len()) };
        let max_count = due(&Waiting { mailbox: self, queue: &queue, offered });
        queue.is_paused = max_count < offered || (queue.is_paused && max == 0);
        into.reserve(max_count);
        let allowed_by = queue.allowed_by;
        let mut count = 0;
        let mut bytes = 0;
        while count < max_count
            && bytes < MAX_TAKE_BYTES
            && let Some(Queued { delivery, size, ack_guard }) = queue.items.pop_front()
        {
            if ack_guard.is_some() {
                released.push(ack_guard);
            }
            count += 1;
            bytes += size;
            into.push(delivery);
        }
        queue.bytes -= bytes;
        debug_assert!(!queue.items.is_empty() || queue.bytes == 0, "an empty mailbox has no bytes");
        let has_released = queue.replays.is_some() && self.release_held(&mut queue, count);
        let below = !self.is_over_limits(&queue);
        if below {
            queue.idle_since = None;
        } else if count > 0 && !self.exceeds_role_limit(&queue) {
            queue.touch();
        }
        if queue.items.is_empty() && (queue.items.capacity() > 1_024 || self.is_memory_low()) {
            queue.items = VecDeque::new();
        }
        drop(queue);
        // Dropping a guard wakes its publisher, so do it outside the lock.
        drop(released);
        if count < max_count || has_released {
            self.notifier.notify();
        }
        allowed_by
    }

    /// Returns deliveries that were just taken to the front of the queue.
    pub(crate) fn put_back(&self, deliveries: impl DoubleEndedIterator<Item = Delivery>) {
        let mut queue = self.queue.lock();
        queue.allowed_by = 0;
        for delivery in deliveries.rev() {
            // It may be a replayed message, or be ahead of one.
            if delivery.retain || queue.replays.as_ref().is_some_and(|replays| replays.unsent > 0) {
                queue.replays.get_or_insert_default().unsent += 1;
            }
            let size = delivery.message.size();
            queue.bytes += size;
            queue.items.push_front(Queued { delivery, size, ack_guard: None });
        }
    }

    /// Records that the client is making progress on messages that it has already taken. That does not excuse it from the
    /// limits of a role.
    pub(crate) fn touch(&self) {
        let mut queue = self.queue.lock();
        if !self.exceeds_role_limit(&queue) {
            queue.touch();
        }
    }

    /// Resets the timer for a slow client, because the delay is not its fault.
    pub(crate) fn restart_timer(&self) {
        self.queue.lock().touch();
    }

    /// Returns since when the congested client has taken nothing. `None` means that it no longer needs watching, until
    /// [`PushOutcome::is_congested`] is set again.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let mut queue = self.queue.lock();
        // A client that was marked for its write buffer has nothing to take once that is empty.
        let is_drained = queue.items.is_empty() && !self.is_write_blocked();
        // Low memory may have started the timer. It ends when there is room again, unless a publisher waits for this client.
        let is_excused = self.is_memory_ample()
            && !self.is_over_limits(&queue)
            && queue.items.iter().all(|queued| queued.ack_guard.is_none());
        if is_drained || is_excused {
            queue.idle_since = None;
        }
        queue.watched = queue.idle_since.is_some();
        queue.idle_since
    }

    /// Marks the connection as closing. Publishers then treat it like one that is being disconnected.
    pub(crate) fn mark_closing(&self) {
        self.queue.lock().closing = true;
    }

    /// Requests that the connection be closed. The first reason wins, and only that call returns true. A takeover still replaces
    /// a planned stop, for which the connection may take its time.
    pub(crate) fn kick(&self, reason: ReasonCode) -> bool {
        let is_replaced = |old| {
            old == 0
                || (reason == ReasonCode::SessionTakenOver
                    && ReasonCode::from_byte(old).is_some_and(is_planned_stop))
        };
        let replace = |old| is_replaced(old).then_some(reason as u8);
        let first = self.kicked.try_update(Ordering::AcqRel, Ordering::Acquire, replace) == Ok(0);
        self.notifier.notify();
        first
    }

    /// Returns the reason if the connection must be closed.
    pub(crate) fn kicked(&self) -> Option<ReasonCode> {
        let byte = self.kicked.load(Ordering::Acquire);
        if byte == 0 { None } else { ReasonCode::from_byte(byte) }
    }

    /// Marks a connection that was taken over while it waited for the lease, or that took too long to close. Its successor may
    /// already be publishing, so it routes, delivers and acknowledges nothing more, even when the wait is over (P3, P9).
    pub(crate) fn fence(&self) {
        inject_bug!(DiscardSupersededInput, return);
        self.is_fenced.store(true, Ordering::Release);
    }

    /// [Fences](Self::fence) the connection if the lease is lost during its takeover, and returns whether it is fenced.
    /// The caller reads the lease first, so that it sees every fence that was set before the lease returned.
    #[inline]
    pub(crate) fn check_fence(&self, has_lease: bool) -> bool {
        if !has_lease && self.kicked() == Some(ReasonCode::SessionTakenOver) {
            self.fence();
        }
        self.is_fenced.load(Ordering::Acquire)
    }

    /// Closes the mailbox to new messages, and returns what was still queued.
    pub(crate) fn close(&self) -> Undelivered {
        let gone = Queue { closed: true, ..Queue::default() };
        let released = std::mem::replace(&mut *self.queue.lock(), gone);
        let all = released.len_with_held();
        let left = released.items.into_iter().filter(|queued| queued.delivery.group.is_some());
        let shared: Vec<_> = left.map(|queued| (queued.delivery, queued.ack_guard)).collect();
        Undelivered { dropped: (all - shared.len()) as u64, shared }
    }
}

impl Queue {
    /// Resets the slow-client timer.
    fn touch(&mut self) {
        if let Some(since) = &mut self.idle_since {
            *since = Instant::now();
        }
    }

    #[inline(always)]
    fn append(&mut self, delivery: Delivery) {
        let size = delivery.message.size();
        self.bytes += size;
        self.items.push_back(Queued { delivery, size, ack_guard: None });
    }
}

impl Backlog for Queue {
    #[inline(always)]
    fn size(&self) -> QueueSize {
        QueueSize { messages: self.items.len(), bytes: self.bytes }
    }

    fn deliveries(&self) -> impl Iterator<Item = &Delivery> {
        self.items.iter().map(|queued| &queued.delivery)
    }

    fn remove(&mut self, index: usize) -> Option<Delivery> {
        let removed = self.items.remove(index)?;
        self.bytes -= removed.size;
        Some(removed.delivery)
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::time::Duration;

    use bytes::Bytes;
    use zwerm_cluster::ack::AckWaiter;
    use zwerm_wire::TopicName;

    use super::*;
    use crate::delivery::AckCollector;

    pub(super) fn delivery(qos: QoS, text: &'static str, retain: bool) -> Delivery {
        let topic = TopicName::new("t").unwrap();
        let payload = Bytes::from_static(text.as_bytes());
        let message = Arc::new(Message::plain("p".into(), topic, qos, retain, payload));
        let subscription_ids = SmallVec::new();
        Delivery { message, qos, retain, subscription_ids, dup: false, packet_id: None, group: None }
    }

    /// The outcome of pushing one message.
    #[derive(Debug, PartialEq, Eq)]
    enum Outcome {
        Taken,
        Congested,
        Dropped(u64),
        Closed,
    }

    fn push(mailbox: &Mailbox, delivery: Delivery, acks: &mut AckCollector<'_>) -> Outcome {
        match mailbox.push(0, iter::once((delivery, 0)), &mut |_| Some(acks.ack_guard())) {
            PushOutcome { is_gone: true, queued: 0, .. } => Outcome::Closed,
            PushOutcome { dropped: dropped @ 1.., is_gone: false, .. } => Outcome::Dropped(dropped),
            PushOutcome { is_congested: true, queued: 1, .. } => Outcome::Congested,
            pushed => {
                assert_eq!(pushed.queued, 1);
                Outcome::Taken
            }
        }
    }

    pub(super) fn mailbox(messages: usize) -> (Mailbox, Notifier) {
        let limits = QueueLimits { messages, bytes: 1 << 20, stall_timeout: Duration::from_secs(1) };
        (Mailbox::new(limits, Notifier::new()), Notifier::new())
    }

    pub(super) fn texts(mailbox: &Mailbox) -> Vec<Bytes> {
        let mut taken = Vec::new();
        mailbox.take(usize::MAX, &mut taken);
        taken.iter().map(|delivery| delivery.message.payload().clone()).collect()
    }

    #[test]
    fn a_mailbox_is_small() {
        // Its `Arc` adds 16 bytes, within the allocator's size class of 448.
        assert!(size_of::<Mailbox>() <= 432, "{} bytes", size_of::<Mailbox>());
    }

    #[test]
    fn closing_client_accepts_nothing_and_parked_messages_stay_unacknowledged() {
        let (mailbox, notifier) = mailbox(10);
        let group = Some(TopicFilter::new("$share/g/t").unwrap());
        let shared =
            || Delivery { group: group.clone().map(Arc::new), ..delivery(QoS::AtLeastOnce, "1", false) };
        mailbox.mark_closing();
        assert_eq!(push(&mailbox, shared(), &mut AckCollector::new(&notifier)), Outcome::Closed);
        let ack_waiter = AckWaiter::new(notifier);
        assert!(mailbox.park(shared(), &mut || Some(ack_waiter.guard())));
        let left = mailbox.close();
        assert_eq!((left.shared.len(), ack_waiter.is_complete()), (1, false));
    }

    #[test]
    fn full_queue_drops_the_oldest_qos_0() {
        let (mailbox, notifier) = mailbox(2);
        let mut acks = AckCollector::new(&notifier);
        for text in ["1", "2"] {
            assert_eq!(push(&mailbox, delivery(QoS::AtMostOnce, text, false), &mut acks), Outcome::Taken);
        }
        assert_eq!(push(&mailbox, delivery(QoS::AtMostOnce, "3", false), &mut acks), Outcome::Dropped(1));
        assert!(acks.into_waiter().is_none());
        assert_eq!(texts(&mailbox), ["2", "3"]);
    }

    #[test]
    fn large_qos_0_messages_respect_the_byte_limit() {
        let limits = QueueLimits { messages: 100, bytes: 20, stall_timeout: Duration::from_secs(1) };
        let mailbox = Mailbox::new(limits, Notifier::new());
        let notifier = Notifier::new();
        let mut acks = AckCollector::new(&notifier);
        for _ in 0..10 {
            push(&mailbox, delivery(QoS::AtMostOnce, "1", false), &mut acks);
        }
        let large = "0123456789abcdefghi";
        for _ in 0..5 {
            push(&mailbox, delivery(QoS::AtMostOnce, large, false), &mut acks);
        }
        assert!(mailbox.queue.lock().bytes < 20 + large.len() + 1);
        assert_eq!(texts(&mailbox).last().unwrap(), large);
    }

    #[test]
    fn repeatedly_congested_client_is_watched_once() {
        let (mailbox, notifier) = mailbox(1);
        let mut acks = AckCollector::new(&notifier);
        let mut congested = 0;
        for _ in 0..3 {
            for _ in 0..2 {
                let pushed = push(&mailbox, delivery(QoS::AtLeastOnce, "x", false), &mut acks);
                congested += u32::from(pushed == Outcome::Congested);
            }
            mailbox.take(2, &mut Vec::new());
        }
        assert_eq!(congested, 1);
        assert!(mailbox.idle_since().is_none());
        for _ in 0..2 {
            let pushed = push(&mailbox, delivery(QoS::AtLeastOnce, "x", false), &mut acks);
            congested += u32::from(pushed == Outcome::Congested);
        }
        assert_eq!(congested, 2, "congestion is reported again once the mailbox is no longer watched");
    }

    #[test]
    fn qos_1_over_the_limits_is_accepted_when_taken() {
        let (mailbox, notifier) = mailbox(1);
        let mut acks = AckCollector::new(&notifier);
        assert_eq!(push(&mailbox, delivery(QoS::AtLeastOnce, "1", false), &mut acks), Outcome::Taken);
        assert_eq!(push(&mailbox, delivery(QoS::AtLeastOnce, "2", false), &mut acks), Outcome::Congested);
        let ack_waiter = acks.into_waiter().unwrap();
        assert!(!ack_waiter.is_complete() && mailbox.idle_since().is_some());
        assert_eq!(texts(&mailbox), ["1", "2"]);
        assert!(ack_waiter.is_complete() && mailbox.idle_since().is_none());
    }

    #[test]
    fn first_excess_message_of_a_batch_waits_for_the_last() {
        let (mailbox, notifier) = mailbox(2);
        let ack_waiter = AckWaiter::new(notifier);
        let texts = [
            (QoS::AtLeastOnce, "0"),
            (QoS::AtLeastOnce, "1"),
            (QoS::AtLeastOnce, "2"),
            (QoS::AtMostOnce, "3"),
        ];
        let deliveries = (0..).zip(texts).map(|(number, (qos, text))| (delivery(qos, text, false), number));
        let mut requested = Vec::new();
        let pushed = mailbox.push(0, deliveries, &mut |number| {
            requested.push(number);
            Some(ack_waiter.guard())
        });
        assert_eq!((pushed.queued, pushed.dropped, pushed.is_congested), (3, 1, true));
        assert_eq!(requested, [2]);
        let mut taken = Vec::new();
        mailbox.take(2, &mut taken);
        assert!(!ack_waiter.is_complete());
        mailbox.take(1, &mut taken);
        assert!(ack_waiter.is_complete());
    }

    #[tokio::test(start_paused = true)]
    async fn progress_resets_the_slow_client_timer() {
        let (mailbox, _) = mailbox(1);
        let start = Instant::now();
        let deliveries = (0..500).map(|number| (delivery(QoS::AtLeastOnce, "x", false), number));
        let pushed = mailbox.push(0, deliveries, &mut |_| None);
        assert_eq!((pushed.queued, pushed.is_gone, mailbox.kicked()), (500, false, None));
        let second = Duration::from_secs(1);
        for taken in 1..100 {
            tokio::time::advance(second).await;
            mailbox.take(1, &mut Vec::new());
            assert_eq!(mailbox.idle_since(), Some(start + taken * second));
        }
        tokio::time::advance(second).await;
        mailbox.touch();
        assert_eq!(
            mailbox.idle_since(),
            Some(start + 100 * second),
            "the client is still receiving a large message"
        );
    }

    #[tokio::test]
    async fn large_messages_are_taken_a_few_at_a_time() {
        let notifier = Notifier::new();
        let mailbox = Mailbox::new(QueueLimits::default(), notifier.clone());
        let large: &str = "x".repeat(MAX_TAKE_BYTES / 2).leak();
        for _ in 0..3 {
            push(&mailbox, delivery(QoS::AtLeastOnce, large, false), &mut AckCollector::new(&notifier));
        }
        notifier.wait().await;
        assert_eq!(texts(&mailbox).len(), 2);
        notifier.wait().await;
        assert_eq!(texts(&mailbox).len(), 1);
    }

    #[test]
    fn close_releases_waiting_publishers_and_rejects_new_messages() {
        let (mailbox, notifier) = mailbox(1);
        let mut acks = AckCollector::new(&notifier);
        for _ in 0..2 {
            push(&mailbox, delivery(QoS::AtLeastOnce, "x", false), &mut acks);
        }
        let left = mailbox.close();
        assert_eq!((left.dropped, left.shared.len()), (2, 0));
        assert!(acks.into_waiter().unwrap().is_complete());
        let mut acks = AckCollector::new(&notifier);
        assert_eq!(push(&mailbox, delivery(QoS::AtLeastOnce, "x", false), &mut acks), Outcome::Closed);
    }
}
