//! Reads a stream from any node, without owning or changing it (P17).
//!
//! MQTT readers, listings, replays and retention all use one [`StreamCursor`]. It learns the stream's session and its last
//! position linearizably, and then reads from any replica. The session's number fences it, so it never continues in a later
//! stream with the same name. Start at [`ClusterData::open_stream`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use thiserror::Error;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};
use zwerm_lanes::ack::Notifier;
use zwerm_sabotage::inject_bug;
use zwerm_shards::{Fence, QueueReader, QueuedMessage, ShardError};
use zwerm_state_machine::limits::MAX_TRIMMED;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;
use zwerm_state_machine::records::{
    ListQueued, Message, QueueDetails, QueueListing, Refusal, StreamSettings, TrimStream,
};
use zwerm_state_machine::{CONNECTOR_PREFIX, MessageId, QueueIds, StreamStart};

use crate::data::ClusterData;

/// The most messages of one read. The queue's reader also limits their size.
const MAX_READ: u64 = 256;
/// The same for a cursor without an end. There are many of those, and publishers wait behind their turns.
const MAX_FOLLOWED: u64 = 64;
/// The approximate size of the messages that one step backward returns.
const MAX_BACKWARD_BYTES: usize = 1 << 20;
/// How long a shard may take to answer. It covers an election.
const SHARD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for messages that should exist, before asking whether they were removed.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How far a start time may be ahead of the cluster's, because it comes from another clock.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// Why a stream cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum StreamError {
    /// No connector of the type `stream` has the name.
    #[error("there is no stream with this name; list them with `zwerm ctl connector list`")]
    NotFound,
    /// It was deleted after it had been opened.
    #[error("the stream was deleted")]
    Deleted,
    /// The stream has never assigned the ID.
    #[error(
        "the message ID does not belong to this stream, which may have been recreated or restored from a backup; use a \
         time instead"
    )]
    UnknownId,
    /// Reading would begin in the future.
    #[error("the start time is in the future; check its time zone, or use -0s for new messages")]
    FutureStart,
    /// The operation may succeed later.
    #[error("the stream is still being created, or its shard is unavailable; retry later")]
    Unavailable,
}

/// A message of a stream.
#[derive(Debug, Clone)]
pub struct StreamEntry {
    /// Its ID.
    pub id: MessageId,
    /// The message.
    pub message: Arc<Message>,
    /// The number of messages directly before it that were removed before the cursor reached them.
    pub skipped: u64,
}

/// A position in one stream. It starts at the oldest message.
#[derive(Debug)]
pub struct StreamCursor {
    cluster: ClusterData,
    client_id: String,
    session: u64,
    settings: StreamSettings,
    /// The stream's size when it was opened.
    details: QueueDetails,
    ids: QueueIds,
    /// The last position that is known to be removed.
    removed: u64,
    /// When it was opened.
    opened_ms: u64,
    /// The last position when it was opened.
    newest: u64,
    /// The last position that was read or passed.
    position: u64,
    /// Whether it wants the oldest message, whichever that is by its first read.
    wants_oldest: bool,
    /// A start time that was still ahead when it was opened, or 0 once a message has reached it.
    not_before_ms: u64,
    /// The last position to read, or `None` to wait for new messages.
    end: Option<u64>,
    reader: QueueReader,
    notifier: Notifier,
}

impl ClusterData {
    /// Lists a queue with its details, linearizably. A node with a replica of the shard writes nothing to the log.
    ///
    /// # Errors
    /// See [`ShardError`].
    pub async fn describe_queue(&self, client_id: &str, after: u64) -> Result<QueueListing, ShardError> {
        let list = ListQueued { client_id: client_id.to_owned(), after, with_details: true };
        let shard = self.shard_of(client_id).ok_or(ShardError::Unavailable)?;
        if self.retained.catch_up_shards(&[shard]).await.has(shard)
            && let Some(view) = self.replicas.get(shard)
        {
            return view.state().list_queued(&list).map_err(ShardError::Refused);
        }
        match self.request_for_stream(client_id, Command::ListQueued(list)).await? {
            Reply::QueueListing(listing) => Ok(listing),
            _ => Err(ShardError::Unavailable),
        }
    }

    async fn request_for_stream(&self, client_id: &str, command: Command) -> Result<Reply, ShardError> {
        let shard = self.shard_of(client_id).and_then(|shard| self.shards.client(shard));
        let shard = shard.ok_or(ShardError::Unavailable)?;
        timeout(SHARD_TIMEOUT, shard.request(command)).await.unwrap_or(Err(ShardError::Unavailable))
    }

    /// Opens a stream. It contains every message that was acknowledged before this call, unless that has left it.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn open_stream(&self, name: &str) -> Result<StreamCursor, StreamError> {
        let find_settings =
            || self.control.state().connectors().stream(name).cloned().ok_or(StreamError::NotFound);
        find_settings()?;
        let client_id = format!("{CONNECTOR_PREFIX}{name}");
        let opened_ms = self.now_ms();
        let listing = self.describe_queue(&client_id, 0).await;
        let cluster_id = self.cluster_id().await;
        // They may have changed during the wait.
        let settings = find_settings()?;
        let QueueListing { session, positions, last_position, kept_ids, details, .. } =
            listing.map_err(|_| StreamError::Unavailable)?;
        let details = details.filter(|details| details.limit.is_some_and(|limit| limit.is_stream()));
        let removed = positions.first().map_or(last_position, |oldest| oldest - 1);
        let notifier = Notifier::new();
        Ok(StreamCursor {
            cluster: self.clone(),
            session,
            settings,
            details: details.ok_or(StreamError::Unavailable)?,
            ids: QueueIds::new(&cluster_id, &client_id, session, kept_ids),
            removed,
            opened_ms,
            newest: last_position,
            position: removed,
            wants_oldest: true,
            not_before_ms: 0,
            end: None,
            reader: self.queues.open(&client_id, Fence::Stream(session), notifier.clone()),
            notifier,
            client_id,
        })
    }
}

impl StreamCursor {
    /// Returns the stream's settings when it was opened.
    #[must_use]
    pub fn settings(&self) -> &StreamSettings {
        &self.settings
    }

    /// Returns the stream's size and limits when it was opened.
    #[must_use]
    pub fn details(&self) -> &QueueDetails {
        &self.details
    }

    /// Returns the ID after which reading continues.
    #[must_use]
    pub fn last_id(&self) -> MessageId {
        self.ids.at(self.position, None)
    }

    /// Returns the number of the stream's session, which identifies it among those that have had its name.
    #[must_use]
    pub fn session(&self) -> u64 {
        self.session
    }

    /// Returns the last position that was read or passed. The positions of a stream are consecutive.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the last position when the stream was opened.
    #[must_use]
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Returns the ID that precedes one of this stream.
    #[must_use]
    pub fn id_before(&self, id: MessageId) -> MessageId {
        self.ids.at(self.ids.position_of(id).unwrap_or_default().saturating_sub(1), None)
    }

    /// Returns the number of positions after an ID of this stream, up to another.
    #[must_use]
    pub fn count_between(&self, after: MessageId, last: MessageId) -> u64 {
        let position = |id| self.ids.position_of(id).unwrap_or_default();
        position(last).saturating_sub(position(after))
    }

    /// Returns the ID of the last message to read, or of the newest one when the stream was opened.
    #[must_use]
    pub fn end_id(&self) -> MessageId {
        self.ids.at(self.end.unwrap_or(self.newest), None)
    }

    /// Returns the number of positions after an ID of this stream, up to [`end_id`](Self::end_id).
    #[must_use]
    pub fn remaining_after(&self, id: MessageId) -> u64 {
        self.count_between(id, self.end_id())
    }

    /// Checks a start without reading anything.
    ///
    /// # Errors
    /// Fails for an unknown ID and for a time in the future.
    pub fn check(&self, start: StreamStart) -> Result<(), StreamError> {
        match start {
            StreamStart::After(id) => self.position_of(id).map(drop),
            StreamStart::Time(at_ms) if at_ms > self.cluster.now_ms() + MAX_CLOCK_SKEW_MS => {
                Err(StreamError::FutureStart)
            }
            StreamStart::Earliest | StreamStart::Latest | StreamStart::Time(_) => Ok(()),
        }
    }

    fn position_of(&self, id: MessageId) -> Result<u64, StreamError> {
        self.ids.position_of(id).filter(|position| *position <= self.newest).ok_or(StreamError::UnknownId)
    }

    /// Moves to a start. Returns true if that is a time before the oldest message, and older ones were removed. Their
    /// times are gone, so it is unknown how many of them were stored since, unlike for [`StreamEntry::skipped`].
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn seek(&mut self, start: StreamStart) -> Result<bool, StreamError> {
        self.check(start)?;
        self.position = self.locate(start).await?;
        let at_ms = if let StreamStart::Time(at_ms) = start { Some(at_ms) } else { None };
        self.not_before_ms = at_ms.filter(|at_ms| *at_ms >= self.opened_ms).unwrap_or_default();
        let is_truncated =
            at_ms.is_some_and(|at_ms| self.may_have_removed(at_ms)) && self.position <= self.removed;
        self.wants_oldest = is_truncated || start == StreamStart::Earliest;
        inject_bug!(ResumeStreamExactly, self.position += u64::from(!self.wants_oldest));
        Ok(is_truncated)
    }

    /// Returns whether a message that the stream has removed may have been stored at or after a time.
    fn may_have_removed(&self, at_ms: u64) -> bool {
        // Rolling over records no time.
        let times = self.details.stream_times.filter(|times| times.trimmed_upto >= self.removed);
        self.removed > 0 && at_ms < times.map_or(self.opened_ms, |times| times.trimmed_before_ms)
    }

    /// Returns what a start is known to lack, without moving there: the number of removed messages after an ID, and whether a
    /// time is truncated as for [`seek`](Self::seek).
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn gap_at(&mut self, start: StreamStart) -> Result<(u64, bool), StreamError> {
        Ok(match start {
            StreamStart::After(id) => (self.removed.saturating_sub(self.position_of(id)?), false),
            StreamStart::Time(at_ms) if self.may_have_removed(at_ms) => {
                (0, self.oldest_ms().await?.is_none_or(|oldest_ms| at_ms <= oldest_ms))
            }
            _ => (0, false),
        })
    }

    /// Makes reading end before a time or with an ID, and otherwise with the newest message when the stream was opened.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn stop_at(&mut self, until: Option<StreamStart>) -> Result<(), StreamError> {
        self.end = Some(match until {
            Some(until) => self.locate(until).await?,
            None => self.newest,
        });
        Ok(())
    }

    /// Returns the last position before a start. A time is found by binary search.
    async fn locate(&mut self, start: StreamStart) -> Result<u64, StreamError> {
        let at_ms = match start {
            StreamStart::Earliest => return Ok(self.removed),
            StreamStart::Latest => return Ok(self.newest),
            StreamStart::After(id) => return self.position_of(id),
            StreamStart::Time(at_ms) => at_ms,
        };
        let (mut low, mut high) = (self.removed, self.newest);
        while low < high {
            let middle = low.midpoint(high);
            match self.read_range(middle, high, 1).await?.first() {
                Some(found) if found.message.received_ms < at_ms => low = found.position,
                _ => high = middle,
            }
        }
        Ok(low)
    }

    /// Returns when the oldest message was stored, if there is one.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn oldest_ms(&mut self) -> Result<Option<u64>, StreamError> {
        Ok(self.read_range(0, self.newest, 1).await?.first().map(|oldest| oldest.message.received_ms))
    }

    /// Reads the next messages. After [`stop_at`](Self::stop_at), an empty result means that any remaining ones were
    /// removed. Otherwise it waits for new messages.
    ///
    /// # Errors
    /// See [`StreamError`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Result<Vec<StreamEntry>, StreamError> {
        let found = match self.end {
            Some(end) => self.read_range(self.position, end, MAX_READ).await?,
            None => self.follow().await?,
        };
        let entry = |QueuedMessage { position, message, .. }| {
            if std::mem::take(&mut self.wants_oldest) {
                self.position = self.newest.min(position - 1);
            }
            let skipped = position - 1 - std::mem::replace(&mut self.position, position);
            StreamEntry { id: self.ids.at(position, None), message, skipped }
        };
        Ok(found.into_iter().map(entry).collect())
    }

    /// Waits for the next messages, and passes those that were stored before the start time had come.
    async fn follow(&mut self) -> Result<Vec<QueuedMessage>, StreamError> {
        loop {
            let mut found = self.read(self.position.max(self.removed), MAX_FOLLOWED).await?;
            let early = found.iter().take_while(|it| it.message.received_ms < self.not_before_ms).count();
            if let Some(passed) = found.drain(..early).next_back() {
                self.position = passed.position;
            }
            if !found.is_empty() {
                self.not_before_ms = 0;
                return Ok(found);
            }
            yield_now().await;
        }
    }

    /// Reads the last messages before the end, newest first, and moves the end before them. An empty result means that any
    /// remaining ones were removed.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn previous(&mut self) -> Result<Vec<StreamEntry>, StreamError> {
        let end = self.end.unwrap_or(self.newest);
        // A queue is read forward only, so large messages would otherwise be read many times.
        let fitting = (MAX_BACKWARD_BYTES as u64 * self.details.messages).checked_div(self.details.bytes);
        let mut after = end.saturating_sub(fitting.unwrap_or(1).clamp(1, MAX_READ)).max(self.position);
        let (mut entries, mut bytes) = (VecDeque::new(), 0);
        loop {
            let found = self.read_range(after, end, MAX_READ).await?;
            let Some(last) = found.last() else { break };
            after = last.position;
            for queued in found {
                while bytes > MAX_BACKWARD_BYTES
                    && let Some(QueuedMessage { message, .. }) = entries.pop_back()
                {
                    bytes -= content_size(&message);
                }
                bytes += content_size(&queued.message);
                entries.push_front(queued);
            }
        }
        if let Some(oldest) = entries.back() {
            self.end = Some(oldest.position - 1);
        }
        let entry = |QueuedMessage { position, message, .. }| StreamEntry {
            id: self.ids.at(position, None),
            message,
            skipped: 0,
        };
        Ok(entries.into_iter().map(entry).collect())
    }

    /// Moves past the oldest messages as long as each was stored before a time. It also stops at the deadline.
    ///
    /// Unlike [`seek`](Self::seek), it does not rely on the order of the times, which the oldest messages of an upgraded stream may lack.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn pass_older(&mut self, at_ms: u64, deadline: Instant) -> Result<(), StreamError> {
        while Instant::now() < deadline {
            let found = self.read_range(self.position, self.newest, MAX_READ).await?;
            let older = found.iter().take_while(|queued| queued.message.received_ms < at_ms);
            self.position = older.last().map_or(self.position, |passed| passed.position);
            if found.last().is_none_or(|last| last.position > self.position) {
                break;
            }
            yield_now().await;
        }
        Ok(())
    }

    /// Waits for the first messages after a position.
    async fn read(&mut self, after: u64, max: u64) -> Result<Vec<QueuedMessage>, StreamError> {
        let mut found = Vec::new();
        loop {
            self.reader.read(after, max as usize, &mut found);
            if !found.is_empty() {
                return Ok(found);
            }
            if self.reader.is_closed() {
                return Err(StreamError::Deleted);
            }
            self.notifier.wait().await;
        }
    }

    /// Reads the first messages after a position and up to `last`, which has been assigned. The result is empty if all of them
    /// were removed.
    async fn read_range(
        &mut self,
        after: u64,
        last: u64,
        max: u64,
    ) -> Result<Vec<QueuedMessage>, StreamError> {
        let after = after.max(self.removed);
        if after >= last {
            return Ok(Vec::new());
        }
        loop {
            if let Ok(found) = timeout(RECHECK_INTERVAL, self.read(after, max.min(last - after))).await {
                return Ok(found?.into_iter().take_while(|queued| queued.position <= last).collect());
            }
            // A replica does not answer while it has nothing to return, which looks like being behind.
            let listing = self.cluster.describe_queue(&self.client_id, after).await.map_err(stream_error)?;
            if listing.session != self.session {
                return Err(StreamError::Deleted);
            }
            if listing.positions.first().is_none_or(|next| *next > last) {
                return Ok(Vec::new());
            }
        }
    }

    /// Removes the messages before the cursor, and those that exceed the limits on size. Returns their number.
    /// `before_ms` is a time before which the former were stored, or 0. It tells later readers that they have missed nothing.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn trim(&mut self, before_ms: u64) -> Result<u64, StreamError> {
        let trim = TrimStream {
            client_id: self.client_id.clone(),
            session: self.session,
            upto: self.position,
            before_ms,
        };
        let mut total = 0;
        loop {
            let request = self.cluster.request_for_stream(&self.client_id, Command::TrimStream(trim.clone()));
            let Reply::Trimmed(trimmed) = request.await.map_err(stream_error)? else {
                return Err(StreamError::Unavailable);
            };
            total += trimmed.messages;
            if trimmed.messages < MAX_TRIMMED {
                self.removed = self.removed.max(self.position);
                return Ok(total);
            }
        }
    }
}

fn stream_error(error: ShardError) -> StreamError {
    match error {
        ShardError::Refused(Refusal::NoSession) => StreamError::Deleted,
        _ => StreamError::Unavailable,
    }
}
