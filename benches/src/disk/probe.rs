//! What the system says of a disk. Knows no broker. Start at [`sync_time`].

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::fs::{major, minor, syncfs};

/// The mean time of an append with `fdatasync` in a folder, of so many that begin at this interval or as soon as they can: a disk
/// that had a pause takes longer.
pub(super) fn sync_time(folder: &Path, size: u32, count: u32, interval: Duration) -> Result<Duration> {
    let (mut file, bytes) = (tempfile::NamedTempFile::new_in(folder)?, vec![1; size as usize]);
    let mut took = Duration::ZERO;
    for _ in 0..count {
        let began = Instant::now();
        file.write_all(&bytes)?;
        file.as_file().sync_data()?;
        took += began.elapsed();
        // No sleep is so exact.
        while began.elapsed() < interval {
            std::hint::spin_loop();
        }
    }
    Ok(took / count)
}

/// Bytes that the device of a folder was given by anybody, with all that was waiting for it; `None`: it has none. What Linux counts
/// for a process is too much: a whole folio for each byte that changes.
pub(super) fn written(folder: &Path) -> Option<u64> {
    let folder = fs::File::open(folder).ok()?;
    syncfs(&folder).ok()?;
    let device = folder.metadata().ok()?.dev();
    let stat = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device))).ok()?;
    let sectors: u64 = stat.split_whitespace().nth(6)?.parse().ok()?;
    Some(sectors * 512)
}

/// Bytes that a file or a folder takes; none if it is deleted meanwhile. The ballast file holds no data and does not count.
pub(super) fn room(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Ok(_) if path.ends_with("ballast") => Ok(0),
        Ok(found) if found.is_dir() => fs::read_dir(path)?.map(|entry| room(&entry?.path())).sum(),
        Ok(found) => Ok(found.blocks() * 512),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
