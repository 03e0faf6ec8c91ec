//! Derives the connection rate from the scheduler lag, which is how late a task runs after its event.
//!
//! Every message of a connected client waits for that lag, so it is the cost of a reconnect storm to those clients. The
//! controller raises the rate while the lag is below a target, and lowers it while the lag is above. The target is a
//! multiple of the lag without new connections, so a node that is busy with messages still admits clients quickly.
//!
//! The latency of a CONNECT is not a signal, because a slow disk raises it without any overload: larger batches then
//! sustain the same rate. A cluster that cannot keep up shows instead as handshakes that wait for a permit.
//!
//! The rate never falls below the configured one. This module reads no clock. Start at [`RateController::update`].

use std::num::NonZeroU32;
use std::time::Duration;

/// The target is the usual lag times this factor, plus the margin.
const TARGET_FACTOR: u32 = 2;
const TARGET_MARGIN: Duration = Duration::from_micros(500);

/// The lowest assumed usual lag. The lag is measured with a timer that has a resolution of one millisecond.
const MIN_USUAL_LAG: Duration = Duration::from_millis(1);

/// The highest target. It is far below the duration of a lease, so that new clients cannot cost the node its lease.
const MAX_TARGET: Duration = Duration::from_millis(100);

/// The weight of a new sample in the usual lag is one over this number.
const SMOOTHING: u32 = 8;

/// The relative change of the rate per update, for a lag that differs from the target by the whole target.
const GAIN: f64 = 0.25;

/// The factor of the largest decrease in one update.
const BACKOFF: f64 = 0.8;

/// The rate exceeds the actual arrivals by at most this factor, because a rate that was not used is not known to be safe.
const MAX_HEADROOM: f64 = 2.0;

/// The factor by which an unused rate decays per update. It is gentle, so that a pause within a storm costs little.
const DECAY: f64 = 0.9;

/// The highest rate, in connections per second.
const MAX_RATE: f64 = 1_000_000.0;

/// The number of connections that are always accepted at once, unless the configured burst is lower.
const MIN_BURST: f64 = 16.0;

/// What the node measured since the previous update.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Observation {
    /// The length of the period.
    pub(crate) elapsed: Duration,
    /// The number of connections accepted.
    pub(crate) accepted: u32,
    /// The mean scheduler lag.
    pub(crate) lag: Duration,
    /// Whether handshakes are waiting for a permit.
    pub(crate) has_queue: bool,
    /// Whether the rate is used up right now. At a low rate, most periods have no connection that would show this.
    pub(crate) is_exhausted: bool,
}

/// The controller's state.
#[derive(Debug, Clone)]
pub(crate) struct RateController {
    min_rate: f64,
    max_burst: f64,
    rate: f64,
    /// The moving average of the lag while few clients connect.
    usual_lag: Duration,
    last_lag: Duration,
}

impl RateController {
    /// Creates a controller that starts at `min_rate` connections per second.
    pub(crate) fn new(min_rate: NonZeroU32, max_burst: NonZeroU32) -> Self {
        let min_rate = f64::from(min_rate.get());
        let max_burst = f64::from(max_burst.get());
        Self { min_rate, max_burst, rate: min_rate, usual_lag: MIN_USUAL_LAG, last_lag: Duration::ZERO }
    }

    /// Adjusts the rate to an observation.
    pub(crate) fn update(&mut self, observation: Observation) {
        let Observation { elapsed, accepted, lag, has_queue, is_exhausted } = observation;
        let arrivals = f64::from(accepted) / elapsed.max(MIN_USUAL_LAG).as_secs_f64();
        let arrivals = if is_exhausted { arrivals.max(self.rate) } else { arrivals };
        // A pause within a storm is not usual, so the rate must have decayed first.
        if self.is_at_minimum() && arrivals < self.min_rate / MAX_HEADROOM {
            // One long stall must not raise the target much.
            let sample = lag.clamp(MIN_USUAL_LAG, self.target() * 2);
            self.usual_lag = (self.usual_lag * (SMOOTHING - 1) + sample) / SMOOTHING;
        }
        let slack = 1.0 - lag.div_duration_f64(self.target());
        let factor = if has_queue { BACKOFF } else { (1.0 + GAIN * slack).max(BACKOFF) };
        let ceiling = (arrivals * MAX_HEADROOM).max(self.rate * DECAY).min(MAX_RATE);
        self.rate = (self.rate * factor).min(ceiling).max(self.min_rate);
        self.last_lag = lag;
    }

    /// Returns whether the rate is the configured minimum.
    pub(crate) fn is_at_minimum(&self) -> bool {
        self.rate <= self.min_rate
    }

    /// Returns the connections per second.
    pub(crate) fn rate(&self) -> NonZeroU32 {
        whole(self.rate)
    }

    /// Returns how many connections may be accepted at once. It is small, because a burst delays connected clients.
    /// However, a listener runs only once per lag, and must then be able to catch up with the minimum rate.
    pub(crate) fn burst(&self) -> NonZeroU32 {
        let within_target = self.rate * self.target().as_secs_f64();
        let catching_up = self.min_rate * 2.0 * self.last_lag.as_secs_f64();
        whole(within_target.max(catching_up).max(MIN_BURST).min(self.max_burst))
    }

    fn target(&self) -> Duration {
        (self.usual_lag * TARGET_FACTOR + TARGET_MARGIN).min(MAX_TARGET)
    }
}

fn whole(number: f64) -> NonZeroU32 {
    NonZeroU32::new(number as u32).unwrap_or(NonZeroU32::MIN)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(20);
    const MILLISECOND: Duration = Duration::from_millis(1);

    fn quiet(lag: Duration) -> Observation {
        Observation { elapsed: lag, accepted: 0, lag, has_queue: false, is_exhausted: false }
    }

    /// A node whose run queue grows when it admits more connections than it can process.
    struct Node {
        controller: RateController,
        /// The connections per second that use up the remaining CPU time.
        capacity: f64,
        /// The lag without new connections.
        usual_lag: Duration,
        /// The queued work in seconds.
        backlog: f64,
        has_queue: bool,
    }

    impl Node {
        /// Creates a node that has run for a while without new connections.
        fn new(capacity: f64, usual_lag: Duration) -> Self {
            let controller = RateController::new(whole(1_000.0), whole(1_000.0));
            let mut node = Self { controller, capacity, usual_lag, backlog: 0.0, has_queue: false };
            node.run(0.0, 1);
            node
        }

        /// Offers `demand` connections per second. Returns the admitted rate and the highest lag.
        fn run(&mut self, demand: f64, seconds: u32) -> (f64, Duration) {
            let mut total = 0.0;
            let mut highest = Duration::ZERO;
            for _ in 0..seconds * 50 {
                let admitted = demand.min(f64::from(self.controller.rate().get())) * PERIOD.as_secs_f64();
                let before = self.backlog;
                self.backlog = (before + admitted / self.capacity - PERIOD.as_secs_f64()).max(0.0);
                let lag = self.usual_lag + Duration::from_secs_f64(f64::midpoint(before, self.backlog));
                let accepted = admitted as u32;
                let has_queue = self.has_queue;
                self.controller.update(Observation { elapsed: PERIOD, accepted, has_queue, ..quiet(lag) });
                total += admitted;
                highest = highest.max(lag);
            }
            (total / f64::from(seconds), highest)
        }
    }

    #[test]
    fn a_storm_gets_most_of_the_capacity_of_idle_and_busy_nodes_within_five_times_the_usual_lag() {
        for capacity in [2_000.0, 10_000.0, 50_000.0] {
            for usual_lag in [2, 5, 20].map(Duration::from_millis) {
                let (rate, highest) = Node::new(capacity, usual_lag).run(f64::MAX, 10);
                assert!(rate > 0.85 * capacity, "{rate} of {capacity} per second at {usual_lag:?}");
                assert!(highest < 5 * usual_lag, "{highest:?} for {capacity} per second at {usual_lag:?}");
            }
        }
    }

    #[test]
    fn the_rate_follows_a_loss_of_capacity_and_recovers() {
        let mut node = Node::new(20_000.0, MILLISECOND);
        node.run(f64::MAX, 2);
        node.capacity = 4_000.0;
        node.run(f64::MAX, 2);
        let (rate, highest) = node.run(f64::MAX, 2);
        assert!((3_400.0..4_100.0).contains(&rate) && highest < 10 * MILLISECOND, "{rate}, {highest:?}");
        node.capacity = 20_000.0;
        assert!(node.run(f64::MAX, 2).0 > 16_000.0);
    }

    #[test]
    fn an_overloaded_node_keeps_the_minimum_rate_and_does_not_get_used_to_the_lag() {
        let mut node = Node::new(500.0, MILLISECOND);
        let target = node.controller.target();
        node.run(f64::MAX, 5);
        assert_eq!((node.controller.rate().get(), node.controller.target()), (1_000, target));
    }

    #[test]
    fn waiting_handshakes_lower_the_rate_without_any_lag() {
        let mut node = Node::new(f64::MAX, MILLISECOND);
        node.run(30_000.0, 1);
        assert!(node.controller.rate().get() >= 30_000);
        node.has_queue = true;
        node.run(30_000.0, 1);
        assert!(node.controller.is_at_minimum());
    }

    #[test]
    fn the_rate_stays_near_the_demand_and_returns_to_the_minimum() {
        let mut node = Node::new(f64::MAX, MILLISECOND);
        node.run(3_000.0, 5);
        assert!((3_000..=6_000).contains(&node.controller.rate().get()), "{:?}", node.controller);
        node.run(0.0, 1);
        assert_eq!((node.controller.rate().get(), node.controller.burst().get()), (1_000, 16));
    }

    #[test]
    fn one_stall_barely_moves_the_target_but_widens_the_burst() {
        let mut controller = Node::new(1.0, MILLISECOND).controller;
        let lag = Duration::from_millis(300);
        controller.update(quiet(lag));
        assert!(controller.target() < 4 * MILLISECOND, "{controller:?}");
        assert_eq!(controller.burst().get(), 600);
        let lag = Duration::from_secs(60);
        (0..100).for_each(|_| controller.update(quiet(lag)));
        assert_eq!((controller.target(), controller.burst().get()), (MAX_TARGET, 1_000));
    }
}
