//! The reader of one session queue. It switches between local and remote replicas transparently. Start at
//! [`QueueReader::read`].

use std::sync::Arc;

use zwerm_control::Membership;
use zwerm_lanes::ack::Notifier;
use zwerm_runtime::Tasks;

use super::local::{Fence, LocalReader};
use super::message::QueuedMessage;
use super::remote::{RemoteQueues, RemoteReader};
use crate::replicas::Replicas;

/// Opens readers for session queues, local or remote.
#[derive(Debug)]
pub struct Queues {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    tasks: Tasks,
    remote: Arc<RemoteQueues>,
}

impl Queues {
    /// Creates the factory. Shards without a readable local replica are read through `remote`.
    #[must_use]
    pub fn new(
        membership: Arc<Membership>,
        replicas: Arc<Replicas>,
        tasks: Tasks,
        remote: Arc<RemoteQueues>,
    ) -> Self {
        Self { membership, replicas, tasks, remote }
    }

    /// Opens the queue of a persistent session. `notifier` is notified when there is more than the last read found.
    #[must_use]
    pub fn open(self: &Arc<Self>, client_id: &str, fence: Fence, notifier: Notifier) -> QueueReader {
        QueueReader::new(self, client_id, fence, notifier)
    }
}

/// The replica that a queue is read from.
enum Source {
    /// A replica on this node.
    Local(LocalReader),
    /// A replica on another node.
    Remote(RemoteReader),
    /// No more messages will come.
    Closed,
}

/// Reads one queue. See [`Queues::open`].
pub struct QueueReader {
    queues: Arc<Queues>,
    client_id: Arc<str>,
    fence: Fence,
    notifier: Notifier,
    /// The session's shard, or `None` if this node has no cluster yet.
    shard: Option<u32>,
    source: Source,
}

impl std::fmt::Debug for QueueReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueueReader")
            .field("client_id", &self.client_id)
            .field("fence", &self.fence)
            .finish_non_exhaustive()
    }
}

impl QueueReader {
    fn new(queues: &Arc<Queues>, client_id: &str, fence: Fence, notifier: Notifier) -> Self {
        let client_id: Arc<str> = client_id.into();
        let shard = queues.membership.shard_of(&client_id);
        let mut reader =
            Self { queues: Arc::clone(queues), client_id, fence, notifier, shard, source: Source::Closed };
        reader.select_source();
        reader
    }

    /// Selects the source: a readable local replica if there is one, and otherwise a remote one.
    fn select_source(&mut self) {
        let Some(shard) = self.shard else { return };
        self.source = match self.queues.replicas.readable(shard) {
            Some(view) => {
                let tasks = self.queues.tasks.clone();
                let notifier = Box::new(self.notifier.clone());
                Source::Local(LocalReader::new(
                    tasks,
                    &self.queues.replicas,
                    view,
                    &self.client_id,
                    self.fence,
                    notifier,
                ))
            }
            None => Source::Remote(RemoteReader::new(
                &self.queues.remote,
                shard,
                &self.client_id,
                self.fence,
                self.notifier.clone(),
            )),
        };
    }

    /// Returns whether to select a new source, because the local replica was removed or damaged, or one has become
    /// readable.
    fn needs_new_source(&self) -> bool {
        let is_readable_here =
            || self.shard.is_some_and(|shard| self.queues.replicas.readable(shard).is_some());
        match &self.source {
            Source::Local(reader) => reader.is_retired() || (reader.is_damaged() && !is_readable_here()),
            Source::Remote(_) => is_readable_here(),
            Source::Closed => false,
        }
    }

    /// Reads up to `max` messages after position `after`, in order, without waiting. If it yields fewer than `max`, the
    /// `Notifier` is notified when another read is worthwhile. It yields nothing once its fence has ended.
    pub fn read(&mut self, after: u64, max: usize, into: &mut Vec<QueuedMessage>) {
        if self.needs_new_source() {
            self.select_source();
        }
        let is_open = match &mut self.source {
            Source::Local(reader) => reader.read(after, max, into),
            Source::Remote(reader) => reader.read(after, max, into),
            Source::Closed => return,
        };
        if !is_open {
            self.source = Source::Closed;
        }
    }

    /// Returns whether the queue is known to have reached half of a limit, which needs a local replica. The `Notifier` is
    /// then notified when that may have changed.
    #[must_use]
    pub fn is_half_full(&self) -> bool {
        matches!(&self.source, Source::Local(reader) if reader.is_half_full())
    }

    /// Returns a position up to which the queue has been committed. A remote replica shows only what it has sent.
    #[must_use]
    pub fn known_end(&self) -> u64 {
        match &self.source {
            Source::Local(reader) => reader.known_end(),
            Source::Remote(reader) => reader.known_end(),
            Source::Closed => 0,
        }
    }

    /// Returns whether a read has found that the fence has ended.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        matches!(self.source, Source::Closed)
    }
}
