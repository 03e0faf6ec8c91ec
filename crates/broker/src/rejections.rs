//! The latest publishes and CONNECTs that this node rejected for another reason than the ACL. Start at [`Rejections`].

use std::collections::VecDeque;

use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_wire::ReasonCode;

use crate::access::AclDenial;

/// The number of entries that a node keeps. The oldest is dropped for a new one.
const MAX_ENTRIES: usize = 128;

/// The latest rejected message of one client to one topic.
#[derive(Debug, Clone)]
pub struct RejectedPublish {
    /// When it was rejected.
    pub at: Instant,
    /// The publisher, truncated if it is long.
    pub client_id: String,
    /// The topic, truncated if it is long. It is empty for a CONNECT.
    pub topic: String,
    /// The reason.
    pub reason: ReasonCode,
}

/// A ring that is separate from the client history, which a busy publisher would otherwise displace.
#[derive(Debug, Default)]
pub(crate) struct Rejections(Mutex<VecDeque<RejectedPublish>>);

impl Rejections {
    #[cold]
    pub(crate) fn record(&self, client_id: &str, topic: &str, reason: ReasonCode) {
        let [client_id, topic] = [client_id, topic].map(|text| AclDenial::truncate(text).to_owned());
        let mut entries = self.0.lock();
        match entries.iter().rposition(|entry| entry.client_id == client_id && entry.topic == topic) {
            Some(index) => drop(entries.remove(index)),
            None if entries.len() == MAX_ENTRIES => drop(entries.pop_front()),
            None => {}
        }
        entries.push_back(RejectedPublish { at: Instant::now(), client_id, topic, reason });
    }

    /// Returns the entries, oldest first.
    pub(crate) fn all(&self) -> Vec<RejectedPublish> {
        self.0.lock().iter().cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ring_is_bounded_and_repetitions_displace_nothing() {
        let rejections = Rejections::default();
        for topic in (0..=MAX_ENTRIES).chain([7; MAX_ENTRIES]) {
            rejections.record("pump", &topic.to_string(), ReasonCode::QuotaExceeded);
        }
        let all = rejections.all();
        assert_eq!((all.len(), &*all[0].topic, &*all[MAX_ENTRIES - 1].topic), (MAX_ENTRIES, "1", "7"));
    }
}
