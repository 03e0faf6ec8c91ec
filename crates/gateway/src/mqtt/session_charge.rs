//! Counts long topic aliases and unreleased QoS 2 packet IDs as memory of their connection. Start at `Driver::charge_session`.

use tokio::time::Instant;
use zwerm_runtime::ConnectionCharge;
use zwerm_transport::Link;

use super::driver::Driver;
use crate::extension::Extension;

/// The bytes of a session that the estimate for a connection includes.
const INCLUDED_BYTES: usize = 4 << 10;

impl<L: Link, E: Extension> Driver<L, E> {
    /// Disconnects the client if its session has grown and does not fit. MQTT cannot refuse just an alias or a packet ID.
    #[inline(always)]
    pub(super) fn charge_session(&mut self, now: Instant) {
        let Some(bytes) = self.session.kept_bytes().checked_sub(INCLUDED_BYTES) else { return };
        let cold = self.cold.get_or_insert_default();
        if !cold.charge.get_or_insert_with(|| ConnectionCharge::new(&self.shared.memory)).try_raise(bytes) {
            self.disconnect_for_memory(
                "there is no memory for its topic aliases and unreleased QoS 2 messages (limits.memory)",
                now,
            );
        }
    }
}
