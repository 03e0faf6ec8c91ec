//! The outbox: the ordered queue of messages that a shard itself must publish, referenced by number. Start at
//! [`Outbox::push`].

use std::collections::BTreeMap;
use std::sync::Arc;

use imbl::OrdMap;
use zwerm_wire::TopicFilter;

use crate::limits::{MAX_FILTERS, MAX_NODES, MAX_OUTBOX, MAX_OUTBOX_BYTES, MAX_SHARDS};
use crate::records::picked::Destination as DestinationRecord;
use crate::records::{
    self, OutboxRecord, Pick, PickedNode, PinRoute, PinnedRoute, Refusal, UnpublishedEntry,
};

/// A message that the shard's leader is to publish.
#[derive(Debug, Clone, PartialEq)]
pub struct OutboxEntry {
    /// The number of the message.
    pub message: u64,
    /// The subscribers that it is for.
    pub target: Target,
    /// The destinations picked for a QoS 2 message, which every leader must use. There is one per shared subscription,
    /// in no particular order.
    pub picks: Vec<Picked>,
    /// The destinations for non-shared subscriptions, if every leader must use the same.
    pub route: Option<Arc<PinnedRoute>>,
    /// Set for a will and for a retained QoS 2 message.
    author: Option<Author>,
    /// The size that counts against the outbox limit.
    pub(crate) bytes: u32,
}

/// The client whose later messages on the same topic must follow an entry (P9).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Author {
    pub(crate) client: Arc<str>,
    /// The hash of the topic, or 0 if it is unknown.
    pub(crate) topic_id: u64,
    /// Whether the entry is its will, and not a retained QoS 2 message.
    pub(crate) is_will: bool,
}

/// The subscribers that an outbox message is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// All matching subscribers.
    All,
    /// One member of this shared subscription (`$share/...`), because the message is being redispatched.
    Group(TopicFilter),
}

/// The destination picked for a shared subscription. The member is chosen there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Picked {
    /// The shared subscription (`$share/...`).
    pub group: TopicFilter,
    /// The node or shard that hosts some of its members.
    pub location: PickLocation,
}

/// A location of members of a shared subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PickLocation {
    /// One incarnation of a node, for members with clean sessions.
    Node {
        /// The node ID.
        id: u64,
        /// Its incarnation at the time of the pick.
        incarnation: u64,
    },
    /// A shard, for members with persistent sessions.
    Shard(u32),
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Outbox {
    /// The last sequence number assigned. They start at 1 and are never reused.
    last: u64,
    entries: OrdMap<u64, OutboxEntry>,
    /// The entries that have an author, by client ID and sequence number.
    authored: OrdMap<(Arc<str>, u64), Author>,
    /// Leaders may publish beyond the entries up to this one, although they remain.
    passed: u64,
    bytes: usize,
    /// The total length of the authors' client IDs.
    author_bytes: usize,
}

impl Outbox {
    pub(crate) fn push(&mut self, entry: OutboxEntry) {
        self.last += 1;
        self.put(self.last, entry);
    }

    fn put(&mut self, sequence: u64, entry: OutboxEntry) {
        self.bytes += entry.bytes as usize;
        if let Some(author) = &entry.author {
            self.author_bytes += author.client.len();
            self.authored.insert((Arc::clone(&author.client), sequence), author.clone());
        }
        let previous = self.entries.insert(sequence, entry);
        debug_assert!(previous.is_none(), "an outbox sequence number is never reused");
    }

    /// Removes the first entry if its sequence number is at most `upto`, and returns its message number.
    pub(crate) fn drain_one(&mut self, upto: u64) -> Option<u64> {
        let first = self.entries.get_min().map(|(sequence, _)| *sequence);
        self.remove(first.filter(|sequence| *sequence <= upto)?)
    }

    /// Removes an entry if it exists, and returns its message number.
    pub(crate) fn remove(&mut self, sequence: u64) -> Option<u64> {
        let entry = self.entries.remove(&sequence)?;
        self.bytes -= entry.bytes as usize;
        if let Some(author) = entry.author {
            self.author_bytes -= author.client.len();
            self.authored.remove(&(author.client, sequence));
        }
        debug_assert!(
            !self.entries.is_empty()
                || (self.bytes == 0 && self.author_bytes == 0 && self.authored.is_empty()),
            "an empty outbox has no bytes and no authors"
        );
        Some(entry.message)
    }

    pub(crate) fn author_bytes(&self) -> usize {
        self.author_bytes
    }

    pub(crate) fn contains(&self, sequence: u64) -> bool {
        self.entries.contains_key(&sequence)
    }

    /// Lets leaders publish beyond the entries up to this one.
    pub(crate) fn pass(&mut self, sequence: u64) {
        self.passed = self.passed.max(sequence.min(self.last));
    }

    pub(crate) fn passed(&self) -> u64 {
        self.passed
    }

    /// Returns the sequence numbers and authors of a client's entries, in order.
    fn authored_by(&self, client: &str) -> impl Iterator<Item = (u64, &Author)> {
        let client = (!self.authored.is_empty()).then(|| Arc::<str>::from(client));
        let range = client.map(|client| (Arc::clone(&client), 0)..=(client, u64::MAX));
        let entries = range.into_iter().flat_map(|range| self.authored.range(range));
        entries.map(|((_, sequence), author)| (*sequence, author))
    }

    /// Returns whether a will of this client is waiting to be published.
    pub(crate) fn has_will(&self, client: &str) -> bool {
        self.authored_by(client).any(|(_, author)| author.is_will)
    }

    /// Returns the sequence number of the client's last retained QoS 2 message that is waiting to be published.
    pub(crate) fn last_retained(&self, client: &str) -> Option<u64> {
        self.authored_by(client).filter(|(_, author)| !author.is_will).map(|(sequence, _)| sequence).last()
    }

    /// Returns the client's last entry on each topic.
    pub(crate) fn unpublished(&self, client: &str) -> Vec<UnpublishedEntry> {
        let last: BTreeMap<u64, u64> =
            self.authored_by(client).map(|(sequence, author)| (author.topic_id, sequence)).collect();
        last.into_iter().map(|(topic_id, sequence)| UnpublishedEntry { sequence, topic_id }).collect()
    }

    /// Records the picks of an entry. A recorded pick is final, and a second one is rejected even if it is identical,
    /// so that the new leader learns that its predecessor may have sent the message.
    pub(crate) fn pick(&mut self, pick: &Pick) -> Result<(), Refusal> {
        if pick.picks.len() > MAX_FILTERS {
            return Err(Refusal::Limit);
        }
        let picks = pick.picks.iter().map(Picked::restore).collect::<Option<Vec<_>>>();
        let picks = picks.ok_or(Refusal::Invalid)?;
        let entry = self.entries.get(&pick.sequence).ok_or(Refusal::Invalid)?;
        if picks.iter().any(|picked| entry.is_picked(&picked.group)) {
            return Err(Refusal::Busy);
        }
        let mut entry = entry.clone();
        for picked in picks {
            if !entry.is_picked(&picked.group) {
                entry.picks.push(picked);
            }
        }
        if entry.picks.len() > MAX_FILTERS {
            return Err(Refusal::Limit);
        }
        self.entries.insert(pick.sequence, entry);
        Ok(())
    }

    /// Records the route of an entry. The first one is final.
    pub(crate) fn pin_route(&mut self, pin: &PinRoute) -> Result<(), Refusal> {
        let route = pin.route.as_ref().filter(|route| is_valid_route(route)).ok_or(Refusal::Invalid)?;
        let entry = self.entries.get_mut(&pin.sequence).ok_or(Refusal::Invalid)?;
        let pinned = entry.route.get_or_insert_with(|| Arc::new(route.clone()));
        if **pinned == *route { Ok(()) } else { Err(Refusal::Busy) }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.entries.len() >= MAX_OUTBOX || self.bytes >= MAX_OUTBOX_BYTES
    }

    /// Whether it is short enough for entries that can wait. Most of its capacity is reserved for wills and QoS 2 messages.
    pub(crate) fn is_short(&self) -> bool {
        self.entries.len() < MAX_OUTBOX / 16 && self.bytes < MAX_OUTBOX_BYTES / 4
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &OutboxEntry)> {
        self.entries.iter().map(|(sequence, entry)| (*sequence, entry))
    }

    pub(crate) fn after(&self, sequence: u64) -> impl Iterator<Item = (u64, &OutboxEntry)> {
        self.entries.range(sequence.saturating_add(1)..).map(|(sequence, entry)| (*sequence, entry))
    }

    pub(crate) fn restore_last(&mut self, last: u64) {
        self.last = last;
    }

    /// Restores an entry and returns its message number, or `None` if the record is invalid.
    pub(crate) fn restore(&mut self, record: &OutboxRecord) -> Option<u64> {
        let in_range = (1..=self.last).contains(&record.sequence) && record.number > 0;
        let is_valid = in_range
            && !self.entries.contains_key(&record.sequence)
            && record.route.as_ref().is_none_or(is_valid_route);
        let target = match record.group.as_str() {
            "" => Target::All,
            group => Target::Group(TopicFilter::new(group).ok()?),
        };
        let picks = record.picks.iter().map(Picked::restore).collect::<Option<_>>()?;
        let is_will = !record.will_of.is_empty();
        let client = if is_will { &record.will_of } else { &record.retained_of };
        let author = (!client.is_empty()).then(|| Author {
            client: client.as_str().into(),
            topic_id: record.topic_id,
            is_will,
        });
        let route = record.route.clone().map(Arc::new);
        let entry = OutboxEntry { message: record.number, target, picks, route, author, bytes: record.bytes };
        self.put(record.sequence, is_valid.then_some(entry)?);
        Some(record.number)
    }
}

fn is_valid_route(route: &PinnedRoute) -> bool {
    route.nodes.len() <= MAX_NODES
        && route.shards.len() <= MAX_SHARDS as usize
        && route.shards.iter().all(|shard| *shard < MAX_SHARDS)
}

impl OutboxEntry {
    /// Returns whether a client's later messages on the same topic must follow this entry (P9).
    #[must_use]
    pub fn has_author(&self) -> bool {
        self.author.is_some()
    }

    /// Returns whether a pick is recorded for this shared subscription.
    fn is_picked(&self, group: &TopicFilter) -> bool {
        self.picks.iter().any(|picked| picked.group == *group)
    }

    /// Creates an entry without picks.
    pub(crate) fn new(message: u64, target: Target, bytes: u32) -> Self {
        Self { message, target, picks: Vec::new(), route: None, author: None, bytes }
    }

    /// Creates the entry for a will or a retained QoS 2 message.
    pub(crate) fn with_author(message: u64, author: Author, bytes: u32) -> Self {
        Self { author: Some(author), ..Self::new(message, Target::All, bytes) }
    }

    pub(crate) fn record(&self, sequence: u64) -> OutboxRecord {
        let group = match &self.target {
            Target::All => String::new(),
            Target::Group(filter) => filter.as_str().to_owned(),
        };
        let picks = self.picks.iter().map(Picked::record).collect();
        let author = self.author.as_ref();
        let client = |is_will| {
            let author = author.filter(|author| author.is_will == is_will);
            author.map(|author| author.client.to_string()).unwrap_or_default()
        };
        OutboxRecord {
            sequence,
            number: self.message,
            group,
            bytes: self.bytes,
            picks,
            will_of: client(true),
            retained_of: client(false),
            topic_id: author.map_or(0, |author| author.topic_id),
            route: self.route.as_deref().cloned(),
        }
    }
}

impl Picked {
    /// Converts the pick to its record.
    #[must_use]
    pub fn record(&self) -> records::Picked {
        let destination = match self.location {
            PickLocation::Node { id, incarnation } => DestinationRecord::Node(PickedNode { id, incarnation }),
            PickLocation::Shard(shard) => DestinationRecord::Shard(shard),
        };
        records::Picked { group: self.group.to_string(), destination: Some(destination) }
    }

    fn restore(record: &records::Picked) -> Option<Self> {
        let group = TopicFilter::new(record.group.as_str()).ok().filter(TopicFilter::is_shared)?;
        let location = match record.destination.as_ref()? {
            DestinationRecord::Node(PickedNode { id, incarnation }) => {
                PickLocation::Node { id: *id, incarnation: *incarnation }
            }
            DestinationRecord::Shard(shard) => {
                PickLocation::Shard(Some(*shard).filter(|shard| *shard < MAX_SHARDS)?)
            }
        };
        Some(Self { group, location })
    }
}
