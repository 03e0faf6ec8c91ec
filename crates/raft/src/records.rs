//! Transfers a state machine's [`Records`] to a follower, and deletes unreferenced records afterward.
//!
//! The sender reads its engine page by page ([`RecordSender`]). The receiver writes each page to its own engine
//! ([`RecordReceiver`]) and replies with the key at which to continue. Neither holds more than one page in memory.
//!
//! The position survives an interrupted transfer, a leader change and a snapshot installation, because all versions of
//! a record are interchangeable and new records have greater keys (see the rules at [`Records`]). A transfer that is
//! repeated after an interruption, or because the leader purged its log, therefore sends only newer records.
//!
//! The position is not persisted. Each page is synced even though it has no effect until the snapshot is installed,
//! because an engine must not be given gigabytes between two syncs (see `sled_engine` in `zwerm-store`).

use std::ops::Range;

use bytes::Bytes;
use zwerm_store::keyspace::key_after;
use zwerm_store::{Batch, Engine, StoreError};

use crate::disk::Disk;
use crate::proto::{self, Malformed};
use crate::{RecordFilter, Records};

/// The number of records read per scan.
const SCAN_RECORDS: usize = 64;

/// The sender's side.
#[derive(Clone)]
pub(crate) struct RecordSender {
    pub(crate) disk: Disk,
    pub(crate) records: Records,
}

/// A run of consecutive records.
pub(crate) struct Page {
    pub(crate) records: Vec<proto::Record>,
    /// The key at which the next page begins, or `None` if no records remain.
    pub(crate) next: Option<Vec<u8>>,
}

impl RecordSender {
    /// Reads the records from key `from` on, up to about `max_bytes` but at least one if any exists.
    pub(crate) async fn page(&self, from: Vec<u8>, max_bytes: usize) -> Result<Page, StoreError> {
        let end = self.records.keys.end.clone();
        self.disk.run(move |engine| read_page(engine, from, &end, max_bytes)).await
    }
}

fn read_page(
    engine: &dyn Engine,
    mut from: Vec<u8>,
    end: &[u8],
    max_bytes: usize,
) -> Result<Page, StoreError> {
    let mut records = Vec::new();
    let mut bytes = 0;
    loop {
        let found = engine.scan(&from, end, SCAN_RECORDS, false)?;
        if found.is_empty() {
            let next = (!records.is_empty()).then_some(from);
            return Ok(Page { records, next });
        }
        for (key, value) in found {
            let size = key.len() + value.len();
            if bytes > 0 && bytes + size > max_bytes {
                return Ok(Page { records, next: Some(from) });
            }
            bytes += size;
            from = key_after(&key);
            records.push(proto::Record { key, value });
        }
    }
}

/// The receiver's side.
pub(crate) struct RecordReceiver {
    disk: Disk,
    records: Records,
    /// All records before this key have been received.
    reached: Vec<u8>,
}

impl RecordReceiver {
    pub(crate) fn new(disk: Disk, records: Records) -> Self {
        let reached = records.keys.start.clone();
        Self { disk, records, reached }
    }

    /// Returns the key at which the next page must begin: after both the received records and those created locally.
    pub(crate) fn next(&self) -> Vec<u8> {
        (self.records.next)().max(self.reached.clone())
    }

    /// Commits a page if it begins at the expected key, and ignores it otherwise. Returns the key at which to continue.
    pub(crate) async fn store_page(&mut self, page: proto::RecordPage) -> Result<Bytes, StorePageError> {
        let proto::RecordPage { from, to, records, .. } = page;
        if from != self.reached && !from.is_empty() {
            return Ok(self.reached.clone().into());
        }
        if from.is_empty() {
            self.reached = self.next();
            return Ok(self.reached.clone().into());
        }
        check_page(&from, &to, &records, &self.records.keys)?;
        let mut batch = Batch::new();
        records.into_iter().for_each(|proto::Record { key, value }| batch.put(key, value));
        self.disk.run(move |engine| engine.commit(batch).and_then(|()| engine.sync())).await?;
        self.reached = to.to_vec();
        Ok(to)
    }
}

/// A failure to store a page.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StorePageError {
    #[error(transparent)]
    Malformed(#[from] Malformed),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Checks that a page is within the machine's key range, and that its records are sorted and within the page.
fn check_page(
    from: &[u8],
    to: &[u8],
    records: &[proto::Record],
    keys: &Range<Vec<u8>>,
) -> Result<(), Malformed> {
    let inside = keys.start.as_slice() <= from && to <= keys.end.as_slice();
    let sorted = records.iter().map(|record| record.key.as_ref()).is_sorted_by(|one: &&[u8], two| one < two);
    let first = records.first().is_some_and(|first| first.key.as_ref() >= from);
    let last = records.last().is_some_and(|last| last.key.as_ref() < to);
    if inside && sorted && first && last {
        return Ok(());
    }
    Err(Malformed("a page of records is out of its range".into()))
}

/// Deletes the records in a range that a restored state does not refer to.
pub(crate) fn sweep(
    engine: &dyn Engine,
    keys: &Range<Vec<u8>>,
    is_referenced: &RecordFilter,
) -> Result<(), StoreError> {
    let mut from = keys.start.clone();
    loop {
        let page = engine.scan(&from, &keys.end, SCAN_RECORDS, false)?;
        let Some((last, _)) = page.last() else { return Ok(()) };
        from = key_after(last);
        let mut batch = Batch::new();
        for (key, value) in page {
            if !is_referenced(&key, &value) {
                batch.delete(key);
            }
        }
        if !batch.is_empty() {
            engine.commit(batch)?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use zwerm_store::{MemoryEngine, MessageLog};

    use super::*;
    use crate::DiskWork;

    const GROUP: u32 = 3;

    fn disk(engine: &Arc<MemoryEngine>) -> Disk {
        Disk::new(engine.clone(), DiskWork::Threads)
    }

    fn outgoing(engine: &Arc<MemoryEngine>) -> RecordSender {
        RecordSender { disk: disk(engine), records: records(0) }
    }

    fn records(next: u64) -> Records {
        let next = Arc::new(move || MessageLog::key_from(GROUP, next));
        Records {
            keys: MessageLog::keys(GROUP),
            next,
            is_complete: Arc::new(|_, _| Box::pin(async { true })),
        }
    }

    /// Creates a receiver for a machine that already has the records before `next`.
    fn incoming(engine: &Arc<MemoryEngine>, next: u64) -> RecordReceiver {
        RecordReceiver::new(disk(engine), records(next))
    }

    /// One record per number, of `size` bytes.
    fn filled(numbers: Range<u64>, size: usize) -> Arc<MemoryEngine> {
        let engine = Arc::new(MemoryEngine::new());
        fill(&engine, numbers, size);
        engine
    }

    fn fill(engine: &Arc<MemoryEngine>, numbers: Range<u64>, size: usize) {
        let mut log = MessageLog::new(GROUP, engine.clone());
        numbers.for_each(|number| log.store([(number, vec![7; size].into())]));
        log.commit(|_| true).unwrap();
    }

    fn all(engine: &MemoryEngine) -> Vec<(Bytes, Bytes)> {
        engine.scan(&[0], &[0xff], usize::MAX, false).unwrap()
    }

    async fn ask(incoming: &mut RecordReceiver) -> Bytes {
        incoming.store_page(proto::RecordPage::default()).await.unwrap()
    }

    fn message(from: Bytes, page: &Page) -> proto::RecordPage {
        let to = page.next.clone().unwrap().into();
        proto::RecordPage { vote: None, from, to, records: page.records.clone() }
    }

    /// Sends up to `pages` pages; returns how many there were.
    async fn send(from: &RecordSender, to: &mut RecordReceiver, pages: usize) -> usize {
        let mut next = ask(to).await;
        for sent in 0..pages {
            let page = from.page(next.to_vec(), 2_000).await.unwrap();
            let bytes: usize = page.records.iter().map(|record| record.key.len() + record.value.len()).sum();
            assert!(bytes <= 2_000 || page.records.len() == 1, "{bytes}");
            if page.next.is_none() {
                return sent;
            }
            next = to.store_page(message(next, &page)).await.unwrap();
        }
        pages
    }

    #[tokio::test]
    async fn pages_carry_everything_across_records_of_any_size() {
        for size in [1, 300, 1_900, 2_500, 200_000] {
            let sender = filled(1..40, size);
            let receiver = Arc::new(MemoryEngine::new());
            send(&outgoing(&sender), &mut incoming(&receiver, 0), usize::MAX).await;
            assert!(all(&receiver) == all(&sender), "{size}");
        }
    }

    #[tokio::test]
    async fn transfer_skips_local_records_and_resumes_after_an_interruption() {
        let sender = filled(1..100, 300);
        let receiver = filled(1..50, 300);
        let from = outgoing(&sender);
        let mut to = incoming(&receiver, 50);
        assert_eq!(ask(&mut to).await, MessageLog::key_from(GROUP, 50));
        let whole = send(&from, &mut incoming(&Arc::new(MemoryEngine::new()), 50), usize::MAX).await;
        assert_eq!(send(&from, &mut to, 3).await, 3);
        assert_eq!(send(&from, &mut to, usize::MAX).await, whole - 3);
        assert!(all(&receiver) == all(&sender));
        fill(&sender, 100..103, 300);
        assert_eq!(send(&from, &mut to, usize::MAX).await, 1, "only new records are sent");
        assert!(all(&receiver) == all(&sender));
    }

    #[tokio::test]
    async fn duplicate_or_misplaced_page_is_ignored() {
        let sender = filled(1..20, 300);
        let receiver = Arc::new(MemoryEngine::new());
        let from = outgoing(&sender);
        let mut to = incoming(&receiver, 0);
        let start = ask(&mut to).await;
        let first = from.page(start.to_vec(), 2_000).await.unwrap();
        let second = from.page(first.next.clone().unwrap(), 2_000).await.unwrap();
        let early = message(first.next.clone().unwrap().into(), &second);
        assert_eq!(to.store_page(early).await.unwrap(), start);
        assert!(all(&receiver).is_empty());
        let next = to.store_page(message(start.clone(), &first)).await.unwrap();
        let mut log = MessageLog::new(GROUP, receiver.clone());
        (1..7).for_each(|number| log.forget(number));
        log.commit(|number| number >= 7).unwrap();
        let held = all(&receiver);
        assert_eq!(to.store_page(message(start, &first)).await.unwrap(), next);
        assert!(all(&receiver) == held, "deleted records do not reappear");
    }

    #[tokio::test]
    async fn a_page_cannot_write_outside_its_range() {
        let receiver = Arc::new(MemoryEngine::new());
        let mut to = incoming(&receiver, 0);
        let from = ask(&mut to).await;
        let key = |group, number| Bytes::from(MessageLog::key_from(group, number));
        let end = key(GROUP, 100);
        let cases = [
            (vec![key(GROUP + 1, 1)], end.clone()),
            (vec![key(GROUP - 1, 1)], end.clone()),
            (vec![key(GROUP, 100)], end.clone()),
            (vec![key(GROUP, 2), key(GROUP, 1)], end.clone()),
            (vec![key(GROUP, 1)], key(GROUP + 1, 0)),
            (vec![], end.clone()),
        ];
        for (keys, to_) in cases {
            let record = |key| proto::Record { key, value: Bytes::new() };
            let records = keys.into_iter().map(record).collect();
            let page = proto::RecordPage { vote: None, from: from.clone(), to: to_, records };
            assert!(matches!(to.store_page(page).await, Err(StorePageError::Malformed(_))));
        }
        assert!(all(&receiver).is_empty());
    }

    #[test]
    fn sweep_deletes_only_unreferenced_records_in_the_range() {
        let engine = filled(1..300, 10);
        let mut log = MessageLog::new(GROUP + 1, engine.clone());
        log.store([(1, Bytes::new())]);
        log.commit(|_| true).unwrap();
        let is_referenced: RecordFilter =
            Box::new(|key, value| MessageLog::numbers(key, value).unwrap()[0].is_multiple_of(3));
        sweep(engine.as_ref(), &MessageLog::keys(GROUP), &is_referenced).unwrap();
        assert_eq!(all(&engine).len(), 99 + 1);
    }
}
