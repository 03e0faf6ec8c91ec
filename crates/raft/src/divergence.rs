//! Detects a leader whose log contradicts what is committed on this node.
//!
//! Raft rules that out unless a voter has forgotten entries, as after an undetected rollback. openraft does not compare
//! entries below the commit index, so the replicas would silently differ. Pure.

use zwerm_sabotage::inject_bug;

use crate::consensus::{LeaderId, LogId};

/// Returns `true` if `id`, an entry in the log of the leader `sender`, cannot be in a log that contains `committed`.
///
/// The terms in a log never decrease, and a leader has every entry that was committed before its election. That says nothing
/// about a sender that is older than `vote`, the latest leader or candidate that this node knows. An entry can be committed
/// several terms after it was written, and a leader of a term in between may have another one in its place.
pub(crate) fn contradicts(committed: LogId, vote: LeaderId, sender: LeaderId, id: LogId) -> bool {
    inject_bug!(Divergence, return false);
    let is_newer_below = id.index <= committed.index && id.leader_id > committed.leader_id;
    let is_older_above = id.index >= committed.index && id.leader_id < committed.leader_id;
    sender >= vote && (is_newer_below || is_older_above)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leader(term: u64) -> LeaderId {
        LeaderId { term, node_id: 1 }
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId { leader_id: leader(term), index }
    }

    /// Figure 8 of the Raft paper: the leader of term 4 commits an entry of term 2, and a request of term 3 arrives late.
    #[test]
    fn a_deposed_leader_may_lack_an_older_entry_that_was_committed_after_its_term() {
        assert!(!contradicts(id(2, 2), leader(4), leader(3), id(3, 2)));
        assert!(!contradicts(id(2, 2), leader(4), leader(3), id(1, 2)));
        assert!(contradicts(id(2, 2), leader(4), leader(5), id(3, 2)));
    }

    #[test]
    fn only_a_log_without_the_committed_entry_contradicts_it() {
        for (sender, term, index, expected) in [
            (5, 5, 10, false),
            (5, 4, 9, false),
            (7, 5, 11, false),
            (7, 7, 11, false),
            // A deposed leader still has entries that were replaced.
            (4, 4, 12, false),
            (7, 7, 10, true),
            (7, 7, 3, true),
            (7, 4, 10, true),
            (7, 4, 12, true),
        ] {
            assert_eq!(
                contradicts(id(5, 10), leader(5), leader(sender), id(term, index)),
                expected,
                "{sender} {term} {index}"
            );
        }
    }
}
