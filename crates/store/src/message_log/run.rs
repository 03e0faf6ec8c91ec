//! The encoding of a run: messages with increasing numbers in one record.
//!
//! The layout is `version (1) | length of the rest (4, big-endian) | per message: number - first, length, bytes`, with
//! both numbers in LEB128. A run that exceeds the value size limit, or has a part that can be deduplicated, contains a
//! single message and is split into chunks (`chunking.rs`).

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::chunking::{PartFinder, part_ranges, split_values};
use crate::keyspace::{KeySpace, MessageKey, ShardMessage};
use crate::{Batch, Engine, StoreError};

/// Version of every run that this release writes.
const VERSION: u8 = 1;
/// The size of the version byte and the length field.
const HEADER_BYTES: usize = 5;

/// A message and its number.
pub(super) type Numbered = (u64, Bytes);

/// Messages of one record, in the order of their numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    /// The number in the record's key: the first number that the run originally contained.
    pub(super) first: u64,
    pub(super) messages: Vec<Numbered>,
}

impl Run {
    /// Returns the message with this number, if the run has it.
    pub(super) fn find(&self, number: u64) -> Option<&Bytes> {
        let at = self.messages.binary_search_by_key(&number, |(number, _)| *number).ok()?;
        self.messages.get(at).map(|(_, message)| message)
    }

    /// Returns a message in a buffer that does not keep the other messages in memory.
    pub(super) fn detached(&self, number: u64) -> Option<Bytes> {
        let message = self.find(number)?;
        Some(if self.messages.len() == 1 { message.clone() } else { Bytes::copy_from_slice(message) })
    }

    /// Returns the run without its unreferenced messages.
    pub(super) fn live(&self, is_referenced: &impl Fn(u64) -> bool) -> Self {
        let left = self.messages.iter().filter(|(number, _)| is_referenced(*number));
        Self { first: self.first, messages: left.cloned().collect() }
    }

    /// Returns the total size of the messages in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.messages.iter().map(|(_, message)| message.len()).sum()
    }

    /// Adds the record to a batch.
    pub(super) fn put(&self, batch: &mut Batch, group: u32, parts: PartFinder) {
        debug_assert!(!self.messages.is_empty(), "an empty run is deleted, not written");
        let (head, body) = self.encode();
        for (chunk, value) in (0..).zip(split_values(&head, &body, self.shared_ranges(parts))) {
            batch.put(ShardMessage::key(MessageKey { group, number: self.first, chunk }), value);
        }
    }

    /// Returns the ranges that can be deduplicated, if the run has a single message.
    fn shared_ranges(&self, parts: PartFinder) -> Vec<Range<usize>> {
        if let [(_, message)] = &self.messages[..] { part_ranges(message, parts) } else { Vec::new() }
    }

    fn encoded_len(&self) -> usize {
        let message = |(number, message): &Numbered| {
            leb_len(number - self.first) + leb_len(message.len() as u64) + message.len()
        };
        HEADER_BYTES + self.messages.iter().map(message).sum::<usize>()
    }

    /// Encodes the run as a prefix and the last message, which is not copied because it may be large.
    fn encode(&self) -> (BytesMut, Bytes) {
        let length = self.encoded_len();
        let (last, others) =
            self.messages.split_last().map_or((None, &[][..]), |(last, others)| (Some(last), others));
        let mut out = BytesMut::with_capacity(length - last.map_or(0, |(_, message)| message.len()));
        out.put_u8(VERSION);
        // A message is at most one MQTT packet (256 MiB) and some bytes.
        out.put_u32(u32::try_from(length - HEADER_BYTES).unwrap_or(u32::MAX));
        for (number, message) in others {
            self.put_head(&mut out, *number, message);
            out.put_slice(message);
        }
        let Some((number, message)) = last else { return (out, Bytes::new()) };
        self.put_head(&mut out, *number, message);
        debug_assert_eq!(out.len() + message.len(), length, "a run has the length that its header states");
        (out, message.clone())
    }

    fn put_head(&self, out: &mut BytesMut, number: u64, message: &Bytes) {
        put_leb(out, number - self.first);
        put_leb(out, message.len() as u64);
    }

    /// Loads the record that would contain `number`. The result may contain only other messages.
    pub(super) fn load(engine: &dyn Engine, group: u32, number: u64) -> Result<Option<Self>, StoreError> {
        let Some((first, value)) = first_chunk(engine, group, number)? else { return Ok(None) };
        if !has_more_chunks(&value) {
            return Self::parse(first, value).map(Some);
        }
        if first != number {
            return Ok(None);
        }
        join(engine, group, number, record_len(&value)?)?
            .map(|record| Self::parse(number, record))
            .transpose()
    }

    /// Reads a whole record.
    pub(super) fn parse(first: u64, mut record: Bytes) -> Result<Self, StoreError> {
        if record_len(&record)? != record.len() {
            return Err(damaged());
        }
        record.advance(HEADER_BYTES);
        let mut messages = Vec::new();
        while !record.is_empty() {
            let number = first.checked_add(take_leb(&mut record)?).ok_or_else(damaged)?;
            let length = usize::try_from(take_leb(&mut record)?).map_err(|_| damaged())?;
            if length > record.len() {
                return Err(damaged());
            }
            messages.push((number, record.split_to(length)));
        }
        Ok(Self { first, messages })
    }
}

/// Returns the first number and the first chunk of the record that would contain `number`.
pub(super) fn first_chunk(
    engine: &dyn Engine,
    group: u32,
    number: u64,
) -> Result<Option<(u64, Bytes)>, StoreError> {
    // A sequential reader reaches each record at its first number, so try that key before scanning.
    if let Some(value) = engine.get(&ShardMessage::key(MessageKey { group, number, chunk: 0 }))? {
        return Ok(Some((number, value)));
    }
    let from = ShardMessage::key(MessageKey { group, number: 0, chunk: 0 });
    let to = ShardMessage::key(MessageKey { group, number, chunk: 1 });
    let Some((key, value)) = engine.scan(&from, &to, 1, true)?.pop() else { return Ok(None) };
    let key = ShardMessage::parse(&key).ok_or_else(damaged)?;
    // A later chunk belongs to a large message with a smaller number.
    Ok((key.chunk == 0).then_some((key.number, value)))
}

/// Deletes the record with this first number and first chunk.
pub(super) fn delete(
    engine: &dyn Engine,
    batch: &mut Batch,
    group: u32,
    first: u64,
    value: &[u8],
) -> Result<(), StoreError> {
    if !has_more_chunks(value) {
        batch.delete(ShardMessage::key(MessageKey { group, number: first, chunk: 0 }));
        return Ok(());
    }
    // List only the keys, to avoid reading a large message.
    let Range { start, end } = ShardMessage::record_range(group, first);
    engine.keys(&start, &end, usize::MAX)?.into_iter().for_each(|key| batch.delete(key));
    Ok(())
}

/// Deletes the records that contain only messages in `numbers`, without reading them. The keys suffice, because a
/// record ends before the next one begins. Returns the range of numbers that was deleted.
pub(super) fn delete_within(
    engine: &dyn Engine,
    batch: &mut Batch,
    group: u32,
    numbers: Range<u64>,
) -> Result<Range<u64>, StoreError> {
    let from = ShardMessage::key(MessageKey { group, number: numbers.start, chunk: 0 });
    let to = ShardMessage::key(MessageKey { group, number: numbers.end, chunk: 1 });
    let keys = engine.keys(&from, &to, usize::MAX)?;
    let number = |key: &Bytes| ShardMessage::parse(key).map(|key| key.number).ok_or_else(damaged);
    let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(0..0) };
    let number_range = number(first)?..number(last)?;
    for key in keys {
        if number_range.contains(&number(&key)?) {
            batch.delete(key);
        }
    }
    Ok(number_range)
}

/// Returns the message numbers of the record that this key and value belong to. For a chunked message, the key alone
/// has the number.
pub(super) fn numbers(key: &[u8], value: &[u8]) -> Result<Vec<u64>, StoreError> {
    let key = ShardMessage::parse(key).ok_or_else(damaged)?;
    if key.chunk > 0 || record_len(value)? > value.len() {
        return Ok(vec![key.number]);
    }
    let run = Run::parse(key.number, Bytes::copy_from_slice(value))?;
    Ok(run.messages.into_iter().map(|(number, _)| number).collect())
}

/// Returns `true` if a value is the first chunk of a record with more chunks.
pub(crate) fn has_more_chunks(value: &[u8]) -> bool {
    record_len(value).is_ok_and(|length| length > value.len())
}

fn damaged() -> StoreError {
    StoreError::Damaged("malformed message record".into())
}

/// Returns the total length of a record, from its header.
fn record_len(value: &[u8]) -> Result<usize, StoreError> {
    let (&version, rest) = value.split_first().ok_or_else(damaged)?;
    if version != VERSION {
        return Err(StoreError::Damaged(format!("unsupported message record version {version}")));
    }
    let length: [u8; 4] = rest.get(..4).and_then(|bytes| bytes.try_into().ok()).ok_or_else(damaged)?;
    Ok(HEADER_BYTES + u32::from_be_bytes(length) as usize)
}

pub(super) fn join(
    engine: &dyn Engine,
    group: u32,
    number: u64,
    length: usize,
) -> Result<Option<Bytes>, StoreError> {
    let mut record = BytesMut::new();
    let Range { start, end } = ShardMessage::record_range(group, number);
    for (_, value) in engine.scan(&start, &end, usize::MAX, false)? {
        record.extend_from_slice(&value);
        // Any further chunks are left over from a copy by a node that splits records differently.
        if record.len() >= length {
            break;
        }
    }
    if record.len() == length {
        return Ok(Some(record.freeze()));
    }
    // The record may have been deleted since its first chunk was read.
    let first = engine.get(&ShardMessage::key(MessageKey { group, number, chunk: 0 }))?;
    if first.is_some() { Err(damaged()) } else { Ok(None) }
}

fn leb_len(value: u64) -> usize {
    (u64::BITS - value.leading_zeros()).div_ceil(7).max(1) as usize
}

fn put_leb(out: &mut BytesMut, mut value: u64) {
    while value > 0x7f {
        out.put_u8((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn take_leb(from: &mut Bytes) -> Result<u64, StoreError> {
    let mut value = 0_u64;
    for (position, byte) in from.iter().take(10).enumerate() {
        value |= u64::from(byte & 0x7f).checked_shl(7 * position as u32).ok_or_else(damaged)?;
        if byte & 0x80 == 0 {
            from.advance(position + 1);
            return Ok(value);
        }
    }
    Err(damaged())
}
