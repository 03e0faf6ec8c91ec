//! Distributes the shards of a backup over a different number of shards. No running node uses this.
//!
//! The old shards are read one at a time, each followed by its messages. A message is passed on as soon as it is read, so
//! only states stay in memory. Start at [`Resharder::begin`].
//!
//! # Why the guarantees still hold
//!
//! * A session moves as a whole, with its queue positions, from which packet IDs are derived, and its QoS 2 state (P2).
//! * Message and session numbers are unique only within a shard, so they are assigned again. The new message numbers
//!   keep the order of the old ones, which orders queues and delayed messages that are due together (P9).
//! * Epochs are compared only for one client, and retained versions only for one topic. They keep their values, and
//!   every new shard continues above the highest of all old shards (P3, P5).
//! * An outbox entry follows its client, or else its topic, so that it precedes whatever that shard publishes later
//!   (P6, P9, P14). `in_flight.rs` handles the entries that had reached some of their destinations.
//! * The shards forget which old nodes were lost, because they may not all have learned it yet. The restored cluster
//!   reports every old node as lost again.

mod in_flight;

use std::collections::BTreeMap;

pub use self::in_flight::InFlight;
use crate::records::shard_record::Record;
use crate::records::{Message, OutboxRecord, PeerRecord, QueueRecord, SessionRecord, ShardHead};
use crate::{Shard, SnapshotError};

/// How names map to the old and the new shards.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The number of shards in the backup.
    pub from: u32,
    /// The number of shards to create.
    pub to: u32,
    /// Returns the shard of a client ID, topic or exclusive filter, given the number of shards.
    pub shard_of: fn(&str, u32) -> u32,
}

impl Layout {
    fn old_shard(&self, name: &str) -> u32 {
        (self.shard_of)(name, self.from)
    }

    fn new_shard(&self, name: &str) -> u32 {
        (self.shard_of)(name, self.to)
    }
}

/// Builds the new shards from the old ones.
#[derive(Debug)]
pub struct Resharder {
    layout: Layout,
    in_flight: InFlight,
    targets: BTreeMap<u32, Target>,
    /// The highest epoch of all old shards so far.
    epoch: u64,
    source: Source,
}

/// A new shard.
#[derive(Debug, Default)]
struct Target {
    state: Shard,
    last_session: u64,
    last_outbox_sequence: u64,
    /// The number of messages that came from earlier old shards.
    earlier_messages: u64,
    /// The old numbers of the messages that came from the current one, in ascending order.
    messages: Vec<u64>,
}

/// The old shard whose messages are being read.
#[derive(Debug, Default)]
struct Source {
    shard: u32,
    records: Vec<Record>,
    /// The new shard and the new number of each session.
    sessions: BTreeMap<u64, (u32, u64)>,
    /// The message numbers that sessions and retained topics refer to, each with a new shard that needs it, sorted.
    needed: Vec<(u64, u32)>,
    /// The messages that the shard has yet to publish. Their new shard depends on their content.
    unpublished: BTreeMap<u64, Unpublished>,
}

#[derive(Debug, Clone, Copy)]
enum Unpublished {
    Delayed,
    InOutbox,
    AssignedTo(u32),
}

impl Resharder {
    /// Creates empty shards. `in_flight` must have seen all old shards and the messages that it asked for.
    #[must_use]
    pub fn new(layout: Layout, in_flight: InFlight) -> Self {
        Self { layout, in_flight, targets: BTreeMap::new(), epoch: 0, source: Source::default() }
    }

    /// Starts an old shard. Pass its messages to [`route`](Self::route) in ascending order, then the returned ones, and
    /// then call [`end`](Self::end). `now_ms` is the time of the backup.
    ///
    /// # Errors
    /// Fails if the state is inconsistent.
    pub fn begin(
        &mut self,
        shard: u32,
        mut state: Shard,
        now_ms: u64,
    ) -> Result<Vec<(u64, Message)>, SnapshotError> {
        let stored =
            self.in_flight.deliver(&mut state, |topic| self.layout.old_shard(topic) == shard, now_ms);
        self.source = Source { shard, ..Source::default() };
        for record in state.snapshot_records()? {
            match record {
                Record::Outbox(entry) => {
                    for entry in self.in_flight.remainder(shard, entry) {
                        self.add(Record::Outbox(entry));
                    }
                }
                record => self.add(record),
            }
        }
        self.source.needed.sort_unstable();
        self.source.needed.dedup();
        Ok(stored)
    }

    /// Keeps a record until the messages are read, and notes which of them it needs.
    fn add(&mut self, record: Record) {
        let Self { layout, source, targets, .. } = self;
        match &record {
            Record::Head(head) => self.epoch = self.epoch.max(head.epoch),
            Record::Session(session) => {
                let shard = layout.new_shard(&session.client_id);
                let target = targets.entry(shard).or_default();
                target.last_session += 1;
                source.sessions.insert(session.number, (shard, target.last_session));
                source.needed.extend(session.received.iter().map(|received| (received.number, shard)));
            }
            Record::Queue(chunk) => {
                if let Some(&(shard, _)) = source.sessions.get(&chunk.session) {
                    let is_pending =
                        |offset| chunk.pending.checked_shr(offset).is_some_and(|bits| bits & 1 == 1);
                    let pending =
                        (chunk.first..).zip(numbers(chunk)).filter(|(offset, _)| is_pending(*offset));
                    source.needed.extend(pending.map(|(_, number)| (number, shard)));
                }
            }
            Record::RetainedOutOfLine(retained) => {
                let shard = retained.message.as_ref().map(|message| layout.new_shard(&message.topic));
                source.needed.extend(shard.map(|shard| (retained.number, shard)));
            }
            Record::Delayed(delayed) => drop(source.unpublished.insert(delayed.number, Unpublished::Delayed)),
            Record::Outbox(entry) => {
                let kind = match entry.will_of.as_str() {
                    "" => Unpublished::InOutbox,
                    client => Unpublished::AssignedTo(layout.new_shard(client)),
                };
                source.unpublished.insert(entry.number, kind);
            }
            _ => {}
        }
        source.records.push(record);
    }

    /// Returns the new shards that must store a message of the current old shard, each with its number there.
    pub fn route(&mut self, number: u64, message: &Message) -> Vec<(u32, u64)> {
        let Self { layout, source, targets, .. } = self;
        let needed = source.needed.iter().skip(source.needed.partition_point(|(other, _)| *other < number));
        let mut shards: Vec<u32> =
            needed.take_while(|(other, _)| *other == number).map(|(_, shard)| *shard).collect();
        if let Some(kind) = source.unpublished.get_mut(&number) {
            let shard = match *kind {
                Unpublished::AssignedTo(shard) => shard,
                // Released QoS 2 messages and presence events enter the outbox of their publisher's shard.
                Unpublished::InOutbox if layout.old_shard(&message.publisher) == source.shard => {
                    layout.new_shard(&message.publisher)
                }
                Unpublished::InOutbox | Unpublished::Delayed => layout.new_shard(&message.topic),
            };
            *kind = Unpublished::AssignedTo(shard);
            if !shards.contains(&shard) {
                shards.push(shard);
            }
        }
        let assign = |shard| {
            let target: &mut Target = targets.entry(shard).or_default();
            target.messages.push(number);
            (shard, target.renumber(number))
        };
        shards.into_iter().map(assign).collect()
    }

    /// Moves the state of the current old shard to the new ones.
    ///
    /// # Errors
    /// Fails if the state is inconsistent, or if a message that it refers to was not routed.
    pub fn end(&mut self) -> Result<(), SnapshotError> {
        for record in std::mem::take(&mut self.source.records) {
            if let Record::Peer(PeerRecord { node, name, .. }) = &record {
                // Presence events name the node whose connections the restored cluster ends.
                for shard in (0..self.layout.to).filter(|_| !name.is_empty()) {
                    let peer = PeerRecord { node: *node, name: name.clone(), ..PeerRecord::default() };
                    self.targets.entry(shard).or_default().state.restore_record(Record::Peer(peer))?;
                }
            } else if let Some(shard) = self.destination(&record)? {
                self.targets.entry(shard).or_default().adopt(record, &self.source)?;
            }
        }
        for target in self.targets.values_mut() {
            target.earlier_messages += std::mem::take(&mut target.messages).len() as u64;
        }
        self.source = Source::default();
        Ok(())
    }

    /// Returns the new shard of a record, or `None` if the record is not carried over.
    fn destination(&self, record: &Record) -> Result<Option<u32>, SnapshotError> {
        let name = match record {
            Record::Client(client) => Some(&client.client_id),
            Record::Session(session) => Some(&session.client_id),
            Record::Retained(message) => Some(&message.topic),
            Record::RetainedOutOfLine(retained) => retained.message.as_ref().map(|message| &message.topic),
            Record::Replaced(superseded) => Some(&superseded.topic),
            Record::Exclusive(exclusive) => Some(&exclusive.filter),
            Record::Queue(chunk) => return Ok(Some(self.source.session(chunk.session)?.0)),
            Record::Outbox(entry) => return self.source.publishing_shard(entry.number).map(Some),
            Record::Delayed(delayed) => return self.source.publishing_shard(delayed.number).map(Some),
            // Routes follow from the sessions, and a cursor only affects which member is compared first.
            Record::Route(_) | Record::Group(_) => None,
            Record::Head(_) | Record::Peer(_) | Record::OutboxDedup(_) => None,
        };
        Ok(name.map(|name| self.layout.new_shard(name)))
    }

    /// Returns the new shards in order.
    pub fn finish(mut self) -> impl Iterator<Item = Result<Shard, SnapshotError>> {
        (0..self.layout.to).map(move |shard| {
            let mut target = self.targets.remove(&shard).unwrap_or_default();
            target.restore_counters(self.epoch)?;
            Ok(target.state)
        })
    }
}

impl Source {
    fn session(&self, number: u64) -> Result<(u32, u64), SnapshotError> {
        self.sessions.get(&number).copied().ok_or(SnapshotError::Damaged("reference to a missing session"))
    }

    fn publishing_shard(&self, number: u64) -> Result<u32, SnapshotError> {
        match self.unpublished.get(&number) {
            Some(Unpublished::AssignedTo(shard)) => Ok(*shard),
            _ => Err(SnapshotError::Damaged("reference to a missing message")),
        }
    }
}

impl Target {
    /// Returns the new number of a message. One that was not carried over gets that of its predecessor, because the
    /// finished positions of a queue also have numbers, which must not decrease.
    fn renumber(&self, number: u64) -> u64 {
        self.earlier_messages + self.messages.partition_point(|other| *other <= number) as u64
    }

    /// Adds a record of an old shard, with new numbers.
    fn adopt(&mut self, mut record: Record, source: &Source) -> Result<(), SnapshotError> {
        match &mut record {
            Record::Client(client) if client.session > 0 => {
                client.session = source.session(client.session)?.1
            }
            Record::Session(SessionRecord { number, received, .. }) => {
                *number = source.session(*number)?.1;
                received.iter_mut().for_each(|received| received.number = self.renumber(received.number));
            }
            Record::Queue(chunk) => {
                let mut previous = 0;
                let renumbered = numbers(chunk).map(|number| self.renumber(number));
                chunk.steps =
                    renumbered.map(|number| number - std::mem::replace(&mut previous, number)).collect();
                chunk.session = source.session(chunk.session)?.1;
            }
            Record::RetainedOutOfLine(retained) => retained.number = self.renumber(retained.number),
            Record::Delayed(delayed) => delayed.number = self.renumber(delayed.number),
            Record::Outbox(OutboxRecord { sequence, number, .. }) => {
                self.last_outbox_sequence += 1;
                *sequence = self.last_outbox_sequence;
                *number = self.renumber(*number);
            }
            _ => {}
        }
        self.restore_counters(0)?;
        self.state.restore_record(record)
    }

    /// Updates the counters of the state, against which it checks new records.
    fn restore_counters(&mut self, epoch: u64) -> Result<(), SnapshotError> {
        self.state.restore_record(Record::Head(ShardHead {
            // A new session is numbered by its epoch.
            epoch: epoch.max(self.last_session),
            outbox_sequence: self.last_outbox_sequence,
            message: self.renumber(u64::MAX),
            routes_version: self.state.routes_version(),
            ..ShardHead::default()
        }))
    }
}

/// Returns the message number of each slot of a chunk.
fn numbers(chunk: &QueueRecord) -> impl Iterator<Item = u64> {
    chunk.steps.iter().scan(0, |number: &mut u64, step| {
        *number = number.saturating_add(*step);
        Some(*number)
    })
}

#[cfg(test)]
mod tests;
