//! Sends a client's acknowledgments to its shard, batching them while the shard's proposal queue is full.
//!
//! PUBACK and PUBCOMP need no reply: if one is lost, the message is redelivered. They are therefore deferred, and share the
//! commit of a later command. To bound redeliveries, sending pauses when too many are uncommitted ([`MAX_UNCOMMITTED`]).
//! PUBREL must wait until its PUBREC is committed, because the message must not be resent after a failover. Start at
//! [`Acknowledgments::flush`].

use std::collections::VecDeque;

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_state_machine::records::Acknowledge;
use zwerm_wire::{PacketId, TopicName};

use super::inflight::packet_id_of;
use super::owner::Owner;
use super::withheld::Withheld;
use crate::config::SessionQueue;

/// The maximum number of positions of each kind in one command.
const MAX_POSITIONS: usize = 1_024;

/// The number of uncommitted acknowledgments at which sending pauses. This plus the client's in-flight window bounds
/// the redeliveries after a failover.
pub(super) const MAX_UNCOMMITTED: usize = 256;
/// The same limit for a connector. It carries the messages of many clients, and would spend most of its time waiting for
/// the disk with a limit as low as theirs.
const MAX_UNCOMMITTED_FOR_CONNECTOR: usize = 4_096;
/// A message counts toward the limits of its queue until its acknowledgment is committed. Deferred ones may take the
/// inverse of this from each limit, so a queue that one burst could fill defers none.
const DEFERRED_DIVISOR: u64 = 4_096;
/// A client that acknowledges more messages than this at once is draining a backlog, and will soon need the commit.
const MAX_DEFERRED_AT_ONCE: usize = 16;

/// The uncommitted acknowledgments of one session. They are bounded by the client's in-flight messages.
#[derive(Debug, Default)]
pub(super) struct Acknowledgments {
    done: VecDeque<(u64, Ending)>,
    received: VecDeque<(PacketId, u64)>,
    committing: VecDeque<PendingCommand>,
    /// The number of completed positions in `committing`.
    committing_done: usize,
    /// PUBRECs that are committed.
    committed: VecDeque<PacketId>,
    /// The [withdrawn](Ending::Withdrawn) messages whose end is committed.
    withdrawn: VecDeque<PacketId>,
    withheld: Withheld,
    blocked: bool,
    is_connector: bool,
    /// The most uncommitted acknowledgments with which one is deferred, and the most bytes of their messages.
    max_deferred: u64,
    max_deferred_bytes: u64,
}

/// How the delivery of a position ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    /// It has QoS 1, or has had its PUBREC.
    Normal,
    /// It has QoS 2, and was rejected by the client or not sent.
    Unreceived,
    /// It has QoS 2 and was not sent, but the client may have it from an earlier connection.
    Withdrawn,
}

/// A command that is not committed yet.
#[derive(Debug)]
struct PendingCommand {
    done: usize,
    received: Vec<PacketId>,
    /// The completed positions that did not end normally.
    unreceived: Vec<(u64, Ending)>,
    ack_waiter: AckWaiter,
}

impl Acknowledgments {
    pub(super) fn new(is_connector: bool, limits: SessionQueue) -> Self {
        let share = |limit: u64| if limit == 0 { u64::MAX } else { limit / DEFERRED_DIVISOR };
        // A connector has limits of its own, and its queue is edited and counted while it runs.
        let max_deferred = if is_connector { 0 } else { share(limits.messages) };
        Self { is_connector, max_deferred, max_deferred_bytes: share(limits.bytes), ..Self::default() }
    }

    /// Records the size of a message that was taken from the queue. The largest one stands for all.
    pub(super) fn record_size(&mut self, bytes: usize) {
        self.max_deferred = self.max_deferred.min(self.max_deferred_bytes / bytes.max(1) as u64);
    }

    fn max_uncommitted(&self) -> usize {
        if self.is_connector { MAX_UNCOMMITTED_FOR_CONNECTOR } else { MAX_UNCOMMITTED }
    }

    pub(super) fn done(&mut self, position: u64, ending: Ending) {
        self.done.push_back((position, ending));
    }

    /// Returns the number of completed positions that the shard still has as unfinished.
    pub(super) fn uncommitted(&self) -> usize {
        self.done.len() + self.committing_done
    }

    /// Records that the most recently completed message, on this topic, was withheld by the ACL.
    pub(super) fn withheld(&mut self, topic: TopicName) {
        self.withheld.add(topic, self.uncommitted());
    }

    /// Returns whether a message on this topic would overtake an uncommitted withheld one. The connection is woken when
    /// that ends.
    pub(super) fn would_overtake(&self, topic: &TopicName) -> bool {
        self.withheld.contains(topic)
    }

    pub(super) fn received(&mut self, packet_id: PacketId, position: u64) {
        self.received.push_back((packet_id, position));
    }

    /// Returns how many more messages the client may be sent now. The connection is woken when a low count increases.
    pub(super) fn capacity(&mut self) -> usize {
        self.process_replies();
        self.max_uncommitted().saturating_sub(self.uncommitted())
    }

    /// Returns whether the last flush found the shard's proposal queue full.
    pub(super) fn is_blocked(&self) -> bool {
        self.blocked
    }

    /// Returns whether [`flush`](Self::flush) or [`next_received`](Self::next_received) has work.
    pub(super) fn has_work(&self) -> bool {
        !(self.done.is_empty() && self.received.is_empty() && self.committed.is_empty())
            || self.committing.front().is_some_and(|first| first.ack_waiter.is_complete())
    }

    /// Submits the collected acknowledgments until the shard's proposal queue is full.
    pub(super) fn flush(&mut self, owner: &Owner) {
        self.blocked = false;
        while !(self.done.is_empty() && self.received.is_empty()) {
            let done = self.done.len().min(MAX_POSITIONS);
            let received = self.received.len().min(MAX_POSITIONS);
            // A command with only completions need not wake the connection, as long as the limit is far off.
            let unreceived: Vec<_> = self
                .done
                .iter()
                .take(done)
                .copied()
                .filter(|(_, ending)| *ending != Ending::Normal)
                .collect();
            let is_awaited = received > 0
                || !unreceived.is_empty()
                || !self.withheld.is_empty()
                || 2 * (self.committing_done + done) > self.max_uncommitted();
            let ack_waiter =
                AckWaiter::new(if is_awaited { owner.notifier.clone() } else { Notifier::new() });
            let command = || Acknowledge {
                client_id: owner.client_id.to_string(),
                epoch: owner.epoch,
                done: self.done.iter().take(done).map(|(position, _)| *position).collect(),
                received: self.received.iter().take(received).map(|(_, position)| *position).collect(),
            };
            let ack_guard = || Some(ack_waiter.guard());
            let are_many =
                done > MAX_DEFERRED_AT_ONCE || (self.committing_done + done) as u64 > self.max_deferred;
            let submitted = if is_awaited || are_many {
                owner.cluster.shards.acknowledge(owner.shard, command, ack_guard)
            } else {
                owner.cluster.shards.acknowledge_later(owner.shard, command, ack_guard)
            };
            if submitted.is_err() {
                self.blocked = true;
                return;
            }
            self.done.drain(..done);
            let received = self.received.drain(..received).map(|(packet_id, _)| packet_id).collect();
            self.committing_done += done;
            self.committing.push_back(PendingCommand { done, received, unreceived, ack_waiter });
        }
        self.done.shrink_to(MAX_POSITIONS);
    }

    /// Returns the next committed PUBREC. One that the shard rejected is never returned, because the client has a newer
    /// owner.
    pub(super) fn next_received(&mut self) -> Option<PacketId> {
        self.process_replies();
        self.committed.pop_front()
    }

    pub(super) fn has_withdrawn(&self) -> bool {
        !self.withdrawn.is_empty()
    }

    pub(super) fn next_withdrawn(&mut self) -> Option<PacketId> {
        self.withdrawn.pop_front()
    }

    /// Processes the shard's replies.
    fn process_replies(&mut self) {
        while self.committing.front().is_some_and(|first| first.ack_waiter.is_complete()) {
            let Some(PendingCommand { done, received, unreceived, ack_waiter }) = self.committing.pop_front()
            else {
                return;
            };
            self.committing_done -= done;
            if ack_waiter.refusal().is_none() {
                self.committed.extend(received);
                let withdrawn = unreceived.iter().filter(|(_, ending)| *ending == Ending::Withdrawn);
                self.withdrawn.extend(withdrawn.map(|(position, _)| packet_id_of(*position)));
                self.withheld.commit(done);
            }
        }
    }
}
