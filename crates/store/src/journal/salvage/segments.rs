//! Rebuilds the index of a journal from whatever is left of its segment files.
//!
//! Normal recovery stops at the first frame that is not intact. This scan searches for the next frame instead, which is safe
//! because no client knows the mark that every frame carries. A frame with a damaged value still contributes its other
//! values, and the summary of a sealed segment replaces frame headers that were lost.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::error::SalvageError;
use super::index::{Index, Location, Slot};
use super::input::{Input, MISSING_FILE, Scan, segment_files};
use crate::journal::frame::{self, Frame, FrameHeader, HEADER_BYTES, MAGIC, PAGE};
use crate::journal::index::{Entry, ValueLocation};
use crate::journal::summary;

/// The frames of one segment.
struct Segment {
    path: PathBuf,
    file: u32,
    first: FrameHeader,
    last: FrameHeader,
    /// The `file` of each location is still the number of a segment.
    writes: Vec<Slot>,
}

/// Finds the mark of the journals when the database no longer has it.
pub(super) fn find_mark(journals: &[PathBuf]) -> Result<Option<u64>, SalvageError> {
    let mut later_frame = None;
    for journal in journals {
        for path in segment_files(journal)? {
            let Some(input) = Input::open(&path)? else { continue };
            let bytes = input.read(0, input.len);
            // A frame at the start of a file is preferred because it cannot be part of a message.
            match frames(&bytes, None).next() {
                Some((0, frame)) => return Ok(Some(frame.stamp.mark)),
                found => later_frame = later_frame.or(found.map(|(_, frame)| frame.stamp.mark)),
            }
        }
    }
    Ok(later_frame)
}

/// Returns the index of the journal in `directory`.
pub(super) fn read(directory: &Path, mark: u64, scan: &mut Scan<'_>) -> Result<Index, SalvageError> {
    let mut found = Vec::new();
    for path in segment_files(directory)? {
        found.extend(read_segment(&path, mark, scan)?);
    }
    let mut segments = current_segments(found);
    let Some(last) = segments.values().next_back().map(|segment| segment.last) else {
        // Format 2 has no journal for queues. If one was lost, its messages are reported as missing.
        if !directory.ends_with("queues") || directory.exists() {
            scan.report(directory, "the journal is missing or contains no readable frame");
        }
        return Ok(Index::new(Vec::new()));
    };
    segments.retain(|number, _| *number >= last.oldest);
    report_missing_frames(directory, &segments, last, scan);
    let files: BTreeMap<u32, u32> = segments.iter().map(|(number, found)| (*number, found.file)).collect();
    let resolve = |mut slot: Slot| {
        slot.location.file = files.get(&{ slot.location.file }).copied().unwrap_or(MISSING_FILE);
        slot
    };
    let writes = segments.values().flat_map(|segment| &segment.writes);
    let summaries: BTreeMap<u32, Slot> =
        writes.filter_map(|slot| Some((summary::segment_of(slot.key())?, resolve(*slot)))).collect();
    let mut slots = Vec::new();
    for number in last.oldest..=last.segment {
        let scanned = segments.remove(&number).map(|segment| segment.writes);
        let summary = summaries.get(&number).and_then(|slot| scan.files.read(slot).ok());
        let writes = match summary.and_then(|bytes| summary::decode(number, &bytes)) {
            Some(content) => content.writes.iter().filter_map(|(key, entry)| slot(key, *entry)).collect(),
            None => scanned.unwrap_or_default(),
        };
        slots
            .extend(writes.into_iter().filter(|slot| summary::segment_of(slot.key()).is_none()).map(resolve));
    }
    Ok(Index::new(slots))
}

/// Discards segments that a power failure interrupted and that a later start of the node abandoned.
fn current_segments(mut found: Vec<Segment>) -> BTreeMap<u32, Segment> {
    found.sort_by_key(|segment| (segment.first.segment, segment.last.generation));
    let mut segments = BTreeMap::new();
    let mut generation = 0;
    for segment in found {
        if segment.last.generation >= generation {
            generation = segment.last.generation;
            segments.insert(segment.first.segment, segment);
        }
    }
    segments
}

fn report_missing_frames(
    directory: &Path,
    segments: &BTreeMap<u32, Segment>,
    last: FrameHeader,
    scan: &mut Scan<'_>,
) {
    for number in last.oldest..last.segment {
        match (segments.get(&number), segments.get(&(number + 1))) {
            (None, _) => scan.report(directory, format!("segment {number} is missing")),
            (Some(segment), Some(next)) if segment.last.number + 1 != next.first.number => {
                scan.report(&segment.path, "frames are missing between this segment and the next one");
            }
            _ => {}
        }
    }
}

fn read_segment(path: &Path, mark: u64, scan: &mut Scan<'_>) -> Result<Option<Segment>, SalvageError> {
    let Some(input) = Input::open(path)? else { return Ok(None) };
    let bytes = input.read(0, input.len);
    (scan.progress)(input.len);
    // Files are reused, so frames of older segments may follow those of the current one.
    let Some(number) = frames(&bytes, Some(mark)).map(|(_, frame)| frame.stamp.segment).max() else {
        return Ok(None);
    };
    let mut stamps = None::<(FrameHeader, FrameHeader)>;
    let mut writes = Vec::new();
    let mut end = 0;
    for (offset, frame) in frames(&bytes, Some(mark)) {
        let stamp = frame.stamp;
        let is_stale =
            stamps.is_some_and(|(_, last)| stamp.generation < last.generation || stamp.number <= last.number);
        if stamp.segment != number || is_stale {
            continue;
        }
        if offset != end {
            scan.report(path, format!("the frame at offset {end} is damaged"));
        } else if frame::decode(&bytes[offset..]).is_none() {
            scan.report(path, format!("the frame at offset {offset} is damaged or incomplete"));
        }
        let entries = frame.writes.iter().map(|(key, entry)| (key, entry.relocate(offset as u64)));
        writes.extend(entries.filter_map(|(key, entry)| slot(key, entry)));
        stamps = Some((stamps.map_or(stamp, |(first, _)| first), stamp));
        end = offset + frame.len;
    }
    let Some((first, last)) = stamps else { return Ok(None) };
    if is_remains_of_next_frame(bytes.get(end..).unwrap_or_default(), last) {
        scan.report(path, format!("the frame at offset {end} is damaged or incomplete"));
    }
    if !bytes.len().is_multiple_of(PAGE) {
        scan.report(path, format!("the file is truncated at offset {}", bytes.len()));
    }
    writes.shrink_to_fit();
    Ok(Some(Segment { path: path.to_owned(), file: scan.files.add(path), first, last, writes }))
}

/// Whether `bytes` begin with a damaged header of the frame that followed `last`, and not with old contents of the file.
fn is_remains_of_next_frame(bytes: &[u8], last: FrameHeader) -> bool {
    let Some(header) = bytes.get(MAGIC.len()..HEADER_BYTES) else { return false };
    frame::peek_header(&[&MAGIC, header].concat()).is_some_and(|stamp| {
        let matches =
            [stamp.mark == last.mark, stamp.segment == last.segment, stamp.number == last.number + 1];
        matches.into_iter().filter(|matches| *matches).count() >= 2 && stamp.generation >= last.generation
    })
}

fn slot(key: &[u8], entry: Entry) -> Option<Slot> {
    let location = |ValueLocation { segment, offset, len, checksum }| Location {
        file: segment,
        offset: offset.into(),
        len,
        checksum,
    };
    Slot::new(key, entry.location().map(location))
}

/// Returns every frame that has an intact header and, if one is given, the expected mark, together with its offset.
fn frames(bytes: &[u8], mark: Option<u64>) -> impl Iterator<Item = (usize, Frame<'_>)> {
    let finder = memchr::memmem::Finder::new(&MAGIC);
    let mut next = 0;
    std::iter::from_fn(move || {
        loop {
            let offset = next + finder.find(bytes.get(next..)?)?;
            let stamp = frame::peek_header(&bytes[offset..]);
            let stamp = stamp.filter(|stamp| mark.is_none_or(|mark| mark == stamp.mark));
            let frame = stamp.and_then(|_| frame::decode_heads(&bytes[offset..]));
            // The values are searched too: a later start of the node may have overwritten an incomplete frame.
            next = offset + MAGIC.len();
            if let Some(frame) = frame {
                return Some((offset, frame));
            }
        }
    })
}
