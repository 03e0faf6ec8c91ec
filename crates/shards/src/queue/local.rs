//! Reads a queue from this node's replica of the shard: names from the view, messages from memory or disk.
//!
//! Only while the view says that the reader owns the session; a view that is older than the claim is waited for.
//! Never waits for the disk: what is not in memory is loaded beside, and the reader woken. Start at
//! [`LocalReader::read`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use zwerm_control::Tasks;
use zwerm_machine::records::Message;
use zwerm_machine::{Queued, Shard};

use super::interests::{Interested, Wake};
use super::message::QueuedMessage;
use crate::replica::ShardView;

/// Messages and bytes loaded at a time.
const LOAD: usize = 256;
const LOAD_BYTES: usize = 256 << 10;
/// Bytes given by one read, about.
const READ_BYTES: usize = 1 << 20;
/// Before a disk that failed is asked again.
const RETRY: Duration = Duration::from_secs(1);

/// How the view stands to the reader's claim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// The claim is not applied here yet.
    Before,
    /// The reader owns the session.
    Owns,
    /// A newer owner does.
    Lost,
}

fn standing(state: &Shard, client_id: &str, epoch: u64) -> Standing {
    match state.owner(client_id).map(|entry| entry.owner.epoch) {
        Some(owner) if owner == epoch => Standing::Owns,
        Some(owner) if owner > epoch => Standing::Lost,
        _ => Standing::Before,
    }
}

/// Why a read gave less than the queue has.
#[derive(Debug, Clone, Copy)]
enum Short {
    /// It gave enough bytes for once.
    Enough,
    /// The message at this position is not in memory.
    Missing(u64),
}

/// What was loaded and not read yet.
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
    epoch: u64,
    interest: Interested,
    loaded: Arc<Mutex<Loaded>>,
}

impl LocalReader {
    pub(super) fn new(
        tasks: Tasks,
        view: Arc<ShardView>,
        (client_id, epoch): (&Arc<str>, u64),
        reader: Box<dyn Wake>,
    ) -> Self {
        let interest = view.interests().add(client_id, reader);
        Self { tasks, view, client_id: Arc::clone(client_id), epoch, interest, loaded: Arc::default() }
    }

    /// This node gives the replica up: nothing new is seen here.
    pub(super) fn is_retired(&self) -> bool {
        self.view.retired().is_cancelled()
    }

    /// Whether the replica has lost messages.
    pub(super) fn is_damaged(&self) -> bool {
        self.view.is_damaged()
    }

    /// Up to `max` messages behind `after`; if it gives fewer, the reader is woken when it is worth to read
    /// again. False: there is a newer owner, and nothing will come any more.
    pub(super) fn read(&mut self, after: u64, max: usize, into: &mut Vec<QueuedMessage>) -> bool {
        if max == 0 {
            return true;
        }
        self.interest.arm();
        // Before the look: a change after it is seen by who waits for one.
        let applied = self.view.applied();
        let state = self.view.state();
        match standing(&state, &self.client_id, self.epoch) {
            Standing::Before => return true,
            Standing::Lost => return false,
            Standing::Owns => {}
        }
        let queued: Vec<Queued> = state.queue(&self.client_id, after).take(max).collect();
        let is_whole = queued.len() == max;
        match self.give(queued, into) {
            Some(Short::Missing(position)) => {
                // More than was asked for: a client with a small window would have each run read several times.
                let ahead = state.queue(&self.client_id, position - 1).take(LOAD);
                self.load(ahead.map(|queued| queued.message), applied);
            }
            Some(Short::Enough) => self.interest.wake(),
            None if is_whole => self.interest.disarm(),
            None => {}
        }
        true
    }

    /// Gives what is in memory, up to the first message that is not.
    fn give(&self, queued: Vec<Queued>, into: &mut Vec<QueuedMessage>) -> Option<Short> {
        let recent = self.view.messages().recent(queued.iter().map(|queued| &queued.message));
        let mut loaded = self.loaded.lock();
        let mut bytes = 0;
        for (queued, recent) in queued.into_iter().zip(recent) {
            if bytes > READ_BYTES {
                return Some(Short::Enough);
            }
            let Some(message) = recent.or_else(|| loaded.messages.remove(&queued.message)) else {
                return Some(Short::Missing(queued.position));
            };
            bytes += message.payload.len();
            into.push(QueuedMessage::new(queued, message));
        }
        None
    }

    /// Loads messages beside the reader and wakes it. What the view names and the disk does not have was
    /// usually acknowledged since, so the next view is waited for. If it is lost instead, `audit.rs` finds that out.
    fn load(&self, numbers: impl Iterator<Item = u64>, mut applied: tokio::sync::watch::Receiver<u64>) {
        if std::mem::replace(&mut self.loaded.lock().loading, true) {
            return;
        }
        let (messages, loaded) = (Arc::clone(self.view.messages()), Arc::clone(&self.loaded));
        let (numbers, wake) = (numbers.collect::<Vec<_>>(), self.interest.waker());
        self.tasks.spawn(async move {
            let first = numbers.first().copied();
            let found = messages.load(numbers, LOAD_BYTES).await;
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
                    tokio::time::sleep(RETRY).await;
                    true
                }
            };
            if !has_first {
                // Reading again tells the auditor that the message is still wanted.
                drop(tokio::time::timeout(RETRY, applied.changed()).await);
            }
            loaded.lock().loading = false;
            wake();
        });
    }
}
