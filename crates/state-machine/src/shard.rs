//! The state machine of a shard: the client registry, persistent sessions, retained messages and the outbox.
//!
//! Start at [`Shard::apply`]. The commands are implemented in `registry.rs` (ownership of client IDs), `sessions.rs`
//! (persistent sessions), `enqueue.rs` (messages to them), `exchange.rs` (acknowledgments and inbound QoS 2),
//! `retain.rs`, `delay.rs`, `exclusive.rs`, `holds.rs`, `reassign.rs`, `trim.rs`, `queue_edits.rs` and `drop_counts.rs`.

use std::sync::Arc;

use imbl::OrdMap;
use smol_str::SmolStr;
use zwerm_routing::RetainedIndex;

use crate::delay::Delayed;
use crate::drop_counts::DropCounts;
use crate::effects::Effects;
use crate::entry::Entry;
use crate::exclusive::Exclusives;
use crate::interest::Interest;
use crate::limits::MAX_DUE;
use crate::memory::MemoryTally;
use crate::messages::Messages;
use crate::outbox::{Outbox, OutboxEntry};
use crate::outbox_dedup::OutboxDedup;
use crate::outcome::{APPLIED, Outcome};
use crate::peers::{BatchStatus, Peers};
use crate::records::shard_command::Command;
use crate::records::shard_reply::Reply;
use crate::records::{
    CheckOutbox, Delay, Enqueue, Holder, Ignored, KeptIds, OutboxPending, OutboxProgress, Refusal,
    ShardBatch, ShardCommand, ShardReplies, ShardReply,
};
use crate::retained_entry::RetainedEntry;
use crate::routes::Routes;
use crate::session::{QueueUsage, Queued, Session};
use crate::stale_claims::EndedConnections;
use crate::superseded::SupersededRetained;
use crate::timers::{Timer, Timers};

/// The state of a shard. Cloning is O(1) once the effects are taken.
#[derive(Debug, Clone, Default)]
pub struct Shard {
    /// The last epoch or retained version assigned. One counter serves the whole shard, so an epoch never repeats, even
    /// after its entry is deleted.
    pub(crate) epoch: u64,
    /// Most client IDs fit inline, so that searching and copying a node follows no pointers to its keys.
    pub(crate) clients: OrdMap<SmolStr, Arc<Entry>>,
    pub(crate) ended_connections: EndedConnections,
    pub(crate) retained: RetainedIndex<RetainedEntry>,
    pub(crate) superseded: SupersededRetained,
    pub(crate) outbox: Outbox,
    pub(crate) peers: Peers,
    pub(crate) outbox_dedup: OutboxDedup,
    pub(crate) timers: Timers,
    pub(crate) delayed: Delayed,
    pub(crate) exclusives: Exclusives,
    pub(crate) messages: Messages,
    /// Persistent sessions by number.
    pub(crate) sessions: OrdMap<u64, Arc<Session>>,
    /// Ended sessions whose messages are not all released yet.
    pub(crate) ended: OrdMap<u64, Arc<Session>>,
    pub(crate) interest: Interest,
    /// The total size of all queues, except those of ended sessions.
    pub(crate) queued: QueueUsage,
    pub(crate) tally: MemoryTally,
    pub(crate) drop_counts: DropCounts,
    /// The message IDs from before a restore, by session number.
    pub(crate) kept_ids: OrdMap<u64, Vec<KeptIds>>,
    pub(crate) touched: Vec<SmolStr>,
    pub(crate) overflowed: Vec<SmolStr>,
    pub(crate) expired: u64,
}

impl Shard {
    /// Creates an empty shard.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one log entry, and returns one reply per command, in order. A repeat of a producer's last batch gets the
    /// original replies. An older batch, or one from an older incarnation, gets none.
    pub fn apply_batch(&mut self, batch: &ShardBatch) -> Arc<ShardReplies> {
        match self.peers.batch_status(batch) {
            BatchStatus::Duplicate(replies) => replies,
            BatchStatus::Outdated => Arc::default(),
            BatchStatus::New => {
                let replies = batch
                    .commands
                    .iter()
                    .map(|command| self.apply_from(batch.producer_node, batch.orders_streams, command))
                    .collect();
                let replies = Arc::new(ShardReplies { replies });
                self.peers.record_replies(batch, &replies);
                replies
            }
        }
    }

    /// Applies one command that no node has proposed.
    pub fn apply(&mut self, command: &ShardCommand) -> ShardReply {
        self.apply_from(0, false, command)
    }

    fn apply_from(&mut self, node: u64, orders_streams: bool, command: &ShardCommand) -> ShardReply {
        let now_ms = command.at_ms;
        let outcome = match &command.command {
            None => Err(Refusal::UnknownCommand),
            // A dead incarnation acknowledges nothing, so this loses no acknowledged message. Its publisher may have sent it
            // again through another node, and it must not follow what came next (P9).
            Some(
                Command::Enqueue(Enqueue { incarnation, .. }) | Command::Delay(Delay { incarnation, .. }),
            ) if *incarnation > 0 && self.peers.is_lost(node, *incarnation) => Err(Refusal::StaleIncarnation),
            Some(Command::Claim(claim)) => self.claim(claim, now_ms),
            Some(Command::Release(release)) => self.release(release, now_ms),
            Some(Command::OwnerLost(lost)) => self.owner_lost(lost, now_ms),
            Some(Command::Retain(retain)) => self.retain(retain, now_ms),
            Some(Command::Tick(_)) => self.tick(now_ms),
            Some(Command::OutboxPublished(drained)) => self.outbox_published(drained.upto),
            Some(Command::OutboxProgress(progress)) => self.outbox_progress(progress),
            Some(Command::CheckOutbox(check)) => self.check_outbox(check),
            Some(Command::Subscribe(subscribe)) => self.subscribe(subscribe),
            Some(Command::Unsubscribe(unsubscribe)) => self.unsubscribe(unsubscribe),
            Some(Command::UnsubscribeOffline(unsubscribe)) => self.unsubscribe_offline(unsubscribe),
            Some(Command::Enqueue(enqueue)) => self.enqueue(enqueue, now_ms, orders_streams),
            Some(Command::Deliver(deliver)) => self.deliver(deliver, now_ms, orders_streams),
            Some(Command::Receive(receive)) => self.receive(receive),
            Some(Command::Complete(complete)) => self.complete(complete),
            Some(Command::Acknowledge(acknowledge)) => self.acknowledge(acknowledge),
            Some(Command::EndReplay(end)) => self.end_replay(end),
            Some(Command::Delay(delay)) => {
                self.delayed.delay(delay, now_ms, &mut self.outbox_dedup, &mut self.messages)
            }
            Some(Command::CancelDelayed(cancel)) => Ok(self.delayed.cancel(cancel, &mut self.messages)),
            Some(Command::AcquireExclusive(request)) => self.exclusives.acquire(request),
            Some(Command::ReleaseExclusive(request)) => self.exclusives.release(request),
            Some(Command::CheckExclusive(holds)) => self.check_exclusive(holds),
            Some(Command::Pick(pick)) => self.outbox.pick(pick).and(APPLIED),
            Some(Command::PinRoute(pin)) => self.outbox.pin_route(pin).and(APPLIED),
            Some(Command::Trim(trim)) => self.trim(trim),
            Some(Command::Reassign(reassign)) => self.reassign(reassign),
            Some(Command::Disown(disown)) => self.disown(disown),
            Some(Command::LimitExpiry(limit)) => self.limit_expiry(limit, now_ms),
            Some(Command::ListQueued(list)) => self.list_queued(list).map(Reply::QueueListing),
            Some(Command::TrimStream(trim)) => self.trim_stream(trim),
            Some(Command::RemoveQueued(remove)) => self.remove_queued(remove),
            Some(Command::CountDrops(count)) => self.count_drops(count),
        };
        let reply = outcome.unwrap_or_else(|reason| Reply::Ignored(Ignored { reason: reason.into() }));
        ShardReply { reply: Some(reply) }
    }

    /// Handles at most [`MAX_DUE`] timers. [`next_due_ms`](Self::next_due_ms) shows whether more are left.
    fn tick(&mut self, now_ms: u64) -> Outcome {
        for _ in 0..MAX_DUE {
            match self.timers.first_due(now_ms).cloned() {
                None => break,
                Some(Timer::Client(client)) => self.run_client_timers(&client, now_ms),
                Some(Timer::Retained(topic)) => {
                    self.set_retained(topic, None);
                }
            }
        }
        self.delayed.publish_delayed(now_ms, &mut self.outbox);
        self.reclaim_ended_sessions();
        APPLIED
    }

    fn outbox_published(&mut self, upto: u64) -> Outcome {
        while let Some(message) = self.outbox.drain_one(upto) {
            self.messages.release(message);
        }
        APPLIED
    }

    fn outbox_progress(&mut self, progress: &OutboxProgress) -> Outcome {
        for message in progress.published.iter().filter_map(|sequence| self.outbox.remove(*sequence)) {
            self.messages.release(message);
        }
        self.outbox.pass(progress.passed);
        self.outbox_published(progress.upto)
    }

    fn check_outbox(&self, check: &CheckOutbox) -> Outcome {
        let pending = check.sequences.iter().copied().find(|sequence| self.outbox.contains(*sequence));
        Ok(Reply::OutboxPending(OutboxPending { sequence: pending.unwrap_or_default() }))
    }

    /// Returns the effects since the last call. Call it before publishing a clone.
    pub fn take_effects(&mut self) -> Effects {
        let (stored, deleted) = self.messages.take_effects();
        let mut touched = std::mem::take(&mut self.touched);
        touched.sort_unstable();
        touched.dedup();
        let overflowed = std::mem::take(&mut self.overflowed);
        let expired = std::mem::take(&mut self.expired);
        Effects { stored, deleted, touched, overflowed, expired }
    }

    /// Returns the persistent session of a client.
    #[must_use]
    pub fn session(&self, client_id: &str) -> Option<&Session> {
        let number = self.clients.get(client_id)?.session?;
        self.sessions.get(&number).map(|session| &**session)
    }

    /// Returns the pending messages of a client's queue after a position, in order. It does not scan the earlier
    /// positions.
    pub fn queue(&self, client_id: &str, after: u64) -> impl Iterator<Item = Queued> {
        self.session(client_id).into_iter().flat_map(move |session| session.queue.queued(after))
    }

    /// Returns the filters that persistent sessions subscribe to with QoS 1 or 2.
    #[must_use]
    pub fn routes(&self) -> &Routes {
        self.interest.routes()
    }

    /// Returns a version that increases with every change of the routes.
    #[must_use]
    pub fn routes_version(&self) -> u64 {
        self.interest.version()
    }

    /// Returns whether a message is still referenced, for example by a queue, the outbox, a QoS 2 exchange or a
    /// retained topic.
    #[must_use]
    pub fn references_message(&self, number: u64) -> bool {
        self.messages.is_referenced(number)
    }

    /// Returns the numbers of all referenced messages from `from` on, ascending.
    pub fn message_numbers(&self, from: u64) -> impl Iterator<Item = u64> {
        self.messages.numbers(from)
    }

    /// Returns the number of referenced messages.
    #[must_use]
    pub fn referenced_messages(&self) -> u64 {
        self.messages.len()
    }

    /// Returns the number that the next message gets. Only later states can reference it or greater ones.
    #[must_use]
    pub fn next_message(&self) -> u64 {
        self.messages.next()
    }

    /// Returns the number of persistent sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.sessions.len()
    }

    /// Returns the number of queued messages. A message counts once for each queue that has it.
    #[must_use]
    pub fn queued_messages(&self) -> u64 {
        self.queued.messages
    }

    /// Returns the total size of queued payloads and topics. A message counts once for each queue that has it.
    #[must_use]
    pub fn queued_bytes(&self) -> u64 {
        self.queued.bytes
    }

    /// Returns the registry entry of a client.
    #[must_use]
    pub fn owner(&self, client_id: &str) -> Option<&Entry> {
        self.clients.get(client_id).map(|entry| &**entry)
    }

    /// Returns all registry entries, sorted by client ID.
    pub fn entries(&self) -> impl Iterator<Item = (&str, &Entry)> {
        self.clients.iter().map(|(client, entry)| (&**client, &**entry))
    }

    /// Returns the number of registry entries, which cover connected clients and persistent sessions.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.len()
    }

    /// Returns the entries that the leader must publish, in sequence order. They stay until it reports them as published.
    pub fn outbox(&self) -> impl Iterator<Item = (u64, &OutboxEntry)> {
        self.outbox.iter()
    }

    /// Like [`outbox`](Self::outbox), for the entries after a sequence number. It does not scan the earlier ones.
    pub fn outbox_after(&self, sequence: u64) -> impl Iterator<Item = (u64, &OutboxEntry)> {
        self.outbox.after(sequence)
    }

    /// Returns the sequence number up to which remaining entries do not keep a leader from publishing later ones.
    #[must_use]
    pub fn outbox_passed(&self) -> u64 {
        self.outbox.passed()
    }

    /// Returns the number of messages in the outbox.
    #[must_use]
    pub fn outbox_len(&self) -> usize {
        self.outbox.len()
    }

    /// Returns the number of delayed messages.
    #[must_use]
    pub fn delayed_messages(&self) -> usize {
        self.delayed.len()
    }

    /// Returns the due time and the message number of each delayed message from these on, the earliest first.
    pub fn delayed_schedule(&self, from: (u64, u64)) -> impl Iterator<Item = (u64, u64)> {
        self.delayed.schedule(from)
    }

    /// Returns the exclusive filters that sort after `after`, in order, with their holders. Some holders may be gone.
    pub fn exclusives(&self, after: &str) -> impl Iterator<Item = (&str, &Holder)> {
        self.exclusives.after(after)
    }

    /// Returns the number of exclusive filters with a recorded holder.
    #[must_use]
    pub fn exclusives_len(&self) -> usize {
        self.exclusives.len()
    }

    /// Returns when a `Tick` next has work, in milliseconds since the Unix epoch. 0 means immediately.
    #[must_use]
    pub fn next_due_ms(&self) -> Option<u64> {
        // Messages of an ended session may have to go through the outbox, so they wait while it is full.
        let is_reclaiming = !self.ended.is_empty() && !self.outbox.is_full();
        let delayed = self.delayed.next_ms().filter(|_| !self.outbox.is_full());
        if is_reclaiming { Some(0) } else { self.timers.next_ms().into_iter().chain(delayed).min() }
    }
}
