//! Pauses sled's background thread while the database is idle.
//!
//! That thread syncs ten times a second even if nothing was written, which keeps a disk awake and counts against a
//! volume's quota. Its interval can neither be longer (see the fourth rule in `sled_engine.rs`) nor change at run time.
//! However, each of its rounds first takes a lock that a transaction holds exclusively. [`IdlePause`] therefore keeps an
//! empty transaction open once nothing has used the database or written to its file for [`IDLE_AFTER`].
//!
//! The same lock blocks every other operation, and sled has one for the whole process. Each operation must therefore hold
//! a [`Use`], which ends all pauses.
//!
//! # Why this is safe
//!
//! A pause only postpones a round. A round still compacts for at most half the interval and then syncs, and nothing can be
//! committed during a pause. The transaction is aborted, so it writes nothing. If compaction was not finished after all,
//! it continues after [`MAX_PAUSE`].

use std::fs::File;
use std::io;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

/// How long the database must be unused and unchanged before a pause. It spans several rounds, each of which would write
/// if there were anything to compact.
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// The longest pause. An idle database syncs about twelve times between two pauses.
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// The operations on all databases of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Uses {
    begun: u64,
    running: usize,
}

static USES: Mutex<Uses> = Mutex::new(Uses { begun: 0, running: 0 });
/// Notified when an operation begins.
static USED: Condvar = Condvar::new();

/// An operation of sled in progress. No database is paused while it exists.
pub(crate) struct Use(());

impl Use {
    pub(crate) fn begin() -> Self {
        let mut uses = USES.lock();
        *uses = Uses { begun: uses.begun + 1, running: uses.running + 1 };
        USED.notify_all();
        Self(())
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        USES.lock().running -= 1;
    }
}

/// The thread that pauses one database. Dropping this stops it and releases its handle to the database.
pub(crate) struct IdlePause {
    /// The thread stops when the channel is closed.
    running: Option<(mpsc::SyncSender<()>, JoinHandle<()>)>,
}

impl IdlePause {
    /// Starts watching `db`, whose data file is `file`.
    pub(crate) fn start(db: sled::Db, file: File) -> io::Result<Self> {
        let (stop, stopped) = mpsc::sync_channel(0);
        let thread = std::thread::Builder::new().name("sled-idle".into());
        Ok(Self { running: Some((stop, thread.spawn(move || watch(&db, &file, &stopped))?)) })
    }
}

impl Drop for IdlePause {
    fn drop(&mut self) {
        let Some((stop, thread)) = self.running.take() else { return };
        let _use = Use::begin();
        drop(stop);
        if thread.join().is_err() {
            tracing::error!("the thread that pauses the idle database panicked");
        }
    }
}

fn watch(db: &sled::Db, file: &File, stopped: &mpsc::Receiver<()>) {
    let modified = || file.metadata().and_then(|metadata| metadata.modified()).ok();
    loop {
        let uses = *USES.lock();
        let before = modified();
        if stopped.recv_timeout(IDLE_AFTER) != Err(RecvTimeoutError::Timeout) {
            return;
        }
        if before.is_some() && modified() == before {
            pause(db, uses, MAX_PAUSE);
        }
    }
}

/// Blocks sled until the next operation begins, unless there has been one since `since` was read.
fn pause(db: &sled::Db, since: Uses, limit: Duration) {
    let is_idle = |uses: &mut Uses| uses.running == 0 && *uses == since;
    if !is_idle(&mut USES.lock()) {
        return;
    }
    // The only possible result is the abort.
    let _ = db.transaction(|_| {
        USED.wait_while_for(&mut USES.lock(), is_idle, limit);
        sled::transaction::abort::<(), ()>(())
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_use_ends_a_pause() {
        let dir = tempfile::tempdir().unwrap();
        let db = {
            let _use = Use::begin();
            sled::Config::new().path(dir.path()).flush_every_ms(None).open().unwrap()
        };
        for _ in 0..100 {
            let since = *USES.lock();
            std::thread::scope(|scope| {
                scope.spawn(|| pause(&db, since, Duration::from_hours(1)));
                std::thread::yield_now();
                let _use = Use::begin();
                db.insert(b"key", b"value").unwrap();
            });
        }
        let _use = Use::begin();
        drop(db);
    }
}
