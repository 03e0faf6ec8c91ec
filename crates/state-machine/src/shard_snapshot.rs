//! The snapshot format of a shard. Start at [`Shard::encode_snapshot`].
//!
//! Derived state is rebuilt on load: the subscription index, reference counts and timers. The bodies of queued messages
//! are stored separately and are not included.

use std::num::NonZeroU64;
use std::sync::Arc;

use smol_str::SmolStr;
use zwerm_wire::TopicFilter;

use crate::drop_counts::DropCount;
use crate::entry::Entry;
use crate::memory;
use crate::message;
use crate::records::shard_record::Record;
use crate::records::{
    self, ClientRecord, GroupRecord, Message, OutboxDedupRecord, OutboxRecord, QueueRecord,
    RetainedOutOfLineRecord, SessionRecord, ShardHead, ShardRecord,
};
use crate::routes::ShardRoute;
use crate::session::Session;
use crate::snapshot::{self, Kind, Writer};
use crate::stale_claims::EndedConnections;
use crate::{RetainedEntry, Shard, SnapshotError};

/// Format 1 had no persistent sessions. No released version wrote it.
const SHARD: Kind = Kind { magic: *b"ZWSH", format: 2 };

const fn damaged(what: &'static str) -> SnapshotError {
    SnapshotError::Damaged(what)
}

impl Shard {
    /// Encodes the whole state. Equal states produce equal bytes.
    #[must_use]
    pub fn encode_snapshot(&self) -> Vec<u8> {
        snapshot::collect(|out| self.write_snapshot(out))
    }

    /// Passes the bytes of [`encode_snapshot`](Self::encode_snapshot) to `out` in pieces. Returns the header, which must
    /// overwrite the first bytes, because it contains their checksum.
    pub fn write_snapshot(&self, out: &mut dyn FnMut(&[u8])) -> Vec<u8> {
        if cfg!(debug_assertions) {
            self.assert_counts();
        }
        let mut writer = Writer::new(SHARD, out);
        let mut push = |record| writer.push(&ShardRecord { record: Some(record) });
        push(Record::Head(ShardHead {
            epoch: self.epoch,
            outbox_sequence: self.outbox.last(),
            message: self.messages.last(),
            routes_version: self.interest.version(),
            outbox_passed: self.outbox.passed(),
            ended: self.ended_connections.records(),
            evicted_ms: self.ended_connections.evicted_ms(),
        }));
        self.peers.records().for_each(|peer| push(Record::Peer(peer)));
        self.clients.iter().for_each(|(client, entry)| push(Record::Client(entry.record(client))));
        for session in self.sessions.values().chain(self.ended.values()) {
            let number = session.number();
            push(Record::Session(session.record(self.drop_counts.get(number), self.kept_ids(number))));
            session.queue_records().for_each(|chunk| push(Record::Queue(chunk)));
        }
        for (filter, route) in self.interest.routes() {
            push(Record::Route(route.record(filter)));
        }
        for (filter, cursor) in self.interest.cursors() {
            push(Record::Group(GroupRecord { filter: filter.as_str().to_owned(), cursor }));
        }
        for (topic, entry) in &self.retained {
            let message = entry.message(topic);
            push(match entry.out_of_line.map(NonZeroU64::get) {
                Some(number) => {
                    Record::RetainedOutOfLine(RetainedOutOfLineRecord { message: Some(message), number })
                }
                None => Record::Retained(message),
            });
        }
        self.superseded.records().for_each(|replaced| push(Record::Replaced(replaced)));
        self.outbox.iter().for_each(|(sequence, entry)| push(Record::Outbox(entry.record(sequence))));
        self.outbox_dedup.records().for_each(|arrivals| push(Record::OutboxDedup(arrivals)));
        self.delayed.records().for_each(|delayed| push(Record::Delayed(delayed)));
        self.exclusives.records().for_each(|exclusive| push(Record::Exclusive(exclusive)));
        writer.finish()
    }

    /// Decodes a snapshot.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the bytes are invalid. They are never trusted.
    pub fn decode_snapshot(mut bytes: &[u8]) -> Result<Self, SnapshotError> {
        Self::read_snapshot(&mut bytes)
    }

    /// Decodes a snapshot while it is being read.
    ///
    /// # Errors
    /// Returns a [`SnapshotError`] if the bytes are invalid or cannot be read.
    pub fn read_snapshot(bytes: &mut dyn std::io::Read) -> Result<Self, SnapshotError> {
        let mut shard = Self::new();
        let mut routes_version = 0;
        let mut routes = 0;
        for record in snapshot::read::<ShardRecord>(SHARD, bytes)? {
            let record = record?.record.ok_or(damaged("unknown record type"))?;
            match &record {
                Record::Head(head) => routes_version = head.routes_version,
                Record::Route(_) => routes += 1,
                _ => {}
            }
            shard.restore(record)?;
        }
        if routes != shard.interest.routes().len() {
            return Err(damaged("missing route record"));
        }
        shard.interest.restore_version(routes_version);
        shard.touched.clear();
        Ok(shard)
    }

    /// Returns the records of the state's snapshot.
    pub(crate) fn snapshot_records(&self) -> Result<Vec<Record>, SnapshotError> {
        let bytes = self.encode_snapshot();
        snapshot::read::<ShardRecord>(SHARD, &mut bytes.as_slice())?
            .filter_map(|record| record.map(|record| record.record).transpose())
            .collect()
    }

    /// Adds one record to a state that is being assembled from several snapshots.
    pub(crate) fn restore_record(&mut self, record: Record) -> Result<(), SnapshotError> {
        self.restore(record)?;
        self.touched.clear();
        Ok(())
    }

    fn restore(&mut self, record: Record) -> Result<(), SnapshotError> {
        match record {
            Record::Head(head) => {
                self.epoch = head.epoch;
                self.outbox.restore_last(head.outbox_sequence);
                self.outbox.pass(head.outbox_passed);
                self.ended_connections = EndedConnections::restore(&head.ended, head.evicted_ms);
                self.messages.restore_last(head.message);
                Ok(())
            }
            Record::Peer(peer) => {
                self.peers.restore(peer);
                Ok(())
            }
            Record::Client(record) => self.restore_client(&record),
            Record::Session(record) => self.restore_session(record),
            Record::Queue(record) => self.restore_queue(record),
            Record::Route(record) => self.restore_route(&record),
            Record::Group(record) => self.restore_group(&record),
            Record::Retained(message) => self.restore_retained(&message, None),
            Record::RetainedOutOfLine(RetainedOutOfLineRecord { message, number }) => {
                self.add_reference(number)?;
                self.restore_retained(&message.unwrap_or_default(), NonZeroU64::new(number))
            }
            Record::Replaced(record) => {
                self.superseded.restore(&record);
                Ok(())
            }
            Record::Outbox(record) => self.restore_outbox(&record),
            Record::OutboxDedup(record) => self.restore_arrivals(record),
            Record::Exclusive(record) => {
                self.exclusives.restore(record).ok_or(damaged("invalid exclusive subscription"))
            }
            Record::Delayed(record) => {
                self.delayed.restore(record).ok_or(damaged("duplicate delayed message"))?;
                self.add_reference(record.number)
            }
        }
    }

    fn restore_client(&mut self, record: &ClientRecord) -> Result<(), SnapshotError> {
        let client = SmolStr::new(&record.client_id);
        let entry = Entry::restore(record).ok_or(damaged("client without an owner"))?;
        self.set_entry(&client, Some(entry));
        Ok(())
    }

    /// Restores a session. It is live if its client's entry refers to it, and ended otherwise.
    fn restore_session(&mut self, record: SessionRecord) -> Result<(), SnapshotError> {
        let known = self.clients.get_key_value(record.client_id.as_str());
        let owner = known.filter(|(_, entry)| entry.session == Some(record.number));
        let client = known.map_or_else(|| record.client_id.as_str().into(), |(client, _)| client.clone());
        let is_online = owner.map(|(_, entry)| entry.owner.connected);
        if let Some(messages) = record.dropped {
            let SessionRecord { number, removed, last_removed, .. } = record;
            self.drop_counts.start(number, DropCount { messages, removed, last_removed });
        }
        if !record.kept_ids.is_empty() {
            self.kept_ids.insert(record.number, record.kept_ids.clone());
        }
        let session = Session::restore(record, client).ok_or(damaged("invalid session record"))?;
        let number = session.number();
        if self.sessions.contains_key(&number) || self.ended.contains_key(&number) {
            return Err(damaged("duplicate session record"));
        }
        for received in session.received.values() {
            self.add_reference(received.message)?;
            self.tally.received += 1;
        }
        match is_online {
            None => self.ended.insert(number, Arc::new(session)),
            Some(is_online) => {
                for (filter, options) in session.subscriptions() {
                    self.interest.set(filter, number, Some(*options), is_online);
                    self.tally.subscription_bytes += memory::of_subscription(filter);
                }
                self.sessions.insert(number, Arc::new(session))
            }
        };
        Ok(())
    }

    fn restore_queue(&mut self, record: QueueRecord) -> Result<(), SnapshotError> {
        let is_live = self.sessions.contains_key(&record.session);
        let sessions = if is_live { &mut self.sessions } else { &mut self.ended };
        let session = sessions.get_mut(&record.session).map(Arc::make_mut);
        let session = session.ok_or(damaged("queue without a session"))?;
        let before = session.queue.usage();
        let referenced = session.restore_queue(record).ok_or(damaged("invalid queue chunk"))?;
        if is_live {
            self.queued.subtract(before);
            self.queued.add(session.queue.usage());
        }
        referenced.into_iter().try_for_each(|number| self.add_reference(number))
    }

    fn restore_route(&mut self, record: &records::ShardRoute) -> Result<(), SnapshotError> {
        let route = ShardRoute {
            members: record.members,
            online: record.online,
            since: record.since,
            queues_qos0: record.queues_qos0,
        };
        let filter = TopicFilter::new(record.filter.as_str()).ok();
        let restored = filter.and_then(|filter| self.interest.restore_route(&filter, route));
        restored.ok_or(damaged("route that does not match the sessions"))
    }

    fn restore_group(&mut self, record: &GroupRecord) -> Result<(), SnapshotError> {
        let filter = TopicFilter::new(record.filter.as_str()).ok();
        let restored = filter.and_then(|filter| self.interest.restore_cursor(&filter, record.cursor));
        restored.ok_or(damaged("shared subscription without members"))
    }

    fn restore_retained(
        &mut self,
        message: &Message,
        out_of_line: Option<NonZeroU64>,
    ) -> Result<(), SnapshotError> {
        let topic = message::check(message).map_err(|_| damaged("invalid retained message"))?;
        self.set_retained(topic, Some(RetainedEntry::new(message, message.version, out_of_line)));
        Ok(())
    }

    fn restore_outbox(&mut self, record: &OutboxRecord) -> Result<(), SnapshotError> {
        let number = self.outbox.restore(record).ok_or(damaged("invalid outbox entry"))?;
        self.add_reference(number)
    }

    fn restore_arrivals(&mut self, record: OutboxDedupRecord) -> Result<(), SnapshotError> {
        self.outbox_dedup.restore(record).ok_or(damaged("invalid outbox deduplication record"))
    }

    fn add_reference(&mut self, number: u64) -> Result<(), SnapshotError> {
        if number == 0 || number > self.messages.last() {
            return Err(damaged("reference to an unassigned message number"));
        }
        self.messages.add_reference(number);
        Ok(())
    }

    /// Returns a hash of the whole state, for detecting divergent replicas. It costs as much as a snapshot.
    #[must_use]
    pub fn digest(&self) -> u64 {
        snapshot::checksum(&self.write_snapshot(&mut |_| ()))
    }
}
