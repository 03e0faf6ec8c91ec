//! The publish pipeline, which stores, routes and acknowledges the messages of one publisher in order.
//!
//! A retained message is stored before it is routed (P5). Otherwise a subscriber whose route arrives between the two
//! steps would see neither the stored value nor the live one. Later messages are routed after it, but several writes
//! can be in flight at once. A full lane stalls the pipeline, which applies backpressure to the publisher. SUBSCRIBE
//! and UNSUBSCRIBE are ordered among the messages.
//!
//! Nothing is routed while this node's routes may be incomplete, as when it is rejoining or was declared down.
//! Acknowledgments are released only while this node holds its lease as the incarnation that routed the messages.
//! Messages routed by an older one may have missed subscribers, so they are resent elsewhere, and must not arrive after
//! later ones (P9). The pipeline's [`Source`] decides whether acknowledgments keep their order, and who resends.
//!
//! # The queue
//!
//! ```text
//!   front                         cursor (`routed`)                 back
//!     │ routed, waiting for the     │ waiting for the lease, a shard,│
//!     │ destinations to confirm     │ authorization or a barrier     │
//! ```
//!
//! Only the entry at the cursor is routed, which is what keeps the order. Entries behind it may already be on their way to
//! the shards that store them. An entry leaves at the front, when it is complete.
//!
//! # Why a message misses no confirmed route or rule (P4, P11)
//!
//! The cluster confirms routes and rules without a suspended node, but only once its lease has expired, and the node
//! gets its next lease only after it has applied them. A node that holds its lease therefore has everything that was
//! confirmed before that moment. So a message is authorized, stored and routed only once the lease has been valid after
//! its arrival. Routing it earlier and again later would duplicate it (P2). Subscription changes wait in the same way.
//!
//! Destinations drop the messages of an incarnation that they know to be declared down. It acknowledges none of them, and
//! their publisher may have gone on through another node (P9).
//!
//! A client may be taken over while its messages wait for the lease. Its connection is then fenced before the lease can
//! return, and the fence is read after the lease. The waiting messages are therefore dropped, unacknowledged, and cannot
//! follow those of the newer connection (P9).
//!
//! `persist.rs` submits messages to the shards that store them, and `remote.rs` to other nodes and persistent
//! queues. `peer_batches.rs` batches messages per node, `picks.rs` makes exactly-once picks for shared subscriptions,
//! `pinned_route.rs` fixes the destinations of wills, `stage.rs` defines the states of a message, and `barrier.rs` orders
//! subscription changes. Start at [`Pipeline::admit`].

mod outbox_steps;
mod space_steps;
mod value_steps;

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::Arc;
use std::task::Poll;

use tokio::time::Instant;
use zwerm_cluster::Cluster;
use zwerm_cluster::ack::{AckGuard, AckWaiter, Notifier};
use zwerm_cluster::forward::GroupTarget;
use zwerm_runtime::MemoryBudget;
use zwerm_sabotage::inject_bug;
use zwerm_wire::{QoS, ReasonCode, TopicFilter};

use super::barrier::{BarrierSlot, Change, PendingBarrier};
use super::destinations::{Destinations, add_group, plain_nodes, plain_shards};
use super::peer_batches::PeerBatches;
use super::persist::PersistStage;
use super::picks::{NO_PICKS, Picks, PriorDeliveries, is_selected, origin_of, redispatch_groups};
use super::pinned_route;
use super::remote::{FullQueue, RemoteDispatch};
use super::replacement::Replacement;
use super::route_trace::{Uncommitted, trace_commit, trace_route};
use super::source::Source;
use super::space_check::{MAX_WAITING_BYTES, SpaceWait};
use super::stage::{Routed, Stage, Stalled};
use crate::delivery::{
    AckCollector, DropReason, LocalBatch, LocalSessions, Location, Picker, Receivers, Resolver, Targets,
};
use crate::lease_seen::LeaseSeen;
use crate::message::{Delayed, Message, PublishSource};
use crate::trace::Step;
use crate::wait_limit::WaitLimit;

/// The number of pending messages at which backpressure applies to the publisher.
const MAX_PENDING: usize = 1_024;
/// The same while memory is low.
const MIN_PENDING: usize = 16;

#[derive(Debug)]
struct Pending<T> {
    /// Identifies the acknowledgment. `None` for QoS 0.
    token: Option<T>,
    stage: Stage,
    /// Boxed because the messages of clients rarely have one.
    selection: Option<Box<Selection>>,
    /// The message's [size](Message::size) in bytes.
    size: usize,
    /// Whether the client marked it as a retransmission.
    is_resent: bool,
    /// For a retained QoS 1 or 2 message that is stored, a hash of its topic. Otherwise 0.
    value_id: u32,
}

/// What is already decided about the destinations of a message.
#[derive(Debug, Default)]
struct Selection {
    /// Restricts delivery to one member of each of these shared subscriptions. `None` means all subscribers.
    only: Option<Box<[TopicFilter]>>,
    /// The recorded destinations of an outbox message.
    picks: Picks,
    /// Set only while a shard is full.
    replacement: Replacement,
}

impl Selection {
    /// Returns `None` if nothing is decided.
    fn boxed(self) -> Option<Box<Self>> {
        (self.only.is_some()
            || !self.picks.is_empty()
            || self.picks.sole_sender.is_some()
            || self.replacement.is_known())
        .then(|| Box::new(self))
    }
}

impl<T> Pending<T> {
    /// Creates the entry for a first transmission that goes to all matching subscribers.
    fn new(token: Option<T>, stage: Stage, size: usize) -> Self {
        Self { token, stage, selection: None, size, is_resent: false, value_id: 0 }
    }
}

/// The pending messages of one publisher. `T` is the token that identifies a message in its acknowledgment.
#[derive(Debug)]
pub(crate) struct Pipeline<T> {
    local: Arc<LocalSessions>,
    cluster: Cluster,
    resolver: Resolver,
    picker: Picker,
    notifier: Notifier,
    source: Source,
    pending: VecDeque<Pending<T>>,
    /// The number of the first pending entry. Entries are numbered consecutively.
    first: u64,
    /// Entries before this one are routed.
    routed: usize,
    /// The total size of the pending entries.
    bytes: usize,
    /// The number of the last message that had to wait for a slow local subscriber.
    held: Option<u64>,
    /// Messages for clients of this node that are not in their mailboxes yet.
    local_batch: Option<Box<LocalBatch>>,
    /// Messages for other nodes that are not in their lanes yet.
    peer_batches: PeerBatches,
    /// The full queue that stalls the pipeline.
    full: Option<FullQueue>,
    /// Set while a message waits for disk space.
    space_wait: Option<SpaceWait>,
    /// The number of a retained message that waits for earlier values of its topic, and its timer.
    value_wait: Option<(u64, WaitLimit)>,
    /// Set while a message waits for the lease.
    waits_for_lease: bool,
    /// Set while a message is not authorized yet.
    waits_for_authorization: bool,
    /// Set when a message was dropped unacknowledged, so that its publisher will resend it. All later messages are
    /// dropped too, because they would overtake it (P9).
    is_aborted: bool,
    /// `None` unless traced messages wait for shards.
    traced: Option<Box<Uncommitted>>,
}

impl<T> Pipeline<T> {
    /// Creates an empty pipeline. `notifier` is signaled whenever it can make progress.
    pub(crate) fn new(
        local: Arc<LocalSessions>,
        cluster: Cluster,
        notifier: Notifier,
        source: Source,
    ) -> Self {
        let resolver = local.resolver(Some(cluster.clone()));
        let picker = local.picker();
        // On the wire, 0 stands for a sender whose messages no destination may drop.
        let routed_by = source.incarnation().unwrap_or_default();
        inject_bug!(FenceDeadIncarnation, routed_by = 0);
        Self {
            local,
            cluster,
            resolver,
            picker,
            notifier,
            source,
            pending: VecDeque::new(),
            first: 0,
            routed: 0,
            bytes: 0,
            held: None,
            local_batch: None,
            peer_batches: PeerBatches::new(routed_by),
            full: None,
            space_wait: None,
            value_wait: None,
            waits_for_lease: false,
            waits_for_authorization: false,
            is_aborted: false,
            traced: None,
        }
    }

    /// Admits a message. [`take_accepted`](Self::take_accepted) returns its token once it is accepted. Either that or
    /// [`advance`](Self::advance) must be called before any wait, to flush the message to local clients.
    ///
    /// The message may be routed at once, so this takes the proof of a lease after its arrival.
    pub(crate) fn admit(&mut self, message: Message, token: Option<T>, _: &LeaseSeen) {
        let borrowed = &message;
        let size = borrowed.size();
        if !self.can_route_now()
            || self.checks_space()
            || borrowed.retain()
            || Delayed::has_prefix(borrowed.topic())
        {
            let stage = Stage::new(message.into());
            return self.push(Pending::new(token, stage, size));
        }
        // Fast path: most messages have nothing to wait for. The message is moved to the heap last, because another
        // core may have freed that memory, and reading it back at once would stall.
        let stage = match self.resolve_targets(borrowed, &NO_PICKS, token.is_some()) {
            Ok(targets) if targets.is_local_only() => {
                let receivers = Receivers { plain: true, ..Receivers::default() };
                self.add_to_local_batch(&targets, message.into(), receivers);
                Stage::done(ReasonCode::Success)
            }
            Ok(targets) => self.dispatch::<false, _>(message, &targets, None, PriorDeliveries::default()),
            Err(reason) => Stage::done(reason),
        };
        let is_routed = stage.is_routed();
        // Nobody waits for this message, and it has no entry to keep its order with.
        if token.is_none() && self.pending.is_empty() && stage.is_complete() {
            return;
        }
        self.pending.push_back(Pending::new(token, stage, size));
        self.bytes += size;
        self.routed += usize::from(is_routed);
    }

    /// Like [`admit`](Self::admit), but without its fast path, which does not check the lease, trace messages or treat
    /// retransmissions differently. `is_resent` is true if the client marked the message as one.
    pub(crate) fn admit_slowly(
        &mut self,
        message: impl Into<Arc<Message>>,
        token: Option<T>,
        is_resent: bool,
    ) {
        let message = message.into();
        let size = message.size();
        let stage = Stage::new(message);
        self.push(Pending { is_resent, ..Pending::new(token, stage, size) });
    }

    /// Keeps the place of a message that waits for the lease or the authorization service. Nothing after it proceeds until
    /// [`authorize`](Self::authorize) is called.
    pub(crate) fn admit_unauthorized(&mut self, message: Message, token: Option<T>, is_resent: bool) {
        let size = message.size();
        let stage = Stage::ToAuthorize(Box::new((Arc::new(message), Instant::now())));
        self.waits_for_authorization = true;
        self.push(Pending { is_resent, ..Pending::new(token, stage, size) });
    }

    /// Passes each unauthorized message to `decide` in order, with its arrival time, its token and whether it is a
    /// retransmission. The result is its authorization, or `None` if this pipeline must neither publish nor acknowledge it.
    /// This stops at the first message that has to keep waiting. If `diverts_qos2`, that includes a QoS 2 message behind a
    /// barrier, because `decide` would take it out of this pipeline.
    pub(crate) fn authorize(
        &mut self,
        diverts_qos2: bool,
        mut decide: impl FnMut(&Arc<Message>, Instant, Option<&T>, bool) -> Poll<Option<Result<(), ReasonCode>>>,
    ) -> Poll<()> {
        let mut is_behind_barrier = false;
        for pending in self.pending.iter_mut().skip(self.routed) {
            is_behind_barrier |= pending.stage.is_pending_barrier();
            let Stage::ToAuthorize(waiting) = &pending.stage else { continue };
            let (message, since) = &**waiting;
            if is_behind_barrier && diverts_qos2 && message.qos() == QoS::ExactlyOnce {
                return Poll::Pending;
            }
            pending.stage =
                match std::task::ready!(decide(message, *since, pending.token.as_ref(), pending.is_resent)) {
                    Some(Ok(())) => Stage::new(Arc::clone(message)),
                    Some(Err(reason)) => Stage::done(reason),
                    None => {
                        pending.token = None;
                        Stage::done(ReasonCode::Success)
                    }
                };
        }
        self.waits_for_authorization = false;
        Poll::Ready(())
    }

    /// Returns the messages that are not authorized yet, oldest first.
    pub(crate) fn unauthorized(&self) -> impl Iterator<Item = &Message> {
        self.pending.range(self.routed..).filter_map(|pending| match &pending.stage {
            Stage::ToAuthorize(waiting) => Some(&*waiting.0),
            _ => None,
        })
    }

    /// Returns whether a subscription change is not in effect yet, so that later messages must wait.
    pub(crate) fn has_barrier(&self) -> bool {
        inject_bug!(SubscribeBeforeQos2, return false);
        self.pending.range(self.routed..).any(|pending| pending.stage.is_pending_barrier())
    }

    /// Returns whether the next message can be routed immediately.
    fn can_route_now(&self) -> bool {
        !self.is_aborted && self.full.is_none() && self.routed == self.pending.len() && self.can_route()
    }

    /// Drops the messages that wait for the lease or for memory, and all later ones, if the first of them is abandoned.
    pub(crate) fn abandon_wait(&mut self, is_abandoned: impl FnOnce(&T) -> bool) {
        let may_wait_for_memory = self.full.is_some() && self.cluster.shards.space.is_reached();
        if (self.waits_for_lease || may_wait_for_memory) && self.next_unrouted().is_some_and(is_abandoned) {
            self.drop_unrouted();
        }
    }

    /// Returns the token of the first message that has not been sent to all its destinations.
    pub(super) fn next_unrouted(&self) -> Option<&T> {
        self.pending.get(self.routed)?.token.as_ref()
    }

    /// Drops the entries from the cursor on without acknowledging them, and everything that is admitted later.
    fn drop_unrouted(&mut self) {
        if self.source.mailbox().is_some_and(|mailbox| mailbox.permissions().service().is_some()) {
            let undecided =
                self.pending.iter().filter(|pending| matches!(pending.stage, Stage::ToAuthorize(_)));
            self.local.counters.undecided.add(undecided.count() as u64);
        }
        self.bytes -= self.pending.drain(self.routed..).map(|dropped| dropped.size).sum::<usize>();
        self.is_aborted = true;
        debug_assert_eq!(
            self.bytes,
            self.pending.iter().map(|pending| pending.size).sum::<usize>(),
            "the byte count is the size of the pending entries"
        );
    }

    /// Admits a message to redispatch to one member of a shared subscription.
    pub(crate) fn admit_redispatched(&mut self, message: Arc<Message>, group: TopicFilter, token: T) {
        debug_assert!(matches!(self.source, Source::Internal), "nobody would resend a redispatched message");
        let size = message.size();
        // A QoS 2 message sent to a node that then fails is not sent to another member, so commit it to a shard first.
        let stage = if message.qos() == QoS::ExactlyOnce {
            Stage::ToRedispatch(Box::new((message, group.clone())))
        } else {
            Stage::ToRoute(message)
        };
        let selection = Selection { only: Some([group].into()), ..Selection::default() }.boxed();
        self.push(Pending { selection, ..Pending::new(Some(token), stage, size) });
    }

    /// Queues a rejection, so that it is acknowledged in order.
    pub(crate) fn reject(&mut self, reason: ReasonCode, token: Option<T>) {
        self.push(Pending::new(token, Stage::done(reason), 0));
    }

    /// Reserves an ordering barrier for a subscription change, after all admitted messages.
    pub(crate) fn reserve_barrier(&mut self, change: Change) -> BarrierSlot {
        debug_assert!(self.source.keeps_order(), "a barrier needs acknowledgments in order");
        if let Some(Stage::Barrier(last)) = self.pending.back_mut().map(|last| &mut last.stage)
            && last.can_share(change)
        {
            return last.reserve();
        }
        let mut barrier = Box::new(PendingBarrier::new(change, &self.notifier));
        let turn = barrier.reserve();
        self.push(Pending::new(None, Stage::Barrier(barrier), 0));
        turn
    }

    /// Withholds the acknowledgments of later messages until the guard is dropped. They are routed as usual.
    pub(crate) fn delay_acknowledgments(&mut self) -> AckGuard {
        debug_assert!(self.source.keeps_order(), "later acknowledgments would overtake the guard");
        let ack_waiter = AckWaiter::new(self.notifier.clone());
        let ack_guard = ack_waiter.guard();
        let routed = Routed { ack_waiter: Some(ack_waiter), ..Routed::done(ReasonCode::Success) };
        self.push(Pending::new(None, Stage::Routed(routed), 0));
        ack_guard
    }

    fn push(&mut self, pending: Pending<T>) {
        if self.is_aborted {
            return;
        }
        self.bytes += pending.size;
        self.pending.push_back(pending);
        self.advance_stages();
    }

    /// Returns whether backpressure applies; see [`wait_capacity`](Self::wait_capacity).
    pub(crate) fn is_busy(&self) -> bool {
        self.full.is_some()
            || self.pending.len() >= MAX_PENDING
            || (self.bytes >= MAX_WAITING_BYTES
                && (self.space_wait.is_some() || self.waits_for_lease || self.waits_for_authorization))
    }

    /// Returns whether more is pending than a publisher may have while memory is low.
    pub(crate) fn exceeds_min_buffer(&self) -> bool {
        self.bytes >= MemoryBudget::MIN_BUFFER || self.pending.len() >= MIN_PENDING
    }

    /// Returns the pending bytes if a slow local subscriber is delaying a message, and 0 otherwise.
    pub(crate) fn held_bytes(&self) -> usize {
        if self.held.is_some_and(|held| held >= self.first) { self.bytes } else { 0 }
    }

    /// Returns whether a lane or shard stalls the pipeline; see [`wait_capacity`](Self::wait_capacity).
    pub(crate) fn is_stalled(&self) -> bool {
        self.full.is_some() || self.space_wait.is_some()
    }

    /// Waits until the lane or shard that stalls the pipeline may have capacity, or forever if none does. All other
    /// progress is signaled through `notifier`. Cancel safe. Call [`advance`](Self::advance) afterwards.
    pub(crate) async fn wait_capacity(&self) {
        match (&self.full, &self.space_wait) {
            (Some(full), _) => full.wait_capacity(&self.cluster).await,
            (None, Some(wait)) => wait.wait(&self.cluster).await,
            (None, None) => std::future::pending().await,
        }
    }

    /// Returns whether all admitted messages are routed and flushed, so that only acknowledgments remain.
    pub(crate) fn is_flushed(&self) -> bool {
        self.routed == self.pending.len() && self.batches_are_empty()
    }

    /// Returns the number that the next entry gets, for [`has_accepted`](Self::has_accepted).
    pub(crate) fn position(&self) -> u64 {
        self.first + self.pending.len() as u64
    }

    /// Returns whether all destinations have accepted the entries before this position. Entries that were dropped count
    /// too, but nothing is published after them.
    pub(crate) fn has_accepted(&self, position: u64) -> bool {
        let count = usize::try_from(position.saturating_sub(self.first)).unwrap_or(usize::MAX);
        self.pending.iter().take(count).all(|pending| pending.stage.is_complete())
    }

    /// Returns whether nothing is in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.pending.is_empty() && self.batches_are_empty()
    }

    /// Returns whether all routed messages have been flushed to mailboxes and lanes.
    pub(crate) fn batches_are_empty(&self) -> bool {
        self.local_batch.is_none() && self.peer_batches.is_empty()
    }

    /// Advances all messages as far as possible, and flushes the batches.
    pub(crate) fn advance(&mut self) {
        self.advance_stages();
        self.flush_batches();
    }

    fn flush_batches(&mut self) {
        self.flush_local();
        self.peer_batches.flush_all(&self.cluster.lanes);
    }

    /// Advances all messages without flushing the batches.
    fn advance_stages(&mut self) {
        // Each reason to wait is found again below if it still applies.
        self.full = None;
        self.space_wait = None;
        self.waits_for_lease = false;
        let routing = self.cluster.lease.routing();
        if self.source.incarnation().is_some_and(|own| routing.is_some_and(|routing| routing != own)) {
            // A newer incarnation has taken over. Drop the unacknowledged messages, which their publisher resends
            // elsewhere, in order.
            self.first += self.pending.len() as u64;
            self.pending.clear();
            self.routed = 0;
            self.bytes = 0;
        }
        if self.routed < self.pending.len() {
            self.advance_unrouted();
        }
        // Entries without a token need no acknowledgment, and so no lease to leave.
        while self.pending.front().is_some_and(|first| first.token.is_none() && first.stage.is_complete()) {
            self.pop();
        }
        debug_assert!(self.routed <= self.pending.len(), "the cursor is within the pending entries");
        debug_assert!(!self.pending.is_empty() || self.bytes == 0, "an empty pipeline has no bytes");
    }

    /// Stores and routes the entries from the cursor on. The lease is checked once for all of them.
    fn advance_unrouted(&mut self) {
        // The lease is read before the fence. A takeover sets the fence before the lease returns, so the reverse order
        // could see no fence and then a lease.
        let has_lease = self.cluster.lease.is_valid();
        if self.check_fence(has_lease) {
            return self.drop_unrouted();
        }
        inject_bug!(RouteWithLease, has_lease = true);
        if !has_lease {
            self.waits_for_lease = true;
            return;
        }
        self.store();
        while self.routed < self.pending.len() && self.route_next() {
            self.routed += 1;
        }
        if matches!(self.source, Source::Outbox { .. }) && self.can_route() {
            self.pin_routes();
        }
    }

    fn check_fence(&self, has_lease: bool) -> bool {
        self.source.mailbox().is_some_and(|mailbox| mailbox.check_fence(has_lease))
    }

    /// Returns whether this node has all routes, as this pipeline's incarnation. If not, it must neither route nor
    /// acknowledge, because subscribers were guaranteed that it uses their latest routes.
    fn can_route(&self) -> bool {
        let routing = self.cluster.lease.routing();
        routing.is_some_and(|routing| self.source.incarnation().is_none_or(|own| own == routing))
    }

    /// Calls `each` for the acknowledgments that are due, in order. The lease is checked once for all of them, so they
    /// must be sent before any wait.
    pub(crate) fn take_accepted(&mut self, mut each: impl FnMut(T, ReasonCode)) {
        self.advance();
        if self.local.memory.is_low() {
            self.resolver.release();
            if self.pending.is_empty() {
                self.pending.shrink_to(MIN_PENDING);
            }
        }
        // Check the lease first. The incarnation that routes is then at least as new as the one that held it.
        if self.pending.is_empty()
            || !(self.cluster.lease.is_valid() && self.can_route())
            || self.check_fence(true)
        {
            return;
        }
        if !self.source.keeps_order() {
            self.move_completed_to_front();
        }
        while let Some((token, reason)) = self.next_accepted() {
            if self.traced.is_some() {
                trace_commit(&self.local.tracer, &mut self.traced, self.first - 1, reason);
            }
            each(token, reason);
        }
        // Flush again, in case a message was rerouted.
        self.flush_batches();
    }

    /// Flushes the local batch to the mailboxes. A slow subscriber takes a guard, which delays the acknowledgment.
    fn flush_local(&mut self) {
        let Some(local_batch) = self.local_batch.take() else { return };
        let Self { local, pending, first, held, notifier, .. } = self;
        local_batch.flush(local, &mut |number| {
            let index = usize::try_from(number.checked_sub(*first)?).ok()?;
            let ack_guard =
                pending.get_mut(index).filter(|pending| pending.token.is_some())?.stage.ack_guard(notifier);
            *held = (*held).max(Some(number));
            ack_guard
        });
    }

    /// Moves the completed entries to the front, for a source that does not [keep their order](Source::keeps_order).
    fn move_completed_to_front(&mut self) {
        debug_assert!(self.local_batch.is_none(), "a local batch refers to entries by their position");
        inject_bug!(RedispatchInAnyOrder, return);
        let mut front = 0;
        for index in 0..self.routed {
            if self.pending.get(index).is_some_and(|pending| pending.stage.is_complete()) {
                self.pending.swap(front, index);
                front += 1;
            }
        }
    }

    /// Removes the complete entries at the front, up to the first that has a token.
    fn next_accepted(&mut self) -> Option<(T, ReasonCode)> {
        loop {
            let first = self.pending.front()?;
            let Stage::Routed(routed) = &first.stage else { return None };
            let reason = routed.reason();
            let is_complete = routed.is_complete();
            inject_bug!(AcknowledgeWhenSafe, is_complete = true);
            if !is_complete {
                return None;
            }
            if let Some((message, groups)) = routed.orphaned_groups() {
                self.reroute(message, &groups, reason);
                // Whatever it now waits for will wake the pipeline.
                return None;
            }
            if let Some(token) = self.pop()?.token {
                return Some((token, reason));
            }
        }
    }

    /// Reroutes the first message to other members of these shared subscriptions.
    fn reroute(&mut self, message: Arc<Message>, groups: &[TopicFilter], reason: ReasonCode) {
        self.local.counters.redispatched.add(1);
        // Rewind the cursor to this entry. Those after it are already routed, so the cursor skips them afterwards.
        let routed = std::mem::take(&mut self.routed);
        let mut stage = self.route(message, Some(groups), &NO_PICKS, true);
        // Keep the original reason code. "No matching subscribers" would be wrong if others received the message.
        match &mut stage {
            Stage::Routed(routed) => routed.reason = reason,
            Stage::Stalled(stalled) => stalled.routed.reason = reason,
            _ => {}
        }
        if stage.is_routed() {
            self.routed = routed;
        }
        if let Some(first) = self.pending.front_mut() {
            first.stage = stage;
        }
        self.notifier.notify();
    }

    fn pop(&mut self) -> Option<Pending<T>> {
        let popped = self.pending.pop_front()?;
        // A rejection is complete from the start, so it can leave before the cursor has passed it.
        self.routed = self.routed.saturating_sub(1);
        self.bytes -= popped.size;
        self.first += 1;
        Some(popped)
    }

    /// Submits retained and delayed messages to their shards in order, without waiting for earlier ones to commit.
    fn store(&mut self) {
        let end = if self.checks_space() { self.check_unrouted() } else { self.pending.len() };
        let node = self.cluster.own.id;
        // In a shard's commands, 0 stands for a missing incarnation or epoch.
        let incarnation = self.source.incarnation().unwrap_or_default();
        let epoch = self.source.epoch().unwrap_or_default();
        let persist = PersistStage {
            cluster: &self.cluster,
            counters: &self.local.counters,
            notifier: &self.notifier,
            source: PublishSource { node, incarnation, epoch },
            routed_by: self.peer_batches.routed_by(),
            user: self.source.user(),
        };
        for pending in self.pending.iter_mut().take(end).skip(self.routed) {
            match &mut pending.stage {
                // A subscription must see only the retained messages that were published before it.
                Stage::Barrier(barrier) if !barrier.is_complete() => return,
                Stage::ToAuthorize(_) => return,
                stage => {
                    if let Err(full) = persist.store(stage) {
                        // Later messages must wait too, to keep the order.
                        self.full = full;
                        return;
                    }
                }
            }
        }
    }

    /// Routes the entry at the cursor. Returns false if it has to wait.
    fn route_next(&mut self) -> bool {
        let Some(pending) = self.pending.get_mut(self.routed) else { return false };
        if let Stage::Barrier(barrier) = &mut pending.stage {
            barrier.mark_reached();
            if !barrier.is_complete() {
                return false;
            }
            pending.stage = Stage::done(ReasonCode::Success);
            // The retained messages behind the barrier were held back until now.
            self.store();
            return true;
        }
        if !self.can_route() || (self.checks_space() && !self.check_space(self.routed)) {
            return false;
        }
        if self.waits_for_values() {
            return false;
        }
        let Some(pending) = self.pending.get_mut(self.routed) else { return false };
        let acknowledged = pending.token.is_some();
        let Selection { only, mut picks, replacement } =
            pending.selection.take().map_or_else(Selection::default, |boxed| *boxed);
        // The stage is taken out because the steps below need the whole pipeline. A step that flushes the local batch
        // meanwhile touches only earlier entries.
        let placeholder = Stage::done(ReasonCode::Success);
        let stage = match std::mem::replace(&mut pending.stage, placeholder) {
            Stage::ToRoute(message) => self.pick(message, only.as_deref(), &mut picks, acknowledged),
            Stage::Picking(message, ack_waiter) if ack_waiter.is_complete() => {
                if ack_waiter.has_failed() {
                    Stage::Aborted
                } else {
                    self.route(message, only.as_deref(), &picks, acknowledged)
                }
            }
            Stage::Storing(message, ack_waiter) if ack_waiter.is_complete() => match ack_waiter.refusal() {
                None => {
                    pending.value_id = value_steps::value_id(&message);
                    self.local.trace(Step::Stored, &message, "as the retained message of its topic");
                    let message = self.order_value(message, &ack_waiter);
                    self.pick(message, None, &mut picks, acknowledged)
                }
                Some(refusal) => {
                    self.local.trace(Step::Rejected, &message, "its shard did not retain it");
                    Stage::from_refusal(refusal)
                }
            },
            Stage::Redispatching(message, ack_waiter) if ack_waiter.is_complete() => {
                match ack_waiter.refusal() {
                    None => Stage::done(ReasonCode::Success),
                    Some(_) => self.route(message, only.as_deref(), &picks, acknowledged),
                }
            }
            Stage::Delaying(ack_waiter) if ack_waiter.is_complete() => {
                ack_waiter.refusal().map_or_else(|| Stage::done(ReasonCode::Success), Stage::from_refusal)
            }
            Stage::Stalled(stalled) => {
                let Stalled { message, remaining, routed } = *stalled;
                self.remote_dispatch().forward(message, remaining, routed)
            }
            waiting => waiting,
        };
        let Some(pending) = self.pending.get_mut(self.routed) else { return false };
        if matches!(stage, Stage::Aborted) {
            self.drop_unrouted();
            return false;
        }
        let routed = stage.is_routed();
        pending.stage = stage;
        pending.selection = Selection { only, picks, replacement }.boxed();
        routed
    }

    /// Delivers a message locally, and forwards it to other nodes and to the shards of persistent sessions.
    fn route(
        &mut self,
        message: Arc<Message>,
        only: Option<&[TopicFilter]>,
        picks: &Picks,
        acknowledged: bool,
    ) -> Stage {
        let targets = match (self.resolve_targets(&message, picks, acknowledged), picks.pinned_route()) {
            (Ok(targets), None) => targets,
            (Ok(targets), Some(route)) => Arc::new(pinned_route::follow(route, &targets, &self.cluster)),
            (Err(reason), _) => return Stage::done(reason),
        };
        let prior = if origin_of(&message).is_some() {
            picks.dispatch(&self.cluster, &self.local, &self.notifier, &mut self.picker, &message, &targets)
        } else if self.is_far_behind(&message) {
            redispatch_groups(&self.local, &self.notifier, &message, &targets, only)
        } else {
            PriorDeliveries::default()
        };
        self.dispatch::<true, _>(message, &targets, only, prior)
    }

    /// Returns the targets of a message, or the reason code for its publisher if it goes nowhere.
    fn resolve_targets(
        &mut self,
        message: &Message,
        picks: &Picks,
        acknowledged: bool,
    ) -> Result<Arc<Targets>, ReasonCode> {
        if message.has_expired(Instant::now) && !picks.has_pinned_destinations() {
            self.local.counters.dropped_expired.add(1);
            self.local.trace(Step::Dropped, message, DropReason::Expired.description());
            return Err(ReasonCode::Success);
        }
        let targets = self.resolver.resolve(message, &self.local.subscriptions);
        if targets.is_empty() && picks.recorded.is_empty() && !picks.has_pinned_destinations() {
            self.local.counters.unmatched.add(1);
            if !message.retain() {
                self.local.trace(Step::Dropped, message, "no authorized subscription matches the topic");
            }
            let is_success = message.retain() || !acknowledged;
            return Err(if is_success { ReasonCode::Success } else { ReasonCode::NoMatchingSubscribers });
        }
        Ok(targets)
    }

    /// Dispatches a message to all its targets, except for the shared subscriptions if those are already covered.
    fn dispatch<const MAY_BE_TRACED: bool, M: Borrow<Message> + Into<Arc<Message>>>(
        &mut self,
        message: M,
        targets: &Arc<Targets>,
        only: Option<&[TopicFilter]>,
        PriorDeliveries { mut destinations, ack_waiter, covers_groups }: PriorDeliveries,
    ) -> Stage {
        let borrowed: &Message = message.borrow();
        let is_from_outbox = borrowed.origin().is_some();
        let mut position = None;
        if only.is_none() {
            if !targets.nodes.is_empty()
                && !self.peer_batches.add_plain(
                    &self.cluster.lanes,
                    &self.notifier,
                    targets,
                    borrowed,
                    &mut position,
                )
            {
                destinations.extend(plain_nodes(targets, borrowed));
            }
            if !targets.shards.is_empty() {
                destinations.extend(plain_shards(targets, borrowed));
            }
        }
        let mut receivers = Receivers { plain: only.is_none(), ..Receivers::default() };
        for (at, group) in targets.groups.iter().enumerate() {
            if covers_groups || !is_selected(group, only) {
                continue;
            }
            let lanes = &self.cluster.lanes;
            let Some(pick) = self.picker.pick(group, borrowed, |at| at.is_up(lanes)) else { continue };
            match pick.location {
                Location::Local(member) => receivers.members.push((at, member)),
                Location::Remote(destination) => {
                    let group = GroupTarget { filter: group.filter.clone(), member: pick.member };
                    add_group(&mut destinations, destination, None, group);
                }
            }
        }
        if MAY_BE_TRACED && self.local.tracer.is_active() {
            self.trace_route(borrowed, only.is_none().then_some(targets), &destinations);
        }
        let mut routed = Routed { ack_waiter, position, ..Routed::done(ReasonCode::Success) };
        if is_from_outbox {
            // A repeated outbox message is sent to all destinations again, and those that have it drop the duplicate.
            let message = message.into();
            let mut acks = AckCollector::resume(&self.notifier, routed.ack_waiter.take());
            self.local.deliver_once(&message, targets, &receivers, &mut acks);
            routed.ack_waiter = acks.into_waiter();
            return self.remote_dispatch().forward(message, destinations, routed);
        }
        let has_local_receivers = receivers.any_in(targets);
        if destinations.is_empty() {
            if has_local_receivers {
                self.add_to_local_batch(targets, message.into(), receivers);
            }
            return Stage::Routed(routed);
        }
        let message = message.into();
        if has_local_receivers {
            self.add_to_local_batch(targets, Arc::clone(&message), receivers);
        }
        self.remote_dispatch().forward(message, destinations, routed)
    }

    /// Traces the route of the entry at the cursor. Batched nodes are only in `plain`, not among the destinations.
    #[cold]
    #[inline(never)]
    fn trace_route(&mut self, message: &Message, plain: Option<&Arc<Targets>>, destinations: &Destinations) {
        let batched = plain.into_iter().flat_map(|targets| plain_nodes(targets, message));
        let mut all = batched.map(|entry| entry.0).chain(destinations.iter().map(|entry| entry.0));
        let number = self.first + self.routed as u64;
        trace_route(&self.local.tracer, &self.cluster, message, number, &mut all, &mut self.traced);
    }

    fn remote_dispatch(&mut self) -> RemoteDispatch<'_> {
        let Self { cluster, local, notifier, source, peer_batches: batches, full, .. } = self;
        RemoteDispatch { cluster, local, notifier, user: source.user(), batches, full }
    }

    /// Adds a message to the local batch, numbered as the entry at the cursor.
    #[inline(always)]
    fn add_to_local_batch(&mut self, targets: &Arc<Targets>, message: Arc<Message>, receivers: Receivers) {
        // A batch has one set of targets, and earlier messages must reach the mailboxes first.
        if self.local_batch.as_ref().is_some_and(|local_batch| !local_batch.accepts(targets)) {
            self.flush_local();
        }
        let number = self.first + self.routed as u64;
        let local_batch = self.local_batch.get_or_insert_with(LocalBatch::spare);
        local_batch.add(targets, message, number, receivers);
    }
}
