//! The ballast file: reserved disk space that a node releases when its volume is completely full.

use std::io;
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
    pub fn of(data_dir: &Path) -> Self {
        Self { path: data_dir.join(BALLAST_FILE) }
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

/// Whether an operation failed because the volume, or the quota on it, is full.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
