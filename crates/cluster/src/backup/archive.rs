//! Archive validation: checks the order of chunks, that the states decode, and that every message they refer to is
//! present.
//!
//! Start at [`inspect`]. [`read`] does the same and also passes the contents to a visitor.

use std::io::Read;

use prost::Message as _;
use zwerm_state_machine::records::Message;
use zwerm_state_machine::{Control, Shard};
use zwerm_store::StoreError;

use super::format::{ArchiveError, Chunk, Reader};
use super::proto::{Group, GroupEnd, Head, Numbered};

/// A summary of a valid archive.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Summary {
    /// The ID of the cluster that was backed up.
    pub cluster_id: String,
    /// When the backup was taken, in milliseconds since the Unix epoch.
    pub taken_at_ms: u64,
    /// The version of zwerm that wrote it.
    pub version: String,
    /// The number of shards.
    pub shards: u32,
    /// The names of the cluster's nodes.
    pub nodes: Vec<String>,
    /// Client IDs with an owner, either connected or with a persistent session.
    pub clients: u64,
    /// Clients that were connected.
    pub connected: u64,
    /// Persistent sessions.
    pub sessions: u64,
    /// Queued messages of persistent sessions, counted once per queue.
    pub queued: u64,
    /// Retained messages.
    pub retained: u64,
    /// Delayed messages.
    pub delayed: u64,
    /// Messages that shards had yet to publish: wills, released QoS 2 messages.
    pub outbox: u64,
    /// Stored messages (queued, delayed and in-flight QoS 2), each counted once per shard.
    pub messages: u64,
    /// The total size of `messages` in bytes.
    pub message_bytes: u64,
    /// The size of the archive in bytes.
    pub bytes: u64,
}

/// A visitor for the contents of an archive, in order. They are not valid until the whole archive has been read.
pub(super) trait ArchiveVisitor {
    fn head(&mut self, _: &Head) -> Result<(), StoreError> {
        Ok(())
    }

    fn control(&mut self, _: Control) -> Result<(), StoreError> {
        Ok(())
    }

    fn shard(&mut self, _shard: u32, _: &Shard) -> Result<(), StoreError> {
        Ok(())
    }

    fn messages(&mut self, _shard: u32, _: Vec<Numbered>) -> Result<(), StoreError> {
        Ok(())
    }

    /// Called after the last message of a shard.
    fn end_shard(&mut self, _shard: u32) -> Result<(), StoreError> {
        Ok(())
    }
}

/// A no-op visitor, for validation only.
struct NoopVisitor;

impl ArchiveVisitor for NoopVisitor {}

/// Validates a whole archive: every checksum, every state, and the presence of each message that a state refers to.
/// Holds one shard's state and one page of messages in memory.
///
/// # Errors
/// See [`ArchiveError`].
pub fn inspect(from: impl Read) -> Result<Summary, ArchiveError> {
    read(from, &mut NoopVisitor)
}

/// Validates an archive and passes its contents to `visitor`.
pub(super) fn read(from: impl Read, visitor: &mut impl ArchiveVisitor) -> Result<Summary, ArchiveError> {
    let mut reader = Reader::begin(from)?;
    let at = reader.at();
    let first = reader.next()?;
    let Chunk::Head(head) = first else { return Err(misplaced(at)) };
    visitor.head(&head)?;
    let mut summary = Summary {
        cluster_id: head.cluster_id,
        taken_at_ms: head.taken_at_ms,
        version: head.version,
        shards: head.shards,
        ..Summary::default()
    };
    let control = Control::decode_snapshot(&read_state(&mut reader, 0)?.0);
    let control = control.map_err(|source| ArchiveError::State { group: 0, source })?;
    if control.shards() != head.shards {
        return Err(ArchiveError::Damaged { at, what: "shard count mismatch" });
    }
    summary.nodes = control.nodes().map(|node| node.name.clone()).collect();
    visitor.control(control)?;
    for shard in 0..head.shards {
        read_shard(&mut reader, shard, visitor, &mut summary)?;
        visitor.end_shard(shard)?;
    }
    let at = reader.at();
    match reader.next()? {
        Chunk::End(_) if summary.messages == head.messages => {}
        _ => return Err(misplaced(at)),
    }
    summary.bytes = reader.finish()?;
    Ok(summary)
}

fn misplaced(at: u64) -> ArchiveError {
    ArchiveError::Damaged { at, what: "unexpected chunk" }
}

/// Reads the state of a group, and returns it with the chunk that follows.
fn read_state(reader: &mut Reader<impl Read>, group: u32) -> Result<(Vec<u8>, Chunk), ArchiveError> {
    let at = reader.at();
    match reader.next()? {
        Chunk::Group(Group { group: found }) if found == group => {}
        _ => return Err(misplaced(at)),
    }
    let mut state = Vec::new();
    loop {
        let at = reader.at();
        match reader.next()? {
            Chunk::State(part) => state.extend_from_slice(&part),
            Chunk::GroupEnd(end) if group == 0 && end != (GroupEnd { group, messages: 0 }) => {
                return Err(misplaced(at));
            }
            next @ (Chunk::Messages(_) | Chunk::GroupEnd(_)) => return Ok((state, next)),
            _ => return Err(misplaced(at)),
        }
    }
}

fn read_shard(
    reader: &mut Reader<impl Read>,
    shard: u32,
    visitor: &mut impl ArchiveVisitor,
    summary: &mut Summary,
) -> Result<(), ArchiveError> {
    let group = shard + 1;
    let (state, mut next) = read_state(reader, group)?;
    let state = Shard::decode_snapshot(&state).map_err(|source| ArchiveError::State { group, source })?;
    summary.count(&state);
    visitor.shard(shard, &state)?;
    // All messages before the number `next_number` have been seen.
    let mut next_number = 0;
    let mut count = 0;
    loop {
        let at = reader.at();
        let damaged = |what| ArchiveError::Damaged { at, what };
        match next {
            Chunk::Messages(page) => {
                for Numbered { number, message } in &page.messages {
                    if state.message_numbers(next_number).next() != Some(*number) {
                        return Err(damaged("a message is missing or unreferenced"));
                    }
                    Message::decode(message.clone()).map_err(|_| damaged("invalid message"))?;
                    next_number = number.saturating_add(1);
                    count += 1;
                    summary.message_bytes += message.len() as u64;
                }
                visitor.messages(shard, page.messages)?;
            }
            Chunk::GroupEnd(end) => {
                if state.message_numbers(next_number).next().is_some() {
                    return Err(damaged("a message is missing"));
                }
                if end != (GroupEnd { group, messages: count }) {
                    return Err(damaged("the end marker does not match its group"));
                }
                summary.messages += count;
                return Ok(());
            }
            _ => return Err(misplaced(at)),
        }
        next = reader.next()?;
    }
}

impl Summary {
    fn count(&mut self, state: &Shard) {
        self.clients += state.clients() as u64;
        self.connected += state.connected().count() as u64;
        self.sessions += state.sessions() as u64;
        self.queued += state.queued_messages();
        self.retained += state.retained_count() as u64;
        self.delayed += state.delayed_messages() as u64;
        self.outbox += state.outbox_len() as u64;
    }
}
