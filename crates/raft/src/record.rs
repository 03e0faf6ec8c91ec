//! The on-disk record format: a version byte followed by a message of `proto/raft.proto`.
//!
//! A log record also carries its length: `version (1) | length of the message (4, big-endian) | message`. A record with
//! a single large entry is split into chunks of at most [`Batch::MAX_VALUE`] bytes, and also at the boundaries of parts
//! that the engine can deduplicate. The tests below pin the bytes; any change needs a new version that still reads the
//! old one.

use std::ops::Range;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use openraft::EntryPayload;
use prost::Message;
use zwerm_store::{Batch, PartFinder, part_ranges, split_values};

use crate::consensus::{Command, Entry};
use crate::proto::entry::Payload;
use crate::proto::{self, Malformed};

/// Version of every record that this release writes.
const VERSION: u8 = 1;

/// The size of the version byte and the length field.
const LOG_HEADER: usize = 5;
/// The field numbers of `LogRecord.entries` and `Entry.command` in `proto/raft.proto`.
const ENTRY: u8 = 1;
const COMMAND: u8 = 3;

/// Encodes a record that fits one value.
pub(crate) fn encode(message: &impl Message) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + message.encoded_len());
    out.put_u8(VERSION);
    put(message, &mut out);
    out.freeze()
}

/// Decodes what [`encode`] wrote.
pub(crate) fn decode<M: Message + Default>(mut record: Bytes) -> Result<M, Malformed> {
    check_version(&mut record)?;
    Ok(M::decode(record)?)
}

fn check_version(record: &mut Bytes) -> Result<(), Malformed> {
    match record.try_get_u8() {
        Ok(VERSION) => Ok(()),
        Ok(other) => Err(Malformed(format!("unsupported record version {other}"))),
        Err(_) => Err(Malformed("empty record".into())),
    }
}

/// One log record: the index of its first entry and the values of its chunks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LogRecord {
    pub(crate) first_index: u64,
    pub(crate) chunks: Vec<Bytes>,
}

/// Packs the entries of one append into as few records as the value size limit allows. Only a record with a single
/// entry can have several chunks, and an entry with separately stored parts always gets its own record.
pub(crate) fn pack_entries(entries: Vec<Entry>, parts: PartFinder) -> Vec<LogRecord> {
    let mut records = Vec::new();
    let mut pending = proto::LogRecord::default();
    let mut bytes = LOG_HEADER;
    for entry in entries {
        let ranges = match &entry.payload {
            EntryPayload::Normal(Command(command)) => part_ranges(command, parts),
            _ => Vec::new(),
        };
        // The field's tag and length add to the size of the entry.
        let entry = proto::Entry::from(entry);
        let size = entry.encoded_len() + 6;
        let is_alone = !ranges.is_empty();
        if (is_alone || bytes + size > Batch::MAX_VALUE) && !pending.entries.is_empty() {
            records.push(seal(std::mem::take(&mut pending), Vec::new()));
            bytes = LOG_HEADER;
        }
        bytes += size;
        pending.entries.push(entry);
        if is_alone {
            records.push(seal(std::mem::take(&mut pending), ranges));
            bytes = LOG_HEADER;
        }
    }
    if !pending.entries.is_empty() {
        records.push(seal(pending, Vec::new()));
    }
    records
}

/// Encodes a record and splits it into chunks. `part_ranges` are ranges in the last entry's command. That command ends the
/// record and is not copied, because it may be large.
fn seal(mut record: proto::LogRecord, part_ranges: Vec<Range<usize>>) -> LogRecord {
    let first_index = record.entries.first().and_then(|entry| entry.log_id).map_or(0, |id| id.index);
    let length = record.encoded_len();
    let last = record.entries.pop().unwrap_or_default();
    let last_len = last.encoded_len();
    let (payload, command) = match last.payload {
        Some(Payload::Command(command)) => (None, Some(command)),
        other => (other, None),
    };
    let body = command.clone().unwrap_or_default();
    let mut head = BytesMut::with_capacity(LOG_HEADER + length - body.len());
    head.put_u8(VERSION);
    // An entry is at most one MQTT packet (256 MiB) and some bytes.
    head.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    put(&record, &mut head);
    put_key(ENTRY, last_len, &mut head);
    put(&proto::Entry { payload, ..last }, &mut head);
    if command.is_some() {
        put_key(COMMAND, body.len(), &mut head);
    }
    debug_assert_eq!(
        head.len() + body.len(),
        LOG_HEADER + length,
        "a record has the length that its header states"
    );
    let chunks = split_values(&head, &body, part_ranges);
    // The last entry was removed from `record` above.
    debug_assert!(
        chunks.len() == 1 || record.entries.is_empty(),
        "only a record with one entry has several chunks"
    );
    LogRecord { first_index, chunks }
}

/// Appends a message. Encoding cannot fail, because the buffer can grow.
fn put(message: &impl Message, out: &mut BytesMut) {
    let _ = message.encode(out);
}

/// Appends the tag and length of a length-delimited field.
fn put_key(field: u8, len: usize, out: &mut BytesMut) {
    out.put_u8(field << 3 | 2);
    let _ = prost::encode_length_delimiter(len, out);
}

/// Decodes the entries of one record from its concatenated chunks.
pub(crate) fn unpack_entries(mut record: Bytes) -> Result<Vec<Entry>, Malformed> {
    check_version(&mut record)?;
    let length = record.try_get_u32().map_err(|_| Malformed("log record without a length".into()))?;
    if record.len() != length as usize {
        return Err(Malformed(format!("log record has {} bytes, expected {length}", record.len())));
    }
    proto::parse_entries(proto::LogRecord::decode(record)?.entries)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use openraft::{EntryPayload, LogId, Membership};
    use zwerm_store::no_parts;

    use super::*;
    use crate::consensus::{LeaderId, Payload, Vote};

    fn entry(index: u64, payload: Payload) -> Entry {
        Entry { log_id: LogId { leader_id: LeaderId { term: 3, node_id: 7 }, index }, payload }
    }

    fn command(index: u64, size: usize) -> Entry {
        entry(index, EntryPayload::Normal(Command(Bytes::from(vec![0xab; size]))))
    }

    #[test]
    fn vote_encoding_is_stable() {
        let vote = Vote { leader_id: LeaderId { term: 300, node_id: 2 }, committed: true };
        let bytes = encode(&proto::Vote::from(vote));
        assert_eq!(hex::encode(&bytes), "0108ac021102000000000000001801");
        assert_eq!(Vote::from(decode::<proto::Vote>(bytes).unwrap()), vote);
    }

    #[test]
    fn log_record_encoding_is_stable() {
        let membership = Membership::new(
            vec![BTreeSet::from([7])],
            [7, 9].map(|n| (n, ())).into_iter().collect::<std::collections::BTreeMap<_, _>>(),
        );
        let entries = vec![
            entry(4, EntryPayload::Blank),
            command(5, 3),
            entry(6, EntryPayload::Membership(membership.unwrap())),
        ];
        let records = pack_entries(entries.clone(), no_parts);
        let [LogRecord { first_index: 4, chunks }] = records.as_slice() else { panic!("{records:?}") };
        let [record] = chunks.as_slice() else { panic!("{chunks:?}") };
        assert_eq!(
            hex::encode(record),
            "010000005a0a110a0d0803110700000000000000180412000a140a0d080311070000000000000018051a03ababab\
             0a2f0a0d08031107000000000000001806221e0a0a0a08070000000000000012100700000000000000\
             0900000000000000"
        );
        assert_eq!(unpack_entries(record.clone()).unwrap(), entries);
    }

    #[test]
    fn entries_are_packed_into_records_below_the_limit_and_large_ones_are_chunked() {
        let entries = vec![
            command(1, 40_000),
            command(2, 20_000),
            command(3, 40_000),
            command(4, 200_000),
            command(5, 1),
        ];
        let records = pack_entries(entries.clone(), no_parts);
        let shape: Vec<_> = records.iter().map(|record| (record.first_index, record.chunks.len())).collect();
        assert_eq!(shape, [(1, 1), (3, 1), (4, 4), (5, 1)]);
        assert!(
            records.iter().flat_map(|record| &record.chunks).all(|chunk| chunk.len() <= Batch::MAX_VALUE)
        );
        let read: Vec<_> = records
            .iter()
            .flat_map(|record| unpack_entries(record.chunks.concat().into()).unwrap())
            .collect();
        assert_eq!(read, entries);
    }

    #[test]
    fn shared_part_gets_its_own_chunk() {
        // A command consists of a length, a payload and a trailer.
        let parts: PartFinder = |command| vec![command.slice(3..command.len() - 2)];
        let entries = vec![command(1, 90), command(2, 10_000), command(3, 100_005), command(4, 90)];
        let records = pack_entries(entries.clone(), parts);
        let shape: Vec<_> = records.iter().map(|record| (record.first_index, record.chunks.len())).collect();
        assert_eq!(shape, [(1, 1), (2, 3), (3, 4), (4, 1)]);
        let sizes = |at: usize| records[at].chunks[1..].iter().map(Bytes::len).collect::<Vec<_>>();
        assert_eq!(
            (sizes(1), sizes(2)),
            (vec![9_995, 2], vec![Batch::MAX_VALUE, 100_000 - Batch::MAX_VALUE, 2])
        );
        let read = records.iter().flat_map(|record| unpack_entries(record.chunks.concat().into()).unwrap());
        assert_eq!(read.collect::<Vec<_>>(), entries);
    }

    #[test]
    fn incomplete_record_or_unknown_version_is_rejected() {
        let records = pack_entries(vec![command(4, 200_000)], no_parts);
        let chunks = &records.first().unwrap().chunks;
        assert!(unpack_entries(chunks.split_last().unwrap().1.concat().into()).is_err());
        assert!(unpack_entries(Bytes::from_static(&[2, 0, 0, 0, 0])).is_err());
        assert!(decode::<proto::Vote>(Bytes::new()).is_err());
    }
}
