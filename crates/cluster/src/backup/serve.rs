//! One node's part in a backup: quiesces the shards that it leads, snapshots them, resumes them, and streams the
//! snapshots.
//!
//! A shard is quiesced for at most [`MAX_QUIESCE`], even if the coordinator fails. While the stream is open, messages that the
//! shard deletes are kept on disk ([`Pin`](zwerm_shards::Pin)). Start at [`BackupServer::serve`].

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::stream::BoxStream;
use prost::Message as _;
use tokio::sync::{OwnedRwLockWriteGuard, OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, timeout_at};
use tokio_stream::StreamExt as _;
use zwerm_control::{Groups, NodeContext, Volume, group_of};
use zwerm_peers::proto::backup_reply::Reply;
use zwerm_peers::proto::backup_request::Step;
use zwerm_peers::proto::{BackupHeld, BackupRead, BackupRefused, BackupReply, BackupRequest, BackupTaken};
use zwerm_raft::{Group, ProposeError};
use zwerm_runtime::Tasks;
use zwerm_shards::{Replicas, ShardView, Shards};
use zwerm_state_machine::Shard;
use zwerm_state_machine::records::{Tick, shard_command};
use zwerm_store::Batch;
use zwerm_store::keyspace::{KeySpace, Pinned as PinnedSpace};

use super::PAGE_BYTES;
use super::proto::{Messages, Numbered};

/// The maximum time for which a shard accepts no proposals. It is shorter than the timeout of one proposal attempt.
pub(super) const MAX_QUIESCE: Duration = Duration::from_secs(2);
/// The maximum number of unsent replies before backpressure applies.
const MAX_QUEUED_REPLIES: usize = 2;
/// The number of messages looked up at a time.
const LOOKUP_BATCH: usize = 4_096;
/// How long to wait for deferred deletions to finish. Any that remain are done at the next start.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(600);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);
const FORMAT: u8 = 1;

/// Serves this node's part of a backup.
#[derive(Debug)]
pub(crate) struct BackupServer {
    ctx: NodeContext,
    groups: Arc<Groups>,
    volume: Volume,
    replicas: Arc<Replicas>,
    shards: Arc<Shards>,
    tasks: Tasks,
}

impl BackupServer {
    /// Creates a server for the local `replicas`.
    pub(crate) fn new(
        ctx: NodeContext,
        groups: Arc<Groups>,
        volume: Volume,
        replicas: Arc<Replicas>,
        shards: Arc<Shards>,
        tasks: Tasks,
    ) -> Self {
        Self { ctx, groups, volume, replicas, shards, tasks }
    }

    /// Spawns a task that is cancelled at shutdown.
    pub(super) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn("backup writer", task);
    }

    /// Serves the requests of one backup until their stream ends.
    pub(crate) fn serve(
        self: &Arc<Self>,
        requests: BoxStream<'static, BackupRequest>,
    ) -> mpsc::Receiver<BackupReply> {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED_REPLIES);
        let server = Arc::clone(self);
        self.tasks.spawn("backup server", async move {
            let mut session =
                BackupSession { server: &server, requests, replies: Replies(sender), held: Vec::new() };
            if let Err(ServeError::Rejected(refused)) = session.run().await {
                tracing::debug!(reason = refused.reason, "backup request rejected");
                drop(session.replies.put(Reply::Refused(refused)).await);
            }
            session.finish().await;
        });
        receiver
    }

    /// Quiesces a shard that this node leads: blocks new proposals and waits for those in flight.
    async fn quiesce(&self, shard: u32, deadline: Instant) -> Result<QuiescedShard, ServeError> {
        let group = self.groups.get(group_of(shard));
        let (Some(group), Some(view)) = (group, self.replicas.get(shard)) else {
            return Err(not_leader(shard, None));
        };
        if !group.is_leader() {
            return Err(not_leader(shard, group.leader().filter(|leader| *leader != self.ctx.own.id)));
        }
        let Some(permit) = view.pin().turn() else {
            return Err(retryable(format!("another backup is reading shard {shard}")));
        };
        let pinned = PinGuard { view: Arc::clone(&view), _permit: permit };
        let mark = PinnedSpace::key(group_of(shard).0);
        self.volume.put_synced(mark, vec![FORMAT]).await.map_err(refused)?;
        let quiescing = async {
            let write_guard = self.groups.quiesce(group.id()).await;
            // Pin everything for now. The actual bound is known only when the snapshot is taken.
            view.pin().pin_below(u64::MAX);
            // Apply everything that is committed, including proposals whose callers stopped waiting.
            group.linearize().await.map_err(|error| propose_error(shard, &error))?;
            Ok(write_guard)
        };
        let write_guard = timeout_at(deadline, quiescing).await;
        let write_guard =
            write_guard.map_err(|_| retryable(format!("timed out quiescing shard {shard}")))??;
        let applied_index = *view.applied().borrow();
        Ok(QuiescedShard {
            shard,
            group,
            view,
            applied_index,
            write_guard: Some(write_guard),
            state: None,
            pinned,
        })
    }

    /// Releases a shard's pin and waits for the deferred deletions.
    async fn release(&self, held: QuiescedShard) {
        let QuiescedShard { shard, view, pinned, write_guard, state, .. } = held;
        drop((write_guard, state));
        view.pin().pin_below(0);
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let mut left = view.pin().deferred();
        while left > 0 {
            // Deferred deletions run when entries are applied, and an idle shard has none, so propose a tick.
            if let Some(client) = self.shards.client(shard) {
                // A failed tick is retried in the next iteration.
                let _ticked = client.submit(shard_command::Command::Tick(Tick {})).await;
            }
            let now = view.pin().deferred();
            if Instant::now() > deadline || view.retired().is_cancelled() {
                tracing::warn!(
                    shard,
                    messages = now,
                    "messages pinned by a backup will be deleted at the next start"
                );
                return;
            }
            if now >= left {
                tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
            }
            left = now;
        }
        let engine = Arc::clone(&self.volume.engine);
        let mark = PinnedSpace::key(group_of(shard).0);
        let unmark = move || {
            let mut batch = Batch::new();
            batch.delete(mark);
            engine.commit(batch)
        };
        if let Ok(Err(error)) = self.volume.disk_work.run(unmark).await {
            tracing::debug!(shard, %error, "failed to delete the backup marker");
        }
        // Only now may another backup start.
        drop(pinned);
    }
}

/// Why this node stops serving a backup.
enum ServeError {
    /// The coordinator has closed the stream.
    CoordinatorGone,
    Rejected(BackupRefused),
}

fn refused(reason: impl Into<String>) -> ServeError {
    ServeError::Rejected(BackupRefused { reason: reason.into(), ..BackupRefused::default() })
}

fn retryable(reason: impl Into<String>) -> ServeError {
    ServeError::Rejected(BackupRefused { reason: reason.into(), retryable: true, ..BackupRefused::default() })
}

/// Coordinators of version 0.2 and earlier find the leader by the shard and the node that this names.
fn not_leader(shard: u32, leader: Option<u64>) -> ServeError {
    ServeError::Rejected(BackupRefused {
        reason: format!("the leader of shard {shard} has changed"),
        retryable: true,
        not_led: shard + 1,
        leader: leader.unwrap_or_default(),
    })
}

fn propose_error(shard: u32, error: &ProposeError) -> ServeError {
    match error {
        ProposeError::NotLeader { leader } => not_leader(shard, *leader),
        other => retryable(format!("shard {shard}: {other}")),
    }
}

/// A shard in a backup, from quiescing until it has been read.
struct QuiescedShard {
    shard: u32,
    group: Group,
    view: Arc<ShardView>,
    /// The applied log index at the time the shard was quiesced.
    applied_index: u64,
    /// The guard that blocks proposals while the shard is quiesced.
    write_guard: Option<OwnedRwLockWriteGuard<()>>,
    /// The snapshot, once it is taken.
    state: Option<Arc<Shard>>,
    pinned: PinGuard,
}

/// The exclusive guard that keeps a shard's messages pinned.
struct PinGuard {
    view: Arc<ShardView>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for PinGuard {
    fn drop(&mut self) {
        self.view.pin().pin_below(0);
    }
}

struct BackupSession<'a> {
    server: &'a BackupServer,
    requests: BoxStream<'static, BackupRequest>,
    replies: Replies,
    held: Vec<QuiescedShard>,
}

/// The reply stream to the coordinator.
struct Replies(mpsc::Sender<BackupReply>);

impl Replies {
    async fn put(&self, reply: Reply) -> Result<(), ServeError> {
        self.0.send(BackupReply { reply: Some(reply) }).await.map_err(|_| ServeError::CoordinatorGone)
    }
}

impl BackupSession<'_> {
    async fn run(&mut self) -> Result<(), ServeError> {
        let Some(Step::Hold(hold)) = self.next().await? else { return Err(unexpected_request()) };
        let deadline = Instant::now() + MAX_QUIESCE;
        let holding = hold.shards.iter().map(|shard| self.server.quiesce(*shard, deadline));
        let mut failure = None;
        for held in join_all(holding).await {
            match held {
                Ok(held) => self.held.push(held),
                Err(stop) => failure = Some(stop),
            }
        }
        failure.map_or(Ok(()), Err)?;
        self.replies.put(Reply::Held(BackupHeld {})).await?;
        let next = timeout_at(deadline, self.next()).await;
        let Some(Step::Cut(_)) =
            next.map_err(|_| retryable("timed out waiting for the snapshot request"))??
        else {
            return Err(unexpected_request());
        };
        let taken = join_all(self.held.iter_mut().map(QuiescedShard::take_snapshot)).await;
        let messages = taken.into_iter().sum::<Result<u64, ServeError>>()?;
        self.replies.put(Reply::Taken(BackupTaken { messages })).await?;
        while let Some(step) = self.next().await? {
            let Step::Read(BackupRead { shard }) = step else { return Err(unexpected_request()) };
            let held = self.held.iter().find(|held| held.shard == shard);
            let held = held.ok_or_else(|| refused(format!("shard {shard} is not part of this backup")))?;
            held.read(self.server, &self.replies).await?;
            self.replies.put(Reply::End(BackupRead { shard })).await?;
        }
        Ok(())
    }

    async fn next(&mut self) -> Result<Option<Step>, ServeError> {
        match self.requests.next().await {
            None => Ok(None),
            Some(request) => request.step.map(Some).ok_or_else(unexpected_request),
        }
    }

    /// Releases all shards and performs the deferred deletions.
    async fn finish(self) {
        let Self { server, requests, replies, held } = self;
        // Close the streams first, so that the coordinator does not wait for the cleanup.
        drop((requests, replies));
        let releasing = held.into_iter().map(|held| server.release(held));
        join_all(releasing).await;
    }
}

fn unexpected_request() -> ServeError {
    refused("unexpected backup request; the requesting node runs a different version")
}

impl QuiescedShard {
    /// Takes the snapshot, resumes the shard, and returns the number of messages that the snapshot refers to. If this
    /// node still leads and nothing was applied since quiescing, no node has committed anything in between.
    async fn take_snapshot(&mut self) -> Result<u64, ServeError> {
        let state = self.view.state();
        self.group.linearize().await.map_err(|error| propose_error(self.shard, &error))?;
        if *self.view.applied().borrow() != self.applied_index {
            return Err(retryable(format!("shard {} changed while it was quiesced", self.shard)));
        }
        self.view.pin().pin_below(state.next_message());
        self.write_guard = None;
        let messages = state.referenced_messages();
        self.state = Some(state);
        Ok(messages)
    }

    /// Streams the snapshot and the messages that it refers to.
    async fn read(&self, server: &BackupServer, replies: &Replies) -> Result<(), ServeError> {
        let shard = self.shard;
        let state = self.state.as_ref().ok_or_else(unexpected_request)?;
        let mut copy = Shard::clone(state);
        let control = server.ctx.control.state();
        let encode = move || {
            if let Some(cluster_id) = control.cluster_id() {
                copy.keep_message_ids(cluster_id);
            }
            copy.encode_snapshot()
        };
        let encoded = server.volume.disk_work.run(encode).await;
        let mut encoded = Bytes::from(encoded.map_err(|error| refused(error.to_string()))?);
        while !encoded.is_empty() {
            let part = encoded.split_to(encoded.len().min(PAGE_BYTES));
            replies.put(Reply::State(part)).await?;
        }
        let mut from = 0;
        loop {
            let numbers: Vec<u64> = state.message_numbers(from).take(LOOKUP_BATCH).collect();
            if numbers.is_empty() {
                return Ok(());
            }
            let found = self.view.messages().load_records(numbers.clone(), PAGE_BYTES).await;
            let found = found.map_err(|error| refused(format!("shard {shard}: {error}")))?;
            let is_complete = found.iter().map(|(number, _)| number).eq(numbers.iter().take(found.len()));
            let Some((last, _)) = found.last().filter(|_| is_complete) else {
                // The replica was deleted, or has installed a snapshot from another node.
                return Err(retryable(format!("shard {shard} was moved while it was being read")));
            };
            from = last + 1;
            let messages = found.into_iter().map(|(number, message)| Numbered { number, message });
            let page = Messages { messages: messages.collect() };
            replies.put(Reply::Messages(page.encode_to_vec().into())).await?;
        }
    }
}
