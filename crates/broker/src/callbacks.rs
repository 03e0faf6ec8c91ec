//! The callbacks through which the cluster reaches this node's clients, mainly to deliver forwarded messages.
//!
//! Forwarded messages are never routed again. Start at [`ClusterCallbacks`].

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::time::{Duration, Instant};
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::forward::{GroupTarget, Inbound, Origin, Receiver, Record, Target, Times};
use zwerm_cluster::{BrokerCallbacks, Connections};
use zwerm_sabotage::inject_bug;
use zwerm_wire::{QoS, ReasonCode, TopicFilter};

use crate::client::Clients;
use crate::delivery::{
    AckCollector, DropReason, LocalBatch, LocalSessions, Picker, Receivers, Redispatch, Resolver, Targets,
};
use crate::message::Message;
use crate::trace::Step;

/// The allowance for clock skew between nodes and normal forwarding latency.
const CLOCK_TOLERANCE: Duration = Duration::from_millis(100);

/// The broker's implementation of the cluster's callbacks.
#[derive(Debug)]
pub(crate) struct ClusterCallbacks {
    pub(crate) local: Arc<LocalSessions>,
    pub(crate) clients: Arc<Clients>,
}

impl Connections for ClusterCallbacks {
    fn kick(&self, client_id: &str, epoch: u64) {
        inject_bug!(OneOwner, return);
        if self.clients.kick(client_id, epoch, self.local.has_lease()) {
            self.local.counters.kicked_taken_over.add(1);
        }
    }

    fn fence(&self, client_id: &str, epoch: u64) {
        inject_bug!(FenceSlowTakeover | OneOwner, return);
        self.clients.fence(client_id, epoch);
    }

    fn wait_closed(&self, client_id: &str, epoch: u64) -> BoxFuture<'static, ()> {
        // The sender signals by being dropped.
        OptionFuture::from(self.clients.wait_closed(client_id, epoch)).map(drop).boxed()
    }
}

impl BrokerCallbacks for ClusterCallbacks {
    fn fenced(&self) {
        self.clients.kick_all(ReasonCode::UseAnotherServer);
        // Closing takes a while. Stop matching now, so that messages go to other members instead of being parked on a
        // node that may fail.
        self.local.subscriptions.fence();
    }
}

impl Inbound for ClusterCallbacks {
    fn receiver(&self) -> Box<dyn Receiver> {
        let local = Arc::clone(&self.local);
        let resolver = local.resolver(None);
        let picker = local.picker();
        Box::new(LaneReceiver::new(local, resolver, picker))
    }

    fn has_arrived(&self, origin: Origin, group: &TopicFilter) -> bool {
        self.local.check_and_mark_delivered(origin, group)
    }

    fn redispatch(&self, record: Record) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let groups = record.target.groups.clone();
            let message = Arc::new(Message::from_forwarded(record, Instant::now()));
            for GroupTarget { filter: group, .. } in groups {
                let message = Arc::clone(&message);
                self.local
                    .redispatch_queue
                    .push_when_ready(Redispatch { message, group, ack_guard: None })
                    .await;
            }
        })
    }
}

/// Delivers the messages that arrive on one lane.
struct LaneReceiver {
    local: Arc<LocalSessions>,
    resolver: Resolver,
    picker: Picker,
    /// Batched messages that need no acknowledgment and are not in the mailboxes yet.
    batch: Option<Box<LocalBatch>>,
    /// The time of the last batch for which the lease was valid.
    leased_at: Option<Instant>,
}

impl LaneReceiver {
    fn new(local: Arc<LocalSessions>, resolver: Resolver, picker: Picker) -> Self {
        Self { local, resolver, picker, batch: None, leased_at: None }
    }

    /// Returns the local subscribers of a message in the batch that arrived at `now`.
    ///
    /// Without a lease, this node's rules may deny what the cluster already allows (P11). The message is then queued for
    /// all subscribers, and authorized when they take it, which needs a lease.
    fn resolve(&mut self, message: &Message, now: Instant) -> Arc<Targets> {
        let local = &self.local;
        if local.rules.version() > 0 && self.leased_at != Some(now) {
            self.leased_at = local.has_lease().then_some(now);
            self.resolver.defer_rules(self.leased_at.is_none());
        }
        self.resolver.resolve(message, &local.subscriptions)
    }

    /// Adds a message for non-shared subscribers to the batch.
    fn add_to_batch(&mut self, targets: &Arc<Targets>, message: Arc<Message>) {
        let receivers = Receivers { plain: true, ..Receivers::default() };
        if !receivers.any_in(targets) {
            return;
        }
        if self.batch.as_ref().is_some_and(|batch| !batch.accepts(targets)) {
            self.flush();
        }
        self.batch.get_or_insert_with(LocalBatch::spare).add(targets, message, 0, receivers);
    }
}

impl Receiver for LaneReceiver {
    fn deliver(
        &mut self,
        mut record: Record,
        Times { now, received_at }: Times,
        notifier: &Notifier,
    ) -> Option<AckWaiter> {
        let local = &self.local;
        local.counters.forwarded_in.add(1);
        let Target { plain, groups } = std::mem::take(&mut record.target);
        let message = Arc::new(Message::from_forwarded(record, now));
        local.trace(Step::Arrived, &message, "from another node");
        if message.has_expired(|| now) {
            local.trace(Step::Dropped, &message, DropReason::Expired.description());
            local.counters.dropped_expired.add(1);
            if plain {
                // Another leader's copy does not age while it is on a stalled link, so it must become a duplicate.
                local.unless_duplicate(&message, None, || ());
            }
            return None;
        }
        let targets = self.resolve(&message, now);
        // Detect a message that was delayed in a stalled lane. Clocks may be wrong, so this applies only to messages
        // that may be lost.
        let may_be_lost = message.qos() == QoS::AtMostOnce && message.origin().is_none();
        let late = received_at.filter(|received_at| may_be_lost && now > *received_at + CLOCK_TOLERANCE);
        if may_be_lost && late.is_none() && groups.is_empty() {
            self.add_to_batch(&targets, message);
            return None;
        }
        self.flush();
        let local = &self.local;
        let mut acks = AckCollector::new(notifier);
        if plain {
            // Skip clients that attached after it was published. They may have received it, and later ones, on another
            // node (P9).
            let eligible = targets.local.iter().filter(|copy| {
                late.is_none_or(|received_at| {
                    copy.subscriber.mailbox.attached_at() <= received_at + CLOCK_TOLERANCE
                })
            });
            local.unless_duplicate(&message, None, || local.deliver(eligible, &message, &mut acks));
        }
        for GroupTarget { filter, member } in &groups {
            let picker = &mut self.picker;
            // Deduplicate even if no member is left, so that it is redispatched only once.
            local.unless_duplicate(&message, Some(filter), || {
                let group = targets.groups.iter().find(|group| group.filter == *filter);
                match group.and_then(|group| Some((group, picker.pick_local(group, &message, *member)?))) {
                    Some((group, index)) => {
                        local.deliver_member(group, index, &message, &mut || Some(acks.ack_guard()));
                    }
                    // The last member left while the message was in flight.
                    None => local.redispatch(&message, filter, Some(acks.ack_guard())),
                }
            });
        }
        // QoS 0 is not acknowledged, so there is nothing to wait for.
        acks.into_waiter().filter(|_| message.qos() != QoS::AtMostOnce)
    }

    fn flush(&mut self) {
        if let Some(batch) = self.batch.take() {
            batch.flush(&self.local, &mut |_| None);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zwerm_wire::{SubscribeOptions, TopicName};

    use super::*;
    use crate::config::Config;
    use crate::delivery::{Mailbox, SessionKey, Subscriber};

    fn record(shard: u32, sequence: u64) -> Record {
        Record {
            target: Target { plain: true, groups: Vec::new() },
            publisher: "gone".into(),
            topic: TopicName::new("will/gone").unwrap(),
            qos: QoS::AtLeastOnce,
            retain: false,
            origin: Some(Origin { shard, sequence }),
            version: 0,
            follows_queued: false,
            expires_in_ms: None,
            properties: None,
            payload: Bytes::from_static(b"offline"),
        }
    }

    /// Returns the timestamps of a message that arrived without delay.
    fn times_at(now: Instant) -> Times {
        Times { now, received_at: Some(now) }
    }

    /// Creates a node without clients.
    fn callbacks() -> ClusterCallbacks {
        let local = LocalSessions::new(&Config::default(), Arc::default());
        ClusterCallbacks { local: Arc::new(local), clients: Arc::default() }
    }

    /// Creates a client with this subscription, and returns its mailbox.
    fn subscribe(local: &LocalSessions, key: SessionKey, filter: &'static str) -> Arc<Mailbox> {
        let mailbox = Arc::new(Mailbox::new(Config::default().queue, Notifier::new()));
        let subscriber = Subscriber {
            key,
            client_id: "watcher".into(),
            mailbox: Arc::clone(&mailbox),
            options: SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() },
            subscription_id: None,
            durable: false,
            path: crate::delivery::DeliveryPath::default(),
            covered: 0.into(),
            saturated_samples: 0.into(),
        };
        local.subscriptions.add(&TopicFilter::new(filter).unwrap(), Arc::new(subscriber));
        mailbox
    }

    #[test]
    fn qos_0_messages_are_batched_and_stay_in_order() {
        let callbacks = callbacks();
        let mailboxes = [(1, "a"), (2, "+")].map(|(key, filter)| subscribe(&callbacks.local, key, filter));
        let mut receiver = callbacks.receiver();
        let notifier = Notifier::new();
        let now = Instant::now();
        let mut deliver = |topic: &'static str, qos, text: &'static str| {
            let topic = TopicName::new(topic).unwrap();
            let payload = Bytes::from_static(text.as_bytes());
            let record = Record { topic, qos, origin: None, payload, ..record(0, 0) };
            assert!(receiver.deliver(record, times_at(now), &notifier).is_none());
        };
        let texts = |mailbox: &Mailbox| {
            let mut taken = Vec::new();
            mailbox.take(usize::MAX, &mut taken);
            taken.iter().map(|delivery| delivery.message.payload().clone()).collect::<Vec<_>>()
        };
        deliver("a", QoS::AtMostOnce, "1");
        deliver("a", QoS::AtMostOnce, "2");
        assert!(texts(&mailboxes[0]).is_empty(), "the batch is not flushed yet");
        deliver("b", QoS::AtMostOnce, "3");
        deliver("a", QoS::AtLeastOnce, "4");
        assert_eq!(texts(&mailboxes[0]), ["1", "2", "4"]);
        deliver("a", QoS::AtMostOnce, "5");
        receiver.flush();
        assert_eq!(texts(&mailboxes[0]), ["5"]);
        assert_eq!(texts(&mailboxes[1]), ["1", "2", "3", "4", "5"]);
    }

    #[test]
    fn stalled_lane_does_not_deliver_to_clients_that_attached_later() {
        let callbacks = callbacks();
        let mailbox = subscribe(&callbacks.local, 1, "a");
        let mut receiver = callbacks.receiver();
        let notifier = Notifier::new();
        let second = Duration::from_secs(1);
        let mut deliver = |times, qos, text: &'static str| {
            let topic = TopicName::new("a").unwrap();
            let payload = Bytes::from_static(text.as_bytes());
            let record = Record { topic, qos, origin: None, payload, ..record(0, 0) };
            assert!(receiver.deliver(record, times, &notifier).is_none());
        };
        let attached_at = mailbox.attached_at();
        let now = mailbox.attached_at() + 9 * second;
        deliver(Times { now, received_at: Some(attached_at + second) }, QoS::AtMostOnce, "late");
        let before = attached_at.checked_sub(second);
        assert!(before.is_some());
        deliver(Times { now, received_at: before }, QoS::AtMostOnce, "from before");
        deliver(Times { now, received_at: before }, QoS::AtLeastOnce, "awaited");
        deliver(Times { now, received_at: None }, QoS::AtMostOnce, "of a node that does not say");
        receiver.flush();
        let mut taken = Vec::new();
        mailbox.take(usize::MAX, &mut taken);
        let texts: Vec<_> = taken.iter().map(|delivery| delivery.message.payload().clone()).collect();
        assert_eq!(texts, ["late", "awaited", "of a node that does not say"]);
    }

    #[test]
    fn will_published_by_two_leaders_is_delivered_once() {
        let callbacks = callbacks();
        let mailbox = subscribe(&callbacks.local, 1, "will/#");
        let mut old = callbacks.receiver();
        let mut new = callbacks.receiver();
        let notifier = Notifier::new();
        for sequence in [4, 5] {
            assert!(old.deliver(record(0, sequence), times_at(Instant::now()), &notifier).is_none());
        }
        // The new leader restarts at the first unconfirmed message. Another shard has its own sequence.
        for (shard, sequence) in [(0, 5), (0, 6), (1, 5)] {
            assert!(new.deliver(record(shard, sequence), times_at(Instant::now()), &notifier).is_none());
        }
        let mut taken = Vec::new();
        mailbox.take(usize::MAX, &mut taken);
        let origins: Vec<_> = taken.iter().filter_map(|delivery| delivery.message.origin()).collect();
        let origin = |shard, sequence| Origin { shard, sequence };
        assert_eq!(origins, [origin(0, 4), origin(0, 5), origin(0, 6), origin(1, 5)]);
    }

    #[test]
    fn late_copy_of_an_expired_will_is_a_duplicate() {
        let callbacks = callbacks();
        let mailbox = subscribe(&callbacks.local, 1, "will/#");
        for (sequence, expires_in_ms) in [(4, 0), (4, 60_000), (5, 60_000)] {
            let record = Record { expires_in_ms: Some(expires_in_ms), ..record(0, sequence) };
            callbacks.receiver().deliver(record, times_at(Instant::now()), &Notifier::new());
        }
        let mut taken = Vec::new();
        mailbox.take(usize::MAX, &mut taken);
        assert!(taken.iter().map(|delivery| delivery.message.origin().unwrap().sequence).eq([5]));
    }

    #[test]
    fn concurrent_leaders_preserve_outbox_order() {
        const MESSAGES: u64 = 20_000;
        let callbacks = callbacks();
        let mailbox = subscribe(&callbacks.local, 1, "will/#");
        let mut taken = Vec::new();
        std::thread::scope(|scope| {
            for _leader in 0..2 {
                let mut receiver = callbacks.receiver();
                scope.spawn(move || {
                    for sequence in 1..=MESSAGES {
                        receiver.deliver(record(0, sequence), times_at(Instant::now()), &Notifier::new());
                    }
                });
            }
            while taken.len() < usize::try_from(MESSAGES).unwrap() {
                mailbox.take(usize::MAX, &mut taken);
            }
        });
        let sequences = taken.iter().filter_map(|delivery| Some(delivery.message.origin()?.sequence));
        assert!(sequences.eq(1..=MESSAGES));
    }

    #[test]
    fn message_without_a_member_is_redispatched_once_and_may_return() {
        let callbacks = callbacks();
        let group = TopicFilter::new("$share/g/will/#").unwrap();
        let target = Target { plain: false, groups: vec![group.clone().into()] };
        let mut old = callbacks.receiver();
        let mut new = callbacks.receiver();
        let notifier = Notifier::new();
        let first = old.deliver(
            Record { target: target.clone(), ..record(0, 4) },
            times_at(Instant::now()),
            &notifier,
        );
        let again = new.deliver(
            Record { target: target.clone(), ..record(0, 4) },
            times_at(Instant::now()),
            &notifier,
        );
        assert!(again.is_none());
        let left = callbacks.local.redispatch_queue.take().unwrap();
        assert_eq!(
            left.message.origin(),
            None,
            "a local member must not drop the redispatched copy as a duplicate"
        );
        assert!(
            first.as_ref().is_some_and(|first| !first.is_complete()),
            "the sender waits until the message is accepted elsewhere"
        );
        drop(left);
        assert!(first.is_some_and(|first| first.is_complete() && !first.has_failed()));
        assert!(callbacks.local.redispatch_queue.take().is_none());
        assert!(callbacks.has_arrived(Origin { shard: 0, sequence: 4 }, &group));
        assert!(
            !callbacks.has_arrived(Origin { shard: 0, sequence: 5 }, &group),
            "the message never arrived"
        );
        assert!(
            new.deliver(Record { target, ..record(0, 5) }, times_at(Instant::now()), &notifier).is_none()
        );
        assert!(
            callbacks.local.redispatch_queue.take().is_none(),
            "a message reported as not delivered is dropped when it arrives"
        );
    }
}
