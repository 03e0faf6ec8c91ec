//! What a container is charged for beyond the allocated bytes: fragmentation and socket buffers. Start at [`Overhead::sample`].

use std::collections::VecDeque;
use std::path::PathBuf;

use super::cgroup;
use crate::process;

/// Free memory counts as fragmentation once it has stayed resident for this many samples.
const SAMPLES: usize = 20;
/// What closing a stalled connection frees, at Linux's initial size of a receive buffer.
const SOCKET_BYTES: usize = 128 << 10;

/// The latest samples, in bytes.
#[derive(Debug, Default)]
pub(super) struct Overhead {
    statistics: Option<PathBuf>,
    resident: usize,
    /// The memory that was resident but not allocated.
    unused: VecDeque<usize>,
    pub(super) sockets: usize,
}

impl Overhead {
    pub(super) fn new() -> Self {
        Self { statistics: cgroup::statistics_file(), unused: [0].into(), ..Self::default() }
    }

    /// Reads the kernel's figures, and releases free pages if they matter.
    pub(super) fn sample(&mut self, limit: usize, allocated: usize) {
        self.sockets = self.statistics.as_deref().and_then(cgroup::socket_bytes).unwrap_or(0);
        self.resident = process::memory().unwrap_or(0) as usize;
        self.unused.push_front(self.resident.saturating_sub(allocated));
        self.unused.truncate(SAMPLES);
        if self.is_tight(limit) || self.fragmentation(limit) > 0 {
            zwerm_allocator::release_free_pages();
        }
    }

    /// Returns whether the container is near its limit.
    pub(super) fn is_tight(&self, limit: usize) -> bool {
        self.resident + self.sockets > limit / 4 * 3
    }

    /// Returns the fragmentation beyond that for which the levels leave room.
    pub(super) fn fragmentation(&self, limit: usize) -> usize {
        self.unused.iter().min().map_or(0, |unused| unused.saturating_sub(limit / 8))
    }

    /// Returns how many stalled connections must close. Backpressure cannot help, because it is what fills their buffers.
    pub(super) fn evictions(&self, limit: usize) -> usize {
        let room = (limit / 16 * 13).saturating_sub(self.resident).max(limit / 16);
        self.sockets.saturating_sub(room) / SOCKET_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 256 << 20;

    #[test]
    fn connections_are_evicted_only_if_their_buffers_threaten_the_limit() {
        for (resident, sockets, evictions) in [(100, 100, 0), (230, 10, 0), (150, 68, 80)] {
            let overhead =
                Overhead { resident: resident << 20, sockets: sockets << 20, ..Overhead::default() };
            assert_eq!(overhead.evictions(LIMIT), evictions);
        }
    }

    #[test]
    fn only_lasting_free_memory_is_fragmentation() {
        for (unused, fragmentation) in [([90 << 20, 5 << 20], 0), ([90 << 20, 40 << 20], 8 << 20)] {
            assert_eq!(
                Overhead { unused: unused.into(), ..Overhead::default() }.fragmentation(LIMIT),
                fragmentation
            );
        }
    }
}
