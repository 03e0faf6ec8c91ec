//! The Raft adapter for a shard's state machine, and the read-only view of its state.
//!
//! An O(1) clone of the state machine is published after each batch, so readers never wait for `apply`. Start at
//! [`ShardView`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::ArcSwap;
use bytes::Bytes;
use prost::Message as _;
use smol_str::SmolStr;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zwerm_control::{FeatureGate, Volume};
use zwerm_raft::{CompletenessCheck, GroupId, Machine, NodeId, RecordFilter, Records, SnapshotEncoder};
use zwerm_state_machine::records::ShardBatch;
use zwerm_state_machine::records::shard_command::Command;
use zwerm_state_machine::{Effects, Shard, payloads};
use zwerm_store::keyspace::{KeySpace, Pinned, ShardMessage, key_after};
use zwerm_store::{Batch, Engine, MIN_PART_BYTES, MessageLog, PartFinder, StoreError};

use crate::completeness::is_complete;
use crate::losses::LossReporter;
use crate::overflows::Overflows;
use crate::pin::Pin;
use crate::queue::{MESSAGE_OVERHEAD, MessageStore, QueueWakeups, cost};
use crate::shared_payloads::SharedPayloads;

/// The locally applied state of one shard, with its messages and the readers waiting for them.
#[derive(Debug)]
pub struct ShardView {
    state: ArcSwap<Shard>,
    messages: Arc<MessageStore>,
    shared_payloads: SharedPayloads,
    wakeups: Arc<QueueWakeups>,
    applied: watch::Sender<u64>,
    leader_work: watch::Sender<()>,
    retired: CancellationToken,
    /// Whether a message is known to be lost here. It is sent again each time that a reader needs such a message.
    damage: watch::Sender<bool>,
    pin: Pin,
    overflows: Overflows,
    /// The time at which this node became the leader, or `u64::MAX` while it is not.
    leader_since_ms: AtomicU64,
}

impl ShardView {
    pub(crate) fn new(messages: MessageStore) -> Self {
        Self {
            state: ArcSwap::default(),
            messages: Arc::new(messages),
            shared_payloads: SharedPayloads::default(),
            wakeups: Arc::default(),
            applied: watch::Sender::new(0),
            leader_work: watch::Sender::new(()),
            retired: CancellationToken::new(),
            damage: watch::Sender::new(false),
            pin: Pin::default(),
            overflows: Overflows::default(),
            leader_since_ms: AtomicU64::new(u64::MAX),
        }
    }

    /// Records since when this node has led the shard, or with `None` that it does not.
    pub(crate) fn set_leader_since(&self, since_ms: Option<u64>) {
        self.leader_since_ms.store(since_ms.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// Returns the pin with which a backup keeps messages from being deleted.
    #[must_use]
    pub fn pin(&self) -> &Pin {
        &self.pin
    }

    /// Returns the sessions whose queues have dropped messages.
    #[must_use]
    pub fn overflows(&self) -> &Overflows {
        &self.overflows
    }

    /// Marks the replica as removed from this node, and wakes its readers so that they switch to another.
    pub(crate) fn retire(&self) {
        self.retired.cancel();
        self.wakeups.wake_all();
    }

    /// Records that a message is lost here, so that readers switch to another replica if there is one.
    pub(crate) fn report_damage(&self) {
        self.damage.send_replace(true);
        self.wakeups.wake_all();
    }

    /// Returns whether a message is known to be lost here.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        *self.damage.borrow()
    }

    /// Changes each time that a reader needs a message that is lost here.
    pub(crate) fn damage(&self) -> watch::Receiver<bool> {
        self.damage.subscribe()
    }

    /// Returns a token that is cancelled when the replica is removed from this node.
    #[must_use]
    pub fn retired(&self) -> &CancellationToken {
        &self.retired
    }

    /// Returns the message store. It may already have deleted messages that a state snapshot still refers to.
    #[must_use]
    pub fn messages(&self) -> &Arc<MessageStore> {
        &self.messages
    }

    /// Returns the large retained payloads that are currently loaded.
    pub(crate) fn shared_payloads(&self) -> &SharedPayloads {
        &self.shared_payloads
    }

    /// Returns the readers that wait for queues to grow.
    pub(crate) fn wakeups(&self) -> &Arc<QueueWakeups> {
        &self.wakeups
    }

    /// Returns a snapshot of the current state.
    #[must_use]
    pub fn state(&self) -> Arc<Shard> {
        self.state.load_full()
    }

    /// Watches the last applied log index.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Watches for states that may give the leader work: changed timers or routes, or a non-empty outbox. Ordinary
    /// queue traffic causes no wake-up.
    pub(crate) fn leader_work(&self) -> watch::Receiver<()> {
        self.leader_work.subscribe()
    }

    pub(crate) fn publish(&self, state: Shard, index: u64) {
        let leader_work = |state: &Shard| (state.next_due_ms(), state.routes_version());
        let now = leader_work(&state);
        let has_outbox = state.outbox_len() > 0;
        let before = self.state.swap(Arc::new(state));
        self.applied.send_replace(index);
        if has_outbox || now != leader_work(&before) {
            self.leader_work.send_replace(());
        }
    }
}

/// The bytes of acknowledged messages whose space may stay allocated while a backlog is consumed. Freeing it after every
/// batch would put a blocking thread between each acknowledgment and its reply.
const MAX_UNFREED_BYTES: u64 = 512 << 10;
/// The page size, in records, for deleting messages that a backup left pinned.
const SWEEP_PAGE_SIZE: usize = 64;

/// [`Shard`] as a Raft state machine.
pub(crate) struct ShardReplica {
    feature_gate: FeatureGate,
    group: u32,
    machine: Shard,
    view: Arc<ShardView>,
    log: MessageLog,
    engine: Arc<dyn Engine>,
    /// The command bytes whose messages are not written yet. `may_wait` is how many may remain when a batch is
    /// acknowledged.
    unwritten: usize,
    may_wait: usize,
    /// The bytes after which messages are always written: half of the readers' cache (`queue/store.rs`). Writing in the middle of a
    /// batch is safe: no published state refers to the new messages yet, and readers of a deleted message wait for the next state
    /// (`queue/local.rs`).
    max_unwritten: usize,
    /// The bytes that were acknowledged since space was last freed, or the maximum after any other command.
    unfreed: u64,
    /// The backup pin, sampled once after the last commit so that all entries of a batch see the same value. A backup
    /// that starts meanwhile reads the state after the whole batch, so it does not refer to messages that the batch
    /// deleted.
    pinned_below: Option<u64>,
    /// Whether the next entry begins a batch.
    is_batch_start: bool,
    /// The clients whose queues have changed since the last published view.
    touched: Vec<SmolStr>,
    /// Set by a storage failure or a command that this binary cannot apply. No further state is published after that.
    failed: Option<String>,
    losses: LossReporter,
}

impl fmt::Debug for ShardReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardReplica").field("group", &self.group).finish_non_exhaustive()
    }
}

impl ShardReplica {
    pub(crate) fn new(
        feature_gate: FeatureGate,
        group: GroupId,
        volume: &Volume,
        view: Arc<ShardView>,
        losses: LossReporter,
    ) -> Self {
        let max_unwritten = view.messages.cache_bytes / 2;
        Self {
            feature_gate,
            group: group.0,
            machine: Shard::new(),
            view,
            log: MessageLog::new(group.0, Arc::clone(&volume.engine)).with_parts(payloads::in_message),
            engine: Arc::clone(&volume.engine),
            unwritten: 0,
            unfreed: 0,
            may_wait: volume.max_unwritten_bytes.min(max_unwritten / 2),
            max_unwritten,
            pinned_below: None,
            is_batch_start: true,
            touched: Vec::new(),
            failed: None,
            losses,
        }
    }

    /// Performs the side effects of one log entry, which was proposed at `at_ms`.
    fn take_effects(&mut self, at_ms: u64, command_bytes: usize) {
        let Effects { stored, deleted, touched, overflowed, expired } = self.machine.take_effects();
        for session in overflowed.iter().filter_map(|client| self.machine.session(client)) {
            self.view.overflows.record(session.number(), at_ms);
        }
        if at_ms >= self.view.leader_since_ms.load(Ordering::Relaxed) {
            self.losses.expired(expired);
            overflowed.iter().for_each(|client| self.losses.overflowed(client, &self.machine, at_ms));
        }
        self.log.store(stored.iter().map(|(number, message)| (*number, message.encode_to_vec().into())));
        let pinned_below = *self.pinned_below.get_or_insert_with(|| self.view.pin.below());
        for number in &deleted {
            if *number < pinned_below {
                self.view.pin.defer(*number);
            } else {
                self.log.forget(*number);
            }
        }
        // Wills are stored by commands that do not contain them.
        let stored_bytes = stored.iter().map(|(_, message)| cost(message)).sum();
        self.unwritten += (command_bytes + stored.len() * MESSAGE_OVERHEAD).max(stored_bytes);
        if self.unwritten >= self.max_unwritten {
            // Write now, before the cache evicts messages that are not on disk.
            self.commit();
        }
        self.view.messages.update_cache(stored, &deleted);
        self.touched.extend(touched);
    }

    /// Deletes the messages that a backup left pinned when the process exited. Entries applied after this snapshot
    /// repeat their own deletions.
    fn sweep_pinned(&self) -> Result<(), StoreError> {
        let mark = Pinned::key(self.group);
        if self.view.pin.below() > 0 || self.engine.get(&mark)?.is_none() {
            return Ok(());
        }
        let mut keys = MessageLog::keys(self.group);
        let names = self.record_filter();
        loop {
            let page = self.engine.scan(&keys.start, &keys.end, SWEEP_PAGE_SIZE, false)?;
            let Some((last, _)) = page.last() else { break };
            keys.start = key_after(last);
            let mut batch = Batch::new();
            page.into_iter().filter(|(key, value)| !names(key, value)).for_each(|(key, _)| batch.delete(key));
            if !batch.is_empty() {
                self.engine.commit(batch)?;
            }
        }
        let mut batch = Batch::new();
        batch.delete(mark);
        self.engine.commit(batch)
    }

    /// Returns whether writing messages may be deferred past the end of a batch. It may not while a backup is reading.
    fn may_wait(&self) -> bool {
        self.may_wait > 0 && self.view.pin.is_idle()
    }

    fn commit(&mut self) {
        self.unwritten = 0;
        let pinned_below = self.pinned_below.take().unwrap_or_else(|| self.view.pin.below());
        if pinned_below == 0 {
            self.view.pin.release().into_iter().for_each(|number| self.log.forget(number));
        }
        let machine = &self.machine;
        let written = self.log.commit(|number| number < pinned_below || machine.references_message(number));
        self.check(written);
    }

    /// Returns the approximate size of all queued messages.
    fn queued_size(&self) -> u64 {
        self.machine.queued_bytes() + self.machine.queued_messages() * MESSAGE_OVERHEAD as u64
    }

    fn should_free(&self) -> bool {
        self.unfreed >= MAX_UNFREED_BYTES.min(self.queued_size())
    }

    /// Reclaims space without waiting for the next commit, which may be far off.
    fn free(&mut self) {
        self.unfreed = 0;
        let machine = &self.machine;
        let pinned_below = self.pinned_below.unwrap_or_default();
        let freed = self.log.free(|number| number < pinned_below || machine.references_message(number));
        self.check(freed);
    }

    fn dedup_touched(&mut self) {
        self.touched.sort_unstable();
        self.touched.dedup();
    }

    fn check(&mut self, written: Result<(), StoreError>) {
        if let Err(error) = written {
            tracing::error!(
                group = self.group,
                error = &error as &dyn std::error::Error,
                "failed to write messages; stopping the shard on this node"
            );
            self.failed = Some(format!("failed to write messages: {error}"));
        }
    }
}

impl Machine for ShardReplica {
    fn apply(&mut self, _index: u64, command: Bytes) -> Bytes {
        // A backup that started since the last batch refers to messages that this batch may delete, so resample the
        // pin.
        if std::mem::take(&mut self.is_batch_start)
            && self.pinned_below.is_some_and(|pinned_below| pinned_below != self.view.pin.below())
        {
            self.commit();
        }
        let command_bytes = command.len();
        // An undecodable command is treated as unknown. A leader of this version lets neither into the log.
        let batch = ShardBatch::decode_presized(command);
        let (stamped, needs) =
            batch.as_ref().map_or((0, None), |batch| (batch.level, batch.required_level()));
        if let Err(error) = self.feature_gate.admit(stamped, needs) {
            self.failed.get_or_insert(error.to_string());
        }
        let Some(batch) = batch.ok().filter(|_| self.failed.is_none()) else { return Bytes::new() };
        let queued = self.queued_size();
        let replies = self.machine.apply_batch(&batch);
        let only_acknowledges =
            batch.commands.iter().all(|command| matches!(command.command, Some(Command::Acknowledge(_))));
        let released = if only_acknowledges { queued.saturating_sub(self.queued_size()) } else { u64::MAX };
        self.unfreed = self.unfreed.saturating_add(released);
        self.take_effects(batch.commands.last().map_or(0, |command| command.at_ms), command_bytes);
        replies.encode_to_vec().into()
    }

    fn waiting_nodes(&mut self) -> Option<Vec<NodeId>> {
        // Only a leader sends notifications, so a follower saves the lookups.
        if self.view.leader_since_ms.load(Ordering::Relaxed) == u64::MAX {
            return None;
        }
        self.dedup_touched();
        let mut nodes = Vec::new();
        for client in &self.touched {
            if let Some(entry) = self.machine.owner(client)
                && entry.owner.connected
                && !nodes.contains(&entry.owner.node)
                && self.machine.session_of(entry).is_some_and(|session| session.queued_messages() > 0)
            {
                nodes.push(entry.owner.node);
            }
        }
        Some(nodes)
    }

    fn applied(&mut self, index: u64) -> Result<(), String> {
        if self.failed.is_none() {
            if !self.may_wait() {
                self.commit();
            } else if self.should_free() {
                self.free();
            }
        }
        self.is_batch_start = true;
        if let Some(reason) = &self.failed {
            return Err(reason.clone());
        }
        self.view.publish(self.machine.clone(), index);
        self.dedup_touched();
        self.view.wakeups.wake(self.touched.iter().map(SmolStr::as_str));
        self.touched.clear();
        Ok(())
    }

    fn parts(&self) -> PartFinder {
        |batch| payloads::in_batch(batch, MIN_PART_BYTES)
    }

    fn may_write(&self, command_bytes: usize) -> bool {
        if command_bytes == 0 {
            return !self.may_wait() || (self.log.has_forgotten() && self.should_free());
        }
        // The overhead of the command's messages is not known before it is applied.
        self.unwritten + command_bytes >= self.max_unwritten * 3 / 4
    }

    fn should_write_records(&self) -> bool {
        self.unwritten >= self.may_wait
    }

    fn write_records(&mut self) -> Result<(), String> {
        if self.failed.is_none() {
            self.commit();
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let machine = self.machine.clone();
        Box::new(move |out| machine.write_snapshot(out))
    }

    fn restore(&mut self, snapshot: &mut dyn std::io::Read, index: u64) -> Result<(), String> {
        self.machine = Shard::read_snapshot(snapshot).map_err(|error| error.to_string())?;
        self.sweep_pinned().map_err(|error| error.to_string())?;
        self.view.publish(self.machine.clone(), index);
        self.view.wakeups.wake_all();
        Ok(())
    }

    fn records(&self) -> Option<Records> {
        let group = self.group;
        let view = Arc::clone(&self.view);
        let next = move || MessageLog::key_from(group, view.state().next_message());
        let view = Arc::clone(&self.view);
        let is_complete: CompletenessCheck = Arc::new(move |from, log| {
            let view = Arc::clone(&view);
            let from = ShardMessage::parse_prefix(from).map_or(0, |key| key.number);
            Box::pin(async move { is_complete(&view, from, &log).await })
        });
        Some(Records { keys: MessageLog::keys(group), next: Arc::new(next), is_complete })
    }

    fn record_filter(&self) -> RecordFilter {
        let machine = self.machine.clone();
        let pinned_below = self.view.pin.below();
        Box::new(move |key, value| {
            let is_new = |number: u64| number >= machine.next_message();
            let is_referenced =
                |number| number < pinned_below || is_new(number) || machine.references_message(number);
            // Undecodable records are kept for inspection.
            MessageLog::numbers(key, value).map_or(true, |numbers| numbers.into_iter().any(is_referenced))
        })
    }
}
