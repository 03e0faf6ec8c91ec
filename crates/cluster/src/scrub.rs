//! The scrub: reads all stored data in the background, so that damage is found while other replicas are intact.
//!
//! A pass checks the files of the stores, reads the logs and the snapshots, and then every message that a replica refers to.
//! Reading verifies checksums, and whatever fails is reported to the node's health. The first pass runs at startup, so a
//! node that restarts more often than the interval is scrubbed too. Start at [`Scrub::run`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use zwerm_control::NodeContext;
use zwerm_raft::DiskWork;
use zwerm_sabotage::inject_bug;
use zwerm_shards::{Auditor, Replicas, ShardView, audit_page};
use zwerm_store::keyspace::{KeySpace, LogKey, RaftLog, ShardMessage, key_after};
use zwerm_store::{Engine, StoreError, Stores};

/// The bytes that the first pass reads at full speed. The node is not ready until then, so that a rolling restart does
/// not move on from a node that is about to be rebuilt.
const STARTUP_BYTES: u64 = 128 << 20;
/// The records that are read at a time: at most 2 MiB.
const PAGE_RECORDS: usize = 32;
/// The cost at which one call of the blocking pool stops reading further pages. On a busy node, each call waits for a thread
/// and for the runtime, which takes far longer than reading a page of small records.
const STEP_COST: u64 = 1 << 20;
/// What reading a record costs beyond its size, in bytes.
const RECORD_COST: u64 = 256;
/// How often a pass tries to find out whether missed messages are damage before it moves on.
const CONFIRM_ATTEMPTS: usize = 10;
/// How often the first pass checks whether the replicas are open.
const OPEN_POLL: Duration = Duration::from_millis(50);

/// When and how fast stored data is verified.
#[derive(Debug, Clone, Copy)]
pub struct ScrubConfig {
    /// The time between the end of a pass and the start of the next. Zero runs only the pass at startup and requested ones.
    pub interval: Duration,
    /// The bytes that are read per second.
    pub rate: u64,
}

impl Default for ScrubConfig {
    fn default() -> Self {
        Self { interval: Duration::from_hours(24), rate: 8 << 20 }
    }
}

/// The progress of the scrub. Passes are numbered from 1 since the node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ScrubProgress {
    /// The passes that were begun. One is running if that is more than `completed`.
    pub started: u64,
    /// The passes that were completed.
    pub completed: u64,
    /// When the last one was completed, in milliseconds since 1970, or zero.
    pub completed_at_ms: u64,
    /// The bytes that the current or last pass has read.
    pub bytes: u64,
    /// The messages that the current or last pass has checked.
    pub messages: u64,
    /// The messages that were stored when that pass began.
    pub messages_total: u64,
}

/// Verifies the storage of this node.
#[derive(Debug)]
pub struct Scrub {
    ctx: NodeContext,
    config: ScrubConfig,
    stores: Stores,
    disk_work: DiskWork,
    replicas: Arc<Replicas>,
    auditor: Arc<Auditor>,
    progress: Mutex<ScrubProgress>,
    requested: Notify,
}

impl Scrub {
    /// The stores must report their errors to the node's [`Health`](zwerm_raft::Health).
    pub(crate) fn new(
        ctx: NodeContext,
        config: ScrubConfig,
        stores: Stores,
        disk_work: DiskWork,
        replicas: Arc<Replicas>,
        auditor: Arc<Auditor>,
    ) -> Self {
        let (progress, requested) = Default::default();
        Self { ctx, config, stores, disk_work, replicas, auditor, progress, requested }
    }

    /// Returns the current progress.
    #[must_use]
    pub fn progress(&self) -> ScrubProgress {
        *self.progress.lock()
    }

    /// Starts a pass now, or after the running one, and returns its number. The node's status shows what it finds.
    pub fn request(&self) -> u64 {
        let progress = self.progress.lock();
        self.requested.notify_one();
        progress.started + 1
    }

    /// Returns whether the part of the first pass that readiness waits for is still running.
    pub(crate) fn is_starting(&self) -> bool {
        let progress = self.progress();
        progress.completed == 0 && progress.bytes < STARTUP_BYTES
    }

    /// Runs passes until the node stops.
    pub(crate) async fn run(&self) {
        while !self.are_replicas_open() {
            tokio::time::sleep(OPEN_POLL).await;
        }
        loop {
            self.pass().await;
            if self.config.interval.is_zero() {
                self.requested.notified().await;
            } else {
                tokio::time::timeout(self.config.interval, self.requested.notified())
                    .await
                    .unwrap_or_default();
            }
        }
    }

    fn are_replicas_open(&self) -> bool {
        let control = self.ctx.control.state();
        let mut own =
            control.placement().iter().filter(|placement| placement.voters.contains(&self.ctx.own.id));
        control.is_bootstrapped() && own.all(|placement| self.replicas.get(placement.shard).is_some())
    }

    async fn pass(&self) {
        let replicas = self.replicas.all();
        let messages_total = replicas.values().map(|view| view.state().referenced_messages()).sum();
        {
            let mut progress = self.progress.lock();
            *progress = ScrubProgress {
                started: progress.started + 1,
                bytes: 0,
                messages: 0,
                messages_total,
                ..*progress
            };
        }
        self.verify(&replicas).await;
        let mut progress = self.progress.lock();
        (progress.completed, progress.completed_at_ms) = (progress.started, self.ctx.now_ms());
        tracing::info!(bytes = progress.bytes, messages = progress.messages, "storage scrub finished");
    }

    async fn verify(&self, replicas: &BTreeMap<u32, Arc<ShardView>>) {
        inject_bug!(Scrub, return);
        self.verify_records(&self.stores.log).await;
        self.verify_records(&self.stores.state).await;
        for (shard, view) in replicas {
            view.retired().run_until_cancelled(self.verify_messages(*shard, view)).await;
        }
    }

    /// Checks the files of a store, and reads everything in it except messages. It stops at the first damage.
    async fn verify_records(&self, engine: &Arc<dyn Engine>) {
        self.on_disk(engine, |engine| engine.verify_files()).await;
        let mut next = Some(RecordCursor::default());
        while let Some(cursor) = next {
            let Some(page) = self.on_disk(engine, move |engine| cursor.step(engine)).await else { return };
            self.throttle(page.bytes, page.records).await;
            next = page.next;
        }
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        engine: &Arc<dyn Engine>,
        work: impl FnOnce(&dyn Engine) -> Result<T, StoreError> + Send + 'static,
    ) -> Option<T> {
        let engine = Arc::clone(engine);
        // The engine has reported its error already.
        self.disk_work.run(move || work(engine.as_ref())).await.ok()?.ok()
    }

    async fn verify_messages(&self, shard: u32, view: &ShardView) {
        // Messages that arrive meanwhile are left to the next pass, or a busy shard would never be finished.
        let mut from = 0;
        let end = view.state().next_message();
        while from < end
            && !view.is_damaged()
            && let Some(page) = audit_page(view, from).await
        {
            let mut attempts = 0;
            while !self.auditor.confirm(shard, view, &page.missed).await {
                attempts += 1;
                if attempts == CONFIRM_ATTEMPTS {
                    tracing::warn!(
                        shard,
                        "the scrub is skipping a shard that has no leader or whose local replica is lagging"
                    );
                    return;
                }
            }
            from = page.next;
            self.progress.lock().messages += page.messages;
            self.throttle(page.bytes, page.messages).await;
        }
    }

    /// Counts what was read, and waits for as long as reading it may take at the configured rate.
    async fn throttle(&self, bytes: u64, records: u64) {
        self.progress.lock().bytes += bytes;
        if self.is_starting() {
            return tokio::task::yield_now().await;
        }
        let cost = cost(bytes, records) as f64;
        tokio::time::sleep(Duration::from_secs_f64(cost / self.config.rate.max(1) as f64)).await;
    }
}

fn cost(bytes: u64, records: u64) -> u64 {
    bytes + records * RECORD_COST
}

/// A position among the records of a store.
///
/// It reads each Raft log only as far as the log reached when the cursor entered it. A busy group appends records faster
/// than a busy node reads them page by page, so a cursor that followed the log would never get to its end.
#[derive(Debug, Default)]
struct RecordCursor {
    from: Vec<u8>,
    /// The last record to read in the log that the cursor has entered most recently.
    log_end: Option<LogKey>,
}

/// What a [`RecordCursor`] has read.
#[derive(Debug)]
struct RecordPage {
    bytes: u64,
    records: u64,
    /// Where to continue, or `None` at the end of the store.
    next: Option<RecordCursor>,
}

impl RecordCursor {
    /// Reads pages until they have cost [`STEP_COST`], or the store ends.
    fn step(self, engine: &dyn Engine) -> Result<RecordPage, StoreError> {
        let mut total = RecordPage { bytes: 0, records: 0, next: Some(self) };
        while cost(total.bytes, total.records) < STEP_COST
            && let Some(cursor) = total.next.take()
        {
            let RecordPage { bytes, records, next } = cursor.read(engine)?;
            total = RecordPage { bytes: total.bytes + bytes, records: total.records + records, next };
        }
        Ok(total)
    }

    fn read(self, engine: &dyn Engine) -> Result<RecordPage, StoreError> {
        let page = engine.scan(&self.from, &[ShardMessage::PREFIX], PAGE_RECORDS, false)?;
        let last = page.last().filter(|_| page.len() == PAGE_RECORDS);
        Ok(RecordPage {
            bytes: page.iter().map(|(_, value)| value.len() as u64).sum(),
            records: page.len() as u64,
            next: last.map(|(last, _)| self.advance(engine, last)).transpose()?,
        })
    }

    /// Returns the position after the record `last`.
    fn advance(self, engine: &dyn Engine, last: &[u8]) -> Result<Self, StoreError> {
        let from = key_after(last);
        let Some(record) = RaftLog::parse(last) else { return Ok(Self { from, log_end: None }) };
        let after_log = key_after(&RaftLog::key(LogKey { first_index: u64::MAX, chunk: u32::MAX, ..record }));
        let log_end = match self.log_end.filter(|end| end.group == record.group) {
            Some(end) => Some(end),
            None => engine.scan(&from, &after_log, 1, true)?.first().and_then(|(key, _)| RaftLog::parse(key)),
        };
        Ok(Self { from: if log_end.is_some_and(|end| record < end) { from } else { after_log }, log_end })
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use zwerm_store::keyspace::RaftSnapshot;
    use zwerm_store::{Batch, MemoryEngine};

    use super::*;

    fn append(engine: &MemoryEngine, indices: Range<u64>, value: &'static [u8]) {
        let mut batch = Batch::new();
        for (group, first_index) in indices.flat_map(|index| [(0, index), (1, index)]) {
            batch.put(RaftLog::key(LogKey { group, first_index, chunk: 0 }), value);
        }
        engine.commit(batch).unwrap();
    }

    #[test]
    fn a_pass_reads_every_old_record_and_ends_although_the_logs_grow_faster() {
        let engine = MemoryEngine::default();
        // Only the old records have contents, so the bytes count them.
        append(&engine, 0..100, b"x");
        let mut batch = Batch::new();
        batch.put(RaftSnapshot::key(0), &b"x"[..]);
        engine.commit(batch).unwrap();
        let mut next = Some(RecordCursor::default());
        let mut bytes = 0;
        let mut pages = 0;
        while let Some(cursor) = next {
            let page = cursor.read(&engine).unwrap();
            (next, bytes, pages) = (page.next, bytes + page.bytes, pages + 1);
            assert!(pages < 100, "the cursor follows a growing log");
            append(&engine, pages * 100..(pages + 1) * 100, b"");
        }
        assert_eq!(bytes, 201);
    }

    #[test]
    fn a_step_reads_many_small_records_but_few_large_ones() {
        let records_per_step = |records: u64, value| {
            let engine = MemoryEngine::default();
            append(&engine, 0..records / 2, value);
            let mut next = Some(RecordCursor::default());
            let mut steps = Vec::new();
            while let Some(cursor) = next {
                let page = cursor.step(&engine).unwrap();
                steps.push(page.records);
                next = page.next;
            }
            steps
        };
        assert_eq!(records_per_step(10_000, b""), [4_096, 4_096, 1_808]);
        assert_eq!(records_per_step(80, vec![0; 32 << 10].leak()), [32, 32, 16]);
    }
}
