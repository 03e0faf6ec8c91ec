//! The IDs of outbound messages. An ID follows from the message's position in its first queue, and moves with it.

use zwerm_connector::{MessageId, Rejection};
use zwerm_state_machine::message_id_prefix;
use zwerm_state_machine::records::{KeptIds, Relocation};

use crate::text::shorten;

/// The IDs of the messages in one queue.
#[derive(Debug)]
pub(crate) struct QueueIds {
    prefix: u64,
    /// The prefixes of the messages that came from a backup.
    kept: Vec<KeptIds>,
}

impl QueueIds {
    pub(crate) fn new(cluster_id: &str, client_id: &str, session_number: u64, kept: Vec<KeptIds>) -> Self {
        Self { prefix: message_id_prefix(cluster_id, client_id, session_number), kept }
    }

    pub(crate) fn at(&self, position: u64, moved: Option<&Relocation>) -> MessageId {
        let kept = self.kept.iter().find(|kept| position <= kept.last_position);
        moved.map_or(join(kept.map_or(self.prefix, |kept| kept.prefix), position), moved_id)
    }
}

fn join(high: u64, low: u64) -> MessageId {
    MessageId((u128::from(high) << 64) | u128::from(low))
}

/// Returns the ID of a message that has moved from its first queue.
#[must_use]
pub fn moved_id(moved: &Relocation) -> MessageId {
    join(moved.id_high, moved.id_low)
}

/// Returns what a message carries to the queue of a worker.
pub(crate) fn to_worker(MessageId(id): MessageId) -> Relocation {
    Relocation { id_high: (id >> 64) as u64, id_low: id as u64, ..Relocation::default() }
}

/// Returns what a message carries to the dead letters.
pub(crate) fn to_dead_letters(id: MessageId, rejection: &Rejection, rejected_ms: u64) -> Relocation {
    Relocation {
        reason: rejection.reason.to_owned(),
        detail: shorten(&rejection.detail),
        rejected_ms,
        ..to_worker(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ids_do_not_change_between_versions_or_queues() {
        // Receivers compare the IDs that they got before and after an upgrade.
        let id = QueueIds::new("cluster", "$connector/db", 7, Vec::new()).at(300, None);
        assert_eq!(id.to_string(), "0ce79b77-69af-48a7-0000-00000000012c");
        assert_eq!(
            QueueIds::new("cluster", "$connector/db/1", 8, Vec::new()).at(1, Some(&to_worker(id))),
            id
        );
    }
}
