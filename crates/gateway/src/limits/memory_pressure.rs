//! Backpressure under memory pressure. When memory is low, reading from a publisher pauses briefly after each message.
//! When it is critical, the pause is longer and new clients are rejected.
//!
//! Reading never stops entirely, because acknowledgments from clients free memory. The caller supplies the
//! measurements. Start at [`MemoryPressure::record`].

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The high and critical watermarks, in eighths of the memory limit.
const HIGH_WATERMARK: u64 = 6;
const CRITICAL_WATERMARK: u64 = 7;

/// How long reading pauses after a publish, above the high and the critical watermark respectively.
const HIGH_PAUSE: Duration = Duration::from_millis(100);
const CRITICAL_PAUSE: Duration = Duration::from_secs(2);

/// The memory usage of a node. There is no pressure until the first measurement.
#[derive(Debug, Default)]
pub struct MemoryPressure {
    used: AtomicU64,
    limit: AtomicU64,
}

impl MemoryPressure {
    /// Records the bytes in use and the memory limit.
    pub fn record(&self, used: u64, limit: u64) {
        self.limit.store(limit, Ordering::Relaxed);
        self.used.store(used, Ordering::Relaxed);
    }

    /// Returns the last measurement: the bytes in use and the memory limit.
    #[must_use]
    pub fn bytes(&self) -> (u64, u64) {
        (self.used.load(Ordering::Relaxed), self.limit.load(Ordering::Relaxed))
    }

    /// Returns whether memory is low enough that publishers are throttled.
    #[must_use]
    pub fn is_high(&self) -> bool {
        self.exceeds(HIGH_WATERMARK)
    }

    fn exceeds(&self, eighths: u64) -> bool {
        let (used, limit) = self.bytes();
        limit > 0 && used >= limit / 8 * eighths
    }

    /// Returns how long to pause reading from a client that has just published, if at all.
    pub fn pause(&self) -> Option<Duration> {
        self.is_high().then(|| if self.exceeds(CRITICAL_WATERMARK) { CRITICAL_PAUSE } else { HIGH_PAUSE })
    }

    /// Returns whether there is enough memory to admit another client.
    pub(crate) fn admits_clients(&self) -> bool {
        !self.exceeds(CRITICAL_WATERMARK)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_pressure_pauses_publishers_and_critical_rejects_clients() {
        let pressure = MemoryPressure::default();
        assert!(pressure.pause().is_none() && pressure.admits_clients(), "there is no measurement yet");
        for (used, pause, admits_clients) in [
            (0, None, true),
            (749, None, true),
            (750, Some(HIGH_PAUSE), true),
            (875, Some(CRITICAL_PAUSE), false),
        ] {
            pressure.record(used, 1_000);
            assert_eq!((pressure.pause(), pressure.admits_clients()), (pause, admits_clients), "{used}");
        }
        pressure.record(749, 1_000);
        assert_eq!(pressure.pause(), None, "the pressure is gone");
    }
}
