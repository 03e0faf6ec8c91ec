//! [`Fuse`]: stops the process of a test between two calls to its disk, also in the middle of a commit or of a start.
//!
//! Knows not what is lost by that: nothing if the process was killed, and what `crash` says if the power went.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

/// Counts the calls that change or sync something, of all engines and disks in memory that are behind it. Clones are the same fuse.
#[derive(Debug, Clone, Default)]
pub struct Fuse(Arc<Mutex<State>>);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Holds,
    /// So many calls.
    Passes(u32),
    Blown,
}

impl Fuse {
    /// Lets so many calls happen; all later ones fail and do nothing.
    pub fn blow_after(&self, calls: u32) {
        *self.0.lock() = State::Passes(calls);
    }

    /// Whether a call has failed by it.
    pub fn is_blown(&self) -> bool {
        *self.0.lock() == State::Blown
    }

    /// Lets all calls happen again: those of the next process.
    pub fn mend(&self) {
        *self.0.lock() = State::Holds;
    }

    pub(crate) fn pass(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        if let State::Passes(calls) = *state {
            *state = calls.checked_sub(1).map_or(State::Blown, State::Passes);
        }
        if *state == State::Blown { Err(io::Error::other("told to stop")) } else { Ok(()) }
    }
}
