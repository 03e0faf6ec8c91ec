//! Asks the file system for the size and the free space of a volume.

use std::io;
use std::path::Path;

/// The size and the free space of a volume, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Volume {
    pub(super) total: u64,
    /// The space that is available to an unprivileged process.
    pub(super) free: u64,
}

/// Returns the size of the volume that contains `dir`, if it can be measured.
pub(crate) fn volume_size(dir: &Path) -> Option<u64> {
    Volume::measure(dir).ok().map(|volume| volume.total)
}

impl Volume {
    /// Measures the volume that contains `dir`.
    pub(super) fn measure(dir: &Path) -> io::Result<Self> {
        let stat = rustix::fs::statvfs(dir)?;
        if stat.f_blocks == 0 {
            return Err(io::Error::other("the file system does not report its size"));
        }
        Ok(Self {
            total: stat.f_blocks.saturating_mul(stat.f_frsize),
            free: stat.f_bavail.saturating_mul(stat.f_frsize),
        })
    }
}
