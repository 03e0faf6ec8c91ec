//! The filters that the bridge's remote sessions may have, which the checkpoint stores.
//!
//! MQTT cannot list the subscriptions of a session, so the bridge must remember a filter to unsubscribe from it after an edit.
//! Start at [`SessionFilters::update`].

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;
use zwerm_wire::TopicFilter;

use crate::address::Address;
use crate::routes::Routes;

/// The filters of this definition and of earlier ones.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SessionFilters {
    current: Vec<String>,
    /// The oldest comes first.
    removed: Vec<String>,
    /// The hashes of the addresses whose sessions have none of the removed filters. Each address may have its own session.
    cleared: BTreeSet<u32>,
}

fn hash(address: &Address) -> u32 {
    xxh3_64(address.to_string().as_bytes()) as u32
}

impl SessionFilters {
    /// Adopts the filters of a definition, and notes those that it no longer has.
    pub(crate) fn update(&mut self, routes: &Routes) {
        let current: Vec<_> =
            routes.remote_filters().iter().map(|remote| remote.filter.to_string()).collect();
        let mut removed = std::mem::take(&mut self.current);
        removed.retain(|filter| !current.contains(filter));
        if !removed.is_empty() {
            self.cleared.clear();
        }
        self.removed.retain(|filter| !current.contains(filter));
        self.removed.append(&mut removed);
        self.current = current;
    }

    /// Returns the removed filters that the session at an address may still have.
    pub(crate) fn removed_at(&self, address: &Address) -> Vec<TopicFilter> {
        if self.cleared.contains(&hash(address)) {
            return Vec::new();
        }
        self.removed.iter().filter_map(|filter| TopicFilter::new(filter.as_str()).ok()).collect()
    }

    /// Notes that the session at one of the addresses has none of the removed filters.
    pub(crate) fn record_cleared(&mut self, address: &Address, addresses: &[Address]) {
        self.cleared.insert(hash(address));
        if self.removed.is_empty() || addresses.iter().all(|address| self.cleared.contains(&hash(address))) {
            self.removed.clear();
            self.cleared.clear();
        }
    }

    /// Forgets the older half of the removed filters, or else half of the current ones. Returns false if none is left.
    pub(crate) fn shrink(&mut self) -> bool {
        let filters = if self.removed.is_empty() { &mut self.current } else { &mut self.removed };
        let count = filters.len().div_ceil(2);
        filters.drain(..count);
        count > 0
    }
}
