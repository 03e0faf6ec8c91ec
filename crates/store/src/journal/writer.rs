//! The journal's write path: appends frames, rolls over segments, and compacts and reuses old ones. Start at
//! [`Writer::commit`].

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use super::JournalConfig;
use super::dedup::DedupIndex;
use super::disk::{SegmentDisk, SegmentFile};
use super::frame::{self, FrameHeader, Part};
use super::index::{Entry, Index, Key, ValueLocation};
#[cfg(test)]
use super::power_cuts::{Rule, is_broken};
use super::recovery::{Recovered, Segment};
use super::summary::{self, SegmentSummary};
use super::verify::ExpectedSegment;
use crate::StoreError;
use crate::batch::Write;
use crate::watermark::Slot;

/// The garbage, in segments, that is tolerated on top of the compaction threshold.
const SLACK_SEGMENTS: u64 = 2;
/// A segment is nearly dead if at most one in this many of its bytes is live.
const NEARLY_DEAD_RATIO: u64 = 256;
/// The number of retired files at which a commit syncs in order to release them.
const MAX_RETIRED_FILES: usize = 2;
/// The maximum number of segments that one commit reclaims. Deleting a file takes milliseconds, during which appends
/// wait.
const MAX_RECLAIMS_PER_COMMIT: usize = 32;
/// The minimum bytes that a commit moves during compaction.
const MIN_MOVE_BYTES: usize = 64 << 10;
/// The unit of early writeback in bytes, for journals that are rarely synced.
const WRITEBACK_BYTES: u64 = 1 << 20;
/// The bytes by which a file is extended with zeros when frames are small.
const PREALLOCATE_BYTES: u64 = 64 << 10;

/// The bytes that one step of [`Writer::reclaim`] moves at most. Commits wait meanwhile.
const RECLAIM_STEP: u64 = 1 << 20;
/// The bytes that a key takes in a frame, beyond its own length and that of its value.
const KEY_OVERHEAD: u64 = 20;
/// Frame headers and padding take at most this fraction of a freshly compacted log.
const PADDING_RATIO: u64 = 256;

/// Why a writer accepts no more commits.
#[derive(Debug, Clone, Copy)]
enum Failure {
    OutOfSpace,
    Other,
}

/// The state that the writer shares with readers.
#[derive(Default)]
pub(super) struct Shared {
    index: Index,
    files: BTreeMap<u32, Arc<dyn SegmentFile>>,
    /// The key and place of a value that compaction could not read, and why. Compaction waits until it is replaced or deleted.
    unmovable: Option<(Key, ValueLocation, String)>,
}

/// A located value. Its file is not reused while this handle exists.
pub(crate) struct Value {
    file: Arc<dyn SegmentFile>,
    location: ValueLocation,
}

impl Value {
    pub(crate) fn read(&self) -> Result<Bytes, StoreError> {
        self.location.read(self.file.as_ref())
    }
}

impl Shared {
    /// Estimates the memory of the index. Keys mostly arrive in order, which leaves the nodes of its tree half empty.
    pub(super) fn index_bytes(&self) -> usize {
        self.index.keys() as usize * 2 * size_of::<(Key, ValueLocation)>()
    }

    fn value(&self, location: ValueLocation) -> Option<Value> {
        self.files.get(&location.segment).map(|file| Value { file: Arc::clone(file), location })
    }

    pub(super) fn find(&self, key: &[u8]) -> Option<Value> {
        self.value(self.index.get(key)?)
    }

    /// Describes the damage that keeps compaction from freeing the oldest segment.
    pub(super) fn compaction_damage(&self) -> Option<String> {
        self.unmovable.as_ref().map(|(_, _, cause)| cause.clone())
    }

    pub(super) fn scan(&self, from: &[u8], to: &[u8], limit: usize, reverse: bool) -> Vec<(Key, Value)> {
        let found = self.index.range(from, to, limit, reverse).into_iter();
        found.filter_map(|(key, location)| Some((key, self.value(location)?))).collect()
    }
}

/// Appends frames to the journal.
pub(super) struct Writer {
    disk: Arc<dyn SegmentDisk>,
    shared: Arc<RwLock<Shared>>,
    segment_bytes: u64,
    spare_files: usize,
    is_rarely_synced: bool,
    /// The header of the next frame.
    stamp: FrameHeader,
    file: Arc<dyn SegmentFile>,
    end: u64,
    /// Length of the file.
    allocated: u64,
    /// The bytes of frames in each earlier live segment.
    sealed: BTreeMap<u32, u64>,
    /// The files of reclaimed segments, each with the number of the first frame that excludes it.
    retired: Vec<(u64, Arc<dyn SegmentFile>)>,
    spare: Vec<Arc<dyn SegmentFile>>,
    /// The name of the next new file.
    name: u32,
    /// The contents of the current segment, if summaries are enabled.
    content: Option<SegmentSummary>,
    /// The deduplication index, if deduplication is enabled.
    dedup: Option<DedupIndex>,
    /// The keys that compaction still has to move out of the oldest segment.
    moving: Vec<Key>,
    /// Where syncs are recorded.
    watermark: Option<Slot>,
    failed: Option<Failure>,
}

impl Writer {
    /// Creates the writer of a new journal whose first segment is `file`.
    pub(super) fn create(
        disk: Arc<dyn SegmentDisk>,
        file: Arc<dyn SegmentFile>,
        config: JournalConfig,
    ) -> Result<Self, StoreError> {
        let last =
            FrameHeader { segment: 1, oldest: 1, generation: 0, mark: config.mark, number: 0, synced: 1 };
        let segments = BTreeMap::from([(1, Segment { file, end: 0 })]);
        let index = Index::default();
        let spare = Vec::new();
        let content = SegmentSummary::new(1);
        Self::resume(disk, Recovered { index, segments, content, last, spare }, config)
    }

    /// Creates the writer of a recovered journal.
    pub(super) fn resume(
        disk: Arc<dyn SegmentDisk>,
        recovered: Recovered,
        config: JournalConfig,
    ) -> Result<Self, StoreError> {
        let Recovered { index, mut segments, content, last, spare } = recovered;
        let names = segments.values().map(|found| &found.file).chain(&spare).map(|file| file.name());
        let name = names.max().map_or(0, |last| last + 1);
        let files = segments.iter().map(|(segment, found)| (*segment, Arc::clone(&found.file))).collect();
        let missing = || StoreError::Damaged("the journal has no last segment".to_owned());
        let (_, Segment { file, end }) = segments.pop_last().ok_or_else(missing)?;
        let allocated = file.size().map_err(StoreError::io("read a journal"))?;
        // These files are released once the frame that excludes them is on disk.
        let retired = spare.into_iter().map(|file| (last.number, file)).collect();
        Ok(Self {
            disk,
            shared: Arc::new(RwLock::new(Shared { index, files, unmovable: None })),
            segment_bytes: config.segment_bytes,
            spare_files: config.spare_files,
            is_rarely_synced: config.is_rarely_synced,
            stamp: FrameHeader { number: last.number + 1, generation: last.generation + 1, ..last },
            file,
            end,
            allocated,
            sealed: segments.into_iter().map(|(segment, found)| (segment, found.end)).collect(),
            retired,
            spare: Vec::new(),
            name,
            content: config.writes_summaries.then_some(content),
            dedup: config.dedup_from.map(DedupIndex::new),
            moving: Vec::new(),
            watermark: None,
            failed: None,
        })
    }

    /// Records each sync in a watermark.
    pub(super) fn with_watermark(self, watermark: Option<Slot>) -> Self {
        Self { watermark, ..self }
    }

    /// The number of the next frame.
    pub(super) fn next_frame(&self) -> u64 {
        self.stamp.number
    }

    /// Returns the expected state of the first live segment at or after `from`.
    pub(super) fn expected(&self, from: u32) -> Option<ExpectedSegment> {
        let shared = self.shared.read();
        let (&segment, file) = shared.files.range(from..).next()?;
        let sealed = self.sealed.get(&segment).copied();
        let end = sealed.unwrap_or(self.end);
        let is_last = sealed.is_none();
        Some(ExpectedSegment { file: Arc::clone(file), mark: self.stamp.mark, segment, end, is_last })
    }

    pub(super) fn shared(&self) -> Arc<RwLock<Shared>> {
        Arc::clone(&self.shared)
    }

    pub(super) fn keeps_one_copy(&self) -> bool {
        self.dedup.is_some()
    }

    /// Durably appends the first frame of this generation. Everything that recovery read is synced first, because the
    /// previous process may have been killed right after it wrote frames, created a file or cleared one.
    pub(super) fn begin(&mut self) -> Result<(), StoreError> {
        let unused = self.retired.iter().map(|(_, file)| file);
        let synced = unused.chain([&self.file]).try_for_each(|file| file.sync());
        synced.and_then(|()| self.disk.sync()).map_err(StoreError::io("sync a journal"))?;
        self.append(&[])?;
        self.sync()
    }

    /// Syncs all frames while holding the writer.
    fn sync(&mut self) -> Result<(), StoreError> {
        let synced = self.file.sync();
        self.synced(self.stamp.number, synced)
    }

    /// Appends the writes as one frame, and then does some compaction.
    pub(super) fn commit(&mut self, writes: &[Write]) -> Result<(), StoreError> {
        self.check()?;
        let done = self.append(writes).and_then(|len| self.compact(len.max(MIN_MOVE_BYTES)));
        // After a failure, it is unknown how much reached the disk.
        done.inspect_err(|error| self.fail(error))
    }

    /// Compacts without waiting for commits, and tolerates far less garbage than they do. See [`Engine::reclaim`].
    ///
    /// Segments are freed oldest first, so garbage behind live values is reached only by moving all of those.
    ///
    /// [`Engine::reclaim`]: crate::Engine::reclaim
    pub(super) fn reclaim(&mut self, slack: u64, max_extra_bytes: u64) -> Result<bool, StoreError> {
        self.check()?;
        let to_move = self.shared.read().index.live_in(self.stamp.oldest);
        let is_worthwhile = !self.sealed.is_empty() && self.garbage() > slack + self.segment_bytes;
        if !is_worthwhile || to_move >= max_extra_bytes || self.is_blocked() {
            return Ok(false);
        }
        self.reclaim_step().map(|()| true).inspect_err(|error| self.fail(error))
    }

    fn reclaim_step(&mut self) -> Result<(), StoreError> {
        if self.moving.is_empty() {
            self.moving = self.shared.read().index.keys_in(self.stamp.oldest);
        }
        self.move_some(RECLAIM_STEP.min(self.segment_bytes / 2) as usize)?;
        if !self.drop_dead()? {
            return Ok(());
        }
        // A file may be deleted only after a frame that excludes it is on disk.
        if self.retired.iter().any(|(excluded_by, _)| *excluded_by >= self.stamp.number) {
            self.append(&[])?;
        }
        self.sync()?;
        // A reused file keeps its length however little is written to it, which would waste more space than moving frees.
        let deleted = self.spare.drain(..).try_for_each(|file| self.disk.remove(file.name()));
        deleted.map_err(StoreError::io("delete a journal file"))
    }

    /// Estimates the bytes that moving every value would free.
    fn garbage(&self) -> u64 {
        let shared = self.shared.read();
        let live = shared.index.live();
        let needed = live + live / PADDING_RATIO + shared.index.keys() * KEY_OVERHEAD;
        (self.sealed.values().sum::<u64>() + self.end).saturating_sub(needed)
    }

    fn fail(&mut self, error: &StoreError) {
        self.failed.get_or_insert(if error.is_out_of_space() { Failure::OutOfSpace } else { Failure::Other });
    }

    fn check(&self) -> Result<(), StoreError> {
        match self.failed {
            None => Ok(()),
            // A node restarts after running out of space but exits after other failures, so every caller must see the cause.
            Some(Failure::OutOfSpace) => {
                Err(StoreError::io("write a journal")(io::ErrorKind::StorageFull.into()))
            }
            Some(Failure::Other) => Err(StoreError::after_failure()),
        }
    }

    /// Appends a frame and returns its length.
    fn append(&mut self, writes: &[Write]) -> Result<usize, StoreError> {
        let parts = self.parts(writes);
        let len = frame::len(&parts);
        // The empty first frame of a generation must directly follow the last frame of the previous one.
        if self.end > 0 && self.end + len as u64 > self.segment_bytes && !writes.is_empty() {
            self.begin_segment()?;
        }
        let padding = if self.is_rarely_synced { 0 } else { frame::padding(self.end, len) };
        let (mut bytes, entries) = frame::encode(self.stamp, self.end, &parts, padding);
        let len = bytes.len();
        let end = self.end + len as u64;
        let grows = end > self.allocated;
        if grows {
            self.allocated = end.next_multiple_of(frame::PAGE as u64);
            bytes.resize(len + usize::try_from(self.allocated - end).unwrap_or_default(), 0);
        }
        self.file.write(self.end, &bytes).map_err(StoreError::io("write a journal"))?;
        if grows && len <= frame::PAGE && !writes.is_empty() && !self.is_rarely_synced {
            self.preallocate().map_err(StoreError::io("write a journal"))?;
        }
        let filled = self.end - self.end % WRITEBACK_BYTES..end - end % WRITEBACK_BYTES;
        if self.is_rarely_synced && !filled.is_empty() {
            self.file.write_back(filled);
        }
        let mut shared = self.shared.write();
        for (part, entry) in parts.iter().zip(entries) {
            let key = part.key();
            debug_assert!(
                entry.location().is_none_or(|location| location.segment >= self.stamp.oldest),
                "a new frame refers only to live segments"
            );
            shared.index.write(key, entry);
            if let (Some(dedup), Entry::New(location)) = (&mut self.dedup, entry) {
                dedup.record(location);
            }
            if let Some(content) = &mut self.content {
                content.writes.push((Key::from(key), entry));
            }
        }
        self.end = end;
        self.stamp.number += 1;
        Ok(len)
    }

    /// Extends the file with zeros. Syncing a file that grew writes and waits for an extra page of metadata, which
    /// small frames would pay once per page. Writing zeros ahead costs no more bytes and far fewer waits.
    fn preallocate(&mut self) -> io::Result<()> {
        let length = self.allocated.next_multiple_of(PREALLOCATE_BYTES.min(self.segment_bytes.div_ceil(4)));
        while self.allocated < length {
            // Write page by page. Linux would put a larger write in one folio, all of which every frame in it would
            // then dirty.
            self.file.write(self.allocated, &[0; frame::PAGE])?;
            self.allocated += frame::PAGE as u64;
        }
        Ok(())
    }

    /// Converts writes to frame parts, replacing duplicate values with references.
    fn parts<'a>(&self, writes: &'a [Write]) -> Vec<Part<'a>> {
        let mut parts = Vec::with_capacity(writes.len());
        // The index of each large new value in this frame, by length and checksum.
        let mut new: HashMap<(usize, u32), usize> = HashMap::new();
        for (at, write) in writes.iter().enumerate() {
            let (key, value) = match write {
                Write::Put { key, value } => (key, value),
                Write::Delete { key } => {
                    parts.push(Part::Deleted { key });
                    continue;
                }
            };
            let checksum = crc32fast::hash(value);
            // A summary is never deduplicated, because recovery looks for it in a later segment.
            let dedup = self
                .dedup
                .as_ref()
                .filter(|dedup| dedup.is_eligible(value) && summary::segment_of(key).is_none());
            let Some(dedup) = dedup else {
                parts.push(Part::New { key, value, checksum });
                continue;
            };
            let fingerprint = (value.len(), checksum);
            let is_same = |part: &usize| matches!(parts.get(*part), Some(Part::New { value: other, .. }) if other == value);
            parts.push(if let Some(part) = new.get(&fingerprint).copied().filter(is_same) {
                Part::Duplicate { key, part }
            } else if let Some(location) = self.find_duplicate(dedup, value, checksum) {
                Part::Reference { key, location }
            } else {
                new.insert(fingerprint, at);
                Part::New { key, value, checksum }
            });
        }
        parts
    }

    /// Returns the location of an identical recent value, unless that is in the oldest segment, which is reclaimed
    /// next.
    fn find_duplicate(&self, dedup: &DedupIndex, value: &[u8], checksum: u32) -> Option<ValueLocation> {
        let location = dedup.find(value.len(), checksum)?;
        if location.segment == self.stamp.oldest && !self.sealed.is_empty() {
            return None;
        }
        let found = self.shared.read().value(location)?;
        location.contains(found.file.as_ref(), value).then_some(location)
    }

    /// Rolls over to a new segment. The current file is synced first, because later syncs do not cover it.
    fn begin_segment(&mut self) -> Result<(), StoreError> {
        let sync = || self.file.sync();
        #[cfg(test)]
        let sync = || if is_broken(Rule::SealWhenSynced) { Ok(()) } else { sync() };
        let synced = sync();
        self.synced(self.stamp.number, synced)?;
        let file = match self.spare.pop() {
            Some(file) => file,
            None => self.create_file().map_err(StoreError::io("create a journal file"))?,
        };
        self.name = self.name.max(file.name() + 1);
        self.allocated = file.size().map_err(StoreError::io("read a journal"))?;
        self.sealed.insert(self.stamp.segment, self.end);
        self.stamp.segment += 1;
        debug_assert_eq!(
            self.sealed.len(),
            (self.stamp.segment - self.stamp.oldest) as usize,
            "the live segments are consecutive"
        );
        self.shared.write().files.insert(self.stamp.segment, Arc::clone(&file));
        let end = std::mem::take(&mut self.end);
        let next = self.stamp.number;
        self.file = file;
        let Some(full) = self.content.replace(SegmentSummary::new(next)) else {
            self.content = None;
            return Ok(());
        };
        let value = summary::encode(&SegmentSummary { next, end, ..full });
        self.append(&[Write::Put { key: summary::key(self.stamp.segment - 1).to_vec(), value }]).map(drop)
    }

    fn create_file(&self) -> io::Result<Arc<dyn SegmentFile>> {
        let file = self.disk.create(self.name)?;
        #[cfg(test)]
        if is_broken(Rule::NameSynced) {
            return Ok(file);
        }
        self.disk.sync().map(|()| file)
    }

    /// Returns the file that the next sync must flush, and the number after the last frame that it covers.
    pub(super) fn unsynced(&self) -> Result<(Arc<dyn SegmentFile>, u64), StoreError> {
        self.check()?;
        Ok((Arc::clone(&self.file), self.stamp.number))
    }

    /// Records the result of a sync of the frames below `next`, and releases the files that they exclude.
    pub(super) fn synced(&mut self, next: u64, synced: io::Result<()>) -> Result<(), StoreError> {
        debug_assert!(next <= self.stamp.number, "a sync covers only frames that were written");
        if let Err(source) = synced {
            let error = StoreError::Io { action: "sync a journal", source };
            self.fail(&error);
            return Err(error);
        }
        // A sync that succeeds after another has failed says nothing about the pages that were lost then.
        self.check()?;
        self.watermark.iter().for_each(|watermark| watermark.advance(next));
        self.stamp.synced = self.stamp.synced.max(next);
        let is_free = |excluded_by: u64| excluded_by < next;
        #[cfg(test)]
        let is_free = |excluded_by| is_free(excluded_by) || is_broken(Rule::ReuseAfterExclusion);
        let (free, retired) =
            std::mem::take(&mut self.retired).into_iter().partition(|(excluded_by, _)| is_free(*excluded_by));
        self.retired = retired;
        free.into_iter().try_for_each(|(_, file)| self.reuse(file))
    }

    /// Keeps a file for reuse if spares are needed and no reader has it, and deletes it otherwise.
    fn reuse(&mut self, file: Arc<dyn SegmentFile>) -> Result<(), StoreError> {
        debug_assert!(!Arc::ptr_eq(&file, &self.file), "the current file is never reused or deleted");
        let is_large = file.size().is_ok_and(|size| size > self.segment_bytes * 2);
        if self.spare.len() < self.spare_files && !is_large && Arc::strong_count(&file) == 1 {
            self.spare.push(file);
            return Ok(());
        }
        self.disk.remove(file.name()).map_err(StoreError::io("delete a journal file"))
    }

    /// Reclaims the oldest segments, as long as moving at most `moved` bytes frees each one. It loops because the next
    /// commit may be a long time away.
    fn compact(&mut self, moved: usize) -> Result<(), StoreError> {
        // Segments that are sealed during this loop are not counted.
        for _ in 0..self.sealed.len().min(MAX_RECLAIMS_PER_COMMIT) {
            if self.drop_dead()? {
                continue;
            }
            self.move_some(moved)?;
            if !self.drop_dead()? {
                break;
            }
        }
        self.release_retired()
    }

    /// Retires the oldest segment if it has no live data, and returns whether it did. Its summary is deleted too, which
    /// may be the last live value of the next segment.
    fn drop_dead(&mut self) -> Result<bool, StoreError> {
        let oldest = self.stamp.oldest;
        if !self.shared.read().index.is_dead(oldest) || self.sealed.remove(&oldest).is_none() {
            return Ok(false);
        }
        let file = self.shared.write().files.remove(&oldest);
        debug_assert!(file.is_some(), "every live segment has a file");
        self.retired.extend(file.map(|file| (self.stamp.number, file)));
        self.stamp.oldest += 1;
        debug_assert!(self.stamp.oldest <= self.stamp.segment, "the current segment is never retired");
        self.moving.clear();
        let summary = summary::key(oldest);
        if self.shared.read().index.get(&summary).is_some() {
            self.append(&[Write::Delete { key: summary.to_vec() }])?;
        }
        Ok(true)
    }

    /// Moves about `bytes` of live values out of the oldest segment, if a third of the log is garbage or that segment
    /// is nearly dead. A few votes must not prevent files from being reused.
    fn move_some(&mut self, bytes: usize) -> Result<(), StoreError> {
        if self.is_blocked() {
            return Ok(());
        }
        if self.moving.is_empty() {
            self.moving = self.to_move();
        }
        let mut found = 0;
        let mut writes = Vec::new();
        while found < bytes
            && let Some(key) = self.moving.pop()
        {
            let value = self.shared.read().find(&key);
            // The key may have been overwritten or deleted since it was listed.
            if let Some(value) = value.filter(|value| value.location.segment == self.stamp.oldest) {
                let value = match value.read() {
                    // Failing the commit would turn one unreadable value into a node that cannot write.
                    Err(StoreError::Damaged(cause)) => {
                        self.shared.write().unmovable = Some((key, value.location, cause));
                        break;
                    }
                    read => read?,
                };
                found += value.len();
                writes.push(Write::Put { key: key.to_vec(), value });
            }
        }
        if writes.is_empty() { Ok(()) } else { self.append(&writes).map(drop) }
    }

    /// Whether the value that compaction could not read is still live.
    fn is_blocked(&self) -> bool {
        let shared = self.shared.read();
        let Some((key, location, _)) = &shared.unmovable else { return false };
        shared.index.get(key) == Some(*location)
    }

    /// Syncs if several retired files are waiting, because the next regular sync may be a long time away.
    fn release_retired(&mut self) -> Result<(), StoreError> {
        if self.retired.len() < MAX_RETIRED_FILES { Ok(()) } else { self.sync() }
    }

    fn to_move(&self) -> Vec<Key> {
        let written = self.sealed.values().sum::<u64>() + self.end;
        let shared = self.shared.read();
        let is_wasteful = 2 * written > 3 * shared.index.live() + 2 * SLACK_SEGMENTS * self.segment_bytes;
        let is_nearly_dead =
            shared.index.live_in(self.stamp.oldest) <= self.segment_bytes / NEARLY_DEAD_RATIO;
        if is_wasteful || (is_nearly_dead && self.spare.len() < self.spare_files) {
            shared.index.keys_in(self.stamp.oldest)
        } else {
            Vec::new()
        }
    }

    /// Returns the total size of all files in bytes.
    pub(super) fn size(&self) -> io::Result<u64> {
        let shared = self.shared.read();
        let files = shared.files.values().chain(&self.spare).chain(self.retired.iter().map(|(_, file)| file));
        files.map(|file| file.size()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Batch, Engine, Journal, MemoryDisk, SyncMode};

    fn config() -> JournalConfig {
        let config = JournalConfig::new(7, SyncMode::Fsync);
        JournalConfig { segment_bytes: 64 << 10, spare_files: 0, writes_summaries: true, ..config }
    }

    fn put(journal: &Journal, key: u16) -> Result<(), StoreError> {
        let mut batch = Batch::new();
        batch.put(key.to_be_bytes(), vec![key as u8; 2_000]);
        journal.commit(batch)
    }

    #[test]
    fn reclaiming_frees_garbage_between_live_values_and_then_stops() {
        let config = JournalConfig { segment_bytes: 512 << 10, spare_files: 4, ..config() };
        let disk = Arc::new(MemoryDisk::default());
        let journal = Journal::create(disk.clone(), config).unwrap();
        (0..8_000).for_each(|key| put(&journal, key).unwrap());
        // Commits tolerate a third of garbage, so they leave this quarter alone.
        let mut batch = Batch::new();
        (0..8_000_u16).step_by(4).for_each(|key| batch.delete(key.to_be_bytes()));
        journal.commit(batch).unwrap();
        assert!(disk.bytes() > 16_000_000);
        assert!(!journal.reclaim(0, 1_000).unwrap(), "there is no space to move a segment");
        let steps = (0..1_000).take_while(|_| journal.reclaim(0, u64::MAX).unwrap()).count();
        assert!(steps < 200 && disk.bytes() < 14_000_000, "{} bytes after {steps} steps", disk.bytes());
        drop(journal);
        disk.crash(|| false);
        let journal = Journal::open(disk, config).unwrap();
        for key in 0..8_000_u16 {
            let expected = (key % 4 != 0).then(|| Bytes::from(vec![key as u8; 2_000]));
            assert_eq!(journal.get(&key.to_be_bytes()).unwrap(), expected, "key {key}");
        }
    }

    #[test]
    fn an_unreadable_value_blocks_compaction_and_is_reported_but_fails_no_commit() {
        let disk = Arc::new(MemoryDisk::default());
        let journal = Journal::create(disk.clone(), config()).unwrap();
        (0..100).for_each(|key| put(&journal, key).unwrap());
        let (name, mut bytes) = disk.contents().pop_first().unwrap();
        let at = bytes.windows(2_000).position(|value| value == [7; 2_000]).unwrap();
        bytes[at + 1_000] ^= 1;
        disk.replace(name, bytes);
        let overwrite = || (0..2_000).for_each(|round| put(&journal, 50 + round % 50).unwrap());
        overwrite();
        assert!(journal.compaction_damage().unwrap().contains("checksum mismatch"));
        assert!(!journal.reclaim(0, u64::MAX).unwrap());
        assert!(matches!(journal.get(&7_u16.to_be_bytes()), Err(StoreError::Damaged(_))));
        assert!(disk.bytes() > 4_000_000);
        put(&journal, 7).unwrap();
        overwrite();
        assert!(disk.bytes() < 1_000_000, "compaction resumes once the value is replaced: {}", disk.bytes());
    }

    #[test]
    fn commits_after_running_out_of_space_report_that_cause() {
        let disk = Arc::new(MemoryDisk::default());
        let journal = Journal::create(disk.clone(), config()).unwrap();
        disk.set_full(true);
        assert!((0..100).any(|key| put(&journal, key).is_err()));
        disk.set_full(false);
        assert!(put(&journal, 0).unwrap_err().is_out_of_space());
    }
}
