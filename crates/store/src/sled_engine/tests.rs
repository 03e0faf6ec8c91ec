//! Tests of the sled engine: the conformance suite, the durability rules, and a killed process.

use std::cell::RefCell;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

use super::*;

const CACHE: u64 = 16 << 20;

/// Retries while the database is locked. A child process that another test is spawning briefly has a copy of every file
/// descriptor.
fn unlocked<T>(open: impl Fn() -> Result<T, StoreError>) -> Result<T, StoreError> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match open() {
            Err(StoreError::Locked(_)) if Instant::now() < deadline => std::thread::yield_now(),
            opened => return opened,
        }
    }
}

fn open(dir: &Path) -> SledEngine {
    unlocked(|| SledEngine::open(dir, CACHE, SyncMode::Fsync)).unwrap()
}

fn put(engine: &SledEngine, key: impl Into<Vec<u8>>, value: impl Into<Bytes>) {
    let mut batch = Batch::new();
    batch.put(key, value);
    engine.commit(batch).unwrap();
}

#[test]
fn conforms() {
    // The directories outlive the engines in them.
    let dirs = RefCell::new(Vec::new());
    crate::conformance::all(|| {
        let dir = tempfile::tempdir().unwrap();
        let engine = open(dir.path());
        dirs.borrow_mut().push(dir);
        engine
    });
}

#[test]
fn a_second_process_gets_a_clear_error_while_the_database_is_open() {
    let dir = tempfile::tempdir().unwrap();
    let _first = open(dir.path());
    let error = SledEngine::open(dir.path(), CACHE, SyncMode::Fsync).unwrap_err();
    assert!(matches!(&error, StoreError::Locked(path) if path == dir.path()), "{error:?}");
}

#[test]
fn data_survives_closing_and_a_newer_format_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    put(&engine, *b"k", &b"v"[..]);
    engine.sync().unwrap();
    drop(engine);
    let engine = open(dir.path());
    assert_eq!(engine.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
    put(&engine, [0], 9_u32.to_be_bytes().to_vec());
    engine.sync().unwrap();
    drop(engine);
    let error = unlocked(|| SledEngine::open(dir.path(), CACHE, SyncMode::Fsync)).unwrap_err();
    assert!(matches!(error, StoreError::NewerFormat { found: 9, supported: 3 }), "{error:?}");
}

#[test]
fn snapshot_truncated_by_a_full_disk_does_not_prevent_opening() {
    let dir = tempfile::tempdir().unwrap();
    let keys = 0..2_000_u32;
    for round in keys.clone().step_by(500) {
        let engine = open(dir.path());
        (round..round + 500).for_each(|key| put(&engine, key.to_be_bytes(), vec![7; 1_000]));
        engine.sync().unwrap();
    }
    for missing in [1, 12, 100, usize::MAX] {
        let mut names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let snapshot = names.find(|name| name.display().to_string().contains("snap.")).unwrap();
        let unfinished = PathBuf::from(format!("{}.generating", snapshot.display()));
        let whole = std::fs::read(&snapshot).unwrap();
        std::fs::write(&unfinished, &whole[..whole.len().saturating_sub(missing)]).unwrap();
        let sled = || match open_with(SEGMENT_BYTES, dir.path(), CACHE) {
            Err(error @ sled::Error::Io(_)) => Err(open_error(dir.path(), error)),
            opened => Ok(opened),
        };
        let opened = unlocked(sled).unwrap();
        assert!(
            matches!(opened, Err(sled::Error::Corruption { .. })),
            "sled now handles this itself, so the workaround can be removed"
        );
        let engine = open(dir.path());
        for key in keys.clone() {
            assert_eq!(engine.get(&key.to_be_bytes()).unwrap().as_deref(), Some(&[7; 1_000][..]), "{key}");
        }
        assert!(!unfinished.exists());
    }
}

#[test]
fn a_damaged_snapshot_that_is_finished_is_reported_and_left_alone() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    let snapshot = dir.path().join("snap.FFFFFFFFFFFFFFFF");
    std::fs::write(&snapshot, b"no snapshot of this database").unwrap();
    let error = unlocked(|| SledEngine::open(dir.path(), CACHE, SyncMode::Fsync)).unwrap_err();
    assert!(matches!(error, StoreError::Damaged(_)), "{error:?}");
    assert!(snapshot.exists());
}

/// Counts calls, and fails from the given one on.
struct Probe {
    calls: AtomicU32,
    fail_at: u32,
}

impl DataSync for Arc<Probe> {
    fn sync_data(&self) -> io::Result<()> {
        let call = self.calls.fetch_add(1, Ordering::Relaxed);
        if call == self.fail_at { Err(io::Error::other("the disk is gone")) } else { Ok(()) }
    }
}

fn probed(dir: &Path, mode: SyncMode, fail_at: u32) -> (SledEngine, Arc<Probe>) {
    let probe = Arc::new(Probe { calls: AtomicU32::new(0), fail_at });
    let engine = SledEngine { data: Box::new(Arc::clone(&probe)), mode, ..open(dir) };
    (engine, probe)
}

#[test]
fn sync_calls_fdatasync_except_in_os_mode() {
    for (mode, expected) in [(SyncMode::Fsync, 3), (SyncMode::Os, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let (engine, probe) = probed(dir.path(), mode, u32::MAX);
        assert_eq!(engine.sync_mode(), mode);
        for round in 0..3_u8 {
            put(&engine, [1, round], &b"v"[..]);
            engine.sync().unwrap();
        }
        assert_eq!(probe.calls.load(Ordering::Relaxed), expected, "{mode:?}");
    }
}

#[test]
fn after_a_failed_sync_no_later_one_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let (engine, probe) = probed(dir.path(), SyncMode::Fsync, 1);
    put(&engine, *b"a", &b"1"[..]);
    engine.sync().unwrap();
    put(&engine, *b"b", &b"1"[..]);
    assert!(matches!(engine.sync(), Err(StoreError::Io { action: "sync the data file", .. })));
    assert!(
        engine.sync().is_err(),
        "the kernel reports a lost page only once, so the failure must be permanent"
    );
    assert_eq!(probe.calls.load(Ordering::Relaxed), 2);
}

#[cfg(target_os = "linux")]
#[test]
fn the_handle_that_is_synced_is_sleds_data_file_and_holds_the_bytes() {
    use std::os::unix::fs::MetadataExt;
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let marker = b"a marker that is found in the file";
    put(&engine, *b"k", &marker[..]);
    engine.sync().unwrap();
    let bytes = std::fs::read(dir.path().join(DATA_FILE)).unwrap();
    assert!(bytes.windows(marker.len()).any(|window| window == marker));
    // sled's own descriptor refers to the same file, so nothing was renamed over it.
    let inode = std::fs::metadata(dir.path().join(DATA_FILE)).unwrap().ino();
    let open_here = std::fs::read_dir("/proc/self/fd").unwrap().flatten();
    let same = open_here.filter(|fd| std::fs::metadata(fd.path()).is_ok_and(|file| file.ino() == inode));
    assert!(same.count() >= 2, "both sled and the engine have the file open");
}

#[test]
fn no_value_goes_to_the_blob_files_that_are_never_synced() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    // Adjacent keys share pages, so many values of the maximum size end up in one page. Overwriting and deleting make
    // sled consolidate and split the pages.
    for round in 0..6_u8 {
        for key in 0..48_u8 {
            put(&engine, [1, key], vec![round ^ key; Batch::MAX_VALUE]);
        }
        for key in (0..48_u8).step_by(3) {
            let mut batch = Batch::new();
            batch.delete([1, key]);
            engine.commit(batch).unwrap();
        }
        engine.sync().unwrap();
    }
    let blobs = std::fs::read_dir(dir.path().join("blobs")).map_or(0, Iterator::count);
    assert_eq!(blobs, 0);
}

#[test]
fn database_with_the_legacy_segment_size_opens() {
    let dir = tempfile::tempdir().unwrap();
    let former = open_with(LEGACY_SEGMENT_BYTES, dir.path(), 64 << 20).unwrap();
    former.insert(b"k", b"v").unwrap();
    former.flush().unwrap();
    drop(former);
    let engine = open(dir.path());
    assert_eq!(engine.get(b"k").unwrap().as_deref(), Some(&b"v"[..]));
}

/// Deletes a key range as a log purge does, by listing the keys first.
fn purge(engine: &SledEngine, from: &[u8], to: &[u8]) {
    loop {
        let found = engine.scan(from, to, 8, false).unwrap();
        if found.is_empty() {
            return;
        }
        let mut batch = Batch::new();
        found.into_iter().for_each(|(key, _)| batch.delete(key));
        engine.commit(batch).unwrap();
    }
}

#[test]
fn space_is_reclaimed_after_deletion_while_writes_continue() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let key = |space: u8, number: u32| [&[space][..], &number.to_be_bytes()].concat();
    for number in 0..5_000 {
        put(&engine, key(1, number), vec![number as u8; 16 << 10]);
    }
    engine.sync().unwrap();
    let full = engine.size_on_disk().unwrap();
    assert!(full > 5_000 * (16 << 10), "{full}");
    purge(&engine, &key(1, 0), &key(2, 0));
    let start = Instant::now();
    for number in 100.. {
        let held = engine.size_on_disk().unwrap();
        if held <= full / 2 {
            break;
        }
        assert!(start.elapsed().as_secs() < 60, "{held} of {full} bytes");
        put(&engine, key(2, number), vec![1; 10_000]);
        purge(&engine, &key(2, 0), &key(2, number - 100));
        engine.sync().unwrap();
    }
}

/// Names the directory of the child process, which runs the same test.
const CHILD: &str = "ZWERM_STORE_TEST_CHILD";

/// The child process that gets killed. It commits and syncs an increasing number, and prints each one to stdout.
fn write_until_killed(dir: &Path) {
    let engine = open(dir);
    for number in 0..=u32::MAX {
        let mut batch = Batch::new();
        batch.put(*b"left", number.to_be_bytes().to_vec());
        batch.put([&b"n"[..], &number.to_be_bytes()].concat(), vec![1; 300]);
        batch.put(*b"right", number.to_be_bytes().to_vec());
        engine.commit(batch).unwrap();
        engine.sync().unwrap();
        println!("synced {number}");
    }
}

#[test]
fn a_killed_process_loses_nothing_that_was_synced_and_no_half_batch_is_seen() {
    if let Some(dir) = std::env::var_os(CHILD) {
        write_until_killed(Path::new(&dir));
    }
    let dir = tempfile::tempdir().unwrap();
    for kill_after in [7, 40] {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["a_killed_process_loses_nothing_that_was_synced", "--nocapture"])
            .env(CHILD, dir.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map_while(Result::ok);
        let synced = lines.filter_map(|line| line.split("synced ").nth(1)?.parse::<u32>().ok());
        let last = synced.take(kill_after).last().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();

        let engine = open(dir.path());
        let number = |key: &[u8]| engine.get(key).unwrap().map(|value| value.to_vec());
        assert_eq!(number(b"left"), number(b"right"));
        let found = u32::from_be_bytes(number(b"left").unwrap().try_into().unwrap());
        assert!(found >= last, "number {last} was synced, but found {found}");
        for number in 0..=last {
            let key = [&b"n"[..], &number.to_be_bytes()].concat();
            assert_eq!(engine.get(&key).unwrap().unwrap().len(), 300);
        }
    }
}

#[test]
fn an_io_error_is_damage_when_reading_but_not_when_writing() {
    let error = |number| sled::Error::Io(io::Error::from_raw_os_error(number));
    let dir = Path::new("db");
    assert!(matches!(open_error(dir, error(EIO)), StoreError::Damaged(_)));
    assert!(matches!(from_sled(dir, error(EIO)), StoreError::Io { .. }));
    let permission_denied = 13;
    assert!(matches!(open_error(dir, error(permission_denied)), StoreError::Io { .. }));
}
