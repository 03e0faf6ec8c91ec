//! Memory that a client makes its connection keep, beyond the estimate for every connection. Start at [`ConnectionCharge::try_raise`].

use crate::MemoryBudget;

/// Bytes that count among those of all connections until this is dropped.
#[derive(Debug)]
pub struct ConnectionCharge {
    memory: MemoryBudget,
    bytes: usize,
}

impl ConnectionCharge {
    /// Creates a charge of nothing.
    #[must_use]
    pub fn new(memory: &MemoryBudget) -> Self {
        Self { memory: memory.clone(), bytes: 0 }
    }

    /// Raises the charge to this total, and returns whether that fits. It never falls, because tables keep their capacity.
    #[must_use]
    pub fn try_raise(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.bytes || self.memory.try_add_connection(bytes - self.bytes);
        if fits {
            self.bytes = self.bytes.max(bytes);
        }
        fits
    }
}

impl Drop for ConnectionCharge {
    fn drop(&mut self) {
        self.memory.remove_connection(self.bytes);
    }
}
