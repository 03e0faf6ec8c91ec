//! The running traces of a node, and their bounded buffers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::record::{EXCERPT_BYTES, Observation, Record};
use super::selection::Selection;

/// The maximum number of traces that operators can run on a node at once.
const MAX_TRACES: usize = 8;
/// The number of records that a trace buffers. Further ones are dropped and counted.
const BUFFERED_RECORDS: usize = 4_096;
/// With [`Excess::Sample`], one record in this many is kept.
const SAMPLE_INTERVAL: u32 = 64;
/// The most that a record keeps of a payload; see [`Trace::allow_long_payloads`].
const MAX_PAYLOAD_BYTES: usize = 64 * 1024;

/// What happens to the records beyond the [allowance](Trace::allow) of a trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Excess {
    /// They are dropped and counted.
    Skip,
    /// A random one in 64 is kept with a [weight](Record::weight) of 64, so that sums remain unbiased.
    Sample,
}

/// The producers' side of a trace.
#[derive(Debug)]
struct Watcher {
    selection: Selection,
    excess: Excess,
    /// The number of records that may still be produced.
    allowance: AtomicU64,
    /// The bytes that may still be spent on payloads that exceed the default excerpt.
    payload_allowance: AtomicUsize,
    skipped: AtomicU64,
    records: mpsc::Sender<Record>,
}

impl Watcher {
    fn offer(&self, seen: &Observation<'_>) {
        let spent =
            self.allowance.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        let weight = match self.excess {
            _ if spent.is_ok() => 1,
            Excess::Sample if rand::random_ratio(1, SAMPLE_INTERVAL) => SAMPLE_INTERVAL,
            Excess::Sample => return,
            Excess::Skip => return self.skip(1),
        };
        match self.records.try_reserve() {
            Ok(slot) => slot.send(seen.to_record(weight, self.payload_bytes(seen))),
            Err(_) => self.skip(weight),
        }
    }

    /// Returns how much of the payload to keep, and charges a long one to the allowance.
    fn payload_bytes(&self, seen: &Observation<'_>) -> usize {
        let wanted = seen.message.map_or(0, |message| message.payload().len()).min(MAX_PAYLOAD_BYTES);
        let spend = |left: usize| left.checked_sub(wanted);
        let is_allowed = wanted <= EXCERPT_BYTES
            || self.payload_allowance.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok();
        if is_allowed { wanted } else { EXCERPT_BYTES }
    }

    fn skip(&self, count: u32) {
        self.skipped.fetch_add(count.into(), Ordering::Relaxed);
    }
}

/// The traces that run on this node.
#[derive(Debug, Default)]
pub struct Tracer {
    /// Whether there are any watchers. It is all that the publish path reads while there are none.
    is_active: AtomicBool,
    watchers: ArcSwap<Vec<Arc<Watcher>>>,
    /// Serializes changes, so that `is_active` agrees with `watchers`.
    changing: Mutex<()>,
}

impl Tracer {
    /// Starts a trace that may produce `allowance` records until it is [allowed](Trace::allow) more. Returns `None` if
    /// eight are running already.
    #[must_use]
    pub fn start(self: &Arc<Self>, selection: Selection, allowance: u64, excess: Excess) -> Option<Trace> {
        let _changing = self.changing.lock();
        let running = self.watchers.load().iter().filter(|watcher| !watcher.selection.sampled_only).count();
        (running < MAX_TRACES).then(|| self.add(selection, allowance, excess))
    }

    /// Starts a trace of all messages whose `traceparent` has the sampled flag. It does not count toward the limit.
    #[must_use]
    pub fn follow_sampled(self: &Arc<Self>) -> Trace {
        let _changing = self.changing.lock();
        self.add(Selection { sampled_only: true, ..Selection::default() }, u64::MAX, Excess::Skip)
    }

    fn add(self: &Arc<Self>, selection: Selection, allowance: u64, excess: Excess) -> Trace {
        let (sender, records) = mpsc::channel(BUFFERED_RECORDS);
        let allowance = allowance.into();
        let skipped = 0.into();
        let watcher = Arc::new(Watcher {
            selection,
            excess,
            allowance,
            payload_allowance: 0.into(),
            skipped,
            records: sender,
        });
        self.replace(self.watchers.load().iter().chain([&watcher]).cloned().collect());
        Trace { tracer: Arc::clone(self), watcher, records }
    }

    fn replace(&self, watchers: Vec<Arc<Watcher>>) {
        self.is_active.store(!watchers.is_empty(), Ordering::SeqCst);
        self.watchers.store(Arc::new(watchers));
    }

    /// Returns whether any trace is running. Check it before building an observation.
    #[inline(always)]
    pub(crate) fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// Returns whether a trace selects this observation.
    pub(crate) fn wants(&self, seen: &Observation<'_>) -> bool {
        self.watchers.load().iter().any(|watcher| watcher.selection.selects(seen))
    }

    /// Offers an observation to the traces that select it, and returns whether there was one.
    #[cold]
    #[inline(never)]
    pub(crate) fn record(&self, seen: Observation<'_>) -> bool {
        let watchers = self.watchers.load();
        let selecting = watchers.iter().filter(|watcher| watcher.selection.selects(&seen));
        selecting.map(|watcher| watcher.offer(&seen)).count() > 0
    }
}

/// A running trace, which ends when it is dropped.
#[derive(Debug)]
pub struct Trace {
    tracer: Arc<Tracer>,
    watcher: Arc<Watcher>,
    records: mpsc::Receiver<Record>,
}

impl Trace {
    /// Waits for the next record.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn next(&mut self) -> Option<Record> {
        self.records.recv().await
    }

    /// Allows `more` records, but no more than `max` in all. Calling it periodically limits the rate.
    pub fn allow(&self, more: u64, max: u64) {
        let add = |left: u64| Some(left.saturating_add(more).min(max));
        self.watcher.allowance.try_update(Ordering::Relaxed, Ordering::Relaxed, add).unwrap_or_default();
    }

    /// Lets the next records keep up to 64 KiB of their payloads, and `bytes` in all. It has no effect while records
    /// are waiting, so that a slow reader cannot fill the buffer with long payloads.
    pub fn allow_long_payloads(&self, bytes: usize) {
        if self.records.is_empty() {
            self.watcher.payload_allowance.store(bytes, Ordering::Relaxed);
        }
    }

    /// Returns the number of records that were dropped since the last call.
    #[must_use]
    pub fn take_skipped(&self) -> u64 {
        self.watcher.skipped.swap(0, Ordering::Relaxed)
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let _changing = self.tracer.changing.lock();
        let watchers = self.tracer.watchers.load();
        self.tracer
            .replace(watchers.iter().filter(|other| !Arc::ptr_eq(other, &self.watcher)).cloned().collect());
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use zwerm_wire::{QoS, TopicName};

    use super::super::record::Step;
    use super::*;
    use crate::message::Message;

    fn publish(tracer: &Tracer, count: usize) {
        let topic = TopicName::new("t").unwrap();
        let payload = vec![7; 1_000].into();
        let message = Message::plain("p".into(), topic, QoS::AtMostOnce, false, payload);
        for _ in 0..count {
            tracer.record(Observation::of_message(Step::Published, &message));
        }
    }

    fn drain(trace: &mut Trace) -> Vec<Record> {
        std::iter::from_fn(|| trace.next().now_or_never().flatten()).collect()
    }

    #[test]
    fn the_number_of_traces_is_limited_and_the_last_one_switches_tracing_off() {
        let tracer = Arc::new(Tracer::default());
        let start = || tracer.start(Selection::default(), 1, Excess::Skip);
        let sampled = tracer.follow_sampled();
        let mut traces: Vec<_> = std::iter::from_fn(start).collect();
        assert_eq!(traces.len(), MAX_TRACES);
        traces.pop();
        assert!(start().is_some() && tracer.is_active());
        drop((traces, sampled));
        assert!(!tracer.is_active());
    }

    #[test]
    fn records_beyond_the_allowance_or_the_buffer_are_counted() {
        let tracer = Arc::new(Tracer::default());
        let mut trace = tracer.start(Selection::default(), 2, Excess::Skip).unwrap();
        publish(&tracer, 5);
        let records = drain(&mut trace);
        assert_eq!((records.len(), trace.take_skipped()), (2, 3));
        assert_eq!((records[0].size, records[0].message.as_ref().unwrap().payload().len()), (1_000, 256));
        trace.allow(u64::MAX, u64::MAX);
        publish(&tracer, BUFFERED_RECORDS + 10);
        assert_eq!((drain(&mut trace).len(), trace.take_skipped()), (BUFFERED_RECORDS, 10));
    }

    #[test]
    fn long_payloads_are_kept_within_an_allowance_that_a_slow_reader_cannot_renew() {
        let tracer = Arc::new(Tracer::default());
        let mut trace = tracer.start(Selection::default(), 100, Excess::Skip).unwrap();
        for _ in 0..2 {
            for _ in 0..3 {
                trace.allow_long_payloads(2_500);
                publish(&tracer, 1);
            }
            let kept = drain(&mut trace).into_iter().map(|record| record.message.unwrap().payload().len());
            assert_eq!(kept.collect::<Vec<_>>(), [1_000, 1_000, 256]);
        }
    }

    #[test]
    fn weights_of_sampled_records_estimate_the_total() {
        let tracer = Arc::new(Tracer::default());
        let mut trace = tracer.start(Selection::default(), 100, Excess::Sample).unwrap();
        publish(&tracer, 100_000);
        // The standard deviation is 2,500.
        let total: u32 = drain(&mut trace).iter().map(|record| record.weight).sum();
        assert!((80_000..120_000).contains(&total), "{total}");
    }
}
