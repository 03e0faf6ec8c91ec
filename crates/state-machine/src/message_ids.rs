//! Keeps the IDs of the messages in connectors' queues across a restore.
//!
//! An ID consists of a prefix and a position. A restored cluster needs new prefixes, because the old cluster may have used
//! further positions after the backup. A backup therefore records the old prefix for the positions that it contains.

use xxhash_rust::xxh3::xxh3_64;

use crate::records::KeptIds;
use crate::{Shard, is_connector};

/// Returns the first half of the IDs that a cluster assigns to the messages of a session.
///
/// A session never reuses a position, and a shard never reuses a session number, so no two messages get the same ID.
#[must_use]
pub fn message_id_prefix(cluster_id: &str, client_id: &str, session_number: u64) -> u64 {
    xxh3_64(format!("{cluster_id}\0{client_id}\0{session_number}").as_bytes())
}

impl Shard {
    /// Records the IDs of the queued messages in a copy of the state that is meant for a backup.
    pub fn keep_message_ids(&mut self, cluster_id: &str) {
        for session in self.sessions.values().filter(|session| is_connector(session.client_id())) {
            let mut kept = self.kept_ids.remove(&session.number()).unwrap_or_default();
            let Some(oldest) = session.queue.queued(0).next() else { continue };
            kept.retain(|ids| ids.last_position >= oldest.position);
            kept.push(KeptIds {
                prefix: message_id_prefix(cluster_id, session.client_id(), session.number()),
                last_position: session.last_position(),
            });
            kept.dedup_by_key(|ids| ids.last_position);
            self.kept_ids.insert(session.number(), kept);
        }
    }

    pub(crate) fn kept_ids(&self, session: u64) -> Vec<KeptIds> {
        self.kept_ids.get(&session).cloned().unwrap_or_default()
    }
}
