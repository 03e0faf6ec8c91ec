//! The ballast file: reserved disk space that a node releases when its volume is completely full.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The name of the file in the data directory.
const BALLAST_FILE: &str = "ballast";

/// The ballast file of a data directory, which may or may not exist.
#[derive(Debug, Clone)]
pub struct Ballast {
    path: PathBuf,
}

impl Ballast {
    /// The ballast of this data directory. Creates nothing.
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self { path: data_dir.join(BALLAST_FILE) }
    }

    /// The size of the file in bytes, or zero if there is none.
    #[must_use]
    pub fn size(&self) -> u64 {
        std::fs::metadata(&self.path).map_or(0, |metadata| metadata.len())
    }

    /// Replaces the file by one that occupies this many bytes of the volume.
    ///
    /// # Errors
    /// The file cannot be written. No partial file is left.
    pub fn create(&self, bytes: u64) -> io::Result<()> {
        let created = File::create(&self.path).and_then(|file| allocate(&file, bytes));
        if created.is_err() {
            let _ = std::fs::remove_file(&self.path);
        }
        created
    }

    /// Deletes the file. Returns whether there was one.
    pub fn release(&self) -> bool {
        let is_released = std::fs::remove_file(&self.path).is_ok();
        if is_released {
            tracing::warn!(
                file = %self.path.display(),
                "the volume is full; deleted the ballast file to keep running; free space or enlarge the volume"
            );
        }
        is_released
    }

    /// Runs an operation, and if the volume is full, releases the ballast and runs it once more.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn retry<T>(&self, operation: impl Fn() -> io::Result<T>) -> io::Result<T> {
        match operation() {
            Err(error) if is_out_of_space(&error) => {
                // Another thread may have released it just now, so the result does not matter.
                self.release();
                operation()
            }
            done => done,
        }
    }
}

#[cfg(target_os = "linux")]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    use rustix::fs::{FallocateFlags, fallocate};
    use rustix::io::Errno;

    if bytes == 0 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => write_noise(file, bytes),
        allocated => Ok(allocated?),
    }
}

#[cfg(not(target_os = "linux"))]
fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    write_noise(file, bytes)
}

/// Fills a file with bytes that a file system can neither compress nor deduplicate.
fn write_noise(file: &File, bytes: u64) -> io::Result<()> {
    let mut writer = io::BufWriter::with_capacity(1 << 20, file);
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    for _ in 0..bytes.div_ceil(8) {
        // This is the xorshift64 generator.
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        writer.write_all(&state.to_le_bytes())?;
    }
    writer.flush()?;
    file.set_len(bytes)
}

/// Whether an operation failed because the volume, or the quota on it, is full.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    #[test]
    fn the_ballast_occupies_its_size_until_it_is_released() {
        let dir = tempfile::tempdir().unwrap();
        let ballast = Ballast::new(dir.path());
        ballast.create(1 << 20).unwrap();
        assert_eq!(ballast.size(), 1 << 20);
        assert!(std::fs::metadata(&ballast.path).unwrap().blocks() * 512 >= 1 << 20, "the file is sparse");
        assert!(ballast.release() && !ballast.release());
        assert_eq!(ballast.size(), 0);
    }

    #[test]
    fn the_fallback_writes_exactly_the_requested_size() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("noise");
        write_noise(&File::create(&path).unwrap(), 1_001).unwrap();
        let written = std::fs::read(path).unwrap();
        assert_eq!(written.len(), 1_001);
        assert_ne!(written[..500], written[496..996]);
    }
}
