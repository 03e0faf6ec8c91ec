//! Inbound QoS 2 for persistent sessions. A message is committed to the shard before PUBREC, and moved to the shard's
//! outbox before PUBCOMP. For a retained message, PUBCOMP also waits until it has left the outbox. Otherwise a value that is
//! published afterward could be stored first, and be replaced by the older one (P5).
//!
//! Commands are submitted in packet order. If the shard rejects one because the client has a newer owner, no reply is
//! sent, and the client retries there. Start at [`Inbound::flush`].

use std::collections::VecDeque;
use std::sync::Arc;

use zwerm_cluster::ShardError;
use zwerm_cluster::ack::AckWaiter;
use zwerm_runtime::Tasks;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::{Complete, Receive, Refusal};
use zwerm_wire::{PacketId, ReasonCode};

use super::owner::Owner;
use crate::message::{Message, Stamp};
use crate::outbox_wait::OutboxWait;

#[derive(Debug)]
enum Step {
    Receive(Arc<Message>),
    /// A rejection, queued to keep the replies in order.
    Reject(ReasonCode),
    Complete,
}

/// The inbound QoS 2 state of one session. It is bounded by what the client may have in flight.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    /// Steps that are not submitted to the shard yet.
    waiting: VecDeque<(PacketId, Step)>,
    receiving: VecDeque<Submitted>,
    completing: VecDeque<Submitted>,
    /// Set while the next PUBCOMP waits for a retained message.
    storing: Option<OutboxWait>,
    /// The retained messages up to this outbox entry are stored, because the outbox stores them in order.
    stored_upto: u64,
}

/// A step that awaits the shard's reply.
#[derive(Debug)]
struct Submitted {
    packet_id: PacketId,
    ack_waiter: AckWaiter,
    /// The reason, if the message was rejected locally instead of being submitted.
    rejection: Option<ReasonCode>,
}

impl Inbound {
    pub(super) fn receive(&mut self, packet_id: PacketId, message: Arc<Message>) {
        self.waiting.push_back((packet_id, Step::Receive(message)));
    }

    /// Queues the rejection of a message.
    pub(super) fn reject(&mut self, packet_id: PacketId, reason: ReasonCode) {
        self.waiting.push_back((packet_id, Step::Reject(reason)));
    }

    pub(super) fn complete(&mut self, packet_id: PacketId) {
        self.waiting.push_back((packet_id, Step::Complete));
    }

    /// Returns whether some steps are waiting for capacity in the shard's proposal queue.
    pub(super) fn is_blocked(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns whether [`flush`](Self::flush) or [`next_completed`](Self::next_completed) may have work.
    pub(super) fn may_complete(&self) -> bool {
        !(self.waiting.is_empty() && self.completing.is_empty())
    }

    /// Submits waiting steps until the shard's proposal queue is full.
    pub(super) fn flush(&mut self, owner: &Owner) {
        while let Some((packet_id, step)) = self.waiting.front() {
            let ack_waiter = AckWaiter::new(owner.notifier.clone());
            if submit(owner, *packet_id, step, &ack_waiter).is_err() {
                return;
            }
            let (queue, rejection) = match step {
                Step::Receive(_) => (&mut self.receiving, None),
                Step::Reject(reason) => (&mut self.receiving, Some(*reason)),
                Step::Complete => (&mut self.completing, None),
            };
            queue.push_back(Submitted { packet_id: *packet_id, ack_waiter, rejection });
            self.waiting.pop_front();
        }
    }

    /// Returns the next message that is committed or rejected, with the reason code for PUBREC.
    pub(super) fn next_received(&mut self) -> Option<(PacketId, ReasonCode)> {
        pop_reply(&mut self.receiving, |refusal| match refusal {
            None => Some(ReasonCode::Success),
            Some(Refusal::Busy) => Some(ReasonCode::QuotaExceeded),
            Some(
                Refusal::StaleEpoch | Refusal::NoSession | Refusal::UnknownClient | Refusal::Unspecified,
            ) => None,
            Some(_) => Some(ReasonCode::ImplementationSpecificError),
        })
    }

    /// Returns the next completed PUBREL, with the reason code for PUBCOMP.
    pub(super) fn next_completed(&mut self, owner: &Owner, tasks: &Tasks) -> Option<(PacketId, ReasonCode)> {
        if !self.is_next_stored(owner, tasks) {
            return None;
        }
        pop_reply(&mut self.completing, |refusal| match refusal {
            None => Some(ReasonCode::Success),
            Some(Refusal::UnknownPacket) => Some(ReasonCode::PacketIdentifierNotFound),
            Some(_) => None,
        })
    }

    /// Returns whether the next PUBREL is committed, and its message is stored if it is retained.
    fn is_next_stored(&mut self, owner: &Owner, tasks: &Tasks) -> bool {
        let Some(next) = self.completing.front().filter(|next| next.ack_waiter.is_complete()) else {
            return false;
        };
        inject_bug!(StoreBeforeComplete, return true);
        if let Some(published) = self.storing.as_mut().and_then(OutboxWait::take_published) {
            self.stored_upto = published.into_iter().fold(self.stored_upto, u64::max);
            self.storing = None;
        }
        if next.ack_waiter.version() <= self.stored_upto {
            return true;
        }
        self.storing.get_or_insert_with(|| {
            let entries = self.completing.iter().map(|step| step.ack_waiter.version());
            let entries = entries.filter(|entry| *entry > self.stored_upto).collect();
            OutboxWait::start(&owner.cluster, tasks, owner.shard, entries, &owner.notifier)
        });
        false
    }
}

fn submit(owner: &Owner, packet_id: PacketId, step: &Step, ack_waiter: &AckWaiter) -> Result<(), ShardError> {
    let client_id = owner.client_id.to_string();
    let epoch = owner.epoch;
    let packet_id = packet_id.get().into();
    let ack_guard = || ack_waiter.guard();
    match step {
        Step::Receive(message) => {
            let record = || Some(message.to_record(Stamp::new(&owner.cluster, owner.user.as_ref())));
            let receive = || Receive { client_id, epoch, packet_id, message: record() };
            owner.cluster.shards.receive(owner.shard, receive, ack_guard)
        }
        // A local rejection needs no command.
        Step::Reject(_) => Ok(()),
        Step::Complete => {
            owner.cluster.shards.complete(owner.shard, || Complete { client_id, epoch, packet_id }, ack_guard)
        }
    }
}

/// Pops the first completed step of a queue and returns its reply. Steps for which `to_reason` returns `None` are skipped.
fn pop_reply(
    queue: &mut VecDeque<Submitted>,
    to_reason: impl Fn(Option<Refusal>) -> Option<ReasonCode>,
) -> Option<(PacketId, ReasonCode)> {
    loop {
        let Submitted { packet_id, ack_waiter, rejection } = queue.front()?;
        if !ack_waiter.is_complete() {
            return None;
        }
        let reason = rejection.or_else(|| to_reason(ack_waiter.refusal()));
        let reply = reason.map(|reason| (*packet_id, reason));
        queue.pop_front();
        if reply.is_some() {
            return reply;
        }
    }
}
