//! Reads a session queue from the local replica: entries from the view, and message bodies from memory or disk.
//!
//! It reads only while the view satisfies the reader's [`Fence`], and waits if the view is older than that.
//! It stops at the end of the session's QoS 2 window. It never blocks on the disk: messages that are not in memory are
//! loaded in the background, and the reader is then woken. Start at [`LocalReader::read`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::OptionFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use zwerm_runtime::Tasks;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::Message;
use zwerm_state_machine::{Entry, Queued, Session, Shard};

use super::message::QueuedMessage;
use super::wakeups::{Wake, WakeupGuard};
use crate::replica::ShardView;
use crate::replicas::Replicas;

/// The limits of one background load, in messages and in bytes.
const MAX_LOAD_MESSAGES: usize = 256;
const MAX_LOAD_BYTES: usize = 256 << 10;
/// The approximate limit on the bytes returned by one read.
const MAX_READ_BYTES: usize = 1 << 20;
/// The delay before a failed disk read is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The least number of messages that the reader of a stream loads. Its first ones may leave the stream meanwhile.
const MIN_STREAM_LOAD: usize = 16;

/// The condition under which a reader may read a queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fence {
    /// The connection with this epoch owns the session.
    Owner(u64),
    /// The session has this number, and is a stream.
    Stream(u64),
}

impl Fence {
    /// Returns whether the condition holds, or `None` if the state is too old to tell. Once it has ended, it never holds again.
    fn holds(self, state: &Shard, client_id: &str, entry: Option<&Entry>) -> Option<bool> {
        match self {
            Self::Owner(epoch) => {
                let owner = entry?.owner.epoch;
                (owner >= epoch).then_some(owner == epoch)
            }
            Self::Stream(session) => state.has_stream(client_id, session),
        }
    }
}

/// Why a read returned fewer messages than the queue has.
#[derive(Debug, Clone, Copy)]
enum ShortRead {
    /// The byte limit of one read was reached.
    ByteLimit,
    /// The message at this position is not in memory.
    Missing(u64),
}

/// Messages that were loaded from disk and not read yet.
#[derive(Debug, Default)]
struct Loaded {
    messages: BTreeMap<u64, Arc<Message>>,
    loading: bool,
}

/// Reads one queue from a view.
pub(super) struct LocalReader {
    tasks: Tasks,
    view: Arc<ShardView>,
    client_id: Arc<str>,
    fence: Fence,
    /// Limits the loads of all readers of streams, which could otherwise keep the disk busy.
    load_permits: Option<Arc<Semaphore>>,
    wakeup: WakeupGuard,
    loaded: Arc<Mutex<Loaded>>,
}

impl LocalReader {
    pub(super) fn new(
        tasks: Tasks,
        replicas: &Replicas,
        view: Arc<ShardView>,
        client_id: &Arc<str>,
        fence: Fence,
        reader: Box<dyn Wake>,
    ) -> Self {
        let wakeup = view.wakeups().add(client_id, reader);
        let load_permits = matches!(fence, Fence::Stream(_)).then(|| Arc::clone(&replicas.stream_loads));
        let client_id = Arc::clone(client_id);
        Self { tasks, view, client_id, fence, load_permits, wakeup, loaded: Arc::default() }
    }

    /// Returns whether the replica is being removed from this node, so that it shows no new messages.
    pub(super) fn is_retired(&self) -> bool {
        self.view.retired().is_cancelled()
    }

    /// Returns whether the replica has lost messages.
    pub(super) fn is_damaged(&self) -> bool {
        self.view.is_damaged()
    }

    /// Returns whether the queue has reached half of a limit. The reader is woken when the queue changes.
    pub(super) fn is_half_full(&self) -> bool {
        self.wakeup.arm();
        self.view.state().session(&self.client_id).is_some_and(Session::is_half_full)
    }

    pub(super) fn known_end(&self) -> u64 {
        self.view.state().session(&self.client_id).map_or(0, Session::last_position)
    }

    /// Reads up to `max` messages after position `after`. If it returns fewer, the reader is woken when another read is
    /// worthwhile. Returns `false` if its fence has ended, so no more messages will come.
    pub(super) fn read(&mut self, after: u64, max: usize, into: &mut Vec<QueuedMessage>) -> bool {
        if max == 0 {
            return true;
        }
        self.wakeup.arm();
        // Subscribe before reading the state, so that no later change is missed.
        let applied = self.view.applied();
        let state = self.view.state();
        let entry = state.owner(&self.client_id);
        match self.fence.holds(&state, &self.client_id, entry) {
            None => return true,
            Some(false) => return false,
            Some(true) => {}
        }
        let Some(session) = entry.and_then(|entry| state.session_of(entry)) else { return true };
        let queued: Vec<Queued> = session.sendable(after).take(max).collect();
        if queued.is_empty() {
            return true;
        }
        let is_full_batch = queued.len() == max;
        match self.take_in_memory(queued, into) {
            Some(ShortRead::Missing(position)) => {
                // Read ahead. Otherwise a client with a small window would cause each run of messages to be read
                // several times.
                let count = match self.fence {
                    Fence::Owner(_) => MAX_LOAD_MESSAGES,
                    Fence::Stream(_) => max.clamp(MIN_STREAM_LOAD, MAX_LOAD_MESSAGES),
                };
                let ahead = state.queue(&self.client_id, position - 1).take(count);
                self.load(ahead.map(|queued| queued.message), applied);
            }
            Some(ShortRead::ByteLimit) => self.wakeup.wake(),
            None if is_full_batch => self.wakeup.disarm(),
            None => {}
        }
        true
    }

    /// Returns messages through `into`, up to the first one that is not in memory.
    fn take_in_memory(&self, queued: Vec<Queued>, into: &mut Vec<QueuedMessage>) -> Option<ShortRead> {
        let recent = self.view.messages().recent(queued.iter().map(|queued| &queued.message));
        let mut shared = Vec::new();
        if matches!(self.fence, Fence::Stream(_)) && recent.first().is_some_and(Option::is_none) {
            let numbers = queued.iter().map(|queued| queued.message);
            shared = self.view.messages().shared_history(numbers, MAX_LOAD_BYTES);
        }
        let mut shared = shared.into_iter().map(|(_, message)| message);
        let mut loaded = self.loaded.lock();
        let mut bytes = 0;
        for (queued, recent) in queued.into_iter().zip(recent) {
            if bytes > MAX_READ_BYTES {
                return Some(ShortRead::ByteLimit);
            }
            let Some(message) = recent.or(shared.next()).or_else(|| loaded.messages.remove(&queued.message))
            else {
                return Some(ShortRead::Missing(queued.position));
            };
            bytes += content_size(&message);
            into.push(QueuedMessage::new(queued, message));
        }
        None
    }

    /// Loads messages in the background, then wakes the reader. A message that is in the view but not on disk was
    /// usually just acknowledged, so this waits for the next view. `audit.rs` detects real losses.
    fn load(&self, numbers: impl Iterator<Item = u64>, mut applied: tokio::sync::watch::Receiver<u64>) {
        if std::mem::replace(&mut self.loaded.lock().loading, true) {
            return;
        }
        let messages = Arc::clone(self.view.messages());
        let loaded = Arc::clone(&self.loaded);
        let numbers = numbers.collect::<Vec<_>>();
        let wake = self.wakeup.waker();
        let permits = self.load_permits.clone();
        self.tasks.spawn("queue reader", async move {
            let first = numbers.first().copied();
            let permit = OptionFuture::from(permits.map(Semaphore::acquire_owned)).await;
            let found = match permit {
                Some(_) => messages.load_history(numbers, MAX_LOAD_BYTES).await,
                None => messages.load(numbers, MAX_LOAD_BYTES).await,
            };
            drop(permit);
            let has_first = match found {
                Ok(found) => {
                    let has_first = found.first().map(|(number, _)| *number) == first;
                    loaded.lock().messages = found.into_iter().collect();
                    has_first
                }
                Err(error) => {
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "failed to read queued messages"
                    );
                    tokio::time::sleep(RETRY_DELAY).await;
                    true
                }
            };
            if !has_first {
                // The next read reports to the auditor that the message is still needed.
                drop(tokio::time::timeout(RETRY_DELAY, applied.changed()).await);
            }
            loaded.lock().loading = false;
            wake();
        });
    }
}
