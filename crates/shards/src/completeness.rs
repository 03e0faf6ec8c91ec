//! Reads the messages that a replica's state refers to, page by page, and lists those that are missing.
//!
//! Whether a missing message is damage is decided in `audit.rs`. Start at [`audit_page`].

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use zwerm_raft::CommandReader;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::ShardBatch;

use crate::replica::ShardView;

/// The messages and the bytes that are checked at a time.
const PAGE_MESSAGES: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;
/// How long a missed message is left alone. Nearly all of them were just acknowledged, which the next state shows.
pub(crate) const MISSING_GRACE: Duration = Duration::from_millis(200);

/// The result of reading a page of the messages that a state refers to.
#[derive(Debug)]
pub struct AuditPage {
    /// The number at which the next page begins.
    pub next: u64,
    /// How many messages were checked.
    pub messages: u64,
    /// How many bytes were read.
    pub bytes: u64,
    /// The messages that could not be read.
    pub missed: Vec<u64>,
}

/// Reads the messages that the current state refers to, from one number on. Returns `None` if there are none.
pub async fn audit_page(view: &ShardView, from: u64) -> Option<AuditPage> {
    let numbers: Vec<u64> = view.state().message_numbers(from).take(PAGE_MESSAGES).collect();
    let checked = view.messages().check(numbers.clone(), PAGE_BYTES).await;
    let last = numbers.get(checked.messages.checked_sub(1)?)?;
    Some(AuditPage {
        next: last + 1,
        messages: checked.messages as u64,
        bytes: checked.bytes as u64,
        missed: checked.missed,
    })
}

/// Returns whether a replica has every message from number `from` on that is still needed. A leader checks this before
/// it sends them to another node.
pub(crate) async fn is_complete(view: &ShardView, mut from: u64, log: &CommandReader) -> bool {
    inject_bug!(SendCompleteSnapshots, return true);
    // Later messages are not part of any snapshot that exists now.
    let end = view.state().next_message();
    while from < end
        && let Some(page) = audit_page(view, from).await
    {
        if !page.missed.is_empty() {
            tokio::time::sleep(MISSING_GRACE).await;
            if let Some(number) = first_needed(view, &page.missed, log).await {
                view.messages().suspect(number);
                return false;
            }
        }
        from = page.next;
    }
    true
}

/// Returns the first of these messages that the state refers to, and that no later entry in the log deletes.
///
/// The commit index is saved lazily, so a node that has restarted may have deleted messages for entries that it no longer
/// knows to be committed. If it leads and needs the receiver of the snapshot for a quorum, it cannot wait until it has
/// applied them again. A leader's log has every committed entry, so applying the rest of the log to a copy of the state
/// finds all such deletions. Should a lost message be deleted by an entry that is never committed, the receiver's own
/// audit reports it.
async fn first_needed(view: &ShardView, numbers: &[u64], log: &CommandReader) -> Option<u64> {
    // The state may be newer than this index, but a batch that is applied again has no effect.
    let mut next = *view.applied().borrow() + 1;
    let mut state = Arc::unwrap_or_clone(view.state());
    loop {
        let needed = numbers.iter().copied().find(|number| state.references_message(*number))?;
        let Some(page) = log(next).await.ok().filter(|page| !page.is_empty()) else { return Some(needed) };
        next += page.len() as u64;
        for command in page.into_iter().flatten() {
            let Ok(batch) = ShardBatch::decode(command) else { return Some(needed) };
            state.apply_batch(&batch);
            drop(state.take_effects());
        }
    }
}

pub(crate) fn first_referenced(view: &ShardView, numbers: &[u64]) -> Option<u64> {
    let state = view.state();
    numbers.iter().copied().find(|number| state.references_message(*number))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use zwerm_raft::{DiskWork, GroupId};
    use zwerm_state_machine::Shard;
    use zwerm_state_machine::records::{Message, Retain, ShardCommand, shard_command::Command};
    use zwerm_store::MemoryEngine;

    use super::*;
    use crate::queue::MessageStore;

    fn retain(topic: &str, payload: &'static str) -> ShardBatch {
        let message = Some(Message { topic: topic.into(), payload: payload.into(), ..Message::default() });
        let command = Some(Command::Retain(Retain { message, out_of_line: true, ..Retain::default() }));
        ShardBatch { commands: vec![ShardCommand { command, at_ms: 1 }], ..ShardBatch::default() }
    }

    /// Checks a replica whose disk lacks the retained message of the topic `a`, and whose log continues with a blank
    /// entry and the deletion of these topics.
    async fn is_complete_before_deleting(topics: &[&str]) -> bool {
        let view =
            ShardView::new(MessageStore::new(GroupId(1), Arc::new(MemoryEngine::new()), DiskWork::Threads));
        let mut state = Shard::new();
        state.apply_batch(&retain("a", "value"));
        view.publish(state, 1);
        let deletions = topics.iter().map(|topic| Some(Bytes::from(retain(topic, "").encode_to_vec())));
        let entries: Vec<_> = [None, None, None].into_iter().chain(deletions).collect();
        let log: CommandReader = Box::new(move |index| {
            let page = Vec::from_iter(entries.get(usize::try_from(index).unwrap()).cloned());
            Box::pin(std::future::ready(Ok(page)))
        });
        is_complete(&view, 0, &log).await
    }

    #[tokio::test]
    async fn a_message_may_be_missing_only_if_an_unapplied_entry_deletes_it() {
        assert!(!is_complete_before_deleting(&[]).await);
        assert!(!is_complete_before_deleting(&["b"]).await);
        assert!(is_complete_before_deleting(&["b", "a"]).await);
    }
}
