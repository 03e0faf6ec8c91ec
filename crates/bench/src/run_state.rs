//! The state that the tasks of a run share: counters, the clock, and the current stage.
//!
//! Publishers record what they send, and subscribers what they receive. QoS 0 has no acknowledgments, so publishers
//! with an in-flight limit wait here for credit from the subscribers. Start at [`RunState`].

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use anyhow::Result;
use hdrhistogram::Histogram;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// The time without deliveries after which a publisher that waits for credit assumes that its in-flight messages are
/// lost.
const CREDIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Creates a latency histogram from one microsecond to ten minutes, with three significant digits.
pub(crate) fn histogram() -> Result<Histogram<u64>> {
    Ok(Histogram::new_with_bounds(1, 600_000_000, 3)?)
}

/// The stage of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    /// Publishers are sending.
    Publishing,
    /// Publishers must stop, and subscribers receive the remaining messages.
    Draining,
    /// Subscribers must stop too.
    Finished,
}

/// Shared by all tasks of a run.
#[derive(Debug)]
pub(crate) struct RunState {
    start: Instant,
    stage: watch::Sender<Stage>,
    publishers: Vec<Outgoing>,
    /// How many subscribers get each message.
    copies: u64,
    received: AtomicU64,
    last: AtomicU64,
    measured_from: AtomicU64,
    latency: Mutex<Histogram<u64>>,
}

#[derive(Debug, Default)]
struct Outgoing {
    sent: AtomicU64,
    received: AtomicU64,
    wake_at: AtomicU64,
    wake: Notify,
}

impl RunState {
    /// Creates the state for a run in which each message goes to `copies` subscribers.
    ///
    /// # Errors
    /// Never fails in practice, because the histogram's bounds are fixed.
    pub(crate) fn new(publishers: u32, copies: u32) -> Result<Self> {
        Ok(Self {
            start: Instant::now(),
            stage: watch::Sender::new(Stage::Publishing),
            publishers: (0..publishers).map(|_| Outgoing::default()).collect(),
            copies: u64::from(copies),
            received: AtomicU64::new(0),
            last: AtomicU64::new(0),
            measured_from: AtomicU64::new(u64::MAX),
            latency: Mutex::new(histogram()?),
        })
    }

    /// Returns the time since the start of the run.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Converts a time since the start of the run to an instant.
    pub(crate) fn instant(&self, at: Duration) -> Instant {
        self.start + at
    }

    /// Returns a watch of the stage.
    pub(crate) fn stages(&self) -> watch::Receiver<Stage> {
        self.stage.subscribe()
    }

    /// Advances the run to a stage.
    pub(crate) fn enter(&self, stage: Stage) {
        self.stage.send_replace(stage);
    }

    /// Starts measuring the latency of messages sent from now on.
    pub(crate) fn measure(&self) {
        self.measured_from.store(nanos(self.now()), SeqCst);
    }

    /// Returns when measuring started. The latency of earlier messages is not recorded.
    pub(crate) fn measured_from(&self) -> Duration {
        Duration::from_nanos(self.measured_from.load(SeqCst))
    }

    /// Records that a publisher has sent `total` messages. It is called before they are written.
    pub(crate) fn sent(&self, publisher: u32, total: u64) {
        if let Some(outgoing) = self.publishers.get(publisher as usize) {
            outgoing.sent.store(total, SeqCst);
        }
    }

    /// Returns the number of messages that a publisher has sent.
    pub(crate) fn sent_by(&self, publisher: u32) -> u64 {
        self.publishers.get(publisher as usize).map_or(0, |outgoing| outgoing.sent.load(SeqCst))
    }

    /// Returns the number of messages that all publishers have sent.
    pub(crate) fn published(&self) -> u64 {
        self.publishers.iter().map(|outgoing| outgoing.sent.load(SeqCst)).sum()
    }

    /// Returns the number of deliveries expected for the messages sent so far.
    pub(crate) fn expected(&self) -> u64 {
        self.published() * self.copies
    }

    /// Returns the number of deliveries so far, excluding duplicates.
    pub(crate) fn received(&self) -> u64 {
        self.received.load(SeqCst)
    }

    /// Returns the time of the last delivery.
    pub(crate) fn last_received(&self) -> Duration {
        Duration::from_nanos(self.last.load(SeqCst))
    }

    /// Records `new` deliveries, and the latencies of the measured ones in microseconds.
    pub(crate) fn delivered(&self, new: u64, now: Duration, latencies: &[u64]) {
        if new > 0 {
            self.received.fetch_add(new, SeqCst);
            self.last.fetch_max(nanos(now), SeqCst);
        }
        if !latencies.is_empty() {
            let mut histogram = self.latency.lock();
            latencies.iter().for_each(|micros| histogram.saturating_record(*micros));
        }
    }

    /// Returns the recorded latencies.
    pub(crate) fn latency(&self) -> Histogram<u64> {
        self.latency.lock().clone()
    }

    /// Returns credit to a publisher for delivered messages.
    pub(crate) fn credit(&self, publisher: u32, messages: u64) {
        let Some(outgoing) = self.publishers.get(publisher as usize) else { return };
        let before = outgoing.received.fetch_add(messages, SeqCst);
        let wake_at = outgoing.wake_at.load(SeqCst);
        if before < wake_at && wake_at <= before + messages {
            outgoing.wake.notify_one();
        }
    }

    /// Returns the number of a publisher's messages delivered, averaged over its subscribers.
    pub(crate) fn arrived(&self, publisher: u32) -> u64 {
        let outgoing = self.publishers.get(publisher as usize);
        outgoing.map_or(0, |outgoing| outgoing.received.load(SeqCst) / self.copies.max(1))
    }

    /// Waits until `messages` of a publisher's messages are delivered. After a second without progress, missing
    /// messages count as delivered.
    ///
    /// This is cancel safe.
    pub(crate) async fn wait_for_delivery(&self, publisher: u32, messages: u64) {
        let Some(outgoing) = self.publishers.get(publisher as usize) else { return };
        let wanted = messages * self.copies;
        outgoing.wake_at.store(wanted, SeqCst);
        while outgoing.received.load(SeqCst) < wanted {
            let before = outgoing.received.load(SeqCst);
            let woken = timeout(CREDIT_TIMEOUT, outgoing.wake.notified()).await;
            if woken.is_err() && outgoing.received.load(SeqCst) == before {
                outgoing.received.fetch_max(outgoing.sent.load(SeqCst) * self.copies, SeqCst);
            }
        }
    }
}

fn nanos(time: Duration) -> u64 {
    u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_publisher_waits_until_its_messages_have_arrived() {
        let state = RunState::new(2, 2).unwrap();
        state.sent(1, 10);
        let waiting = async {
            state.wait_for_delivery(1, 5).await;
            state.arrived(1)
        };
        let arriving = async {
            state.credit(0, 100);
            for _ in 0..10 {
                tokio::task::yield_now().await;
                state.credit(1, 1);
            }
        };
        let (arrived, ()) = tokio::join!(waiting, arriving);
        assert_eq!(arrived, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn credit_for_lost_messages_is_returned_after_a_timeout() {
        let state = RunState::new(1, 1).unwrap();
        state.sent(0, 10);
        state.credit(0, 3);
        state.wait_for_delivery(0, 8).await;
        assert_eq!(state.arrived(0), 10);
        assert_eq!(state.received(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn only_measured_latencies_are_counted() {
        let state = RunState::new(1, 3).unwrap();
        state.sent(0, 2);
        state.delivered(2, Duration::from_millis(5), &[100, 300]);
        state.delivered(0, Duration::from_millis(9), &[]);
        assert_eq!((state.expected(), state.received()), (6, 2));
        assert_eq!(state.last_received(), Duration::from_millis(5));
        let latency = state.latency();
        assert_eq!((latency.len(), latency.min()), (2, 100));
    }
}
