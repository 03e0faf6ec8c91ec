//! [`Replica`]: adapts a [`Machine`] to openraft's state machine interface.
//!
//! The state is kept in memory. A restart restores the last snapshot and reapplies the committed log. openraft's state
//! machine task for the group owns the replica.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use parking_lot::Mutex;
use zwerm_store::{Engine, StoreError};

use crate::commit_notify::CommitNotifications;
use crate::consensus::{Command, LogId, Payload, SnapshotMeta, StoredMembership, Types, voter_ids};
use crate::disk::Disk;
use crate::log_size::LogSizeTracker;
use crate::snapshot::{Snapshot, SnapshotData, SnapshotStore};
use crate::{Machine, SnapshotEncoder, records};

/// The maximum number of entries applied before views are published and replies are sent.
const MAX_APPLY_BATCH: usize = 256;

/// openraft's handle to a group whose state machine is a [`Replica`].
pub(crate) type Raft = openraft::Raft<Types, Replica>;

/// A state machine and how far it has applied the log.
pub(crate) struct Replica {
    /// It is shared only with the blocking work that this task is waiting for, so the lock is never contended.
    machine: Arc<Mutex<Box<dyn Machine>>>,
    applied: Option<LogId>,
    membership: StoredMembership,
    disk: Disk,
    snapshots: Arc<SnapshotStore>,
    /// The keys of the machine's records.
    records: Option<Range<Vec<u8>>>,
    log_size: Arc<LogSizeTracker>,
    notifications: Arc<CommitNotifications>,
}

impl Replica {
    /// Wraps a machine that has not applied any entry yet.
    pub(crate) fn new(
        machine: Box<dyn Machine>,
        disk: Disk,
        snapshots: Arc<SnapshotStore>,
        log_size: Arc<LogSizeTracker>,
        notifications: Arc<CommitNotifications>,
    ) -> Self {
        let membership = StoredMembership::default();
        let records = machine.records().map(|records| records.keys);
        let machine = Arc::new(Mutex::new(machine));
        Self { machine, applied: None, membership, disk, snapshots, records, log_size, notifications }
    }

    fn meta(&self) -> SnapshotMeta {
        SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() }
    }

    /// Calls the machine on a blocking thread.
    async fn call_blocking<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut dyn Machine) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let machine = Arc::clone(&self.machine);
        let called = self.disk.run(move |_| Ok(call(machine.lock().as_mut()))).await;
        called.map_err(|error| error.to_string())?
    }

    /// Calls the machine, on a blocking thread if it [may write](Machine::may_write).
    async fn call<T: Send + 'static>(
        &self,
        command_bytes: usize,
        call: impl FnOnce(&mut dyn Machine) -> Result<T, String> + Send + 'static,
    ) -> io::Result<T> {
        {
            let mut machine = self.machine.lock();
            if !machine.may_write(command_bytes) {
                return call(machine.as_mut()).map_err(io::Error::other);
            }
        }
        self.call_blocking(call).await.map_err(io::Error::other)
    }

    async fn write_records(&self) -> Result<(), String> {
        self.call_blocking(|machine| machine.write_records()).await
    }

    async fn apply_one(&mut self, id: LogId, payload: Payload) -> io::Result<Bytes> {
        self.applied = Some(id);
        self.log_size
            .add(id.index, if let EntryPayload::Normal(command) = &payload { command.0.len() } else { 0 });
        if !matches!(payload, EntryPayload::Normal(_)) {
            self.notifications.announce(id.index, |_| true);
        }
        match payload {
            EntryPayload::Blank => Ok(Bytes::new()),
            EntryPayload::Normal(Command(command)) => {
                self.call(command.len(), move |machine| Ok(machine.apply(id.index, command))).await
            }
            EntryPayload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(id), membership);
                Ok(Bytes::new())
            }
        }
    }

    /// Persists a snapshot from another node as the current one.
    ///
    /// Unreferenced records are deleted first, because nothing would delete them after a crash in between. The older
    /// state that such a crash restores then lacks only records that its unapplied entries delete anyway. `save` syncs
    /// before it switches to the snapshot, which also makes the received records durable.
    async fn save_installed(&self, meta: SnapshotMeta, data: SnapshotData) -> Result<(), StoreError> {
        // At startup, openraft installs the snapshot that it has just read from this store.
        if self.snapshots.covers(&meta) {
            return Ok(());
        }
        let store = Arc::clone(&self.snapshots);
        let names = self.machine.lock().record_filter();
        let keys = self.records.clone();
        let keep = move |engine: &dyn Engine| {
            if let Some(keys) = keys {
                records::sweep(engine, &keys, &names)?;
            }
            store.save(&meta, &data)
        };
        self.disk.run(keep).await
    }

    /// Releases the commit notifications that the current batch needs.
    fn announce(&self, index: u64) {
        let membership = self.membership.membership();
        if membership.nodes().nth(1).is_none() {
            return;
        }
        // A node that is not a voter may be reading from any replica.
        let is_voter = |node: &u64| voter_ids(membership).any(|voter| voter == *node);
        let waiting = self.machine.lock().waiting_nodes().filter(|nodes| nodes.iter().all(is_voter));
        self.notifications.announce(index, |node| waiting.as_ref().is_none_or(|nodes| nodes.contains(&node)));
    }

    /// Publishes the views, sends the replies, and then writes buffered records if there are many. It also deletes the
    /// snapshots that were kept only for a transfer.
    async fn finish_batch(&mut self, replies: &mut Vec<(ApplyResponder<Types>, Bytes)>) -> io::Result<()> {
        if let Some(id) = self.applied {
            self.announce(id.index);
            self.call(0, move |machine| machine.applied(id.index)).await?;
        }
        replies.drain(..).for_each(|(responder, reply)| responder.send(reply));
        let should_write = self.machine.lock().should_write_records();
        if should_write {
            self.write_records().await.map_err(io::Error::other)?;
        }
        if self.snapshots.has_unused() {
            let store = Arc::clone(&self.snapshots);
            self.disk.run(move |_| store.remove_unused()).await.map_err(io::Error::other)?;
        }
        Ok(())
    }
}

impl RaftStateMachine<Types> for Replica {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> Result<(), io::Error>
    where
        Strm: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut replies = Vec::new();
        let mut count = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            let reply = self.apply_one(entry.log_id, entry.payload).await?;
            replies.extend(responder.map(|responder| (responder, reply)));
            count += 1;
            if count % MAX_APPLY_BATCH == 0 {
                self.finish_batch(&mut replies).await?;
            }
        }
        self.finish_batch(&mut replies).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.log_size.begin_snapshot();
        let written = self.write_records().await;
        SnapshotBuilder {
            meta: self.meta(),
            serialize: Mutex::new(Some(written.map(|()| self.machine.lock().snapshot()))),
            disk: self.disk.clone(),
            snapshots: Arc::clone(&self.snapshots),
            log_size: Arc::clone(&self.log_size),
        }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotData,
    ) -> Result<(), io::Error> {
        let index = meta.last_log_id.map_or(0, |id| id.index);
        // The new state may refer to buffered records, which the sender has skipped.
        self.write_records().await.map_err(io::Error::other)?;
        let mut reader = snapshot.reader();
        let restore =
            self.call_blocking(move |machine| Ok((machine.restore(&mut reader, index), reader.failure)));
        // Until it is loaded, the old state and the new one are both in memory.
        let permit = self.disk.snapshots.acquire().await;
        let (restored, failure) = restore.await.map_err(io::Error::other)?;
        drop(permit);
        if let Some(error) = failure {
            self.disk.read_failed(&error);
            return Err(io::Error::other(error));
        }
        restored.map_err(|reason| io::Error::new(io::ErrorKind::InvalidData, reason))?;
        self.log_size.begin_snapshot();
        self.log_size.record_snapshot(snapshot.len());
        self.save_installed(meta.clone(), snapshot).await.map_err(io::Error::other)?;
        self.applied = meta.last_log_id;
        self.membership = meta.last_membership.clone();
        self.call(0, move |machine| machine.applied(index)).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        let store = Arc::clone(&self.snapshots);
        match self.disk.run(move |_| store.load()).await {
            // The damage is reported, and the state in memory is intact: another node may need it before this one is rebuilt.
            Err(StoreError::Damaged(_)) if self.applied.is_some() => self
                .get_snapshot_builder()
                .await
                .build(|_, encode| SnapshotData::buffer(encode))
                .await
                .map(Some),
            loaded => loaded.map_err(io::Error::other),
        }
    }
}

/// A view of the state that is not yet serialized.
pub(crate) struct SnapshotBuilder {
    meta: SnapshotMeta,
    /// This is a mutex only because openraft requires the builder to be `Sync`.
    serialize: Mutex<Option<Result<SnapshotEncoder, String>>>,
    disk: Disk,
    snapshots: Arc<SnapshotStore>,
    log_size: Arc<LogSizeTracker>,
}

impl SnapshotBuilder {
    /// Serializes the state with `write`, and saves the result.
    async fn build(
        &mut self,
        write: fn(&SnapshotStore, SnapshotEncoder) -> Result<SnapshotData, StoreError>,
    ) -> Result<Snapshot, io::Error> {
        let serialize = self.serialize.lock().take();
        let serialize = serialize.ok_or_else(|| io::Error::other("the snapshot was already built"))?;
        let serialize = serialize.map_err(io::Error::other)?;
        let store = Arc::clone(&self.snapshots);
        let meta = self.meta.clone();
        let build = move |_: &dyn Engine| {
            let data = write(&store, serialize)?;
            store.save(&meta, &data)?;
            Ok(data)
        };
        let _permit = self.disk.snapshots.acquire().await;
        let snapshot = self.disk.run(build).await.map_err(io::Error::other)?;
        self.log_size.record_snapshot(snapshot.len());
        Ok(Snapshot { meta: self.meta.clone(), snapshot })
    }
}

impl RaftSnapshotBuilder<Types> for SnapshotBuilder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        self.build(SnapshotStore::write).await
    }
}
