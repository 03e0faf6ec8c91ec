//! Batched local delivery. A publisher's messages with the same targets are delivered together, so each mailbox is
//! locked once and each connection is woken once.
//!
//! A batch lasts for at most one turn of the publisher. If a slow client needs a guard to delay an acknowledgment, it
//! is requested by message number. Start at [`LocalBatch::add`].

use std::cell::Cell;
use std::sync::Arc;

use super::local::LocalSessions;
use super::mailbox::AckGuardSource;
use super::targets::{Receivers, Targets};
use crate::message::Message;

thread_local! {
    /// An empty batch whose allocations are reused, so that a connection needs none between its turns.
    static SPARE: Cell<Option<Box<LocalBatch>>> = const { Cell::new(None) };
}

/// The largest capacity, in messages, that is kept for reuse.
const MAX_SPARE_CAPACITY: usize = 1_024;

/// Messages with the same targets, in order.
#[derive(Debug, Default)]
pub(crate) struct LocalBatch {
    /// `None` while the batch is empty.
    targets: Option<Arc<Targets>>,
    messages: Vec<BatchedMessage>,
    picked: Vec<MemberPick>,
}

/// One message and where it still has to go.
#[derive(Debug)]
pub(crate) struct BatchedMessage {
    /// `None` once it has been moved to its last receiver. The batch must keep no reference, so that a sole owner can
    /// write it without a cached frame ([`Message::sole`]).
    message: Option<Arc<Message>>,
    number: u64,
    /// Whether it goes to the non-shared subscribers.
    is_plain: bool,
    /// The number of receivers that have yet to be offered it.
    remaining: usize,
}

impl BatchedMessage {
    /// Returns the message and its number for the next receiver.
    fn offer(&mut self) -> Option<(Arc<Message>, u64)> {
        self.remaining = self.remaining.saturating_sub(1);
        let message = if self.remaining == 0 { self.message.take() } else { self.message.clone() };
        Some((message?, self.number))
    }
}

/// A message assigned to a member of a shared subscription. Sorting groups these by member, in message order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct MemberPick {
    group: usize,
    member: usize,
    message: usize,
}

impl LocalBatch {
    /// Returns an empty batch, reusing this thread's spare one if possible.
    pub(crate) fn spare() -> Box<Self> {
        SPARE.take().unwrap_or_default()
    }

    /// Returns whether a message for these targets can be added. A batch is delivered one subscription at a time, so if
    /// a client gets several copies, batching would reorder its messages (section 4.6).
    pub(crate) fn accepts(&self, targets: &Arc<Targets>) -> bool {
        self.targets.as_ref().is_none_or(|current| Arc::ptr_eq(current, targets) && !current.has_duplicates)
    }

    /// Adds a message for [some](Receivers::any_in) of the targets. `number` identifies it when a guard is
    /// requested.
    #[inline(always)]
    pub(crate) fn add(
        &mut self,
        targets: &Arc<Targets>,
        message: Arc<Message>,
        number: u64,
        Receivers { plain: is_plain, members }: Receivers,
    ) {
        self.targets.get_or_insert_with(|| Arc::clone(targets));
        let plain = if is_plain { targets.local.len() } else { 0 };
        let remaining = plain + members.len();
        let at = self.messages.len();
        for &(group, member) in members.iter() {
            self.picked.push(MemberPick { group, member, message: at });
        }
        self.messages.push(BatchedMessage { message: Some(message), number, is_plain, remaining });
    }

    /// Delivers the batch to the mailboxes. `ack_guard` is called for messages that must wait for a slow client.
    pub(crate) fn flush(mut self: Box<Self>, local: &LocalSessions, ack_guard: AckGuardSource<'_>) {
        if let Some(targets) = self.targets.take() {
            self.deliver_to(&targets, local, ack_guard);
        }
        self.messages.clear();
        self.picked.clear();
        if self.messages.capacity().max(self.picked.capacity()) <= MAX_SPARE_CAPACITY {
            SPARE.set(Some(self));
        }
    }

    fn deliver_to(&mut self, targets: &Targets, local: &LocalSessions, ack_guard: AckGuardSource<'_>) {
        let Self { messages, picked, .. } = self;
        for copy in &targets.local {
            let plain = messages.iter_mut().filter(|batched| batched.is_plain);
            local.deliver_all(copy, None, plain.filter_map(BatchedMessage::offer), ack_guard);
        }
        picked.sort_unstable();
        for picked in picked.chunk_by(|one, next| (one.group, one.member) == (next.group, next.member)) {
            let Some(&MemberPick { group, member, .. }) = picked.first() else { continue };
            let Some(group) = targets.groups.get(group) else { continue };
            let offer = |picked: &MemberPick| messages.get_mut(picked.message)?.offer();
            local.deliver_all_to_member(group, member, picked.iter().filter_map(offer), ack_guard);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zwerm_cluster::ack::{AckWaiter, Notifier};
    use zwerm_wire::{QoS, ReasonCode, SubscribeOptions, TopicFilter, TopicName};

    use super::*;
    use crate::config::{Config, QueueLimits};
    use crate::delivery::mailbox::{Delivery, Mailbox};
    use crate::delivery::subscriptions::Subscriber;

    fn message(text: &'static str) -> Arc<Message> {
        let topic = TopicName::new("t").unwrap();
        let payload = Bytes::from_static(text.as_bytes());
        Arc::new(Message::plain("publisher".into(), topic, QoS::AtLeastOnce, false, payload))
    }

    /// Creates one client per filter, each with a queue limit of `bound` messages, and resolves the topic `t`.
    fn subscribed(filters: &[&str], bound: usize) -> (LocalSessions, Vec<Arc<Mailbox>>, Arc<Targets>) {
        let local = LocalSessions::new(&Config::default(), Arc::default());
        let limits = QueueLimits { messages: bound, ..QueueLimits::default() };
        let subscribe = |(key, filter): (u64, &&str)| {
            let mailbox = Arc::new(Mailbox::new(limits, Notifier::new()));
            let subscriber = Subscriber {
                key,
                client_id: format!("client {key}").into(),
                mailbox: Arc::clone(&mailbox),
                options: SubscribeOptions { qos: QoS::AtLeastOnce, ..SubscribeOptions::default() },
                subscription_id: None,
                durable: false,
                path: crate::delivery::DeliveryPath::default(),
                covered: 0.into(),
                saturated_samples: 0.into(),
            };
            local.subscriptions.add(&TopicFilter::new(*filter).unwrap(), Arc::new(subscriber));
            mailbox
        };
        let mailboxes = (1..).zip(filters).map(subscribe).collect();
        let message =
            Message::plain("p".into(), TopicName::new("t").unwrap(), QoS::AtMostOnce, false, "".into());
        let targets = local.resolver(None).resolve(&message, &local.subscriptions);
        (local, mailboxes, targets)
    }

    fn taken(mailbox: &Mailbox) -> Vec<Delivery> {
        let mut taken = Vec::new();
        mailbox.take(usize::MAX, &mut taken);
        taken
    }

    fn texts(deliveries: &[Delivery]) -> Vec<&str> {
        deliveries.iter().map(|delivery| std::str::from_utf8(delivery.message.payload()).unwrap()).collect()
    }

    /// Selects the non-shared subscribers and a member of the first group.
    fn receivers(plain: bool, member: Option<usize>) -> Receivers {
        Receivers { plain, members: member.map(|member| (0, member)).into_iter().collect() }
    }

    #[test]
    fn delivers_in_order_and_moves_the_message_to_the_last_receiver() {
        let (local, mailboxes, targets) = subscribed(&["t", "+", "$share/g/t", "$share/g/t"], 10);
        let mut bundle = LocalBatch::spare();
        for (number, text, to) in [
            (0, "a", receivers(true, Some(0))),
            (1, "b", receivers(true, Some(1))),
            (2, "c", receivers(false, Some(0))),
            (3, "d", receivers(true, None)),
        ] {
            assert!(bundle.accepts(&targets));
            bundle.add(&targets, message(text), number, to);
        }
        assert!(!bundle.accepts(&Arc::default()));
        bundle.flush(&local, &mut |_| None);

        let [one, other, first, second] = &mailboxes[..] else { panic!("expected four clients") };
        let one = taken(one);
        let other = taken(other);
        assert_eq!((texts(&one), texts(&other)), (vec!["a", "b", "d"], vec!["a", "b", "d"]));
        let mut members = [taken(first), taken(second)];
        members.sort_by_key(Vec::len);
        assert_eq!(members.each_ref().map(|taken| texts(taken)), [vec!["b"], vec!["a", "c"]]);
        drop(one);
        assert_eq!(
            other.iter().map(|delivery| Arc::strong_count(&delivery.message)).collect::<Vec<_>>(),
            [2, 2, 1]
        );
    }

    #[test]
    fn messages_for_a_closed_member_go_to_the_next() {
        let (local, mailboxes, targets) = subscribed(&["$share/g/t", "$share/g/t"], 10);
        let mut bundle = LocalBatch::spare();
        for (number, text) in [(0, "a"), (1, "b")] {
            bundle.add(&targets, message(text), number, receivers(false, Some(0)));
        }
        let picked = Arc::clone(&targets.groups[0].local[0].subscriber.mailbox);
        picked.close();
        bundle.flush(&local, &mut |_| None);
        let other = mailboxes.iter().find(|mailbox| !Arc::ptr_eq(mailbox, &picked)).unwrap();
        assert_eq!(texts(&taken(other)), ["a", "b"]);
    }

    /// If they were redispatched while the member is still subscribed, they would return to it forever.
    #[test]
    fn messages_are_parked_until_the_only_member_has_closed() {
        let (local, mailboxes, targets) = subscribed(&["$share/g/t"], 10);
        mailboxes[0].kick(ReasonCode::SessionTakenOver);
        let mut bundle = LocalBatch::spare();
        for (number, text) in [(0, "a"), (1, "b")] {
            bundle.add(&targets, message(text), number, receivers(false, Some(0)));
        }
        bundle.flush(&local, &mut |_| None);
        assert!(local.redispatch_queue.take().is_none(), "nothing is redispatched");
        assert!(taken(&mailboxes[0]).is_empty(), "a closing client receives no more messages");
        let left: Vec<_> = mailboxes[0].close().shared.into_iter().map(|(delivery, _)| delivery).collect();
        assert_eq!(texts(&left), ["a", "b"]);
    }

    #[test]
    fn slow_client_delays_the_acknowledgment_by_message_number() {
        let (local, mailboxes, targets) = subscribed(&["t"], 2);
        let mut bundle = LocalBatch::spare();
        for (number, text) in [(5, "a"), (6, "b"), (7, "c"), (8, "d")] {
            bundle.add(&targets, message(text), number, receivers(true, None));
        }
        let ack_waiter = AckWaiter::new(Notifier::new());
        let mut requested = Vec::new();
        bundle.flush(&local, &mut |number| {
            requested.push(number);
            Some(ack_waiter.guard())
        });
        assert_eq!(requested, [7]);
        assert!(!ack_waiter.is_complete());
        assert_eq!(texts(&taken(&mailboxes[0])), ["a", "b", "c", "d"]);
        assert!(ack_waiter.is_complete());
    }
}
