//! The part of a mailbox that queues retained replays ahead of live messages.
//!
//! `replay_order` decides which messages wait. Start at [`Mailbox::begin_replay`].

use parking_lot::MutexGuard;
use tokio::sync::oneshot;
use zwerm_wire::{QoS, TopicFilter};

use super::{Backlog as _, Delivery, Mailbox, PushOutcome, Queue, QueueSize, ReplayId};

impl Mailbox {
    /// Starts a retained replay. Call it before live messages of the subscription can arrive.
    pub(crate) fn begin_replay(&self, filter: TopicFilter) -> ReplayId {
        self.queue.lock().replays.get_or_insert_default().begin(filter)
    }

    /// Makes a replay that has something to send precede the live messages of all topics.
    pub(crate) fn prioritize_replay(&self, id: ReplayId) {
        if let Some(replays) = &mut self.queue.lock().replays {
            replays.hold_all(id);
        }
    }

    /// Waits for capacity and queues a replayed retained message, unless a newer one for its topic was delivered live.
    /// Returns false if the client is gone.
    pub(crate) async fn replay(&self, id: ReplayId, delivery: Delivery) -> bool {
        loop {
            let changed = {
                let mut queue = self.queue.lock();
                if queue.closed {
                    return false;
                }
                let Some(replays) = &mut queue.replays else { return true };
                // Replays get half of the limits, so that releasing all held messages does not look like an overrun. Other
                // messages do not count, because they may keep the mailbox full.
                if !self.exceeds_limits(replays.replayed.doubled()) {
                    self.append_replayed(queue, id, delivery);
                    return true;
                }
                let (sender, changed) = oneshot::channel();
                replays.blocked.retain(|blocked| !blocked.is_closed());
                replays.blocked.push(sender);
                changed
            };
            let _ = changed.await;
        }
    }

    /// Like [`replay`](Self::replay), but regardless of the limits, for a message that was read before the SUBACK.
    pub(crate) fn replay_now(&self, id: ReplayId, delivery: Delivery) {
        let queue = self.queue.lock();
        if !queue.closed {
            self.append_replayed(queue, id, delivery);
        }
    }

    fn append_replayed(&self, mut queue: MutexGuard<'_, Queue>, id: ReplayId, stored: Delivery) {
        let queued = queue.items.len();
        let Some(replays) = &mut queue.replays else { return };
        let Some(delivery) = replays.place(id, stored) else { return };
        replays.unsent = queued + 1;
        replays.replayed.messages += 1;
        replays.replayed.bytes += delivery.message.size();
        queue.allowed_by = 0;
        queue.append(delivery);
        let wake = queued == 0 || self.must_resume(&queue);
        drop(queue);
        if wake {
            self.notifier.notify();
        }
    }

    /// Returns whether a replayed retained message, or a newer one for its topic, has arrived live.
    pub(crate) fn is_outdated(&self, id: ReplayId, delivery: &Delivery) -> bool {
        self.queue.lock().replays.as_ref().is_some_and(|replays| replays.is_outdated(id, &delivery.message))
    }

    /// Returns a receiver that resolves when a replay in progress is [cancelled](Self::cancel_replays) or the mailbox is closed.
    pub(crate) fn watch_replay(&self, filter: TopicFilter) -> oneshot::Receiver<()> {
        let (sender, cancelled) = oneshot::channel();
        let mut queue = self.queue.lock();
        let is_open = !queue.closed;
        if let Some(replays) = queue.replays.as_mut().filter(|_| is_open) {
            replays.reads.retain(|(_, read)| !read.is_closed());
            replays.reads.push((filter, sender));
        }
        cancelled
    }

    /// Cancels the replays for these filters, even if the client subscribes to them again before the replays notice.
    pub(crate) fn cancel_replays(&self, filters: &[TopicFilter]) {
        if let Some(replays) = &mut self.queue.lock().replays {
            replays.reads.retain(|(filter, _)| !filters.contains(filter));
        }
    }

    /// Ends a retained replay.
    pub(crate) fn end_replay(&self, id: ReplayId) {
        let mut queue = self.queue.lock();
        let Some(replays) = &mut queue.replays else { return };
        replays.end(id);
        if self.release_held(&mut queue, 0) {
            drop(queue);
            self.notifier.notify();
        }
    }

    /// Holds or drops a live message because of the replays, or returns it if it may be queued now.
    #[cold]
    #[inline(never)]
    pub(super) fn hold(
        &self,
        queue: &mut Queue,
        delivery: Delivery,
        pushed: &mut PushOutcome,
    ) -> Option<Delivery> {
        let is_full = self.is_over_limits(queue);
        let Some(replays) = &mut queue.replays else { return Some(delivery) };
        let is_qos0 = delivery.qos == QoS::AtMostOnce;
        if replays.must_hold(&delivery) {
            if is_qos0 && !self.evict_qos0(&mut **replays, pushed) {
                pushed.last_dropped = Some(delivery.message);
                return None;
            }
            if !self.exceeds_limits(replays.size()) {
                replays.hold(delivery);
                pushed.queued += 1;
                return None;
            }
            replays.is_overtaken = true;
            pushed.has_overtaken_replay = replays.is_replaying();
        } else if is_qos0 && is_full && replays.unsent > 0 {
            pushed.dropped += 1;
            pushed.last_dropped = Some(delivery.message);
            return None;
        }
        // A shared subscription's copy does not replace the retained message of another subscription.
        if delivery.group.is_none() {
            replays.note_delivered(&delivery.message);
        }
        self.release_held(queue, 0);
        Some(delivery)
    }

    /// Queues the held messages that no longer have to wait, after the client has `taken` some. Returns whether there were any.
    #[cold]
    pub(super) fn release_held(&self, queue: &mut Queue, taken: usize) -> bool {
        let Some(mut replays) = queue.replays.take() else { return false };
        let before = queue.items.len();
        replays.unsent = replays.unsent.saturating_sub(taken).min(before);
        let before_replayed = replays.replayed;
        replays.replayed = QueueSize {
            messages: before_replayed.messages.min(replays.unsent),
            bytes: if replays.unsent == 0 { 0 } else { before_replayed.bytes.min(queue.bytes) },
        };
        if replays.replayed != before_replayed {
            replays.blocked.clear();
        }
        while (replays.is_overtaken || !self.is_over_limits(queue))
            && let Some(held) = replays.release_next()
        {
            queue.allowed_by = 0;
            queue.append(held);
        }
        // A mailbox that is still full must hold nothing more, or each SUBSCRIBE would add to it without backpressure.
        let is_needed = replays.is_replaying()
            || replays.size().messages > 0
            || (replays.is_overtaken && self.is_over_limits(queue));
        queue.replays = is_needed.then_some(replays);
        queue.items.len() > before
    }
}

#[cfg(test)]
mod tests {
    use std::iter;
    use std::sync::Arc;

    use bytes::Bytes;
    use zwerm_wire::TopicName;

    use super::super::tests::{delivery, mailbox, texts};
    use super::*;
    use crate::message::Message;

    fn begin(mailbox: &Mailbox, filter: &str) -> ReplayId {
        mailbox.begin_replay(TopicFilter::new(filter).unwrap())
    }

    fn live(mailbox: &Mailbox, delivery: Delivery) -> PushOutcome {
        mailbox.push(0, iter::once((delivery, 0)), &mut |_| None)
    }

    fn versioned(text: &'static str, version: u64) -> Delivery {
        let plain = delivery(QoS::AtMostOnce, text, true);
        Delivery { message: plain.message.with_version(version, false), ..plain }
    }

    /// Takes until the mailbox is empty.
    fn all_texts(mailbox: &Mailbox) -> Vec<Bytes> {
        iter::repeat_with(|| texts(mailbox)).take_while(|batch| !batch.is_empty()).flatten().collect()
    }

    #[test]
    fn live_messages_follow_the_replay_and_evict_none_of_it() {
        let (mailbox, _) = mailbox(2);
        let replay = begin(&mailbox, "t");
        live(&mailbox, delivery(QoS::AtMostOnce, "live 1", false));
        assert!(texts(&mailbox).is_empty());
        ["a", "b", "c"].into_iter().for_each(|text| mailbox.replay_now(replay, versioned(text, 1)));
        mailbox.end_replay(replay);
        let dropped =
            ["live 2", "live 3"].map(|text| live(&mailbox, delivery(QoS::AtMostOnce, text, false)).dropped);
        assert_eq!((dropped, mailbox.backlog().0), ([0, 1], 5));
        assert_eq!(all_texts(&mailbox), ["a", "b", "c", "live 2", "live 3"]);
        assert!(mailbox.queue.lock().replays.is_none());
    }

    #[test]
    fn other_topics_wait_only_for_a_replay_that_has_something_to_send() {
        let (mailbox, _) = mailbox(10);
        let replay = begin(&mailbox, "other");
        live(&mailbox, delivery(QoS::AtLeastOnce, "1", false));
        mailbox.prioritize_replay(replay);
        live(&mailbox, delivery(QoS::AtLeastOnce, "2", false));
        assert_eq!(all_texts(&mailbox), ["1"]);
        // A later replay does not delay it further.
        begin(&mailbox, "t");
        live(&mailbox, delivery(QoS::AtLeastOnce, "3", false));
        mailbox.end_replay(replay);
        assert_eq!(all_texts(&mailbox), ["2"]);
        assert_eq!(mailbox.close().dropped, 1);
    }

    #[test]
    fn qos_1_messages_overtake_the_replay_instead_of_waiting_for_it() {
        let (mailbox, _) = mailbox(2);
        let replay = begin(&mailbox, "t");
        live(&mailbox, versioned("new", 2));
        let overtaken = ["1", "2", "3"]
            .map(|text| live(&mailbox, delivery(QoS::AtLeastOnce, text, false)).has_overtaken_replay);
        assert_eq!(overtaken, [false, true, false]);
        mailbox.replay_now(replay, versioned("old", 1));
        assert_eq!(all_texts(&mailbox), ["new", "1", "2", "3"]);
        mailbox.end_replay(replay);
        assert!(mailbox.queue.lock().replays.is_none());
    }

    #[test]
    fn a_topic_that_changes_during_the_replay_is_included_and_does_not_go_backward() {
        for (stored, expected) in [
            (versioned("4", 4), &["4", "5", "6"][..]),
            (versioned("6", 6), &["5", "5", "6"]),
            (versioned("7", 7), &["5", "5", "6", "7"]),
        ] {
            let (mailbox, _) = mailbox(10);
            let replay = begin(&mailbox, "t");
            live(&mailbox, versioned("5", 5));
            live(&mailbox, versioned("6", 6));
            mailbox.replay_now(replay, stored);
            mailbox.end_replay(replay);
            assert_eq!(all_texts(&mailbox), expected);
        }
    }

    #[test]
    fn a_late_value_of_another_publisher_is_neither_replayed_nor_the_last() {
        let (mailbox, _) = mailbox(10);
        let replay = begin(&mailbox, "t");
        let late =
            Message::plain("q".into(), TopicName::new("t").unwrap(), QoS::AtMostOnce, true, "3".into());
        live(&mailbox, Delivery { message: Arc::new(late).with_version(3, false), ..versioned("", 0) });
        mailbox.replay_now(replay, versioned("4", 4));
        mailbox.end_replay(replay);
        assert_eq!(all_texts(&mailbox), ["4", "3", "4"]);
    }

    #[test]
    fn a_later_subscription_gets_the_stored_value_whatever_arrived_before_it() {
        for is_released_first in [false, true] {
            let (mailbox, _) = mailbox(10);
            let first = begin(&mailbox, "#");
            live(&mailbox, versioned("1", 1));
            live(&mailbox, versioned("2", 2));
            let second = begin(&mailbox, "t");
            if is_released_first {
                mailbox.end_replay(first);
                assert_eq!(all_texts(&mailbox), ["1", "2"]);
            }
            mailbox.replay_now(second, versioned("stored", 2));
            assert_eq!(all_texts(&mailbox), ["stored"]);
        }
    }

    #[test]
    fn repeated_subscriptions_do_not_lift_the_limits() {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
            let (mailbox, _) = mailbox(4);
            let mut unhindered = 0;
            for _ in 0..20 {
                let replay = begin(&mailbox, "t");
                for _ in 0..3 {
                    let mut has_waited = false;
                    let pushed = mailbox.push(0, iter::once((delivery(qos, "x", false), 0)), &mut |_| {
                        has_waited = true;
                        None
                    });
                    unhindered += usize::from(!has_waited && pushed.dropped == 0);
                }
                mailbox.end_replay(replay);
            }
            assert_eq!(unhindered, 8, "{qos:?}");
        }
    }

    #[tokio::test]
    async fn a_replay_proceeds_while_jobs_keep_the_mailbox_full() {
        use futures::FutureExt as _;
        let (mailbox, _) = mailbox(4);
        let replay = begin(&mailbox, "t");
        let group = Some(Arc::new(TopicFilter::new("$share/g/t").unwrap()));
        let job =
            || live(&mailbox, Delivery { group: group.clone(), ..delivery(QoS::AtLeastOnce, "job", false) });
        let mut replayed = 0;
        for _ in 0..40 {
            while mailbox.backlog().0 < 4 {
                job();
            }
            replayed += usize::from(mailbox.replay(replay, versioned("stored", 1)).now_or_never().is_some());
            mailbox.take(1, &mut Vec::new());
        }
        assert!((10..40).contains(&replayed), "{replayed}");
    }

    #[test]
    fn replayed_messages_that_are_put_back_are_not_evicted() {
        let (mailbox, _) = mailbox(2);
        let replay = begin(&mailbox, "t");
        ["a", "b"].into_iter().for_each(|text| mailbox.replay_now(replay, versioned(text, 1)));
        mailbox.end_replay(replay);
        let mut taken = Vec::new();
        mailbox.take(2, &mut taken);
        mailbox.put_back(taken.into_iter());
        live(&mailbox, delivery(QoS::AtMostOnce, "live", false));
        assert_eq!(all_texts(&mailbox), ["a", "b", "live"]);
    }

    #[test]
    fn jobs_of_a_shared_subscription_are_not_held() {
        let (mailbox, _) = mailbox(10);
        begin(&mailbox, "t");
        let group = Some(Arc::new(TopicFilter::new("$share/g/t").unwrap()));
        live(&mailbox, Delivery { group, ..delivery(QoS::AtLeastOnce, "job", false) });
        assert_eq!(all_texts(&mailbox), ["job"]);
    }
}
