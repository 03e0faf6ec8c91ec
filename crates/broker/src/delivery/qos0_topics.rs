//! Remembers the topics that were published with QoS 0 while a persistent session was subscribed to them.
//!
//! It is written only when a publisher's topic cache misses, and is used only for diagnosis. Start at [`Qos0Topics`].

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use zwerm_routing::stable_id;

const SLOTS: usize = 32_768;

/// A set of topic hashes, which is allocated on first use. A topic displaces the one that has the same slot.
#[derive(Debug, Default)]
pub(crate) struct Qos0Topics(OnceLock<Box<[AtomicU64]>>);

impl Qos0Topics {
    pub(super) fn insert(&self, topic: &str) {
        let hash = stable_id(topic);
        let slots = self.0.get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        let slot = &slots[hash as usize % SLOTS];
        // Publishers on other cores read the same cache line.
        if slot.load(Relaxed) != hash {
            slot.store(hash, Relaxed);
        }
    }

    pub(crate) fn contains(&self, topic: &str) -> bool {
        let hash = stable_id(topic);
        self.0.get().is_some_and(|slots| slots[hash as usize % SLOTS].load(Relaxed) == hash)
    }
}
