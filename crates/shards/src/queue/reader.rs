//! The queue of one durable session, as the node that owns it reads it. Knows not where it is read from. Start
//! at [`QueueReader::read`].

use std::sync::Arc;

use zwerm_control::{Membership, Tasks};
use zwerm_lanes::receipt::Bell;

use super::local::LocalReader;
use super::message::QueuedMessage;
use super::remote::{RemoteQueues, RemoteReader};
use crate::replicas::Replicas;

/// All queues, wherever they are.
#[derive(Debug)]
pub struct Queues {
    membership: Arc<Membership>,
    replicas: Arc<Replicas>,
    tasks: Tasks,
    remote: Arc<RemoteQueues>,
}

impl Queues {
    /// What these replicas do not have is read elsewhere.
    #[must_use]
    pub fn new(
        membership: Arc<Membership>,
        replicas: Arc<Replicas>,
        tasks: Tasks,
        remote: Arc<RemoteQueues>,
    ) -> Self {
        Self { membership, replicas, tasks, remote }
    }

    /// Reads the queue of a durable session that this node owns with this epoch; the bell rings when there is
    /// more than the last read found.
    #[must_use]
    pub fn open(self: &Arc<Self>, client_id: &str, epoch: u64, bell: Bell) -> QueueReader {
        QueueReader::new(self, client_id, epoch, bell)
    }
}

/// Where a queue is read.
enum Source {
    /// From a replica of the shard on this node.
    Here(LocalReader),
    /// From a replica on another node.
    There(RemoteReader),
    /// There is nothing to come.
    Nowhere,
}

/// Reads one queue; see [`Queues::open`].
pub struct QueueReader {
    queues: Arc<Queues>,
    client_id: Arc<str>,
    epoch: u64,
    bell: Bell,
    /// `None`: this node has no cluster yet.
    shard: Option<u32>,
    source: Source,
}

impl std::fmt::Debug for QueueReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("QueueReader")
            .field("client_id", &self.client_id)
            .field("epoch", &self.epoch)
            .finish_non_exhaustive()
    }
}

impl QueueReader {
    fn new(queues: &Arc<Queues>, client_id: &str, epoch: u64, bell: Bell) -> Self {
        let client_id: Arc<str> = client_id.into();
        let shard = queues.membership.shard_of(&client_id);
        let mut reader =
            Self { queues: Arc::clone(queues), client_id, epoch, bell, shard, source: Source::Nowhere };
        reader.choose();
        reader
    }

    /// Reads where the queue is now: here if there is a replica that can be read, else elsewhere.
    fn choose(&mut self) {
        let Some(shard) = self.shard else { return };
        let session = (&self.client_id, self.epoch);
        self.source = match self.queues.replicas.readable(shard) {
            Some(view) => {
                let (tasks, bell) = (self.queues.tasks.clone(), Box::new(self.bell.clone()));
                Source::Here(LocalReader::new(tasks, view, session, bell))
            }
            None => Source::There(RemoteReader::new(&self.queues.remote, shard, session, self.bell.clone())),
        };
    }

    /// The replica that was read here is given up or damaged, or there is one here now.
    fn has_moved(&self) -> bool {
        let is_readable_here =
            || self.shard.is_some_and(|shard| self.queues.replicas.readable(shard).is_some());
        match &self.source {
            Source::Here(reader) => reader.is_retired() || (reader.is_damaged() && !is_readable_here()),
            Source::There(_) => is_readable_here(),
            Source::Nowhere => false,
        }
    }

    /// Up to `max` messages behind position `after`, in order. Does not wait: if it gives fewer than `max`, the
    /// bell rings when there is reason to read again. Nothing comes any more when the client has a newer owner.
    pub fn read(&mut self, after: u64, max: usize, into: &mut Vec<QueuedMessage>) {
        if self.has_moved() {
            self.choose();
        }
        let goes_on = match &mut self.source {
            Source::Here(reader) => reader.read(after, max, into),
            Source::There(reader) => reader.read(after, max, into),
            Source::Nowhere => return,
        };
        if !goes_on {
            self.source = Source::Nowhere;
        }
    }
}
