//! Reads the data file of sled 0.34 without opening the database.
//!
//! sled cannot be used for salvage. It writes when it opens a database, and it takes any damage for the end of its log, so a
//! single flipped bit can discard everything. Its data file is a log of checksummed records, however, which can be replayed
//! around the damage:
//!
//! ```text
//! segment: header (20) | record | record | ...
//! record:  checksum (4) | kind (1) | length | segment number | page ID | body      (numbers are variable-length)
//! ```
//!
//! A record replaces a page of the tree, changes one key in it, or frees it. Only leaf pages matter here. The tests compare
//! the result with what sled itself reads.

use std::collections::HashMap;
use std::path::Path;

use super::error::SalvageError;
use super::index::{Index, Location, Slot};
use super::input::{Input, Scan};
use crate::Batch;

/// The segment size of current databases. The oldest databases have segments of twice this size.
const SEGMENT_BYTES: u64 = 8 << 20;
const SEGMENT_HEADER: usize = 20;
/// An upper bound of the size of a record, because sled stores a page of more than a quarter of a segment elsewhere.
const MAX_PAGE_RECORD: u64 = SEGMENT_BYTES / 2;

/// The kinds of records. Those that are not listed do not affect leaf pages.
const CANCELED: u8 = 1;
const FREE: u8 = 4;
const PAGE: u8 = 8;
const PAGE_IN_BLOB: u8 = 9;
const UPDATE: u8 = 10;
const UPDATE_IN_BLOB: u8 = 11;

/// Returns the index of the database whose data file is `path`.
pub(super) fn read(path: &Path, scan: &mut Scan<'_>) -> Result<Index, SalvageError> {
    let Some(input) = Input::open(path)? else {
        scan.report(path, "the file is missing");
        return Ok(Index::new(Vec::new()));
    };
    let size = recorded_segment_size(path).unwrap_or_else(|| derived_segment_size(&input));
    let offsets = (0..input.len.div_ceil(size)).map(|position| position * size);
    let mut segments: Vec<(u64, u64)> =
        offsets.filter_map(|offset| Some((segment_number(&input, offset, size)?, offset))).collect();
    segments.sort_unstable();
    if segments.is_empty() {
        scan.report(path, "the file contains no readable record");
    }
    let mut tree = Tree { file: scan.files.add(path), leaves: HashMap::new(), records: 0 };
    for (number, offset) in segments {
        let bytes = input.read(offset, size);
        (scan.progress)(bytes.len() as u64);
        if let Some(position) = tree.replay_segment(&bytes, number, offset) {
            scan.report(path, format!("the data at offset {} is damaged", offset + position as u64));
        }
    }
    Ok(tree.into_index())
}

/// Reads the segment size from the file `conf` next to the data file, unless that file is damaged.
fn recorded_segment_size(data_file: &Path) -> Option<u64> {
    let settings = std::fs::read(data_file.with_file_name("conf")).ok()?;
    let is_recorded = |size: &u64| settings.starts_with(format!("segment_size: {size}\n").as_bytes());
    [SEGMENT_BYTES, 2 * SEGMENT_BYTES].into_iter().find(is_recorded)
}

/// Derives the segment size from the places where segments begin.
fn derived_segment_size(input: &Input) -> u64 {
    let mut odd_offsets = (1..input.len.div_ceil(SEGMENT_BYTES)).step_by(2).map(|odd| odd * SEGMENT_BYTES);
    if odd_offsets.any(|offset| has_header(&input.read(offset, SEGMENT_HEADER as u64))) {
        return SEGMENT_BYTES;
    }
    // The header of the second segment may be the damaged part. Its records then still have a number of their own.
    let numbers = [0, SEGMENT_BYTES].map(|offset| segment_number(input, offset, SEGMENT_BYTES));
    if matches!(numbers, [Some(first), Some(second)] if first != second) {
        SEGMENT_BYTES
    } else {
        2 * SEGMENT_BYTES
    }
}

fn has_header(segment: &[u8]) -> bool {
    let header = segment.get(..SEGMENT_HEADER).and_then(<[u8]>::split_first_chunk);
    header.is_some_and(|(checksum, rest)| u32::from_le_bytes(*checksum) == !crc32fast::hash(rest))
}

/// Returns the position of a segment in the log, or `None` if it contains no record.
fn segment_number(input: &Input, offset: u64, size: u64) -> Option<u64> {
    let start = input.read(offset, MAX_PAGE_RECORD);
    if let Some(record) = Record::intact(&start, SEGMENT_HEADER, None) {
        return Some(record.segment);
    }
    let bytes = input.read(offset, size);
    Some(Record::parse(&bytes, resynchronize(&bytes, SEGMENT_HEADER, None)?)?.segment)
}

/// Finds the first intact record after the damaged one at `damaged`.
///
/// A client could publish a payload that looks like records. A candidate is therefore accepted only if the damaged record
/// ends there, or if it starts a chain of records that is longer than any value or that reaches the end of the data.
fn resynchronize(bytes: &[u8], damaged: usize, segment: Option<u64>) -> Option<usize> {
    let declared = Record::parse(bytes, damaged).filter(|record| Some(record.segment) == segment);
    if let Some(record) = declared.filter(|record| Record::intact(bytes, record.end, segment).is_some()) {
        return Some(record.end);
    }
    let data_end = bytes.iter().rposition(|byte| *byte != 0)? + 1;
    (damaged + 1..data_end).find(|&start| {
        let mut end = start;
        let mut segment = segment;
        while let Some(record) = Record::intact(bytes, end, segment) {
            end = record.end;
            segment = Some(record.segment);
            if end >= data_end || end - start > Batch::MAX_VALUE {
                return true;
            }
        }
        false
    })
}

/// The header of a record. Positions are relative to the segment.
struct Record {
    checksum: u32,
    kind: u8,
    segment: u64,
    page: u64,
    body: usize,
    end: usize,
}

impl Record {
    fn parse(bytes: &[u8], position: usize) -> Option<Self> {
        let mut cursor = Cursor { bytes, position };
        let checksum = u32::from_le_bytes(cursor.take(4)?.try_into().ok()?);
        let kind = cursor.byte().filter(|kind| (CANCELED..=UPDATE_IN_BLOB).contains(kind))?;
        let len = cursor.length()?;
        let segment = cursor.number()?;
        let page = cursor.number()?;
        let body = cursor.position;
        Some(Self { checksum, kind, segment, page, body, end: body.checked_add(len)? })
    }

    /// Returns the record at `position` if its checksum matches. Segments are reused, so the number must match too.
    fn intact(bytes: &[u8], position: usize, segment: Option<u64>) -> Option<Self> {
        let record = Self::parse(bytes, position)?;
        if segment.is_some_and(|segment| segment != record.segment) {
            return None;
        }
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(bytes.get(record.body..record.end)?);
        hasher.update(bytes.get(position + 4..record.body)?);
        (!hasher.finalize() == record.checksum).then_some(record)
    }
}

/// A leaf page. Its keys are stored without their common prefix.
struct Leaf {
    prefix: Vec<u8>,
    writes: Vec<Slot>,
    /// The position in the log of the last record that changed the page.
    changed: u64,
}

/// The leaf pages after the records that have been replayed so far.
struct Tree {
    file: u32,
    leaves: HashMap<u64, Leaf>,
    records: u64,
}

impl Tree {
    /// Replays the segment at `offset` of the file. Returns the position of its first damage, if there is any.
    fn replay_segment(&mut self, bytes: &[u8], number: u64, offset: u64) -> Option<usize> {
        let mut damage = (!has_header(bytes)).then_some(0);
        let mut position = SEGMENT_HEADER;
        loop {
            if let Some(record) = Record::intact(bytes, position, Some(number)) {
                let body = Cursor { bytes: &bytes[..record.end], position: record.body };
                if self.replay(&record, body, offset).is_none() {
                    damage.get_or_insert(position);
                }
                position = record.end;
            } else if let Some(next) = resynchronize(bytes, position, Some(number)) {
                damage.get_or_insert(position);
                position = next;
            } else {
                let last = Record::parse(bytes, position).filter(|record| record.segment == number);
                return damage.or(last.map(|_| position));
            }
        }
    }

    /// Applies a record. Returns `None` if its body cannot be read.
    fn replay(&mut self, record: &Record, mut body: Cursor<'_>, offset: u64) -> Option<()> {
        self.records += 1;
        let file = self.file;
        let value = |body: &mut Cursor<'_>| {
            let value = body.string()?;
            let offset = offset + (body.position - value.len()) as u64;
            Some(Location {
                file,
                offset,
                len: u32::try_from(value.len()).ok()?,
                checksum: crc32fast::hash(value),
            })
        };
        match record.kind {
            FREE => drop(self.leaves.remove(&record.page)),
            PAGE => {
                self.leaves.remove(&record.page);
                let _next = body.number()?;
                let _merging_child = body.number()?;
                let _is_merging = body.byte()?;
                let prefix_len = body.byte()?;
                let low = body.string()?;
                let _high = body.string()?;
                let is_leaf = body.byte()? == 0;
                if is_leaf {
                    let prefix = low.get(..usize::from(prefix_len))?.to_vec();
                    let keys: Vec<&[u8]> =
                        (0..body.length()?).map(|_| body.string()).collect::<Option<_>>()?;
                    let mut leaf =
                        Leaf { prefix, writes: Vec::with_capacity(keys.len()), changed: self.records };
                    for key in keys {
                        leaf.write(key, Some(value(&mut body)?));
                    }
                    self.leaves.insert(record.page, leaf);
                }
            }
            UPDATE => {
                // Updates of a page that was later moved may outlive the version that they applied to.
                let Some(leaf) = self.leaves.get_mut(&record.page) else { return Some(()) };
                leaf.changed = self.records;
                match body.byte()? {
                    0 => leaf.write(body.string()?, Some(value(&mut body)?)),
                    1 => leaf.write(body.string()?, None),
                    _ => {}
                }
            }
            // The size limit for values keeps sled from writing blobs.
            PAGE_IN_BLOB | UPDATE_IN_BLOB => return None,
            _ => {}
        }
        Some(())
    }

    /// Two pages have the same key if a split or a merge was interrupted. The page that changed last takes precedence.
    fn into_index(self) -> Index {
        let mut leaves: Vec<Leaf> = self.leaves.into_values().collect();
        leaves.sort_unstable_by_key(|leaf| leaf.changed);
        Index::new(leaves.into_iter().flat_map(|leaf| Index::new(leaf.writes).into_slots()).collect())
    }
}

impl Leaf {
    fn write(&mut self, suffix: &[u8], location: Option<Location>) {
        self.writes.extend(Slot::new(&[&self.prefix, suffix].concat(), location));
    }
}

/// Decodes sled's primitive types.
struct Cursor<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Cursor<'a> {
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let taken = self.bytes.get(self.position..self.position.checked_add(len)?)?;
        self.position += len;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1)?.first().copied()
    }

    /// Reads a variable-length integer, whose first byte selects the encoding.
    fn number(&mut self) -> Option<u64> {
        Some(match self.byte()? {
            first @ 0..=240 => first.into(),
            first @ 241..=248 => 240 + 256 * u64::from(first - 241) + u64::from(self.byte()?),
            249 => 2288 + 256 * u64::from(self.byte()?) + u64::from(self.byte()?),
            first => {
                let little_endian = self.take(usize::from(first) - 247)?;
                little_endian.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
            }
        })
    }

    fn length(&mut self) -> Option<usize> {
        usize::try_from(self.number()?).ok()
    }

    fn string(&mut self) -> Option<&'a [u8]> {
        let len = self.length()?;
        self.take(len)
    }
}
