//! Segment summaries, which list the writes of a full segment so that recovery does not have to scan it.
//!
//! A summary is stored as an ordinary value in a later segment, under a reserved key. Start at [`encode`].

use bytes::Bytes;

use super::frame::{DELETED, REFERENCE_FLAG};
use super::index::{Entry, Key, ValueLocation};

/// The key prefix of summaries, which no key space uses.
const PREFIX: u8 = 0xff;

/// The writes in the frames of one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SegmentSummary {
    /// The number of the first frame, and the number after the last.
    pub(super) first: u64,
    pub(super) next: u64,
    /// The offset at which the frames end.
    pub(super) end: u64,
    /// The writes in order.
    pub(super) writes: Vec<(Key, Entry)>,
}

impl SegmentSummary {
    /// Creates the empty contents of a segment that begins with frame `first`.
    pub(super) fn new(first: u64) -> Self {
        Self { first, next: first, end: 0, writes: Vec::new() }
    }
}

/// Returns the key of a segment's summary.
pub(super) fn key(segment: u32) -> Key {
    let mut key = Key::from(&[PREFIX]);
    key.extend(segment.to_be_bytes());
    key
}

/// Returns the segment whose summary has this key, or `None` for any other key.
pub(super) fn segment_of(key: &[u8]) -> Option<u32> {
    let (&prefix, segment) = key.split_first()?;
    (prefix == PREFIX).then_some(u32::from_be_bytes(segment.try_into().ok()?))
}

/// Encodes a summary. It begins with `first`, `next` and `end` (8 bytes each). Each write then has the key length,
/// value length, checksum and offset (4 bytes each), the key, and, for a reference to an existing value, its segment (4
/// bytes). Numbers are little-endian.
pub(super) fn encode(content: &SegmentSummary) -> Bytes {
    let SegmentSummary { first, next, end, writes } = content;
    let mut bytes: Vec<u8> = [first, next, end].into_iter().flat_map(|number| number.to_le_bytes()).collect();
    for (key, entry) in writes {
        let flag = if matches!(entry, Entry::Reference(_)) { REFERENCE_FLAG } else { 0 };
        let key_len = u32::try_from(key.len()).unwrap_or(u32::MAX) | flag;
        let location = entry
            .location()
            .map_or([DELETED, 0, 0], |location| [location.len, location.checksum, location.offset]);
        bytes.extend(key_len.to_le_bytes());
        bytes.extend(location.into_iter().flat_map(u32::to_le_bytes));
        bytes.extend(key.as_slice());
        if let Entry::Reference(location) = entry {
            bytes.extend(location.segment.to_le_bytes());
        }
    }
    bytes.into()
}

/// Decodes a summary, or returns `None` if it is malformed.
pub(super) fn decode(segment: u32, mut bytes: &[u8]) -> Option<SegmentSummary> {
    let mut large = || {
        let (number, rest) = bytes.split_first_chunk()?;
        bytes = rest;
        Some(u64::from_le_bytes(*number))
    };
    let first = large()?;
    let next = large()?;
    let end = large()?;
    let mut writes = Vec::new();
    while !bytes.is_empty() {
        let mut small = || {
            let (number, rest) = bytes.split_first_chunk()?;
            bytes = rest;
            Some(u32::from_le_bytes(*number))
        };
        let key_len = small()?;
        let len = small()?;
        let checksum = small()?;
        let offset = small()?;
        let (key, rest) = bytes.split_at_checked((key_len & !REFERENCE_FLAG) as usize)?;
        bytes = rest;
        let location = ValueLocation { segment, offset, len, checksum };
        let entry = if key_len & REFERENCE_FLAG != 0 {
            let (segment, rest) = bytes.split_first_chunk()?;
            bytes = rest;
            Entry::Reference(ValueLocation { segment: u32::from_le_bytes(*segment), ..location })
        } else if len == DELETED {
            Entry::Deleted
        } else {
            Entry::New(location)
        };
        writes.push((Key::from(key), entry));
    }
    Some(SegmentSummary { first, next, end, writes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_encoding_is_stable() {
        let location = ValueLocation { segment: 3, offset: 0x30, len: 2, checksum: 0xabcd };
        let twin = Entry::Reference(ValueLocation { segment: 2, ..location });
        let writes = [(&b"a"[..], Entry::New(location)), (b"bc", Entry::Deleted), (b"d", twin)];
        let writes = writes.map(|(key, entry)| (Key::from(key), entry)).to_vec();
        let content = SegmentSummary { first: 5, next: 7, end: 0x100, writes };
        let bytes = encode(&content);
        assert_eq!(
            hex::encode(&bytes),
            "050000000000000007000000000000000001000000000000\
             0100000002000000cdab0000300000006102000000ffffffff00000000000000006263\
             0100008002000000cdab0000300000006402000000"
        );
        assert_eq!(decode(3, &bytes), Some(content));
        assert!(
            (1..bytes.len()).all(|cut| [24, 41, 59].contains(&cut) || decode(3, &bytes[..cut]).is_none())
        );
        assert_eq!((segment_of(&key(3)), segment_of(b"a")), (Some(3), None));
    }
}
