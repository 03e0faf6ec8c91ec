//! The task that measures the scheduler lag and applies the connection rate that `rate_controller` derives from it.
//!
//! It measures often only while the rate limit is in use, so that an idle node stays idle. Start at [`adapt_rate`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::admission::Admission;
use super::rate_controller::Observation;
use crate::Counters;

/// The time between two updates of the rate during a storm. The controller's constants assume this period.
const UPDATE_INTERVAL: Duration = Duration::from_millis(20);

/// The time between two measurements of the lag during a storm.
const PROBE_INTERVAL: Duration = Duration::from_millis(2);

/// The time between two measurements of the usual lag.
const QUIET_INTERVAL: Duration = Duration::from_millis(250);

/// Adjusts the rate of `admission` until the future is dropped. Returns at once if the rate is fixed or unlimited.
///
/// It must run as a task of the runtime that serves the connections, because it measures how long such a task waits.
pub(crate) async fn adapt_rate(admission: Arc<Admission>, counters: Arc<Counters>) {
    let Some(mut controller) = admission.initial_controller.clone() else { return };
    loop {
        let started = Instant::now();
        let lag = if controller.is_at_minimum() {
            tokio::select! {
                biased;
                () = admission.throttled.notified() => None,
                lag = probe(QUIET_INTERVAL) => Some(lag),
            }
        } else {
            None
        };
        let (started, lag) = match lag {
            Some(lag) => (started, lag),
            None => {
                // Only the connections that arrive from now on belong to the measured lag.
                admission.take_accepted();
                (Instant::now(), mean_lag().await)
            }
        };
        controller.update(Observation {
            elapsed: started.elapsed(),
            accepted: admission.take_accepted(),
            lag,
            has_queue: admission.has_queue(),
            is_exhausted: admission.is_exhausted(),
        });
        admission.set_rate(controller.rate(), controller.burst());
        counters.connect_rate_limit.set(controller.rate().get().into());
    }
}

/// Measures the lag repeatedly for one update interval.
async fn mean_lag() -> Duration {
    let until = Instant::now() + UPDATE_INTERVAL;
    let mut total = Duration::ZERO;
    let mut probes = 0;
    loop {
        total += probe(PROBE_INTERVAL).await;
        probes += 1;
        if Instant::now() >= until {
            return total / probes;
        }
    }
}

/// Sleeps, and returns how late the task woke up.
async fn probe(interval: Duration) -> Duration {
    let due = Instant::now() + interval;
    sleep_until(due).await;
    due.elapsed()
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use tokio::time::{advance, sleep};

    use super::*;
    use crate::Config;

    fn start(rate: u32, adaptive_connect_rate: bool) -> (Arc<Admission>, Arc<Counters>) {
        let connect_rate = NonZeroU32::new(rate).zip(NonZeroU32::new(1_000));
        let config = Config { connect_rate, adaptive_connect_rate, ..Config::default() };
        let admission = Arc::new(Admission::new(&config));
        let counters = Arc::<Counters>::default();
        tokio::spawn(adapt_rate(Arc::clone(&admission), Arc::clone(&counters)));
        (admission, counters)
    }

    /// Accepts connections, and returns how long that took.
    async fn accept(admission: Arc<Admission>, counters: Arc<Counters>, connections: u32) -> Duration {
        let started = Instant::now();
        for _ in 0..connections {
            admission.pace(&counters).await;
            admission.record_accept();
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_rises_in_a_storm_and_falls_after_it_unless_it_is_fixed() {
        let (admission, counters) = start(1_000, true);
        let took = accept(admission, Arc::clone(&counters), 11_000).await;
        assert!(took < Duration::from_secs(1), "{took:?}");
        assert!(counters.connect_rate_limit.get() > 10_000);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(counters.connect_rate_limit.get(), 1_000);

        let (admission, counters) = start(1_000, false);
        assert_eq!(accept(admission, counters, 11_000).await.as_secs(), 10);
    }

    #[tokio::test(start_paused = true)]
    async fn the_rate_also_rises_from_less_than_one_connection_per_update() {
        let (admission, counters) = start(2, true);
        let took = accept(admission, counters, 1_000).await;
        assert!(took < Duration::from_secs(3), "{took:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_whose_tasks_run_late_accepts_the_minimum_rate() {
        let (admission, counters) = start(1_000, true);
        let storm = tokio::spawn(accept(admission, counters, 10_000));
        while !storm.is_finished() {
            advance(Duration::from_millis(50)).await;
        }
        let took = storm.await.unwrap();
        assert!((9..=11).contains(&took.as_secs()), "{took:?}");
    }
}
