//! What a message carries to another queue. Its ID follows from its position in its first queue, and moves with it.

use zwerm_connector::{MessageId, Rejection};
use zwerm_state_machine::records::Relocation;

use crate::text::shorten;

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
    use zwerm_state_machine::QueueIds;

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
