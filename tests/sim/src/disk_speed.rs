//! How long the syncs of a simulated node's disk take: a few milliseconds, unless the disk is slow or hangs.
//!
//! The duration of a sync is fixed when it begins, so a hang is injected together with its end. The speed belongs to
//! the machine and survives a restart of the node. Start at [`DiskSpeed::sync_time`].

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::rng::Rng;

/// How long a sync of a healthy disk takes, in microseconds.
const SYNC_US: Range<u64> = 0..3_000;

/// A shared handle to the speed of one disk.
#[derive(Debug, Clone, Default)]
pub(crate) struct DiskSpeed(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    extra_ms: u64,
    hangs_until_ms: u64,
}

impl DiskSpeed {
    /// Makes every sync that begins from now on take `extra_ms` longer. Zero restores the normal speed.
    pub(crate) fn slow_down(&self, extra_ms: u64) {
        self.0.lock().extra_ms = extra_ms;
    }

    /// Makes every sync that begins from now on last at least until `until_ms` after the start of the run.
    pub(crate) fn hang_until(&self, until_ms: u64) {
        self.0.lock().hangs_until_ms = until_ms;
    }

    /// Returns the duration of a sync that begins now.
    pub(crate) fn sync_time(&self, now_ms: u64, rng: &mut Rng) -> Duration {
        let state = self.0.lock();
        let delay_ms = state.hangs_until_ms.saturating_sub(now_ms) + state.extra_ms;
        Duration::from_millis(delay_ms) + Duration::from_micros(rng.within(SYNC_US))
    }
}
