//! Reads and changes a queue of a connector from any node, without owning its session.
//!
//! Two queues are usually in different shards, so a move is not atomic. A message is removed only after its copy is
//! committed, and an interrupted move leaves two copies with the same ID. Start at [`Queue::move_to`].

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use zwerm_cluster::ack::Notifier;
use zwerm_cluster::{ClusterData, Fence, QueuedMessage, ShardError};
use zwerm_connector::MessageId;
use zwerm_state_machine::QueueIds;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::{
    CountDrops, Deliver, ListQueued, Message, QueueListing, Refusal, Relocation, RemoveQueued,
};

use crate::letter_filter::LetterFilter;
use crate::message_id::to_worker;

/// How long to wait for listed messages before listing again. They may be gone, or the session may have a new owner.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a queue was not read or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueueError {
    /// The queue that should take a message is at its limit, or at half of it if it is that of a worker.
    #[error("the queue that should take the messages is too full")]
    Full,
    /// The session has not been created yet, or was deleted.
    #[error("the queue does not exist")]
    Missing,
    /// The queue's shard is slow or cannot be reached.
    #[error("the shard of a queue did not finish in time")]
    Unavailable,
}

/// The queue of a worker, or the dead letters of a connector.
#[derive(Debug, Clone)]
pub(crate) struct Queue {
    pub(crate) cluster: ClusterData,
    pub(crate) client_id: String,
}

/// Consecutive messages of a queue.
#[derive(Debug)]
pub(crate) struct Page {
    pub(crate) listing: QueueListing,
    /// It is empty only at the end of the queue.
    pub(crate) messages: Vec<(MessageId, QueuedMessage)>,
}

impl Queue {
    pub(crate) fn new(cluster: &ClusterData, client_id: String) -> Self {
        Self { cluster: cluster.clone(), client_id }
    }

    pub(crate) async fn request(&self, command: Command) -> Result<Reply, QueueError> {
        let cluster = &self.cluster;
        let shard = cluster.shard_of(&self.client_id).and_then(|shard| cluster.shards.client(shard));
        shard.ok_or(QueueError::Unavailable)?.request(command).await.map_err(|error| match error {
            ShardError::Refused(Refusal::Limit) => QueueError::Full,
            ShardError::Refused(Refusal::NoSession) => QueueError::Missing,
            _ => QueueError::Unavailable,
        })
    }

    /// Makes the shard count the messages that the queue drops.
    pub(crate) async fn count_drops(&self) -> Result<(), QueueError> {
        self.request(Command::CountDrops(CountDrops { client_id: self.client_id.clone() })).await.map(drop)
    }

    /// Lists the first positions after `after`. A missing queue counts as empty.
    pub(crate) async fn list(&self, after: u64) -> Result<QueueListing, QueueError> {
        match self
            .request(Command::ListQueued(ListQueued {
                client_id: self.client_id.clone(),
                after,
                with_details: false,
            }))
            .await
        {
            Ok(Reply::QueueListing(listing)) => Ok(listing),
            Ok(_) => Err(QueueError::Unavailable),
            Err(QueueError::Missing) => Ok(QueueListing::default()),
            Err(error) => Err(error),
        }
    }

    /// Reads the first messages after `after`.
    pub(crate) async fn read(&self, after: u64) -> Result<Page, QueueError> {
        let cluster_id = self.cluster.cluster_id().await;
        let mut time_limit = READ_TIMEOUT;
        loop {
            let listing = self.list(after).await?;
            let mut found = timeout(time_limit, self.fetch(&listing)).await.unwrap_or_default();
            // The replica may not have applied the latest removals.
            found.retain(|queued| listing.positions.contains(&queued.position));
            if !found.is_empty() || listing.positions.is_empty() {
                let ids =
                    QueueIds::new(&cluster_id, &self.client_id, listing.session, listing.kept_ids.clone());
                let with_id = |queued: QueuedMessage| {
                    (ids.at(queued.position, queued.message.moved.as_deref()), queued)
                };
                return Ok(Page { listing, messages: found.into_iter().map(with_id).collect() });
            }
            time_limit += READ_TIMEOUT;
        }
    }

    async fn fetch(&self, listing: &QueueListing) -> Vec<QueuedMessage> {
        let mut found = Vec::new();
        let (Some(first), Some(owner)) = (listing.positions.first(), listing.owner) else { return found };
        let notifier = Notifier::new();
        let mut reader =
            self.cluster.queues.open(&self.client_id, Fence::Owner(owner.epoch), notifier.clone());
        loop {
            reader.read(first - 1, listing.positions.len(), &mut found);
            if !found.is_empty() {
                return found;
            }
            notifier.wait().await;
        }
    }

    /// Appends a message, unless that would displace another. Concurrent calls take effect in the order of their first poll.
    pub(crate) async fn append(&self, message: Message, moved: Relocation) -> Result<(), QueueError> {
        let deliver = Deliver {
            client_id: self.client_id.clone(),
            qos: 1,
            retain: message.retain,
            message: Some(Message { moved: Some(Box::new(moved)), ..message }),
            ..Deliver::default()
        };
        self.request(Command::Deliver(deliver)).await.map(drop)
    }

    /// Removes some of the listed positions, and returns how many were still there.
    pub(crate) async fn remove(
        &self,
        listing: &QueueListing,
        positions: Vec<u64>,
    ) -> Result<u64, QueueError> {
        let remove = RemoveQueued { client_id: self.client_id.clone(), session: listing.session, positions };
        match self.request(Command::RemoveQueued(remove)).await? {
            Reply::Trimmed(removed) => Ok(removed.messages),
            _ => Err(QueueError::Unavailable),
        }
    }

    /// Reads the next selected messages, or only one. Returns `None` at the end of the selection.
    async fn select(&self, selection: &mut Selection, only_one: bool) -> Result<Option<Page>, QueueError> {
        loop {
            let Page { listing, messages } = self.read(selection.after).await?;
            let mut is_at_end = messages.is_empty();
            let mut selected = Vec::new();
            for (id, queued) in messages {
                is_at_end = !selection.take(queued.position, &listing);
                let reason = queued.message.moved.as_ref().map_or("", |moved| &moved.reason);
                if !is_at_end && selection.filter.matches(reason, &queued.message.topic) {
                    selected.push((id, queued));
                    if only_one {
                        break;
                    }
                }
            }
            if is_at_end || !selected.is_empty() {
                return Ok((!selected.is_empty()).then_some(Page { listing, messages: selected }));
            }
        }
    }

    /// Moves the selected messages to the end of a worker's queue. `count` is kept up to date, also if this fails.
    pub(crate) async fn move_to(
        &self,
        worker: &Self,
        mut selection: Selection,
        count: &mut u64,
    ) -> Result<(), QueueError> {
        // Even a refused message is written to the log, so the first one goes alone.
        while let Some(Page { listing, messages }) = self.select(&mut selection, *count == 0).await? {
            let copies = messages
                .iter()
                .map(|(id, queued)| worker.append(Message::clone(&queued.message), to_worker(*id)));
            let outcomes = join_all(copies).await;
            let copied = messages.iter().zip(&outcomes).filter(|(_, outcome)| outcome.is_ok());
            let positions = copied.map(|((_, queued), _)| queued.position).collect();
            *count += self.remove(&listing, positions).await?;
            outcomes.into_iter().collect::<Result<(), _>>()?;
        }
        Ok(())
    }

    /// Deletes the selected messages. `count` is kept up to date, also if this fails.
    pub(crate) async fn discard(&self, mut selection: Selection, count: &mut u64) -> Result<(), QueueError> {
        if selection.filter != LetterFilter::default() {
            while let Some(Page { listing, messages }) = self.select(&mut selection, false).await? {
                *count += self
                    .remove(&listing, messages.iter().map(|(_, queued)| queued.position).collect())
                    .await?;
            }
            return Ok(());
        }
        // The messages need not be read.
        loop {
            let listing = self.list(selection.after).await?;
            let mut positions = listing.positions.clone();
            positions.retain(|position| selection.take(*position, &listing));
            if positions.is_empty() {
                return Ok(());
            }
            *count += self.remove(&listing, positions).await?;
        }
    }
}

/// The positions that an operation has yet to visit. Messages that arrive meanwhile are left alone, so that it ends.
#[derive(Debug, Clone)]
pub(crate) struct Selection {
    pub(crate) after: u64,
    pub(crate) last: u64,
    pub(crate) filter: LetterFilter,
}

impl Selection {
    pub(crate) fn all() -> Self {
        Self { after: 0, last: u64::MAX, filter: LetterFilter::default() }
    }

    /// Advances to a position, and returns whether it is selected.
    fn take(&mut self, position: u64, listing: &QueueListing) -> bool {
        self.after = position;
        self.last = self.last.min(listing.last_position);
        position <= self.last
    }
}
