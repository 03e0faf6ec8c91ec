//! The snapshot container format: a header, followed by length-prefixed records.
//!
//! The format must stay stable across versions, so tests pin its bytes. Both directions work in pieces. The header
//! contains the checksum of all records, so it is written last and verified last. Start at [`Writer`] and [`read`].

use std::io::Read;

use prost::Message;
use thiserror::Error;
use xxhash_rust::xxh3::Xxh3;

/// The header length: magic, format and checksum.
const HEADER_LEN: usize = 4 + 1 + 8;
/// The size from which the writer passes on the records that it has collected.
const PIECE_BYTES: usize = 64 << 10;
/// The maximum length of the varint before a record.
const MAX_PREFIX_LEN: usize = 10;

const MALFORMED: SnapshotError = SnapshotError::Damaged("malformed record");
const UNREADABLE: SnapshotError = SnapshotError::Damaged("it cannot be read");

/// The error for a snapshot that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SnapshotError {
    /// A newer version of zwerm wrote the snapshot. Upgrade this node.
    #[error(
        "unsupported snapshot format {found}: this version reads formats up to {supported}; upgrade this node"
    )]
    Newer {
        /// The format of the snapshot.
        found: u8,
        /// The newest format that this version reads.
        supported: u8,
    },
    /// The snapshot is corrupt, or belongs to another state machine. Fetch it again.
    #[error("the snapshot is damaged: {0}")]
    Damaged(&'static str),
}

/// The type of a snapshot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Kind {
    /// The first four bytes, which identify the state machine.
    pub(crate) magic: [u8; 4],
    /// The format that this version writes and reads.
    pub(crate) format: u8,
}

/// Writes records in the order given.
pub(crate) struct Writer<'a> {
    kind: Kind,
    out: &'a mut dyn FnMut(&[u8]),
    piece: Vec<u8>,
    hash: Xxh3,
}

impl<'a> Writer<'a> {
    /// Starts a snapshot with room for its header.
    pub(crate) fn new(kind: Kind, out: &'a mut dyn FnMut(&[u8])) -> Self {
        out(&[0; HEADER_LEN]);
        Self { kind, out, piece: Vec::new(), hash: Xxh3::new() }
    }

    pub(crate) fn push(&mut self, record: &impl Message) {
        // Encoding cannot fail, because the buffer can grow.
        let _ = record.encode_length_delimited(&mut self.piece);
        if self.piece.len() >= PIECE_BYTES {
            self.flush();
        }
    }

    /// Passes on the last records, and returns the header.
    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.flush();
        [self.kind.magic.as_slice(), &[self.kind.format], &self.hash.digest().to_le_bytes()].concat()
    }

    fn flush(&mut self) {
        self.hash.update(&self.piece);
        (self.out)(&self.piece);
        self.piece.clear();
    }
}

/// Returns a snapshot in one buffer, given a function that writes its pieces and returns its header.
pub(crate) fn collect(write: impl FnOnce(&mut dyn FnMut(&[u8])) -> Vec<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let header = write(&mut |piece| bytes.extend_from_slice(piece));
    bytes.iter_mut().zip(header).for_each(|(reserved, byte)| *reserved = byte);
    bytes
}

/// Returns the checksum of a snapshot's records from its header.
pub(crate) fn checksum(header: &[u8]) -> u64 {
    header.last_chunk().copied().map_or(0, u64::from_le_bytes)
}

/// Validates the header, and returns an iterator over the records. Its last item is an error if the checksum does not
/// match, so the caller must read to the end before it uses any of them.
pub(crate) fn read<R: Message + Default>(
    kind: Kind,
    source: &mut dyn Read,
) -> Result<impl Iterator<Item = Result<R, SnapshotError>>, SnapshotError> {
    let mut header = [0; HEADER_LEN];
    source.read_exact(&mut header).map_err(|_| SnapshotError::Damaged("missing header"))?;
    if !header.starts_with(&kind.magic) {
        return Err(SnapshotError::Damaged("wrong magic number"));
    }
    match header.get(4) {
        Some(&found) if found == kind.format => {}
        Some(&found) if found > kind.format => {
            return Err(SnapshotError::Newer { found, supported: kind.format });
        }
        _ => return Err(SnapshotError::Damaged("unknown format version")),
    }
    let mut reader =
        Some(Reader { source, record: Vec::new(), hash: Xxh3::new(), checksum: checksum(&header) });
    Ok(std::iter::from_fn(move || {
        let record = reader.as_mut()?.next_record().transpose();
        if !matches!(record, Some(Ok(_))) {
            reader = None;
        }
        record
    }))
}

/// Reads the records that follow a header.
struct Reader<'a> {
    source: &'a mut dyn Read,
    /// The current record and its length prefix.
    record: Vec<u8>,
    hash: Xxh3,
    checksum: u64,
}

impl Reader<'_> {
    fn next_record<R: Message + Default>(&mut self) -> Result<Option<R>, SnapshotError> {
        self.record.clear();
        if self.append(1)? == 0 {
            let is_intact = self.hash.digest() == self.checksum;
            return if is_intact { Ok(None) } else { Err(SnapshotError::Damaged("checksum mismatch")) };
        }
        while self.record.last().is_some_and(|byte| *byte >= 0x80) {
            if self.record.len() == MAX_PREFIX_LEN || self.append(1)? == 0 {
                return Err(MALFORMED);
            }
        }
        self.append(prost::decode_length_delimiter(self.record.as_slice()).map_err(|_| MALFORMED)?)?;
        self.hash.update(&self.record);
        R::decode_length_delimited(self.record.as_slice()).map(Some).map_err(|_| MALFORMED)
    }

    /// Reads up to `len` bytes. The buffer grows only with the bytes that exist, whatever a damaged length claims.
    fn append(&mut self, len: usize) -> Result<usize, SnapshotError> {
        (&mut *self.source).take(len as u64).read_to_end(&mut self.record).map_err(|_| UNREADABLE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::OutboxPublished;

    const KIND: Kind = Kind { magic: *b"TEST", format: 1 };

    fn write(end: u64, out: &mut dyn FnMut(&[u8])) -> Vec<u8> {
        let mut writer = Writer::new(KIND, out);
        (1..end).for_each(|upto| writer.push(&OutboxPublished { upto }));
        writer.finish()
    }

    fn written() -> Vec<u8> {
        collect(|out| write(4, out))
    }

    fn read_all(mut source: impl Read) -> Result<Vec<u64>, SnapshotError> {
        read::<OutboxPublished>(KIND, &mut source)?.map(|record| record.map(|record| record.upto)).collect()
    }

    #[test]
    fn large_snapshot_is_written_and_read_in_pieces() {
        let mut largest = 0;
        let header = write(50_000, &mut |piece| largest = largest.max(piece.len()));
        let bytes = collect(|out| write(50_000, out));
        assert!(largest < PIECE_BYTES + 10 && bytes.len() > 3 * PIECE_BYTES);
        assert_eq!(checksum(&header), xxhash_rust::xxh3::xxh3_64(&bytes[HEADER_LEN..]));
        let (start, rest) = bytes.split_at(HEADER_LEN + 1);
        assert!(read_all(start.chain(rest)).unwrap().into_iter().eq(1..50_000));
    }

    #[test]
    fn records_round_trip_in_order() {
        assert_eq!(read_all(written().as_slice()), Ok(vec![1, 2, 3]));
    }

    #[test]
    fn newer_format_is_rejected_with_both_numbers() {
        let mut bytes = written();
        bytes[4] = KIND.format + 1;
        let newer = SnapshotError::Newer { found: KIND.format + 1, supported: KIND.format };
        assert_eq!(read_all(bytes.as_slice()), Err(newer.clone()));
        assert_eq!(
            newer.to_string(),
            "unsupported snapshot format 2: this version reads formats up to 1; upgrade this node"
        );
    }

    #[test]
    fn truncated_or_bit_flipped_snapshot_is_rejected() {
        let bytes = written();
        for cut in 0..bytes.len() {
            assert!(read_all(&bytes[..cut]).is_err(), "truncated at {cut}");
        }
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(read_all(flipped.as_slice()).is_err(), "bit {bit}");
        }
    }
}
