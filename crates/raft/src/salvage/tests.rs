//! Tests of how the copies of a log are combined.

use zwerm_store::{Batch, MemoryEngine, no_parts};

use super::*;
use crate::consensus::{Command, Entry, LeaderId};
use crate::log::disk::{append, put_committed};

/// Writes a log with the given term at each index. Term 0 stands for a lost entry.
fn store(terms: &[u64], committed: Option<usize>) -> MemoryEngine {
    let id =
        |index: usize| LogId { leader_id: LeaderId { term: terms[index], node_id: 1 }, index: index as u64 };
    let mut batch = Batch::new();
    for index in (0..terms.len()).filter(|index| terms[*index] > 0) {
        let payload = EntryPayload::Normal(Command(terms[index].to_string().into()));
        append(&mut batch, 1, vec![Entry { log_id: id(index), payload }], no_parts);
    }
    if let Some(index) = committed {
        put_committed(&mut batch, 1, id(index));
    }
    let store = MemoryEngine::new();
    store.commit(batch).unwrap();
    store
}

/// Returns the term of each replayed entry, followed by `?` unless it is known to be committed, and the gaps.
fn replay(stores: &[MemoryEngine]) -> String {
    let stores: Vec<&dyn Engine> = stores.iter().map(|store| store as &dyn Engine).collect();
    let mut history = History::read(&stores, GroupId(1)).unwrap();
    let base = history.bases()[0];
    let describe = |step| match step {
        Step::Command { command, is_committed, .. } => {
            format!("{}{}", command.escape_ascii(), if is_committed { "" } else { "?" })
        }
        Step::Gap(indexes) => format!("gap({indexes:?})"),
    };
    history.replay(&base).map(describe).collect::<Vec<_>>().join(" ")
}

#[test]
fn later_term_wins_over_a_longer_log() {
    assert_eq!(replay(&[store(&[1, 1, 1, 1], Some(0)), store(&[1, 2], None)]), "1 2?");
}

#[test]
fn lost_entry_is_taken_from_a_copy_that_committed_it() {
    assert_eq!(replay(&[store(&[1, 0, 2], None), store(&[1, 1], Some(1))]), "1 1 2?");
}

#[test]
fn lost_entry_is_taken_from_a_copy_of_the_same_leader() {
    assert_eq!(replay(&[store(&[1, 0, 2], None), store(&[1, 2], None)]), "1? 2? 2?");
}

#[test]
fn entry_that_may_have_been_replaced_does_not_fill_a_gap() {
    assert_eq!(replay(&[store(&[1, 0, 0, 2], None), store(&[1, 1, 1], Some(0))]), "1 gap(1..=2) 2?");
}

#[test]
fn committed_entries_that_are_missing_at_the_end_are_a_gap() {
    assert_eq!(replay(&[store(&[1, 1, 0, 0], Some(3))]), "1 1 gap(2..=3)");
}

#[test]
fn replaced_entries_that_reappear_are_ignored() {
    assert_eq!(replay(&[store(&[1, 2, 1, 1], None)]), "1? 2?");
}
