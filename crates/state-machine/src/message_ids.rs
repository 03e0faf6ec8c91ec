//! The IDs of the messages in connectors' queues, and how a restore keeps them.
//!
//! An ID consists of a prefix and a position. A restored cluster needs new prefixes, because the old cluster may have used
//! further positions after the backup. A backup therefore records the old prefix for the positions that it contains.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;
use zwerm_access::ClientKind;
use zwerm_sabotage::inject_bug;

use crate::Shard;
use crate::records::{KeptIds, Relocation};

/// Identifies a message across retries and failover, so that receivers can discard duplicates. It is written as a UUID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId(pub u128);

impl MessageId {
    fn join(high: u64, low: u64) -> Self {
        Self((u128::from(high) << 64) | u128::from(low))
    }

    /// Parses the form in which it is displayed.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut digits = text.chars().filter(|char| *char != '-');
        text.split('-').map(str::len).eq([8, 4, 4, 4, 12]).then_some(())?;
        digits.try_fold(0, |id, digit| Some((id << 4) | u128::from(digit.to_digit(16)?))).map(Self)
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bits = |shift: u32, width: u32| (self.0 >> shift) as u64 & ((1 << width) - 1);
        let a = bits(96, 32);
        let b = bits(80, 16);
        let c = bits(64, 16);
        let d = bits(48, 16);
        let e = bits(0, 48);
        write!(f, "{a:08x}-{b:04x}-{c:04x}-{d:04x}-{e:012x}")
    }
}

impl Relocation {
    /// Returns the ID that the message had in its first queue.
    #[must_use]
    pub fn id(&self) -> MessageId {
        MessageId::join(self.id_high, self.id_low)
    }
}

/// The IDs of the messages in one queue.
#[derive(Debug)]
pub struct QueueIds {
    prefix: u64,
    /// The prefixes of the messages that came from a backup.
    kept: Vec<KeptIds>,
}

impl QueueIds {
    /// Describes the queue of one session.
    #[must_use]
    pub fn new(cluster_id: &str, client_id: &str, session_number: u64, kept: Vec<KeptIds>) -> Self {
        Self { prefix: message_id_prefix(cluster_id, client_id, session_number), kept }
    }

    /// Returns the ID of the message at a position. One that has moved from another queue keeps its ID.
    #[must_use]
    pub fn at(&self, position: u64, moved: Option<&Relocation>) -> MessageId {
        let kept = self.kept.iter().find(|kept| position <= kept.last_position);
        moved.map_or(MessageId::join(kept.map_or(self.prefix, |kept| kept.prefix), position), Relocation::id)
    }

    /// Returns the position to which this queue assigns an ID, if there is one.
    #[must_use]
    pub fn position_of(&self, id: MessageId) -> Option<u64> {
        inject_bug!(RejectForeignStreamIds, return Some(id.0 as u64));
        Some(id.0 as u64).filter(|position| self.at(*position, None) == id)
    }
}

/// Returns the first half of the IDs that a cluster assigns to the messages of a session.
///
/// A session never reuses a position, and a shard never reuses a session number, so no two messages get the same ID.
#[must_use]
pub fn message_id_prefix(cluster_id: &str, client_id: &str, session_number: u64) -> u64 {
    xxh3_64(format!("{cluster_id}\0{client_id}\0{session_number}").as_bytes())
}

impl Shard {
    /// Records the IDs of the queued messages in a copy of the state that is meant for a backup.
    pub fn keep_message_ids(&mut self, cluster_id: &str) {
        let sessions = self.sessions.values();
        for session in sessions.filter(|session| ClientKind::of(session.client_id()) == ClientKind::Connector)
        {
            let mut kept = self.kept_ids.remove(&session.number()).unwrap_or_default();
            let oldest = session.queue.queued(0).next().map(|queued| queued.position);
            let oldest = match oldest {
                // A reader that has missed nothing resumes with the ID before the oldest message.
                _ if session.is_stream() => oldest.map_or(session.last_position(), |oldest| oldest - 1),
                Some(oldest) => oldest,
                None => continue,
            };
            kept.retain(|ids| ids.last_position >= oldest);
            kept.push(KeptIds {
                prefix: message_id_prefix(cluster_id, session.client_id(), session.number()),
                last_position: session.last_position(),
            });
            kept.dedup_by_key(|ids| ids.last_position);
            self.kept_ids.insert(session.number(), kept);
        }
    }

    pub(crate) fn kept_ids(&self, session: u64) -> Vec<KeptIds> {
        self.kept_ids.get(&session).cloned().unwrap_or_default()
    }
}
