//! Bounds the large messages that this node has proposed to all shards together, until they are committed.
//!
//! Each shard copies and sends a payload several times. A large message for many shards therefore goes to one after another. It waits
//! with its publisher and not in the proposal queues, where the commands of other clients would wait behind it. Start at
//! [`LargeWindow::try_enter`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;
use zwerm_state_machine::records::shard_command::Command;

/// The size in bytes above which a command counts as large.
pub(crate) const LARGE_BYTES: usize = 64 << 10;
/// The largest window. A link of 100 Mbit/s replicates this in about a second, for which other commands may have to wait.
const MAX_BYTES: usize = 4 << 20;
const SLOW_BYTES_PER_SECOND: f64 = 1e6;

/// How long the window is kept free for a message that has further shards. Its publisher asks more often than that, unless it is gone.
const RESERVATION: Duration = Duration::from_millis(500);

/// Returns the payload of a command that is often repeated for other shards or sessions.
pub(crate) fn queued_payload(command: &Command) -> Option<&Bytes> {
    let message = match command {
        Command::Enqueue(enqueue) => &enqueue.message,
        Command::Deliver(deliver) => &deliver.message,
        _ => return None,
    };
    message.as_ref().map(|message| &message.payload)
}

#[derive(Debug, Default)]
struct State {
    bytes: usize,
    finished: u64,
    /// The address of the payload that entered last.
    latest: Option<usize>,
    /// Until then, only that payload may enter. If messages took turns, none would be complete before almost all were.
    reserved_until: Option<Instant>,
}

impl State {
    fn is_reserved(&self) -> bool {
        self.reserved_until.is_some_and(|until| Instant::now() < until)
    }
}

/// The window of one node.
#[derive(Debug)]
pub(crate) struct LargeWindow {
    limit: usize,
    state: Mutex<State>,
    /// Notified when a command leaves.
    pub(crate) freed: Notify,
}

/// A command's place in the window.
#[derive(Debug)]
pub(crate) struct LargePermit {
    window: Arc<LargeWindow>,
    bytes: usize,
}

impl LargeWindow {
    pub(crate) fn new(limit: usize) -> Arc<Self> {
        let (state, freed) = Default::default();
        Arc::new(Self { limit: limit.clamp(1, MAX_BYTES), state, freed })
    }

    pub(crate) fn has_room(&self) -> bool {
        let state = self.state.lock();
        state.bytes < self.limit && !state.is_reserved()
    }

    /// Returns how long the commands in the window may take on a slow link.
    pub(crate) fn expected_time(&self) -> Duration {
        Duration::from_secs_f64(self.state.lock().bytes as f64 / SLOW_BYTES_PER_SECOND)
    }

    /// Returns the number of commands that have left.
    pub(crate) fn finished(&self) -> u64 {
        self.state.lock().finished
    }

    /// Admits a command unless the window is full. The one that crosses the limit is still admitted.
    pub(crate) fn try_enter(self: &Arc<Self>, command: &Command, bytes: usize) -> Option<LargePermit> {
        let payload = queued_payload(command)
            .filter(|_| matches!(command, Command::Enqueue(_)))
            .map(|payload| payload.as_ptr().addr());
        let mut state = self.state.lock();
        let continues = payload.is_some() && payload == state.latest;
        if state.bytes >= self.limit && continues {
            state.reserved_until = Some(Instant::now() + RESERVATION);
        }
        if state.bytes >= self.limit || (!continues && state.is_reserved()) {
            return None;
        }
        state.bytes += bytes;
        state.latest = payload;
        if state.reserved_until.take().is_some() && state.bytes < self.limit {
            self.freed.notify_waiters();
        }
        Some(LargePermit { window: Arc::clone(self), bytes })
    }
}

impl Drop for LargePermit {
    fn drop(&mut self) {
        let mut state = self.window.state.lock();
        state.bytes -= self.bytes;
        state.finished += 1;
        drop(state);
        self.window.freed.notify_waiters();
    }
}
