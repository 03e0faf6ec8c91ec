//! Counts long topic aliases as memory of their connection. Start at `Driver::charge_aliases`.

use tokio::time::Instant;
use zwerm_runtime::MemoryBudget;
use zwerm_transport::Link;

use super::driver::Driver;
use crate::extension::Extension;

/// The bytes of aliases that the estimate for a connection includes.
const INCLUDED_BYTES: usize = 4 << 10;

/// The bytes that are counted until the connection closes.
#[derive(Debug)]
pub(super) struct AliasCharge {
    memory: MemoryBudget,
    bytes: usize,
}

impl Drop for AliasCharge {
    fn drop(&mut self) {
        self.memory.remove_connection(self.bytes);
    }
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Disconnects the client if its aliases have grown and do not fit. MQTT cannot refuse just an alias.
    #[inline(always)]
    pub(super) fn charge_aliases(&mut self, now: Instant) {
        let Some(bytes) = self.session.alias_bytes().checked_sub(INCLUDED_BYTES) else { return };
        let new = || AliasCharge { memory: self.shared.memory.clone(), bytes: 0 };
        let charge = self.cold.get_or_insert_default().aliases.get_or_insert_with(new);
        if bytes <= charge.bytes {
            return;
        }
        if charge.memory.try_add_connection(bytes - charge.bytes) {
            charge.bytes = bytes;
        } else {
            self.disconnect_for_memory("there is no memory for its topic aliases (limits.memory)", now);
        }
    }
}
