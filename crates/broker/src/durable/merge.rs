//! Orders the two paths of an MQTT client's persistent session, so that it sees what it would see on a single broker.
//!
//! Each path is in order, but the mailbox is faster than the queue, and `delivery/path.rs` divides the messages of one topic
//! between them. Nothing is skipped or repeated to hide that. Instead, one path waits for the other:
//!
//! | This waits | for | Otherwise |
//! |---|---|---|
//! | The mailbox | the backlog that a resumed session had at CONNECT. Unless a message is retained, one full batch of that is enough. | New messages overtake old ones. |
//! | A retained message in the mailbox | the queue, if the previous value of its topic may be there. | `online` with QoS 0 overtakes the will `offline`. |
//! | A queued message | an older one of its topic in the mailbox. | A value that waits is overtaken in turn. |
//! | Any message | the SUBACK of a filter that matches it. | Small libraries discard it. |
//! | A queued message | the end of a switch to the queue. | It overtakes older ones that are still in a lane. |
//! | A retained message in the queue | [the lanes](super::lane_wait), if the previous value of its topic may be in one. | The will `offline` overtakes `online` with QoS 0. |
//!
//! The replica that is read may lag, so only the shard knows where the queue ends, and asking takes a commit. The shard of a
//! retained message therefore marks it if it replaces a value of the other path, and only a marked message asks or waits for the
//! lanes. The values after it follow it on its path, so a topic with one QoS costs nothing. The exception is that every value
//! asks while [left-over messages](super::left_over) are unsent. Messages that are not retained have no version to compare. They
//! are ordered only within each QoS, as MQTT requires.
//!
//! The third wait releases everything up to the awaited message. But a value of another topic that waits ahead of it may be
//! newer, because lanes differ in speed. The awaited topic's messages then pass the others, whose values go on waiting. Without
//! versions, the awaited message may itself be newer. Behind a value that waits, the wait then applies only to a topic that has
//! switched to the queue, and not to a replay, a left-over message or a shared subscription's copy.
//!
//! The third wait overrides the first two, so they cannot deadlock. Every wait ends at a time limit, or when the path that waits
//! is half full. The paths then interleave until they have caught up. Start at [`Merge::count_due`].

use std::task::Poll;

use tokio::time::Duration;
use zwerm_cluster::ack::{AckGuard, AckWaiter};
use zwerm_cluster::forward::LaneBarrier;
use zwerm_cluster::{QueueReader, QueuedMessage};
use zwerm_sabotage::inject_bug;
use zwerm_wire::{QoS, TopicFilter, TopicName};

use super::lane_wait::LaneWait;
use super::left_over::LeftOver;
use super::owner::Owner;
use crate::delivery::{Mailbox, Waiting};
use crate::message::Message;
use crate::wait_limit::WaitLimit;

/// How long one path waits for the other. It outlasts the election of a shard's leader.
const PATH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a message waits for a SUBACK, which itself has no deadline, and may wait this long for the lanes.
const SUBACK_TIMEOUT: Duration = LaneBarrier::TIMEOUT;
/// The messages of all topics wait for a SUBSCRIBE with more filters than this.
const MAX_COMPARED_FILTERS: usize = 16;

/// Why the first unsent message of a path is not due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    OtherPath,
    Suback,
}

/// The state of one path.
#[derive(Debug, Default)]
struct PathState {
    /// Why it has stopped in the current round.
    stopped: Option<Cause>,
    /// Whether it has sent anything in the current round.
    has_moved: bool,
    /// The cause of the wait that `limit` times.
    timed: Option<Cause>,
    limit: WaitLimit,
}

/// Where the queue ended after some messages had arrived in the mailbox.
#[derive(Debug)]
enum QueueEnd {
    /// It has to be read at the end of this round.
    Wanted,
    Reading(AckWaiter),
    Known(u64),
}

/// A SUBSCRIBE whose SUBACK has not been sent.
#[derive(Debug)]
struct Unanswered {
    /// `None` stands for all topics.
    filters: Option<Box<[TopicFilter]>>,
    answered: AckWaiter,
}

/// The two paths of a session, and its owner.
#[derive(Debug, Clone, Copy)]
pub(super) struct Paths<'a> {
    pub(super) mailbox: &'a Mailbox,
    pub(super) queue: &'a QueueReader,
    pub(super) owner: &'a Owner,
}

/// The order between one connection's mailbox and its queue. A round is one call of
/// [`Attachment::take`](crate::Attachment::take), and ends with [`end_round`](Self::end_round).
#[derive(Debug)]
pub(super) struct Merge {
    /// The last position that was queued at CONNECT.
    backlog_end: u64,
    left_over: LeftOver,
    /// The number of messages at the front of the mailbox that arrived before the UNSUBSCRIBE that left messages over.
    before_unsubscribe: usize,
    /// Whether the client has been sent as much as it could take. A command must then not wait for a long backlog.
    has_filled_batch: bool,
    queue_end: QueueEnd,
    /// The number of messages at the front of the mailbox that `queue_end` is valid for.
    before_queue_end: usize,
    /// The number of messages at the front of the mailbox that the queue waits for in this round.
    awaited: usize,
    /// The first message of the queue while it is not due. Reading it again in each round could mean a fetch from the disk or
    /// another node, whose completion would begin the next round.
    held: Option<Box<(QueuedMessage, TopicName)>>,
    lanes: LaneWait,
    unanswered: Vec<Unanswered>,
    mailbox: PathState,
    queue: PathState,
    is_mailbox_half_full: bool,
    is_mailbox_empty: bool,
    /// Whether the paths interleave, because a wait has ended at its bound.
    has_given_up: bool,
}

impl Merge {
    pub(super) fn new(backlog_end: u64) -> Self {
        inject_bug!(BacklogFirst, backlog_end = 0);
        Self {
            backlog_end,
            left_over: LeftOver::default(),
            before_unsubscribe: 0,
            has_filled_batch: false,
            queue_end: QueueEnd::Known(0),
            before_queue_end: 0,
            awaited: 0,
            held: None,
            lanes: LaneWait::default(),
            unanswered: Vec::new(),
            mailbox: PathState::default(),
            queue: PathState::default(),
            is_mailbox_half_full: false,
            is_mailbox_empty: true,
            has_given_up: false,
        }
    }

    /// Holds the messages that match these filters until the guard is dropped.
    pub(super) fn hold_for_suback<'a>(
        &mut self,
        filters: impl ExactSizeIterator<Item = &'a TopicFilter>,
        owner: &Owner,
    ) -> AckGuard {
        let filters =
            (filters.len() <= MAX_COMPARED_FILTERS).then(|| filters.map(TopicFilter::detached).collect());
        let answered = AckWaiter::new(owner.notifier.clone());
        let guard = answered.guard();
        self.unanswered.retain(|subscribe| !subscribe.answered.is_complete());
        self.unanswered.push(Unanswered { filters, answered });
        guard
    }

    /// Returns where a SUBSCRIBE records what it finds in the queue, which has been sent up to position `taken`.
    pub(super) fn left_over(&mut self, mailbox: &Mailbox, taken: u64) -> LeftOver {
        if let Some(waiting) = mailbox.take_unsubscribed() {
            // Otherwise some of them may be newer than what an earlier UNSUBSCRIBE has left.
            let is_answered = self.unanswered.iter().all(|subscribe| subscribe.answered.is_complete());
            if is_answered && !self.left_over.contains(taken + 1) {
                self.before_unsubscribe = waiting;
            }
            self.left_over.note_unsubscribe();
        }
        self.left_over.clone()
    }

    /// Stops waiting for the backlog, because its end may have gone to other members of a shared subscription. For the same
    /// reason, the end of the queue is read again.
    pub(super) fn forget_backlog(&mut self) {
        self.backlog_end = 0;
        self.before_queue_end = 0;
    }

    fn waits_for_suback(&self, topic: &TopicName) -> bool {
        inject_bug!(SubackFirst, return false);
        let matches = |filters: &[TopicFilter]| filters.iter().any(|filter| filter.matches(topic));
        let is_held = |subscribe: &Unanswered| subscribe.filters.as_deref().is_none_or(matches);
        self.unanswered.iter().any(|subscribe| !subscribe.answered.is_complete() && is_held(subscribe))
    }

    /// Returns whether the queue may hold an older value of the message's topic, at this position or a later one.
    fn may_follow(&self, message: &Message, position: u64) -> bool {
        message.follows_queued() || (message.retain() && self.left_over.contains(position))
    }

    /// Returns how many messages of the mailbox are due, when the queue has been sent up to position `taken`.
    pub(super) fn count_due(&mut self, waiting: &Waiting<'_>, taken: u64, uses_queue: bool) -> usize {
        let offered = Waiting::all(waiting);
        let stop = waiting.offered().enumerate().find_map(|(index, message)| {
            let is_ordered = !self.has_given_up && index >= self.awaited;
            if is_ordered && taken < self.backlog_end && (message.retain() || !self.has_filled_batch) {
                return Some((index, Cause::OtherPath));
            }
            if is_ordered
                && uses_queue
                && self.may_follow(message, taken + 1)
                && !self.has_sent_queue(index, waiting, taken)
            {
                return Some((index, Cause::OtherPath));
            }
            self.waits_for_suback(message.topic()).then_some((index, Cause::Suback))
        });
        let due = stop.map_or(offered, |(index, _)| index);
        // Fewer may be taken, or some be put back. The counts are then too low, which keeps the values in order.
        self.before_unsubscribe = self.before_unsubscribe.saturating_sub(due);
        self.before_queue_end = self.before_queue_end.saturating_sub(due);
        self.awaited = self.awaited.saturating_sub(due);
        self.is_mailbox_empty = due == waiting.len();
        self.mailbox.has_moved |= due > 0;
        // A call without room in the batch says nothing about the first message.
        if offered > 0 {
            self.mailbox.stopped = stop.map(|(_, cause)| cause);
            self.is_mailbox_half_full = stop.is_some() && waiting.is_half_full();
        }
        due
    }

    /// Returns whether the queue has been sent as far as it reached when the message at this index arrived in the mailbox.
    fn has_sent_queue(&mut self, index: usize, waiting: &Waiting<'_>, taken: u64) -> bool {
        inject_bug!(RetainedAfterQueue, return true);
        if index >= self.before_queue_end {
            // One read serves all messages that have arrived.
            self.before_queue_end = waiting.len();
            self.queue_end = QueueEnd::Wanted;
        }
        self.queue_end.is_reached(taken)
    }

    /// Returns the message at which the queue has stopped, if any, once it is due.
    pub(super) fn poll_held(&mut self, paths: Paths<'_>) -> Poll<Option<QueuedMessage>> {
        let Some((queued, topic)) = self.held.take().map(|held| *held) else { return Poll::Ready(None) };
        if self.is_due(&queued, &topic, paths) { Poll::Ready(Some(queued)) } else { Poll::Pending }
    }

    /// Returns whether the next message of the queue is due. If not, it is [held](Self::poll_held).
    pub(super) fn is_due(&mut self, queued: &QueuedMessage, topic: &TopicName, paths: Paths<'_>) -> bool {
        let Paths { mailbox, queue, owner } = paths;
        let may_have_older =
            queued.position > self.backlog_end && (queued.message.retain || mailbox.has_mixed_paths());
        inject_bug!(OlderValueFirst, may_have_older = false);
        // Until the SUBACK, it is not known whether this message is left over.
        let waits_for_suback = self.waits_for_suback(topic);
        let is_compared = may_have_older && !self.has_given_up && !waits_for_suback;
        // These are read first, because what they have waited for is in the mailbox when they end.
        let waits_for_switch = is_compared && mailbox.is_switching();
        inject_bug!(HoldQueueForSwitch, waits_for_switch = false);
        let waits_for_lanes = is_compared && self.lanes.holds(queued, queue, owner);
        self.awaited = if is_compared { self.count_older(queued, topic, mailbox) } else { 0 };
        self.queue.stopped = match self.awaited {
            _ if waits_for_suback => Some(Cause::Suback),
            0 if !waits_for_switch && !waits_for_lanes => None,
            _ => Some(Cause::OtherPath),
        };
        self.queue.has_moved |= self.queue.stopped.is_none();
        self.held = self.queue.stopped.map(|_| Box::new((queued.clone(), topic.clone())));
        self.queue.stopped.is_none()
    }

    /// Returns how many messages at the front of the mailbox must precede a queued one.
    fn count_older(&mut self, queued: &QueuedMessage, topic: &TopicName, mailbox: &Mailbox) -> usize {
        let record = &*queued.message;
        let is_left_over = self.left_over.contains(queued.position);
        let (mut has_value, mut has_other_value, mut must_pass) = (false, false, false);
        let mut of_topic = Vec::new();
        let count = mailbox.count_through(|index, message| {
            let replayed_after = message.replayed_after();
            let may_wait = match replayed_after {
                Some(queue_end) => queued.position <= queue_end,
                None => self.may_follow(message, queued.position),
            };
            has_value |= may_wait;
            if message.topic() != topic {
                has_other_value |= may_wait;
                return false;
            }
            of_topic.push(index);
            let is_older = if message.retain() && record.retain {
                message.version() < record.version
            } else {
                // The mailbox usually got such a message before its topic switched to the queue, or from a replay.
                let may_be_newer = queued.group || (is_left_over && index >= self.before_unsubscribe);
                let precedes_switch = !may_be_newer && replayed_after.is_none();
                message.qos() != QoS::AtMostOnce && (precedes_switch || !has_value)
            };
            must_pass |= is_older && has_other_value;
            is_older
        });
        inject_bug!(PassWaitingValues, must_pass = false);
        of_topic.retain(|index| *index < count);
        let Some(moved) = must_pass.then(|| mailbox.bring_forward(topic, of_topic.len())).flatten() else {
            return count;
        };
        // The messages that are passed must stay within these counts. A value would otherwise ask for the queue's end again each
        // time, and might never reach it.
        for front in [&mut self.before_queue_end, &mut self.before_unsubscribe] {
            *front += of_topic.iter().filter(|index| **index >= *front).count();
        }
        moved
    }

    /// Starts what the paths wait for, and ends the waits that have reached a bound. The connection is woken when another
    /// round is worthwhile.
    pub(super) fn end_round(
        &mut self,
        owner: &Owner,
        taken: u64,
        is_batch_full: bool,
        is_queue_half_full: impl FnOnce() -> bool,
    ) {
        self.has_filled_batch |= is_batch_full;
        if matches!(self.queue_end, QueueEnd::Wanted) {
            self.queue_end = QueueEnd::read(owner);
        }
        let may_go_on = self.queue.stopped == Some(Cause::OtherPath) && self.mailbox.has_moved;
        if self.unanswered.iter().all(|subscribe| subscribe.answered.is_complete()) {
            self.unanswered = Vec::new();
        }
        let is_mailbox_half_full = self.is_mailbox_half_full;
        let exhausted = [
            self.mailbox.end_round(owner, || is_mailbox_half_full),
            self.queue.end_round(owner, is_queue_half_full),
        ];
        if exhausted.contains(&Some(Cause::Suback)) {
            self.unanswered.clear();
        }
        if exhausted.contains(&Some(Cause::OtherPath)) {
            self.has_given_up = true;
        } else if self.has_given_up {
            self.has_given_up =
                !(self.is_mailbox_empty && taken >= self.backlog_end && self.queue_end.is_reached(taken));
        }
        self.awaited = 0;
        if may_go_on || exhausted != [None; 2] {
            owner.notifier.notify();
        }
    }
}

impl PathState {
    /// Returns the cause of a wait that has reached its bound.
    fn end_round(&mut self, owner: &Owner, is_half_full: impl FnOnce() -> bool) -> Option<Cause> {
        let cause = self.stopped.take();
        if std::mem::take(&mut self.has_moved) || cause != self.timed {
            self.limit.reset();
        }
        self.timed = cause;
        let limit = if cause? == Cause::Suback { SUBACK_TIMEOUT } else { PATH_TIMEOUT };
        cause.filter(|_| self.limit.has_expired(limit, &owner.notifier) || is_half_full())
    }
}

impl QueueEnd {
    /// Asks the shard. If that fails, nothing waits for the answer.
    fn read(owner: &Owner) -> Self {
        let reply = AckWaiter::new(owner.notifier.clone());
        if owner.cluster.shards.read_queue_end(&owner.client_id, owner.epoch, || reply.guard()).is_err() {
            owner.notifier.notify();
        }
        Self::Reading(reply)
    }

    fn is_reached(&mut self, taken: u64) -> bool {
        if let Self::Reading(reply) = self
            && reply.is_complete()
        {
            *self = Self::Known(reply.version());
        }
        matches!(self, Self::Known(end) if taken >= *end)
    }
}
