//! What a journal's files hold when it is opened: which count, where the last one ends, and where each value lies.
//!
//! The last frames may be missing or cut short: a power cut takes what was not synced, in any order. That is told from
//! damage by what the frames say themselves. One that says that others before it were synced, and these are not there,
//! proves that something was lost that was promised. So does a journal that ends below its watermark. Nothing is written
//! before these checks have passed. Start at [`recover`].

use std::collections::BTreeMap;
use std::sync::Arc;

use super::disk::{SegmentDisk, SegmentFile, read_at};
use super::frame::{self, Frame, MAGIC, Stamp};
use super::index::{Index, Key, Place};
#[cfg(test)]
use super::power_cuts::{Rule, is_broken};
use super::summary::{self, Content};
use crate::StoreError;

/// What was found.
pub(super) struct Recovered {
    pub(super) index: Index,
    /// The segments that count; the last one is written to.
    pub(super) segments: BTreeMap<u32, Segment>,
    /// What is in the last one.
    pub(super) content: Content,
    /// What the last frame said.
    pub(super) last: Stamp,
    /// Files that hold nothing.
    pub(super) spare: Vec<Arc<dyn SegmentFile>>,
}

/// A file and how many of its bytes are frames.
#[derive(Clone)]
pub(super) struct Segment {
    pub(super) file: Arc<dyn SegmentFile>,
    pub(super) end: u64,
}

/// A file, what is in it, and the number of the segment that its first frame says.
struct Found {
    file: Arc<dyn SegmentFile>,
    claimed: Option<u32>,
}

impl Found {
    fn look(file: Arc<dyn SegmentFile>, mark: u64) -> Result<Self, StoreError> {
        let start = read_prefix(file.as_ref(), file.size().map_err(failed)?.min(64))?;
        let claimed = frame::claimed(&start).filter(|stamp| stamp.mark == mark).map(|stamp| stamp.segment);
        Ok(Self { file, claimed })
    }
}

fn failed(source: std::io::Error) -> StoreError {
    StoreError::Io { action: "read the log", source }
}

fn read(file: &dyn SegmentFile) -> Result<Vec<u8>, StoreError> {
    let size = file.size().map_err(failed)?;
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

/// Whether anything was ever committed to the journal in a folder. A new journal is one page with frames that write nothing.
pub(crate) fn holds_data(disk: &dyn SegmentDisk) -> Result<bool, StoreError> {
    for file in disk.files().map_err(failed)? {
        if file.size().map_err(failed)? > frame::PAGE as u64 {
            return Ok(true);
        }
        let bytes = read(file.as_ref())?;
        let Some(first) = frame::claimed(&bytes) else { continue };
        if frames(&bytes, first.mark, first.segment).any(|(_, frame)| !frame.writes.is_empty()) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The frames of a segment and where they begin, up to the first that is not whole or does not follow.
pub(super) fn frames(bytes: &[u8], mark: u64, segment: u32) -> impl Iterator<Item = (usize, Frame<'_>)> {
    let (mut at, mut before) = (0, None);
    std::iter::from_fn(move || {
        let frame = frame::decode(&bytes[at..])?;
        let stamp = frame.stamp;
        if stamp.mark != mark || !before.map_or(stamp.segment == segment, |before| follows(stamp, before)) {
            return None;
        }
        let begins = at;
        at += frame.len;
        before = Some(stamp);
        Some((begins, frame))
    })
}

/// Whether a frame was written behind another one, and is not what the file held there before.
fn follows(stamp: Stamp, before: Stamp) -> bool {
    let is_next = (stamp.segment, stamp.number) == (before.segment, before.number + 1);
    let is_no_older = stamp.life >= before.life;
    #[cfg(test)]
    let (is_next, is_no_older) =
        (is_next || is_broken(Rule::NumbersInOrder), is_no_older || is_broken(Rule::LivesInOrder));
    is_next && is_no_older
}

/// What the frames of a segment write; `None`: it has none.
fn content(file: &dyn SegmentFile, mark: u64, segment: u32) -> Result<Option<Content>, StoreError> {
    let bytes = read(file)?;
    let mut found: Option<Content> = None;
    for (begins, frame) in frames(&bytes, mark, segment) {
        let number = frame.stamp.number;
        let content = found.get_or_insert_with(|| Content::new(number));
        content.writes.extend(
            frame.writes.iter().map(|(key, entry)| (Key::from_slice(key), entry.of_frame_at(begins as u64))),
        );
        (content.next, content.end) = (number + 1, (begins + frame.len) as u64);
    }
    Ok(found)
}

/// Reads all that is there. The frames below `synced` must be among it.
pub(super) fn recover(disk: &dyn SegmentDisk, mark: u64, synced: u64) -> Result<Recovered, StoreError> {
    let files = disk.files().map_err(failed)?.into_iter().map(|file| Found::look(file, mark));
    let mut files = files.collect::<Result<Vec<_>, _>>()?;
    files.sort_unstable_by_key(|found| found.claimed);
    let missing = || StoreError::Damaged(format!("the files in {} are missing or invalid", disk.path()));
    let (last, end) = last_frame(&files, mark)?.ok_or_else(missing)?;
    if last.number + 1 < synced {
        return Err(lost_frames(&end, last, synced));
    }
    let (mut segments, mut contents) = (BTreeMap::new(), BTreeMap::new());
    let (mut spare, mut lost) = (Vec::new(), Vec::new());
    // Where summaries lie. From the end on: what says where one is, is itself in a later segment than that.
    let mut summaries = BTreeMap::new();
    for Found { file, claimed } in files.into_iter().rev() {
        if claimed.is_some_and(|segment| segment > last.segment) {
            lost.push(Arc::clone(&file));
        }
        let counts = claimed.filter(|segment| (last.oldest..=last.segment).contains(segment));
        let Some(segment) = counts.filter(|segment| !segments.contains_key(segment)) else {
            spare.push(file);
            continue;
        };
        let summed = summaries.get(&segment).and_then(|place: &Place| {
            let holder: &Segment = segments.get(&place.segment)?;
            summary::decode(segment, &place.read(holder.file.as_ref()).ok()?)
        });
        let content = match summed {
            Some(content) => Some(content),
            None => content(file.as_ref(), mark, segment)?,
        };
        // It was begun, and begun again in another file.
        let Some(content) = content else {
            spare.push(file);
            continue;
        };
        segments.insert(segment, Segment { file, end: content.end });
        for (key, entry) in content.writes.iter().rev() {
            if let (Some(of), Some(place)) = (summary::of(key), entry.place()) {
                summaries.entry(of).or_insert(place);
            }
        }
        contents.insert(segment, content);
    }
    check_whole(disk, &contents, &segments, last)?;
    let mut index = Index::default();
    for (key, entry) in contents.values().flat_map(|content| &content.writes) {
        index.write(key, *entry);
    }
    let newest = segments.get(&last.segment).map(|segment| &segment.file);
    newest.into_iter().chain(&spare).try_for_each(|file| check_remains(file.as_ref(), last, &end))?;
    lost.into_iter().try_for_each(|file| clear(file.as_ref()))?;
    let content = contents.remove(&last.segment).unwrap_or_else(|| Content::new(last.number));
    Ok(Recovered { index, segments, content, last, spare })
}

/// Each segment goes on where the one before it ends.
fn check_whole(
    disk: &dyn SegmentDisk,
    contents: &BTreeMap<u32, Content>,
    segments: &BTreeMap<u32, Segment>,
    last: Stamp,
) -> Result<(), StoreError> {
    let mut due = None;
    for segment in last.oldest..=last.segment {
        let (Some(content), Some(Segment { file, end })) = (contents.get(&segment), segments.get(&segment))
        else {
            let path = disk.path();
            return Err(StoreError::Damaged(format!(
                "the file with segment {segment} in {path} is missing or invalid"
            )));
        };
        let size = file.size().map_err(failed)?;
        if size < *end {
            return Err(StoreError::Damaged(format!(
                "{} was truncated to {size} of {end} bytes",
                file.path()
            )));
        }
        if due.is_some_and(|due| due != content.first) {
            return Err(StoreError::Damaged(format!("frames are missing before {}", file.path())));
        }
        due = Some(content.next);
    }
    Ok(())
}

/// The last frame of all, and where it ends, for error messages. The files are in the order of their segments.
fn last_frame(files: &[Found], mark: u64) -> Result<Option<(Stamp, String)>, StoreError> {
    for Found { file, claimed } in files.iter().rev() {
        let Some(segment) = *claimed else { break };
        if let Some((begins, frame)) = frames(&read(file.as_ref())?, mark, segment).last() {
            return Ok(Some((frame.stamp, format!("offset {} of {}", begins + frame.len, file.path()))));
        }
    }
    Ok(None)
}

fn lost_frames(end: &str, last: Stamp, synced: u64) -> StoreError {
    StoreError::Damaged(format!(
        "the journal ends at {end} with frame {}, but frame {} was synced: that file or a later one is corrupted, \
         truncated, deleted or rolled back",
        last.number,
        synced - 1
    ))
}

/// Looks for what was written and is lost. That is no damage, unless a frame says that one before it, which is not there,
/// was synced: then the disk did not keep its word.
fn check_remains(file: &dyn SegmentFile, last: Stamp, end: &str) -> Result<(), StoreError> {
    let bytes = read(file)?;
    let is_proof = |stamp: &Stamp| stamp.mark == last.mark && stamp.synced > last.number + 1;
    for at in memchr::memmem::find_iter(&bytes, &MAGIC) {
        let remains = &bytes[at..];
        if let Some(stamp) = frame::claimed(remains).filter(is_proof)
            && frame::decode(remains).is_some()
        {
            return Err(lost_frames(end, last, stamp.synced));
        }
    }
    Ok(())
}

/// Has a file that holds nothing say so: a segment was begun in it and lost, and its number is given again. The writer
/// syncs it before it begins.
fn clear(file: &dyn SegmentFile) -> Result<(), StoreError> {
    file.write(0, &[0; MAGIC.len()]).map_err(failed)
}
