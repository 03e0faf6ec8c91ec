//! Admission control, which protects connected clients from a reconnect storm.
//!
//! Accepts are rate limited, and the excess waits in the kernel's listen backlog at no cost. Each expensive step (the
//! computation of a TLS handshake, a password hash, a token, and the claim of a client ID) has its own [`WaitQueue`]. A client holds no
//! permit while it waits for another, and is dropped if it has left when its turn comes. A client that gets no permit and is still
//! there is rejected after a random delay, because clients that are rejected at the same time would retry at the same time. Start at [`Admission::new`].

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use zwerm_authn::WaitQueue;

use super::bucket::TokenBucket;
use super::descriptors::DescriptorBudget;
use crate::{Config, Counters};

/// Enough new TLS handshakes to keep a thread busy. More would only delay the later steps of those that have begun.
const TLS_HANDSHAKES_PER_CPU: usize = 4;

/// The admission state, shared by all listeners.
#[derive(Debug)]
pub(crate) struct Admission {
    /// The accept rate limit, or `None` if there is none.
    pace: Option<Mutex<TokenBucket>>,
    /// Whether the rate limit applies only while handshakes have to wait. Without any limit, a long storm would overflow the
    /// wait queues, and clients would be rejected instead of delayed.
    is_adaptive: bool,
    pub(crate) descriptors: DescriptorBudget,
    pub(crate) tls: WaitQueue,
    pub(crate) passwords: Arc<WaitQueue>,
    pub(crate) tokens: Arc<WaitQueue>,
    pub(crate) connects: WaitQueue,
    /// Permits for delayed rejections. Without one, a client is rejected immediately.
    delayed_rejections: Semaphore,
    jitter: Duration,
}

impl Admission {
    pub(crate) fn new(config: &Config) -> Self {
        let now = Instant::now().into_std();
        let pace = config.connect_rate.map(|(rate, burst)| Mutex::new(TokenBucket::new(rate, burst, now)));
        let cpus = std::thread::available_parallelism().map_or(1, usize::from);
        let queue = |permits| WaitQueue::new(permits, config.max_waiting, config.busy_after);
        Self {
            pace,
            is_adaptive: config.adaptive_connect_rate,
            descriptors: DescriptorBudget::new(config.max_files),
            tls: queue(config.max_tls_handshakes.min(cpus * TLS_HANDSHAKES_PER_CPU)),
            passwords: Arc::new(queue(cpus)),
            tokens: Arc::new(queue(cpus)),
            connects: queue(config.max_handshakes),
            delayed_rejections: Semaphore::new(config.max_waiting.min(Semaphore::MAX_PERMITS)),
            jitter: config.busy_jitter,
        }
    }

    /// Waits until the rate limit allows another accept, which [`record_accept`](Self::record_accept) then records. Cancel safe.
    pub(crate) async fn pace(&self, counters: &Counters) {
        let Some(pace) = &self.pace else { return };
        while !self.is_adaptive || self.has_queue() {
            let wait = pace.lock().wait(Instant::now().into_std());
            if wait.is_zero() {
                return;
            }
            counters.accepts_paced_total.increment();
            sleep(wait).await;
        }
    }

    /// Charges one accepted connection to the rate limit.
    pub(crate) fn record_accept(&self) {
        if let Some(pace) = &self.pace {
            pace.lock().take(1, Instant::now().into_std());
        }
    }

    /// Returns whether another TLS handshake, password hash, token or CONNECT would have to wait for a permit.
    fn has_queue(&self) -> bool {
        [&self.tls, &*self.passwords, &*self.tokens, &self.connects]
            .iter()
            .any(|queue| queue.available() == 0)
    }

    /// Refunds the token of a client that has already hung up. Otherwise a backlog that takes longer than the clients'
    /// timeout would never drain, because every connection would be stale by the time it is accepted.
    pub(crate) fn refund(&self) {
        if let Some(pace) = &self.pace {
            pace.lock().refund();
        }
    }

    /// Waits for a random delay before a client is rejected as "server busy".
    pub(crate) async fn delay_rejection(&self) {
        if let Ok(_permit) = self.delayed_rejections.try_acquire() {
            sleep(scale(self.jitter, rand::random())).await;
        }
    }
}

/// Scales `max` by `random / u32::MAX`.
fn scale(max: Duration, random: u32) -> Duration {
    max.mul_f64(f64::from(random) / f64::from(u32::MAX))
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU32;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test(start_paused = true)]
    async fn accepts_are_rate_limited_after_a_burst() {
        let pace = |number| NonZeroU32::new(number).unwrap();
        let config = Config { connect_rate: Some((pace(10), pace(5))), ..Config::default() };
        let admission = Admission::new(&config);
        let counters = Counters::default();
        let started = Instant::now();
        for _ in 0..25 {
            admission.pace(&counters).await;
            admission.record_accept();
        }
        let took = started.elapsed();
        assert!((Duration::from_millis(1_990)..=Duration::from_millis(2_050)).contains(&took), "{took:?}");
        assert_eq!(counters.accepts_paced_total.get(), 20);
    }

    #[tokio::test(start_paused = true)]
    async fn an_adaptive_rate_applies_only_while_handshakes_have_to_wait() {
        let admission = Admission::new(&Config {
            connect_rate: Some((NonZeroU32::MIN, NonZeroU32::MIN)),
            adaptive_connect_rate: true,
            max_tls_handshakes: 1,
            max_handshakes: 1,
            ..Config::default()
        });
        let seconds_for_ten = async || {
            let started = Instant::now();
            for _ in 0..10 {
                admission.pace(&Counters::default()).await;
                admission.record_accept();
            }
            started.elapsed().as_secs()
        };
        for queue in [&admission.tls, &admission.connects] {
            assert_eq!(seconds_for_ten().await, 0);
            let _permit = queue.acquire().await.unwrap();
            assert_eq!(seconds_for_ten().await, 10);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn abandoned_connections_are_refunded() {
        let config = Config { connect_rate: Some((NonZeroU32::MIN, NonZeroU32::MIN)), ..Config::default() };
        let admission = Admission::new(&config);
        let counters = Counters::default();
        let started = Instant::now();
        for _ in 0..100 {
            admission.pace(&counters).await;
            admission.record_accept();
            admission.refund();
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
        admission.record_accept();
        admission.pace(&counters).await;
        assert!(started.elapsed() >= Duration::from_secs(1));
    }

    #[tokio::test(start_paused = true)]
    async fn rejections_are_jittered_while_permits_remain() {
        let config = Config { max_waiting: 2, busy_jitter: TIMEOUT, ..Config::default() };
        let admission = Admission::new(&config);
        let started = Instant::now();
        let reject = || async {
            admission.delay_rejection().await;
            started.elapsed()
        };
        let (one, two, three) = tokio::join!(reject(), reject(), reject());
        assert!(one <= TIMEOUT + Duration::from_millis(1) && two <= TIMEOUT + Duration::from_millis(1));
        assert_eq!(three, Duration::ZERO, "no permit was left");
    }

    #[test]
    fn jitter_covers_the_whole_range() {
        assert_eq!(scale(TIMEOUT, 0), Duration::ZERO);
        assert_eq!(scale(TIMEOUT, u32::MAX), TIMEOUT);
        assert_eq!(scale(TIMEOUT, u32::MAX / 2).as_millis(), 2_499);
    }
}
