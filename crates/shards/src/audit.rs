//! Checks that a replica has the messages that its state refers to.
//!
//! A message that is missing from the disk is not necessarily lost: the disk may be ahead of the state, and an entry that is
//! not applied yet may have deleted it (see [`zwerm_raft::Records`]). It is damage only if the state still refers to it after
//! catching up with everything that was committed when it was missed. Start at [`Auditor::confirm`].

use std::sync::Arc;
use std::time::Duration;

use zwerm_control::Here;
use zwerm_raft::{FaultKind, Health};

use crate::read_index::ReadIndex;
use crate::replica::ShardView;

/// The messages and the bytes that are checked at a time.
const PAGE: usize = 1_024;
const PAGE_BYTES: usize = 1 << 20;
/// How long a missed message is left alone. Nearly all of them were just acknowledged, which the next state shows.
const GRACE: Duration = Duration::from_millis(200);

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
    let numbers: Vec<u64> = view.state().message_numbers(from).take(PAGE).collect();
    let checked = view.messages().check(numbers.clone(), PAGE_BYTES).await;
    let last = numbers.get(checked.messages.checked_sub(1)?)?;
    Some(AuditPage {
        next: last + 1,
        messages: checked.messages as u64,
        bytes: checked.bytes as u64,
        missed: checked.missed,
    })
}

/// Whether a replica has every message from one number on. A leader asks this before it sends them to another node.
pub(crate) async fn is_complete(view: &ShardView, mut from: u64) -> bool {
    #[cfg(feature = "sabotage")]
    if zwerm_sabotage::is_broken(zwerm_sabotage::Rule::SendCompleteSnapshots) {
        return true;
    }
    // Later messages are not part of any snapshot that exists now.
    let end = view.state().next_message();
    while from < end
        && let Some(page) = audit_page(view, from).await
    {
        if !page.missed.is_empty() {
            tokio::time::sleep(GRACE).await;
            if let Some(number) = first_named(view, &page.missed) {
                view.messages().suspect(number);
                return false;
            }
        }
        from = page.next;
    }
    true
}

fn first_named(view: &ShardView, numbers: &[u64]) -> Option<u64> {
    let state = view.state();
    numbers.iter().copied().find(|number| state.names_message(*number))
}

/// Decides whether missed messages are damage, and reports those that are.
#[derive(Debug)]
pub struct Auditor {
    here: Here,
    read_index: Arc<ReadIndex>,
    health: Health,
}

impl Auditor {
    /// Reports damage to `health`.
    #[must_use]
    pub fn new(here: Here, read_index: Arc<ReadIndex>, health: Health) -> Self {
        Self { here, read_index, health }
    }

    /// Follows up on each message that a reader of this replica has missed, until the replica is given up.
    pub(crate) async fn watch(&self, shard: u32, view: &ShardView) {
        let mut suspects = view.messages().suspects();
        while suspects.changed().await.is_ok() {
            let number = *suspects.borrow_and_update();
            while !self.confirm(shard, view, &[number]).await {}
        }
    }

    /// Reports damage if any of these messages, which could not be read, is still needed. Returns false if that cannot be
    /// decided now, because the shard has no leader or this replica lags.
    pub async fn confirm(&self, shard: u32, view: &ShardView, missed: &[u64]) -> bool {
        if first_named(view, missed).is_none() {
            return true;
        }
        tokio::time::sleep(GRACE).await;
        if first_named(view, missed).is_none() {
            return true;
        }
        if !self.read_index.catch_up(shard, view).await {
            return false;
        }
        let Some(number) = first_named(view, missed) else { return true };
        if let Some(problem) = view.messages().check(vec![number], 1).await.problem {
            self.report(shard, view, &format!("message {number} of shard {shard} is lost: {problem}"));
        }
        true
    }

    fn report(&self, shard: u32, view: &ShardView, cause: &str) {
        let control = self.here.control.state();
        // Without another replica to read from, its clients would wait forever.
        let is_only_copy =
            control.placement_of(shard).is_some_and(|placement| placement.voters == [self.here.own.id]);
        self.health.report(if is_only_copy { FaultKind::Untrusted } else { FaultKind::Unreadable }, cause);
        view.report_damage();
    }
}
