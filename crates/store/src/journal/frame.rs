//! The frame format. A segment is a sequence of frames, one per commit.
//!
//! ```text
//! "zwl1" | checksum of the rest up to the values (4) | bytes of heads (4) | bytes of values (4)
//!        | segment (4) | oldest segment (4) | life (4) | mark (8) | number (8) | synced (8)
//! heads:   length of the key (4) | length of the value, or all ones: deleted (4) | checksum of the value (4) | key
//!          | segment and offset (4 each) of a value that was written before, if the highest bit of the key's length is set
//! values:  the new ones, concatenated; then optional padding, which counts among their bytes
//! ```
//!
//! Numbers are little-endian, and checksums are CRC-32. A test pins the bytes, and a new format must use a different
//! magic than "zwl1". Start at [`encode`].

use bytes::BufMut as _;

use super::index::{Entry, ValueLocation};

/// Begins every frame.
pub(super) const MAGIC: [u8; 4] = *b"zwl1";
/// The size of the frame header, which precedes the heads.
pub(super) const HEADER_BYTES: usize = 52;
/// The size of a head, excluding its key.
const HEAD_BYTES: usize = 12;
/// The value length that marks a deletion.
pub(super) const DELETED: u32 = u32::MAX;
/// A flag in the key length that marks a reference to an existing value. No key is long enough to set this bit.
pub(super) const REFERENCE_FLAG: u32 = 1 << 31;
/// The size of such a reference.
const REFERENCE_BYTES: usize = 8;
/// Files grow by whole pages, because a sync is cheaper if the file's length is unchanged.
pub(super) const PAGE: usize = 4 << 10;

/// The header fields that describe a frame and the state of the journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct FrameHeader {
    /// The segment that the frame was written to. Files are reused, so stale frames can follow new ones.
    pub(super) segment: u32,
    /// The oldest live segment when the frame was written.
    pub(super) oldest: u32,
    /// The generation, which counts how often the journal was opened. A frame never validly follows one of a later
    /// generation: it was lost in a crash, wholly or partly, and later writes may happen to complete it.
    pub(super) generation: u32,
    /// The journal's random ID. Clients do not know it, so they cannot publish a message that looks like a frame.
    pub(super) mark: u64,
    /// The sequence number of the frame, counted across all segments.
    pub(super) number: u64,
    /// All frames below this number were on disk when this one was written. If one of them is missing, the cause is
    /// damage and not a power loss.
    pub(super) synced: u64,
}

/// One write to be encoded in a frame.
#[derive(Debug, Clone, Copy)]
pub(super) enum Part<'a> {
    New {
        key: &'a [u8],
        value: &'a [u8],
        /// The checksum of the value.
        checksum: u32,
    },
    /// A reference to the value of an earlier write in this frame, by index.
    Duplicate {
        key: &'a [u8],
        part: usize,
    },
    Reference {
        key: &'a [u8],
        location: ValueLocation,
    },
    Deleted {
        key: &'a [u8],
    },
}

impl<'a> Part<'a> {
    pub(super) fn key(self) -> &'a [u8] {
        match self {
            Self::New { key, .. }
            | Self::Duplicate { key, .. }
            | Self::Reference { key, .. }
            | Self::Deleted { key } => key,
        }
    }

    fn head_len(self) -> usize {
        let location =
            if matches!(self, Self::Duplicate { .. } | Self::Reference { .. }) { REFERENCE_BYTES } else { 0 };
        HEAD_BYTES + self.key().len() + location
    }

    fn value(self) -> &'a [u8] {
        if let Self::New { value, .. } = self { value } else { &[] }
    }
}

/// A decoded frame.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) stamp: FrameHeader,
    /// The writes in order. The offsets of new values are relative to the start of the frame.
    pub(super) writes: Vec<(&'a [u8], Entry)>,
    pub(super) len: usize,
}

/// Returns the length of a frame with these writes, without padding.
pub(super) fn len(parts: &[Part<'_>]) -> usize {
    HEADER_BYTES + parts.iter().map(|part| part.head_len() + part.value().len()).sum::<usize>()
}

/// Returns the padding to add after a frame of `len` bytes at offset `start`. A sync writes every touched page. So the
/// next frame is aligned to a page if a frame of the same size would then touch one page less, and little space is
/// wasted.
pub(super) fn padding(start: u64, len: usize) -> usize {
    let end = (start % PAGE as u64) as usize + len;
    let rest = end.next_multiple_of(PAGE) - end;
    let saves_a_page = rest + len.next_multiple_of(PAGE) < len + PAGE;
    if saves_a_page && rest <= len.max(PAGE) / 4 { rest } else { 0 }
}

/// Returns the index entry of each write, for a frame at offset `start` of its segment.
fn entries(segment: u32, start: u64, parts: &[Part<'_>]) -> Vec<Entry> {
    let heads: usize = parts.iter().map(|part| part.head_len()).sum();
    // Segments are small enough for offsets to fit in 32 bits.
    let mut offset = u32::try_from(start).unwrap_or(u32::MAX).saturating_add(size(HEADER_BYTES + heads));
    let mut entries: Vec<Entry> = Vec::with_capacity(parts.len());
    for part in parts {
        entries.push(match *part {
            Part::New { value, checksum, .. } => {
                let location = ValueLocation { segment, offset, len: size(value.len()), checksum };
                offset = offset.saturating_add(location.len);
                Entry::New(location)
            }
            Part::Duplicate { part, .. } => {
                let location = entries.get(part).and_then(|entry| entry.location());
                debug_assert!(location.is_some(), "a duplicate refers to an earlier value of its frame");
                location.map_or(Entry::Deleted, Entry::Reference)
            }
            Part::Reference { location, .. } => Entry::Reference(location),
            Part::Deleted { .. } => Entry::Deleted,
        });
    }
    entries
}

/// Encodes a frame for offset `start` of its segment. Returns its bytes, with spare capacity for the rest of a page,
/// and the index entry of each write.
pub(super) fn encode(
    stamp: FrameHeader,
    start: u64,
    parts: &[Part<'_>],
    padding: usize,
) -> (Vec<u8>, Vec<Entry>) {
    let entries = entries(stamp.segment, start, parts);
    let mut frame = Vec::with_capacity(len(parts) + PAGE);
    frame.resize(HEADER_BYTES, 0);
    for (part, entry) in parts.iter().zip(&entries) {
        let key = part.key();
        let (flag, len, checksum) = match entry {
            Entry::New(location) => (0, location.len, location.checksum),
            Entry::Reference(location) => (REFERENCE_FLAG, location.len, location.checksum),
            Entry::Deleted => (0, DELETED, 0),
        };
        frame.put_u32_le(size(key.len()) | flag);
        frame.put_u32_le(len);
        frame.put_u32_le(checksum);
        frame.extend(key);
        if let Entry::Reference(location) = entry {
            frame.put_u32_le(location.segment);
            frame.put_u32_le(location.offset);
        }
    }
    let heads = frame.len();
    parts.iter().for_each(|part| frame.extend(part.value()));
    debug_assert_eq!(frame.len(), len(parts), "a frame has the length that was computed for it");
    frame.resize(frame.len() + padding, 0);
    let FrameHeader { segment, oldest, generation, mark, number, synced } = stamp;
    let values = frame.len() - heads;
    let mut header = &mut frame[8..HEADER_BYTES];
    for field in [size(heads - HEADER_BYTES), size(values), segment, oldest, generation] {
        header.put_u32_le(field);
    }
    for field in [mark, number, synced] {
        header.put_u64_le(field);
    }
    let checksum = crc32fast::hash(&frame[8..heads]);
    frame[..4].copy_from_slice(&MAGIC);
    frame[4..8].copy_from_slice(&checksum.to_le_bytes());
    (frame, entries)
}

/// Converts a length. It always fits, because values are at most [`Batch::MAX_VALUE`](crate::Batch::MAX_VALUE) bytes
/// and no commit has gigabytes.
fn size(len: usize) -> u32 {
    u32::try_from(len).unwrap_or(u32::MAX)
}

/// Parses the header at the start of `bytes` if it has the magic. The checksum is not verified.
pub(super) fn peek_header(bytes: &[u8]) -> Option<FrameHeader> {
    let header = bytes.first_chunk::<HEADER_BYTES>().filter(|header| header.starts_with(&MAGIC))?;
    let mut small = &header[16..28];
    let mut large = &header[28..];
    Some(FrameHeader {
        segment: take_u32(&mut small)?,
        oldest: take_u32(&mut small)?,
        generation: take_u32(&mut small)?,
        mark: take_u64(&mut large)?,
        number: take_u64(&mut large)?,
        synced: take_u64(&mut large)?,
    })
}

/// Decodes the frame at the start of `bytes`, or returns `None` if any part of it is missing or damaged.
pub(super) fn decode(bytes: &[u8]) -> Option<Frame<'_>> {
    let frame = decode_heads(bytes)?;
    let bytes = bytes.get(..frame.len)?;
    let is_intact = |(_, entry): &(&[u8], Entry)| match entry {
        Entry::New(location) => {
            let value =
                bytes.get(location.offset as usize..).and_then(|rest| rest.get(..location.len as usize));
            value.is_some_and(|value| location.matches_checksum(value))
        }
        Entry::Reference(_) | Entry::Deleted => true,
    };
    frame.writes.iter().all(is_intact).then_some(frame)
}

/// Decodes a frame like [`decode`], but accepts one whose values are damaged or truncated.
pub(super) fn decode_heads(bytes: &[u8]) -> Option<Frame<'_>> {
    let stamp = peek_header(bytes)?;
    let mut header = &bytes[4..16];
    let checksum = take_u32(&mut header)?;
    let heads_end = HEADER_BYTES.checked_add(take_u32(&mut header)? as usize)?;
    let frame_len = heads_end.checked_add(take_u32(&mut header)? as usize)?;
    if crc32fast::hash(bytes.get(8..heads_end)?) != checksum {
        return None;
    }
    let mut heads = &bytes[HEADER_BYTES..heads_end];
    let mut offset = u32::try_from(heads_end).ok()?;
    let mut writes = Vec::new();
    while !heads.is_empty() {
        let key_len = take_u32(&mut heads)?;
        let len = take_u32(&mut heads)?;
        let checksum = take_u32(&mut heads)?;
        let key = heads.split_off(..(key_len & !REFERENCE_FLAG) as usize)?;
        let entry = if key_len & REFERENCE_FLAG != 0 {
            let segment = take_u32(&mut heads)?;
            let offset = take_u32(&mut heads)?;
            Entry::Reference(ValueLocation { segment, offset, len, checksum })
        } else if len == DELETED {
            Entry::Deleted
        } else {
            let location = ValueLocation { segment: stamp.segment, offset, len, checksum };
            offset = offset.checked_add(len)?;
            Entry::New(location)
        };
        writes.push((key, entry));
    }
    Some(Frame { stamp, writes, len: frame_len })
}

fn take_u32(bytes: &mut &[u8]) -> Option<u32> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*taken))
}

fn take_u64(bytes: &mut &[u8]) -> Option<u64> {
    let (taken, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u64::from_le_bytes(*taken))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAMP: FrameHeader =
        FrameHeader { segment: 3, oldest: 2, generation: 5, mark: 7, number: 0x0102, synced: 0x0101 };

    fn new(key: &'static [u8], value: &'static [u8]) -> Part<'static> {
        Part::New { key, value, checksum: crc32fast::hash(value) }
    }

    fn writes() -> Vec<Part<'static>> {
        vec![new(b"a", b"one"), Part::Deleted { key: b"bc" }, new(b"d", b"")]
    }

    /// Checks that a frame round-trips, and returns its bytes in readable form.
    fn round_trip_hex(writes: &[Part<'_>]) -> String {
        let (frame, entries) = encode(STAMP, 0, writes, 0);
        assert_eq!(frame.len(), len(writes));
        let found = decode(&frame).unwrap();
        assert_eq!((found.stamp, found.len), (STAMP, frame.len()));
        assert_eq!(found.writes, writes.iter().map(|write| write.key()).zip(entries).collect::<Vec<_>>());
        hex::encode(frame)
    }

    #[test]
    fn frame_encoding_is_stable() {
        assert_eq!(
            round_trip_hex(&writes()),
            "7a776c310bc1e0872800000003000000030000000200000005000000070000000000000002010000\
             0000000001010000000000000100000003000000f1866c7a6102000000ffffffff00000000626301\
             0000000000000000000000646f6e65"
        );
        let location = ValueLocation { segment: 2, offset: 0x30, len: 5, checksum: 0xabcd };
        assert_eq!(
            round_trip_hex(&[Part::Reference { key: b"a", location }, new(b"b", b"x")]),
            "7a776c3120a2ce2422000000010000000300000002000000050000000700000000000000020100000000000001010000000000000100008005000000cdab000061020000003000000001000000010000008316dc8c6278"
        );
    }

    #[test]
    fn padding_saves_pages_and_wastes_little_space() {
        // For 300 frames of each length: the pages that their syncs write, and the pages that they occupy.
        for (len, written, taken) in [(1_100, 300, 100), (10_500, 900, 900), (PAGE, 300, 300), (100, 300, 8)]
        {
            let mut at = 0;
            let mut pages = 0;
            for _ in 0..300 {
                let end = at + len + padding(at as u64, len);
                pages += end.div_ceil(PAGE) - at / PAGE;
                at = end;
            }
            assert_eq!((pages, at.div_ceil(PAGE)), (written, taken), "{len} bytes");
        }
        assert_eq!(padding(0, 2_100), 0, "half of the space would be wasted");
        let plain = encode(STAMP, 0, &writes(), 0).0;
        let padded = encode(STAMP, 0, &writes(), 9).0;
        assert_eq!(decode(&padded), decode(&plain).map(|frame| Frame { len: frame.len + 9, ..frame }));
    }

    #[test]
    fn two_keys_of_a_frame_share_one_value() {
        let start = 0x100;
        let values = [new(b"a", b"one"), Part::Duplicate { key: b"b", part: 0 }];
        let (frame, entries) = encode(STAMP, start, &values, 0);
        let [Entry::New(first), Entry::Reference(second)] = entries[..] else { panic!("{entries:?}") };
        assert_eq!(first, second);
        assert_eq!(&frame[first.offset as usize - 0x100..], b"one");
        let read = decode(&frame).unwrap().writes.into_iter().map(|(_, entry)| entry.relocate(start));
        assert_eq!(read.collect::<Vec<_>>(), entries);
    }

    #[test]
    fn truncated_or_corrupt_frame_is_rejected() {
        let (frame, _) = encode(STAMP, 0, &writes(), 0);
        for len in 0..frame.len() {
            assert_eq!(decode(&frame[..len]), None, "truncated to {len} bytes");
        }
        for at in 0..frame.len() {
            let mut damaged = frame.clone();
            damaged[at] ^= 1;
            assert_eq!(decode(&damaged), None, "byte {at} is corrupt");
        }
    }
}
