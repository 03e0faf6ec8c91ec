//! Tests of the journal as an engine, and on a damaged or failing disk.

use std::cell::RefCell;
use std::collections::BTreeMap;

use super::*;

const MARK: u64 = 0x5eed;

/// Returns settings with tiny segments, so that a test uses many.
pub(super) fn config() -> JournalConfig {
    JournalConfig { segment_bytes: 5_000, ..JournalConfig::new(MARK, SyncMode::Fsync) }
}

fn create(disk: &Arc<MemoryDisk>) -> Journal {
    Journal::create(Arc::<MemoryDisk>::clone(disk), config()).unwrap()
}

fn open(disk: &Arc<MemoryDisk>) -> Result<Journal, StoreError> {
    Journal::open(Arc::<MemoryDisk>::clone(disk), config())
}

fn files(dir: &tempfile::TempDir) -> Arc<SegmentDir> {
    Arc::new(SegmentDir::open(&dir.path().join("log")).unwrap())
}

fn put(journal: &Journal, key: &[u8], value: Vec<u8>) {
    let mut batch = Batch::new();
    batch.put(key, value);
    journal.commit(batch).unwrap();
}

fn all(journal: &Journal) -> BTreeMap<Vec<u8>, Bytes> {
    let found = journal.scan(&[], &[0xff], usize::MAX, false).unwrap();
    found.into_iter().map(|(key, value)| (key.to_vec(), value)).collect()
}

#[test]
fn files_are_preallocated_only_for_small_commits() {
    for (bytes, is_rarely_synced, lengths) in [(1_000, false, 4), (1_000, true, 27), (10_000, false, 100)] {
        let config = JournalConfig { is_rarely_synced, ..JournalConfig::new(MARK, SyncMode::Fsync) };
        let journal = Journal::create(Arc::<MemoryDisk>::default(), config).unwrap();
        let mut seen = Vec::from_iter((0..100).map(|key| {
            put(&journal, &[key], vec![key; bytes]);
            journal.size_on_disk().unwrap()
        }));
        seen.dedup();
        assert_eq!(seen.len(), lengths, "{bytes} bytes");
        assert_eq!(seen[1..].iter().all(|length| length % (64 << 10) == 0), lengths == 4, "{seen:?}");
    }
}

#[test]
fn conforms_in_memory_and_on_disk() {
    crate::conformance::all(|| create(&Arc::default()));
    let folders = RefCell::new(Vec::new());
    crate::conformance::all(|| {
        let dir = tempfile::tempdir().unwrap();
        let journal = Journal::create(files(&dir), config()).unwrap();
        folders.borrow_mut().push(dir);
        journal
    });
}

#[test]
fn data_survives_reopening_and_space_is_reclaimed() {
    let dir = tempfile::tempdir().unwrap();
    let config = JournalConfig { segment_bytes: 100_000, ..config() };
    let journal = Journal::create(files(&dir), config).unwrap();
    for round in 0..2_000_u32 {
        put(&journal, &(round % 50).to_be_bytes(), vec![round as u8; 1_000]);
        if round % 10 == 0 {
            journal.sync().unwrap();
        }
    }
    let before = all(&journal);
    let size = journal.size_on_disk().unwrap();
    assert_eq!(before.len(), 50);
    assert!(size < 1_000_000, "{size} bytes on disk for 50,000 live bytes of 2,000,000 written");
    drop(journal);
    assert_eq!(all(&Journal::open(files(&dir), config).unwrap()), before);
}

#[test]
fn space_is_reclaimed_without_a_sync() {
    let config = JournalConfig { segment_bytes: 100_000, writes_summaries: true, ..config() };
    let journal = Journal::create(Arc::<MemoryDisk>::default(), config).unwrap();
    // This value stays live, like a snapshot chunk.
    put(&journal, b"snapshot", vec![1; 10_000]);
    (0..1_000_u32).for_each(|key| put(&journal, &key.to_be_bytes(), vec![key as u8; 1_000]));
    assert!(journal.size_on_disk().unwrap() > 1_000_000);
    for key in 0..1_000_u32 {
        let mut batch = Batch::new();
        batch.delete(key.to_be_bytes());
        journal.commit(batch).unwrap();
    }
    let size = journal.size_on_disk().unwrap();
    assert!(size < 500_000, "{size} bytes on disk for 10,000 live bytes");
    assert_eq!(all(&journal).len(), 1);
}

#[test]
fn large_deletion_reclaims_space_and_summaries() {
    let config = JournalConfig { segment_bytes: 100_000, writes_summaries: true, ..config() };
    let journal = Journal::create(Arc::<MemoryDisk>::default(), config).unwrap();
    let mut batch = Batch::new();
    for key in 0..2_000_u32 {
        put(&journal, &key.to_be_bytes(), vec![7; 1_000]);
        // Some keys stay live, like votes.
        if key % 200 > 0 {
            batch.delete(key.to_be_bytes());
        }
    }
    journal.commit(batch).unwrap();
    let size = journal.size_on_disk().unwrap();
    assert!(size < 500_000, "{size} bytes on disk for 10,000 live bytes");
    assert_eq!(all(&journal).len(), 10);
    assert!((1..=15).all(|segment| !journal.contains(&summary::key(segment))));
}

#[test]
fn live_vote_does_not_prevent_file_reuse() {
    let disk = Arc::new(MemoryDisk::new());
    let journal =
        Journal::create(disk.clone(), JournalConfig { segment_bytes: 100_000, ..config() }).unwrap();
    put(&journal, b"vote", vec![1; 20]);
    for _ in 0..1_000 {
        put(&journal, b"entry", vec![2; 1_000]);
        journal.sync().unwrap();
    }
    assert_eq!(disk.files().unwrap().iter().map(|file| file.name()).collect::<Vec<_>>(), [0, 1]);
    assert_eq!(all(&journal).len(), 2);
}

#[test]
fn summarized_segments_are_not_scanned() {
    let config = JournalConfig { segment_bytes: 100_000, writes_summaries: true, ..config() };
    let disk = Arc::new(MemoryDisk::new());
    let journal = Journal::create(Arc::<MemoryDisk>::clone(&disk), config).unwrap();
    (0..1_000_u32).for_each(|key| put(&journal, &key.to_be_bytes(), vec![key as u8; 1_000]));
    let before = all(&journal);
    drop(journal);
    let read = disk.bytes_read();
    let journal = Journal::open(Arc::<MemoryDisk>::clone(&disk), config).unwrap();
    let read = disk.bytes_read() - read;
    assert!(read < 500_000, "{read} bytes of 1,000,000 were read");
    assert_eq!(all(&journal), before);
}

#[test]
fn shared_value_is_written_once_and_freed_with_its_last_key() {
    for writes_summaries in [false, true] {
        let config =
            JournalConfig { segment_bytes: 100_000, writes_summaries, dedup_from: Some(500), ..config() };
        let disk = Arc::new(MemoryDisk::new());
        let mut journal = Journal::create(Arc::<MemoryDisk>::clone(&disk), config).unwrap();
        let key = |shard: u8, number: u32| [&[shard], &number.to_be_bytes()[..]].concat();
        let value = |number: u32| number.to_be_bytes().repeat(250);
        for number in 0..1_000 {
            (0..5).for_each(|shard| put(&journal, &key(shard, number), value(number)));
        }
        let size = journal.size_on_disk().unwrap();
        assert!(size < 1_800_000, "{size} bytes for 1,000,000 and 5,000 keys");
        for shard in 0..5 {
            let before = all(&journal);
            assert_eq!(before.len(), 1_000 * usize::from(5 - shard));
            assert!(before.iter().all(|(key, found)| key[1..].repeat(250) == *found));
            drop(journal);
            journal = Journal::open(Arc::<MemoryDisk>::clone(&disk), config).unwrap();
            assert_eq!(all(&journal), before);
            for number in 0..1_000 {
                let mut batch = Batch::new();
                batch.delete(key(shard, number));
                journal.commit(batch).unwrap();
            }
            journal.sync().unwrap();
        }
        put(&journal, b"a", vec![1]);
        journal.sync().unwrap();
        let size = journal.size_on_disk().unwrap();
        assert!(size < 500_000, "{size} bytes on disk without live data");
    }
}

#[test]
fn missing_journal_is_not_treated_as_empty() {
    let disk = Arc::new(MemoryDisk::new());
    assert!(matches!(open(&disk), Err(StoreError::Damaged(_))));
    drop(create(&disk));
    assert!(all(&open(&disk).unwrap()).is_empty());
    let other = JournalConfig { mark: 1, ..config() };
    let opened = Journal::open(Arc::<MemoryDisk>::clone(&disk), other);
    assert!(matches!(opened, Err(StoreError::Damaged(_))), "it belongs to another database");
}

#[test]
fn disk_failure_is_permanent() {
    for fill in [true, false] {
        let disk = Arc::new(MemoryDisk::new());
        let journal = create(&disk);
        put(&journal, b"a", vec![1]);
        journal.sync().unwrap();
        if fill {
            disk.set_full(true)
        } else {
            disk.fail_syncs()
        }
        let mut batch = Batch::new();
        batch.put(*b"b", vec![2; 6_000]);
        assert!(journal.commit(batch).and_then(|()| journal.sync()).is_err());
        disk.set_full(false);
        assert!(journal.sync().is_err());
        disk.crash(|| false);
        assert_eq!(all(&open(&disk).unwrap()), BTreeMap::from([(b"a".to_vec(), Bytes::from_static(&[1]))]));
    }
}

#[test]
fn header_of_a_lost_segment_is_cleared() {
    let disk = Arc::new(MemoryDisk::new());
    let journal = create(&disk);
    let begins = (0_u8..).find(|key| {
        put(&journal, &[*key], vec![1; 600]);
        disk.files().unwrap().len() == 2
    });
    drop(journal);
    // Part of the segment's only frame never reached the disk, so the next start begins that segment again, possibly in
    // another file.
    disk.files().unwrap()[1].write(100, &[0]).unwrap();
    assert_eq!(all(&open(&disk).unwrap()).len(), usize::from(begins.unwrap()));
    let mut start = [0; 64];
    disk.files().unwrap()[1].read(0, &mut start).unwrap();
    assert_eq!(frame::peek_header(&start), None);
}

#[test]
fn value_that_looks_like_a_frame_is_ignored() {
    let disk = Arc::new(MemoryDisk::new());
    let journal = create(&disk);
    let forged =
        frame::FrameHeader { segment: 1, oldest: 1, generation: 9, mark: 0, number: 900, synced: 900 };
    put(&journal, b"a", frame::encode(forged, 0, &[], 0).0);
    drop(journal);
    // The enclosing frame is lost.
    let file = &disk.files().unwrap()[0];
    let mut bytes = vec![0; 400];
    file.read(0, &mut bytes).unwrap();
    let second = memchr::memmem::find_iter(&bytes, &frame::MAGIC).nth(1).unwrap();
    file.write(second as u64 + 8, &[0xff]).unwrap();
    assert!(all(&open(&disk).unwrap()).is_empty());
}

#[test]
fn missing_synced_data_is_damage_at_any_position() {
    let disk = Arc::new(MemoryDisk::new());
    let journal = create(&disk);
    for key in 0..30_u8 {
        put(&journal, &[key], vec![key; 100]);
        journal.sync().unwrap();
    }
    let before = all(&journal);
    drop(journal);
    let mut refused = 0;
    let mut unseen = 0;
    for file in disk.files().unwrap() {
        let mut bytes = vec![0; usize::try_from(file.size().unwrap()).unwrap()];
        file.read(0, &mut bytes).unwrap();
        for at in memchr::memmem::find_iter(&bytes, &frame::MAGIC) {
            file.write(at as u64 + 20, &[bytes[at + 20] ^ 1]).unwrap();
            match open(&disk) {
                Err(StoreError::Damaged(_)) => refused += 1,
                // No later frame records that the last one was synced.
                opened => {
                    assert_eq!(all(&opened.unwrap()).len(), before.len() - 1);
                    unseen += 1;
                }
            }
            file.write(at as u64 + 20, &[bytes[at + 20]]).unwrap();
        }
    }
    assert_eq!((refused, unseen), (30, 1));
}
