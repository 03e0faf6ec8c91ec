//! Copies messages from a stream into the queue of a persistent session or a connector.
//!
//! One request takes one bounded step and returns where it has stopped, so the cluster stores no job. That position never
//! passes a message whose copy is not committed, so continuing loses nothing, and repeats at most one step. Start at [`replay`].

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;
use zwerm_api_types::{ReplayRequest, ReplayStep};
use zwerm_cluster::{ClusterData, StreamEntry, StreamError};
use zwerm_state_machine::MessageId;
use zwerm_state_machine::message::is_expired;
use zwerm_state_machine::records::Enqueued;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::records::shard_reply::Reply;

use super::range::StreamRange;
use super::target::{Target, no_session, target_id};
use crate::changes::ConnectorsError;
use crate::queue::{Queue, QueueError};

/// How long a shard may take to commit a batch of copies.
const APPEND_TIMEOUT: Duration = Duration::from_secs(10);

const HALF_FULL: &str = "the queue of the target is half full, and has to be consumed first";
const DISK_FULL: &str = "the shard of the target is out of disk space";
const SLOW_SHARD: &str = "the shard of the target is not responding";
const NO_LOCAL: &str = "the replay omits the target's own messages, because it subscribes with No Local";
const REVERSED: &str = "the period is empty, because from is after until";

/// What a replay does with a message of the stream.
enum Plan {
    /// It is copied, or only counted if the request is not confirmed.
    Copy,
    Expired,
    /// The request or the target's subscriptions do not select it.
    Unmatched,
}

/// One step of a replay in progress.
struct Replay {
    range: StreamRange,
    queue: Queue,
    is_confirmed: bool,
    /// The message up to which everything is done.
    last: MessageId,
    step: ReplayStep,
}

/// Takes one step.
pub(crate) async fn replay(
    cluster: &ClusterData,
    name: &str,
    request: &ReplayRequest,
) -> Result<ReplayStep, ConnectorsError> {
    let queue = Queue::new(cluster, target_id(cluster, request)?);
    let ReplayRequest { from, until, topic, .. } = request;
    let range = StreamRange::open(cluster, name, from, until.as_deref(), topic.as_deref()).await?;
    let start = range.cursor.last_id();
    let mut replay =
        Replay { range, queue, is_confirmed: request.confirm, last: start, step: ReplayStep::default() };
    let outcome = replay.run().await;
    let Replay { range, last, mut step, .. } = replay;
    warn(&mut step, (range.cursor.count_between(range.cursor.end_id(), start) > 0).then_some(REVERSED));
    if last == start {
        outcome?;
    }
    Ok(ReplayStep {
        truncated: range.is_truncated,
        start: start.to_string(),
        last: last.to_string(),
        end: range.cursor.end_id().to_string(),
        remaining: range.cursor.remaining_after(last),
        ..step
    })
}

fn warn(step: &mut ReplayStep, warning: Option<&str>) {
    let is_new = |warning: &&str| !step.warnings.iter().any(|known| known == warning);
    let warning = warning.filter(is_new).map(str::to_owned);
    step.warnings.extend(warning);
}

impl Replay {
    async fn run(&mut self) -> Result<(), ConnectorsError> {
        let mut target = Target::read(&self.queue.cluster, &self.queue.client_id).await?;
        while let Some(entries) = self.range.next().await? {
            if entries.is_empty() {
                self.step.skipped += self.range.cursor.remaining_after(self.last);
                self.last = self.range.cursor.end_id();
                break;
            }
            let before = self.step.messages;
            let room = if self.is_confirmed { ReplayStep::MAX_COPIES - before } else { u64::MAX };
            let taken = entries.len().min(usize::try_from(room).unwrap_or(usize::MAX));
            self.step.waiting = self.copy(&entries[..taken], &mut target).await?.map(str::to_owned);
            // The cursor has passed the messages that were not taken, so only a new step can continue.
            if self.step.waiting.is_some() || taken as u64 == room {
                break;
            }
            if self.is_confirmed && self.step.messages > before {
                target.refresh(&self.queue.cluster).await?;
            }
        }
        Ok(())
    }

    /// Copies or counts the matching messages of one read. Returns why it has stopped before their end, if it has.
    async fn copy(
        &mut self,
        entries: &[StreamEntry],
        target: &mut Target,
    ) -> Result<Option<&'static str>, ConnectorsError> {
        let Self { range, queue, is_confirmed, last, step } = self;
        let cluster = &queue.cluster;
        let now_ms = cluster.now_ms();
        // The shard itself would accept the copies, in the space that is reserved for acknowledged messages (P12).
        let is_disk_full =
            cluster.shard_of(&queue.client_id).is_some_and(|shard| cluster.shards.space.is_full(shard));
        let mut stop = Ok(None);
        let mut planned = Vec::new();
        let mut copies = Vec::new();
        for entry in entries {
            let topic = range.selects(&entry.message);
            let Some(copy) = topic.as_ref().and_then(|topic| target.copy(entry, topic)) else {
                warn(step, topic.is_some_and(|topic| target.excludes_own(&topic)).then_some(NO_LOCAL));
                planned.push(Plan::Unmatched);
                continue;
            };
            if is_expired(&entry.message, now_ms) {
                planned.push(Plan::Expired);
                continue;
            }
            if *is_confirmed && is_disk_full {
                stop = Ok(Some(DISK_FULL));
            } else if *is_confirmed {
                stop = target.reserve(entry.id, &copy).map(|has_room| (!has_room).then_some(HALF_FULL));
            }
            if stop != Ok(None) {
                break;
            }
            warn(step, target.warn_about(&copy));
            planned.push(Plan::Copy);
            if *is_confirmed {
                copies.push(copy);
            }
        }
        // Each copy is in doubt until it is done, or known to be refused.
        step.in_doubt = copies.len() as u64;
        // Requests take effect in the order of their first poll.
        let appends = copies.into_iter().map(async |copy| queue.request(Command::Deliver(copy)).await);
        let Ok(replies) = timeout(APPEND_TIMEOUT, join_all(appends)).await else {
            return Ok(Some(SLOW_SHARD));
        };
        step.in_doubt -= replies.iter().filter(|it| matches!(it, Err(QueueError::Full))).count() as u64;
        let mut replies = replies.into_iter();
        for (entry, plan) in entries.iter().zip(planned) {
            match plan {
                Plan::Unmatched => {}
                Plan::Expired => step.expired += 1,
                Plan::Copy if !*is_confirmed => step.messages += 1,
                Plan::Copy => {
                    match replies.next() {
                        // The shard ignores a copy only if it has expired on the way.
                        Some(Ok(Reply::Enqueued(Enqueued { queued: 0, .. }))) => step.expired += 1,
                        Some(Ok(_)) => step.messages += 1,
                        Some(Err(QueueError::Full)) => return Ok(Some(HALF_FULL)),
                        Some(Err(QueueError::Missing)) => return Err(no_session(&queue.client_id)),
                        Some(Err(_)) | None => return Err(StreamError::Unavailable.into()),
                    }
                    step.in_doubt -= 1;
                }
            }
            step.skipped += entry.skipped;
            *last = entry.id;
        }
        stop
    }
}
