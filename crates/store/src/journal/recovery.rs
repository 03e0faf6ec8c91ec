//! Crash recovery: finds the live segments and the end of the log, and rebuilds the index.
//!
//! The last frames may be missing or truncated, because a power loss drops unsynced writes in any order. The frames
//! themselves distinguish that from damage: if a frame records that earlier frames were synced, and those are missing,
//! then durable data was lost. The same is true of a journal that ends below its watermark. Nothing is written until
//! these checks have passed. Start at [`recover`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::disk::{SegmentDisk, SegmentFile, read_at};
use super::frame::{self, Frame, FrameHeader, MAGIC};
use super::index::{Index, Key, ValueLocation};
#[cfg(test)]
use super::power_cuts::{Rule, is_broken};
use super::summary::{self, SegmentSummary};
use crate::StoreError;

/// The result of recovery.
pub(super) struct Recovered {
    pub(super) index: Index,
    /// The live segments. New frames are appended to the last one.
    pub(super) segments: BTreeMap<u32, Segment>,
    /// The contents of the last segment.
    pub(super) content: SegmentSummary,
    /// The header of the last frame.
    pub(super) last: FrameHeader,
    /// The files that have no live segment.
    pub(super) spare: Vec<Arc<dyn SegmentFile>>,
}

/// A segment's file, and the offset at which its frames end.
#[derive(Clone)]
pub(super) struct Segment {
    pub(super) file: Arc<dyn SegmentFile>,
    pub(super) end: u64,
}

/// A file, and the unverified segment number in its first frame.
struct ProbedFile {
    file: Arc<dyn SegmentFile>,
    claimed: Option<u32>,
}

impl ProbedFile {
    fn probe(file: Arc<dyn SegmentFile>, mark: u64) -> Result<Self, StoreError> {
        let start = read_prefix(file.as_ref(), file.size().map_err(io_error)?.min(64))?;
        let claimed =
            frame::peek_header(&start).filter(|stamp| stamp.mark == mark).map(|stamp| stamp.segment);
        Ok(Self { file, claimed })
    }
}

fn io_error(source: std::io::Error) -> StoreError {
    StoreError::Io { action: "read a journal", source }
}

fn read(file: &dyn SegmentFile) -> Result<Vec<u8>, StoreError> {
    let size = file.size().map_err(io_error)?;
    // After a failed sync, the page cache may hold frames that never reached the disk.
    file.write_back(0..size);
    read_prefix(file, size)
}

/// Reads the first `len` bytes of a file.
pub(super) fn read_prefix(file: &dyn SegmentFile, len: u64) -> Result<Vec<u8>, StoreError> {
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    read_at(file, 0, &mut bytes)?;
    Ok(bytes)
}

/// Returns `true` if anything was ever committed to the journal. A new journal is one page of empty frames.
pub(crate) fn holds_data(disk: &dyn SegmentDisk) -> Result<bool, StoreError> {
    for file in disk.files().map_err(io_error)? {
        if file.size().map_err(io_error)? > frame::PAGE as u64 {
            return Ok(true);
        }
        let bytes = read(file.as_ref())?;
        let Some(first) = frame::peek_header(&bytes) else { continue };
        if frames(&bytes, first.mark, first.segment).any(|(_, frame)| !frame.writes.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the frames of a segment with their offsets, up to the first one that is damaged or out of sequence.
pub(super) fn frames(bytes: &[u8], mark: u64, segment: u32) -> impl Iterator<Item = (usize, Frame<'_>)> {
    let mut at = 0;
    let mut before = None;
    std::iter::from_fn(move || {
        let frame = frame::decode(&bytes[at..])?;
        let stamp = frame.stamp;
        if stamp.mark != mark || !before.map_or(stamp.segment == segment, |before| follows(stamp, before)) {
            return None;
        }
        let start = at;
        at += frame.len;
        before = Some(stamp);
        Some((start, frame))
    })
}

/// Returns `true` if a frame is the successor of `before`, and not stale data in a reused file.
fn follows(stamp: FrameHeader, before: FrameHeader) -> bool {
    let is_next = (stamp.segment, stamp.number) == (before.segment, before.number + 1);
    let is_not_older = stamp.generation >= before.generation;
    #[cfg(test)]
    let is_next = is_next || is_broken(Rule::NumbersInOrder);
    #[cfg(test)]
    let is_not_older = is_not_older || is_broken(Rule::GenerationsInOrder);
    is_next && is_not_older
}

/// Scans the writes of a segment, or returns `None` if it has no valid frame.
fn content(file: &dyn SegmentFile, mark: u64, segment: u32) -> Result<Option<SegmentSummary>, StoreError> {
    let bytes = read(file)?;
    let mut found: Option<SegmentSummary> = None;
    for (start, frame) in frames(&bytes, mark, segment) {
        let number = frame.stamp.number;
        let content = found.get_or_insert_with(|| SegmentSummary::new(number));
        content
            .writes
            .extend(frame.writes.iter().map(|(key, entry)| (Key::from(*key), entry.relocate(start as u64))));
        content.next = number + 1;
        content.end = (start + frame.len) as u64;
    }
    Ok(found)
}

/// Recovers a journal. All frames below `synced` must be present.
pub(super) fn recover(disk: &dyn SegmentDisk, mark: u64, synced: u64) -> Result<Recovered, StoreError> {
    let files = disk.files().map_err(io_error)?.into_iter().map(|file| ProbedFile::probe(file, mark));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.sort_unstable_by_key(|found| found.claimed);
    let missing = || StoreError::Damaged(format!("the files in {} are missing or invalid", disk.path()));
    let (last, end) = last_frame(&files, mark)?.ok_or_else(missing)?;
    if last.number + 1 < synced {
        return Err(lost_frames(&end, last, synced));
    }
    let mut segments = BTreeMap::new();
    let mut contents = BTreeMap::new();
    let mut spare = Vec::new();
    let mut lost = Vec::new();
    // Segments are visited newest first, because a summary is always stored in a later segment than the one it
    // describes.
    let mut summaries = BTreeMap::new();
    for ProbedFile { file, claimed } in files.into_iter().rev() {
        if claimed.is_some_and(|segment| segment > last.segment) {
            lost.push(Arc::clone(&file));
        }
        let live = claimed.filter(|segment| (last.oldest..=last.segment).contains(segment));
        let Some(segment) = live.filter(|segment| !segments.contains_key(segment)) else {
            spare.push(file);
            continue;
        };
        let summarized = summaries.get(&segment).and_then(|location: &ValueLocation| {
            let holder: &Segment = segments.get(&location.segment)?;
            summary::decode(segment, &location.read(holder.file.as_ref()).ok()?)
        });
        let content = match summarized {
            Some(content) => Some(content),
            None => content(file.as_ref(), mark, segment)?,
        };
        // The segment was begun in this file, lost in a crash, and begun again in another file.
        let Some(content) = content else {
            spare.push(file);
            continue;
        };
        segments.insert(segment, Segment { file, end: content.end });
        for (key, entry) in content.writes.iter().rev() {
            if let (Some(summarized), Some(location)) = (summary::segment_of(key), entry.location()) {
                summaries.entry(summarized).or_insert(location);
            }
        }
        contents.insert(segment, content);
    }
    check_complete(disk, &contents, &segments, last)?;
    let mut index = Index::default();
    for (key, entry) in contents.values().flat_map(|content| &content.writes) {
        index.write(key, *entry);
    }
    debug_assert_eq!(index.keys(), index.live_keys(), "every key is counted in exactly one segment");
    let newest = segments.get(&last.segment).map(|segment| &segment.file);
    newest.into_iter().chain(&spare).try_for_each(|file| check_stale_frames(file.as_ref(), last, &end))?;
    lost.into_iter().try_for_each(|file| clear(file.as_ref()))?;
    let content = contents.remove(&last.segment).unwrap_or_else(|| SegmentSummary::new(last.number));
    Ok(Recovered { index, segments, content, last, spare })
}

/// Checks that every live segment is present and continues where the previous one ends.
fn check_complete(
    disk: &dyn SegmentDisk,
    contents: &BTreeMap<u32, SegmentSummary>,
    segments: &BTreeMap<u32, Segment>,
    last: FrameHeader,
) -> Result<(), StoreError> {
    let mut expected = None;
    for segment in last.oldest..=last.segment {
        let (Some(content), Some(Segment { file, end })) = (contents.get(&segment), segments.get(&segment))
        else {
            let path = disk.path();
            return Err(StoreError::Damaged(format!(
                "the file with segment {segment} in {path} is missing or invalid"
            )));
        };
        let size = file.size().map_err(io_error)?;
        if size < *end {
            return Err(StoreError::Damaged(format!(
                "{} was truncated to {size} of {end} bytes",
                file.path()
            )));
        }
        if expected.is_some_and(|expected| expected != content.first) {
            return Err(StoreError::Damaged(format!("frames are missing before {}", file.path())));
        }
        expected = Some(content.next);
    }
    Ok(())
}

/// Returns the header of the journal's last frame, and its end position for error messages. `files` must be sorted by
/// segment.
fn last_frame(files: &[ProbedFile], mark: u64) -> Result<Option<(FrameHeader, String)>, StoreError> {
    for ProbedFile { file, claimed } in files.iter().rev() {
        let Some(segment) = *claimed else { break };
        if let Some((start, frame)) = frames(&read(file.as_ref())?, mark, segment).last() {
            return Ok(Some((frame.stamp, format!("offset {} of {}", start + frame.len, file.path()))));
        }
    }
    Ok(None)
}

fn lost_frames(end: &str, last: FrameHeader, synced: u64) -> StoreError {
    StoreError::Damaged(format!(
        "the journal ends at {end} with frame {}, but frame {} was synced: that file or a later one is corrupted, \
         truncated, deleted or rolled back",
        last.number,
        synced - 1
    ))
}

/// Searches a file for frames beyond the recovered end. They are harmless, unless one records that a missing frame was
/// synced, which means that the disk lost durable data.
fn check_stale_frames(file: &dyn SegmentFile, last: FrameHeader, end: &str) -> Result<(), StoreError> {
    let bytes = read(file)?;
    let is_proof = |stamp: &FrameHeader| stamp.mark == last.mark && stamp.synced > last.number + 1;
    for at in memchr::memmem::find_iter(&bytes, &MAGIC) {
        let remains = &bytes[at..];
        if let Some(stamp) = frame::peek_header(remains).filter(is_proof)
            && frame::decode(remains).is_some()
        {
            return Err(lost_frames(end, last, stamp.synced));
        }
    }
    Ok(())
}

/// Invalidates the first frame of a lost segment, because its number will be reused. The writer syncs the file before
/// it appends anything.
fn clear(file: &dyn SegmentFile) -> Result<(), StoreError> {
    file.write(0, &[0; MAGIC.len()]).map_err(io_error)
}
