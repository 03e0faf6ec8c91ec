//! The messages that readers of streams have last loaded from a shard's disk.
//!
//! Readers that reconnect together read the same messages, and those that lag behind the first one then run faster until they
//! join it. So the cost of catching up hardly grows with their number. Start at [`HistoryCache`].

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use zwerm_state_machine::records::Message;

use super::store::cost;

/// A cache that evicts in the order of insertion. Evicting the lowest number, as the cache of recent messages does, would
/// discard at once what the readers that lag most have loaded.
///
/// A number never refers to another message, so nothing is invalidated.
#[derive(Debug, Default)]
pub(super) struct HistoryCache {
    messages: HashMap<u64, Arc<Message>>,
    order: VecDeque<u64>,
    bytes: usize,
}

impl HistoryCache {
    pub(super) fn get(&self, number: u64) -> Option<Arc<Message>> {
        self.messages.get(&number).cloned()
    }

    pub(super) fn extend(&mut self, loaded: &[(u64, Arc<Message>)], max_bytes: usize) {
        for (number, message) in loaded {
            if self.messages.insert(*number, Arc::clone(message)).is_none() {
                self.order.push_back(*number);
                self.bytes += cost(message);
            }
        }
        while self.bytes > max_bytes
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.messages.remove(&oldest).map_or(0, |message| cost(&message));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_loaded_message_leaves_first_whatever_its_number() {
        let message = Arc::new(Message::default());
        let mut cache = HistoryCache::default();
        for number in [9, 1, 9, 2] {
            cache.extend(&[(number, Arc::clone(&message))], 2 * cost(&message));
        }
        assert_eq!([9, 1, 2].map(|number| cache.get(number).is_some()), [false, true, true]);
    }
}
