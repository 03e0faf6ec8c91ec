//! Local delivery: the last step for every message to a client of this node, wherever it was published.
//!
//! Messages from other nodes enter here and are never routed again. Start at [`LocalSessions::deliver`].

use std::iter::once;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use smallvec::SmallVec;
use tokio::time::{Duration, Instant};
use zwerm_cluster::ack::AckGuard;
use zwerm_cluster::forward::Origin;
use zwerm_cluster::{Cluster, Lease};
use zwerm_runtime::{MemoryBudget, MemoryShare};
use zwerm_wire::{QoS, ReasonCode, TopicFilter};

use super::acceptance::AckCollector;
use super::activity::DropReason;
use super::group::Group;
use super::local_target::LocalTarget;
use super::mailbox::{AckGuardSource, Delivery, Mailbox, NumberedDelivery, PushOutcome, Waiting};
use super::monitor::ConnectionMonitor;
use super::outbox_arrivals::OutboxArrivals;
use super::redispatch::{Redispatch, RedispatchQueue};
use super::shared::Picker;
use super::subscriptions::Subscriptions;
use super::targets::{Receivers, Resolver, Targets};
use crate::access::{AclDenial, Rules, ServiceClient};
use crate::config::{Config, Overlapping, SharedStrategy};
use crate::connector_drops::ConnectorDrops;
use crate::counters::Counters;
use crate::history::ClientHistory;
use crate::message::Message;
use crate::rejections::Rejections;
use crate::stream::StreamReaders;
use crate::trace::{Observation, Path, Step, Tracer};

/// The shared state for delivering to the clients of this node.
#[derive(Debug)]
pub(crate) struct LocalSessions {
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) counters: Arc<Counters>,
    pub(crate) rules: Arc<Rules>,
    pub(crate) tracer: Arc<Tracer>,
    pub(crate) memory: MemoryBudget,
    /// Boxed, so that its lock does not share a cache line with what every message reads.
    pub(crate) history: Box<ClientHistory>,
    pub(crate) rejections: Box<Rejections>,
    pub(crate) connector_drops: Box<ConnectorDrops>,
    pub(crate) stream_readers: Box<StreamReaders>,
    /// Empty until the cluster has started. No client is connected before then.
    lease: OnceLock<Arc<Lease>>,
    overlapping: Overlapping,
    pub(crate) strategy: SharedStrategy,
    /// How long a client may take nothing while its queue is over the limits.
    stall_timeout: Duration,
    /// The mailboxes that are over their limits.
    congested: Mutex<Vec<Arc<Mailbox>>>,
    /// Deduplicates messages from shard outboxes.
    outbox_dedup: Mutex<OutboxArrivals>,
    /// Messages of shared subscriptions that wait to be redispatched.
    pub(crate) redispatch_queue: RedispatchQueue,
}

impl LocalSessions {
    /// Creates the state of a node without clients.
    pub(crate) fn new(config: &Config, counters: Arc<Counters>) -> Self {
        Self {
            subscriptions: Arc::default(),
            rules: Arc::new(Rules::new(
                Arc::clone(&counters),
                config.include_mount_point,
                config.memory.clone(),
            )),
            counters,
            tracer: Arc::default(),
            memory: config.memory.clone(),
            history: Box::new(ClientHistory::new(config.memory.share(MemoryShare::History))),
            rejections: Box::default(),
            connector_drops: Box::default(),
            stream_readers: Box::new(StreamReaders::new(config.stream_readers)),
            lease: OnceLock::new(),
            overlapping: config.overlapping,
            strategy: config.shared_strategy,
            stall_timeout: config.queue.stall_timeout,
            congested: Mutex::default(),
            outbox_dedup: Mutex::default(),
            redispatch_queue: RedispatchQueue::default(),
        }
    }

    /// Starts following the access policy and the lease of this node's cluster.
    pub(crate) fn follow(&self, cluster: &Cluster) {
        self.rules.follow(&cluster.ctx);
        self.lease.get_or_init(|| Arc::clone(&cluster.lease));
    }

    /// Returns whether this node holds its lease. It reads the clock.
    pub(crate) fn has_lease(&self) -> bool {
        self.lease.get().is_some_and(|lease| lease.is_valid())
    }

    /// Returns the diagnostics of the connection with this mailbox.
    #[inline(always)]
    pub(crate) fn monitor<'a>(&'a self, mailbox: &'a Mailbox) -> ConnectionMonitor<'a> {
        ConnectionMonitor { mailbox, history: &self.history, tracer: &self.tracer }
    }

    /// Traces a step of a message that concerns no particular client.
    #[inline(always)]
    pub(crate) fn trace(&self, step: Step, message: &Message, detail: &'static str) {
        if self.tracer.is_active() {
            self.tracer.record(Observation::of_message(step, message).detail(&detail));
        }
    }

    /// Traces a message that this node publishes itself.
    pub(crate) fn trace_own(&self, message: &Message, detail: &'static str) {
        if self.tracer.is_active() {
            self.tracer.record(
                Observation::of_message(Step::Published, message).path(Path::FromBroker).detail(&detail),
            );
        }
    }

    /// Creates a topic resolver for one publisher. Without a cluster, it finds only local subscribers.
    pub(crate) fn resolver(&self, cluster: Option<Cluster>) -> Resolver {
        Resolver::new(self.overlapping, cluster, Arc::clone(&self.rules))
    }

    /// Creates a picker that chooses members of shared subscriptions for one publisher.
    pub(crate) fn picker(&self) -> Picker {
        Picker::new(self.strategy)
    }

    /// Calls `deliver`, unless this is an outbox message that was already delivered here for `group` (`None` for
    /// non-shared subscriptions).
    ///
    /// Duplicates occur when a shard leader fails between publishing a message and recording that. Two leaders may
    /// publish concurrently, so the lock is held during delivery. Otherwise a later message could overtake this one
    /// (P9).
    pub(crate) fn unless_duplicate(
        &self,
        message: &Message,
        group: Option<&TopicFilter>,
        deliver: impl FnOnce(),
    ) {
        let Some(origin) = message.origin() else { return deliver() };
        let mut outbox_dedup = self.outbox_dedup.lock();
        if outbox_dedup.is_new(origin, group) {
            deliver();
        }
    }

    /// Delivers an outbox message to `receivers`, [once](Self::unless_duplicate) for the non-shared subscribers and once per group.
    pub(crate) fn deliver_once(
        &self,
        message: &Arc<Message>,
        targets: &Targets,
        receivers: &Receivers,
        acceptance: &mut AckCollector<'_>,
    ) {
        if receivers.plain {
            self.unless_duplicate(message, None, || self.deliver(&targets.local, message, acceptance));
        }
        for (group, member) in &receivers.members {
            let Some(group) = targets.groups.get(*group) else { continue };
            self.unless_duplicate(message, Some(&group.filter), || {
                self.deliver_member(group, *member, message, &mut || Some(acceptance.ack_guard()));
            });
        }
    }

    /// Returns whether an outbox message was already delivered here for this shared subscription. If not, it is marked
    /// as delivered, so that a late copy is dropped.
    pub(crate) fn check_and_mark_delivered(&self, origin: Origin, group: &TopicFilter) -> bool {
        !self.outbox_dedup.lock().confirm_missing(origin, group)
    }

    /// Puts a copy into each client's mailbox.
    pub(crate) fn deliver<'a>(
        &self,
        copies: impl IntoIterator<Item = &'a LocalTarget>,
        message: &Arc<Message>,
        acceptance: &mut AckCollector<'_>,
    ) {
        for copy in copies {
            self.deliver_all(copy, None, once((Arc::clone(message), 0)), &mut |_| {
                Some(acceptance.ack_guard())
            });
        }
    }

    /// Puts numbered messages into one client's mailbox, for `group` or for a non-shared subscription. Returns false if
    /// the client is gone. A group's messages then stay in the iterator for another member.
    pub(crate) fn deliver_all(
        &self,
        copy: &LocalTarget,
        group: Option<&Arc<TopicFilter>>,
        messages: impl Iterator<Item = (Arc<Message>, u64)>,
        ack_guard: AckGuardSource<'_>,
    ) -> bool {
        let subscriber = &copy.subscriber;
        let delivery = |(message, number): (Arc<Message>, u64)| {
            let qos = copy.delivery_qos(&message)?;
            let delivery = Delivery {
                qos,
                retain: message.retain() && subscriber.options.retain_as_published,
                subscription_ids: if copy.ids.is_empty() { SmallVec::new() } else { copy.ids.clone() },
                dup: false,
                packet_id: None,
                group: group.filter(|_| qos != QoS::AtMostOnce).cloned(),
                message,
            };
            Some((delivery, number))
        };
        let mut deliveries = messages.filter_map(delivery);
        let pushed = if self.tracer.is_active() {
            self.push_traced(copy, &mut deliveries, ack_guard)
        } else {
            subscriber.mailbox.push(copy.allowed_by, &mut deliveries, ack_guard)
        };
        if pushed.queued > 0 {
            self.counters.queued.add(pushed.queued);
        }
        if let Some(last) = pushed.last_dropped {
            self.counters.dropped_queue_full.add(pushed.dropped);
            self.connector_drops.count_for_mailbox(&subscriber.client_id, pushed.dropped);
            self.monitor(&subscriber.mailbox).dropped(DropReason::QueueFull, pushed.dropped, &last);
        }
        if pushed.is_congested {
            self.congested.lock().push(Arc::clone(&subscriber.mailbox));
        }
        if pushed.is_overrun {
            self.count_slow(&subscriber.mailbox);
        }
        if pushed.has_overtaken_replay {
            self.count_overtaken(&subscriber.mailbox);
        }
        if pushed.is_gone && group.is_none() {
            self.counters.dropped_with_session.add(deliveries.count() as u64);
        }
        !pushed.is_gone
    }

    /// Pushes deliveries, and traces each one before the connection can send it.
    #[cold]
    #[inline(never)]
    fn push_traced(
        &self,
        copy: &LocalTarget,
        deliveries: &mut dyn Iterator<Item = NumberedDelivery>,
        ack_guard: AckGuardSource<'_>,
    ) -> PushOutcome {
        let mailbox = &copy.subscriber.mailbox;
        let trace = |(delivery, _): &NumberedDelivery| {
            self.monitor(mailbox).trace(Step::Queued, &delivery.message, None);
        };
        mailbox.push(copy.allowed_by, deliveries.inspect(trace), ack_guard)
    }

    /// Delivers messages to the picked local member of a group, or to the next ones if it is gone.
    pub(crate) fn deliver_all_to_member(
        &self,
        group: &Group,
        picked: usize,
        mut messages: impl Iterator<Item = (Arc<Message>, u64)>,
        ack_guard: AckGuardSource<'_>,
    ) {
        let Some(copy) = group.local.get(picked) else { return };
        if self.deliver_all(copy, Some(&group.label), messages.by_ref(), ack_guard) {
            return;
        }
        for (message, number) in messages {
            self.deliver_member(group, picked, &message, &mut || ack_guard(number));
        }
    }

    /// Delivers a message to one local member of a group. It starts with the picked one, and skips members that are
    /// gone or that get this QoS through their persistent queue.
    pub(crate) fn deliver_member(
        &self,
        group: &Group,
        picked: usize,
        message: &Arc<Message>,
        ack_guard: &mut dyn FnMut() -> Option<AckGuard>,
    ) {
        let (before, from) = group.local.split_at(picked.min(group.local.len()));
        let mut members = from.iter().chain(before).filter(|copy| copy.delivery_qos(message).is_some());
        let taken = members.any(|copy| {
            let message = once((Arc::clone(message), 0));
            self.deliver_all(copy, Some(&group.label), message, &mut |_| ack_guard())
        });
        if !taken && !self.park(group, message, ack_guard) {
            self.redispatch(message, &group.filter, ack_guard());
        }
    }

    /// Parks a message with a member that is being disconnected, until that member is gone. If it were redispatched
    /// sooner, it would be routed to the same member in a loop.
    fn park(
        &self,
        group: &Group,
        message: &Arc<Message>,
        ack_guard: &mut dyn FnMut() -> Option<AckGuard>,
    ) -> bool {
        let mut refused = group.local.iter().filter(|copy| copy.delivery_qos(message).is_some());
        message.qos() != QoS::AtMostOnce
            && refused.any(|copy| {
                let delivery = Delivery {
                    message: Arc::clone(message),
                    qos: message.qos(),
                    retain: false,
                    subscription_ids: SmallVec::new(),
                    dup: false,
                    packet_id: None,
                    group: Some(Arc::clone(&group.label)),
                };
                // A closing client waits for its own messages, so holding a guard for one of them would deadlock.
                let is_own = copy.subscriber.client_id == *message.publisher();
                copy.subscriber.mailbox.park(delivery, &mut || if is_own { None } else { ack_guard() })
            })
    }

    /// Redispatches a message for a group that has no local member left, or drops it if it is QoS 0. The guard is held
    /// until the message is accepted elsewhere.
    pub(crate) fn redispatch(
        &self,
        message: &Arc<Message>,
        group: &TopicFilter,
        ack_guard: Option<AckGuard>,
    ) {
        if message.qos() == QoS::AtMostOnce {
            self.trace(Step::Dropped, message, "no_member: the shared subscription has no member left here");
            return self.counters.dropped_no_member.add(1);
        }
        self.redispatch_queue.push(Redispatch {
            message: message.copy_for_redispatch(),
            group: group.clone(),
            ack_guard,
        });
    }

    /// Takes up to `max` deliveries for a client, in order. See [`Mailbox::take_due`] for `due`.
    pub(crate) fn take(
        &self,
        mailbox: &Mailbox,
        max: usize,
        due: impl FnOnce(&Waiting<'_>) -> usize,
        into: &mut Vec<Delivery>,
    ) {
        let before = into.len();
        let allowed_by = mailbox.take_due(max, due, into);
        if allowed_by < self.rules.version() {
            self.withhold(mailbox, before, into);
        }
    }

    /// Removes the deliveries that the client may no longer receive, because the policy changed while they were queued.
    fn withhold(&self, mailbox: &Mailbox, from: usize, taken: &mut Vec<Delivery>) {
        let rules = &*self.rules;
        let permissions = mailbox.permissions();
        let is_denied = |delivery: &mut Delivery| !permissions.may_receive(delivery.message.topic(), rules);
        let refused: Vec<Delivery> = taken.extract_if(from.., is_denied).collect();
        if refused.is_empty() {
            return;
        }
        for Delivery { message, group, .. } in &refused {
            group.iter().for_each(|group| self.redispatch(message, group, None));
        }
        // Wake the connection, which would otherwise take the short batch to mean that the mailbox is empty.
        mailbox.notifier().notify();
    }

    /// Makes a client that holds memory subject to [`kick_slow`](Self::kick_slow), although its queue is within its limits.
    pub(crate) fn watch_if_holding_memory(&self, mailbox: Arc<Mailbox>) {
        if mailbox.mark_if_holding_memory() {
            self.congested.lock().push(mailbox);
        }
    }

    /// Disconnects clients whose queue is over its limits and that have taken nothing for too long. `lost_time` returns
    /// how much of the time since an instant does not count against a client.
    pub(crate) fn kick_slow(&self, now: Instant, lost_time: impl Fn(Instant) -> Duration) {
        self.congested.lock().retain(|mailbox| {
            if mailbox.permissions().service().is_some_and(ServiceClient::excuses_backlog) {
                mailbox.restart_timer();
            }
            let Some(since) = mailbox.idle_since() else { return false };
            let idle = now.saturating_duration_since(since);
            let timeout = mailbox.stall_timeout(self.stall_timeout);
            let too_long = idle >= timeout && idle >= timeout + lost_time(since);
            if too_long && mailbox.kick(ReasonCode::QuotaExceeded) {
                self.count_slow(mailbox);
            }
            !too_long
        });
    }

    #[cold]
    fn count_overtaken(&self, mailbox: &Mailbox) {
        self.counters.replays_overtaken.add(1);
        tracing::info!(
            client = AclDenial::truncate(mailbox.client_id()),
            "live messages have filled a mailbox, and overtake the retained messages of a new subscription"
        );
    }

    #[cold]
    fn count_slow(&self, mailbox: &Mailbox) {
        self.counters.kicked_slow.add(1);
        self.counters.limited_queues.add(u64::from(mailbox.has_role_limit()));
    }
}
