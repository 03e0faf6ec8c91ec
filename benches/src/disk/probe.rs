//! Disk measurements taken from the operating system. The entry point is [`sync_time`].

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::fs::{major, minor, syncfs};

/// Returns the mean duration of `count` appends with `fdatasync` in a directory. Appends start at most once per
/// `interval`, because a disk is slower after a pause.
pub(super) fn sync_time(dir: &Path, size: u32, count: u32, interval: Duration) -> Result<Duration> {
    let mut file = tempfile::NamedTempFile::new_in(dir)?;
    let bytes = vec![1; size as usize];
    let mut took = Duration::ZERO;
    for _ in 0..count {
        let started = Instant::now();
        file.write_all(&bytes)?;
        file.as_file().sync_data()?;
        took += started.elapsed();
        // Spin, because sleeping is not precise enough.
        while started.elapsed() < interval {
            std::hint::spin_loop();
        }
    }
    Ok(took / count)
}

/// Flushes the directory's file system and returns the total bytes written to its block device by all processes, or
/// `None` if there is no such device. Linux's per-process counter is too high, because it counts a whole folio for each
/// changed byte.
pub(super) fn written(dir: &Path) -> Option<u64> {
    let dir = fs::File::open(dir).ok()?;
    syncfs(&dir).ok()?;
    let device = dir.metadata().ok()?.dev();
    let stat = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    let sectors: u64 = stat.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * 512)
}

/// Returns the disk usage of a file or directory in bytes, or 0 if it was deleted meanwhile. The ballast file holds no
/// data and is not counted.
pub(super) fn disk_usage(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Ok(_) if path.ends_with("ballast") => Ok(0),
        Ok(found) if found.is_dir() => fs::read_dir(path)?.map(|entry| disk_usage(&entry?.path())).sum(),
        Ok(found) => Ok(found.blocks() * 512),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
