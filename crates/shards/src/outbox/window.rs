//! The entries of an outbox that were handed to the broker, and the commands that report their progress.
//!
//! Start at [`Window::push`] and [`Window::take_progress`].

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::sync::oneshot;
use tokio::time::Instant;
use zwerm_lanes::SoleSenderProof;
use zwerm_sabotage::inject_bug;
use zwerm_state_machine::records::{OutboxProgress, OutboxPublished, shard_command::Command};

/// The maximum number of unconfirmed entries, which may sit in lanes and in the mailboxes of slow clients.
const MAX_UNCONFIRMED: usize = 32_768;
/// The same in bytes. One message may exceed it.
const MAX_UNCONFIRMED_BYTES: usize = 16 << 20;
/// The memory of an entry in flight, without its content.
const ENTRY_BYTES: usize = 512;
/// How long an unconfirmed entry holds back later ones. Up to then, it paces a burst to the speed of its subscribers.
const STALL_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug)]
struct Unconfirmed {
    bytes: usize,
    since: Instant,
    proof: Option<SoleSenderProof>,
}

/// The entries in flight.
#[derive(Default)]
pub(super) struct Window {
    /// Entries up to this sequence number were handed to the broker.
    sent: u64,
    /// The next entry, if only the lead holds it back.
    blocked: Option<u64>,
    /// The highest `passed` that was reported. The local state may not show it yet.
    passed: u64,
    unconfirmed: BTreeMap<u64, Unconfirmed>,
    bytes: usize,
    /// Each resolves with the sequence number of an unconfirmed entry, or with `None` if it was not published.
    confirmations: FuturesUnordered<BoxFuture<'static, Option<u64>>>,
    /// The entries that are confirmed but not reported.
    confirmed: BTreeMap<u64, Option<SoleSenderProof>>,
}

impl Window {
    pub(super) fn sent(&self) -> u64 {
        self.sent
    }

    /// Returns whether a limit is reached, or the entries take `max_memory` bytes.
    pub(super) fn is_full(&self, max_memory: usize) -> bool {
        self.bytes + self.unconfirmed.len() * ENTRY_BYTES >= max_memory
            || self.unconfirmed.len() >= MAX_UNCONFIRMED
            || self.bytes >= MAX_UNCONFIRMED_BYTES
    }

    pub(super) fn set_blocked(&mut self, next: Option<u64>) {
        self.blocked = next;
    }

    /// Adds an entry, and returns the channel that confirms it.
    pub(super) fn push(
        &mut self,
        sequence: u64,
        bytes: usize,
        proof: Option<SoleSenderProof>,
        now: Instant,
    ) -> oneshot::Sender<()> {
        debug_assert!(sequence > self.sent, "entries are published in order, and once per window");
        let (published, confirmation) = oneshot::channel();
        self.confirmations.push(confirmation.map(move |result| result.ok().map(|()| sequence)).boxed());
        self.unconfirmed.insert(sequence, Unconfirmed { bytes, since: now, proof });
        self.bytes += bytes;
        self.sent = sequence;
        published
    }

    /// Waits for a confirmation, and takes all that have arrived. Returns false if a message was not published. Cancel safe.
    pub(super) async fn collect(&mut self) -> bool {
        let Some(first) = self.confirmations.next().await else { return std::future::pending().await };
        self.confirm(first) && self.collect_ready()
    }

    /// Like [`collect`](Self::collect), without waiting.
    pub(super) fn collect_ready(&mut self) -> bool {
        while let Some(next) = tokio::task::unconstrained(self.confirmations.next()).now_or_never().flatten()
        {
            if !self.confirm(next) {
                return false;
            }
        }
        true
    }

    fn confirm(&mut self, sequence: Option<u64>) -> bool {
        let Some((sequence, entry)) = sequence.and_then(|sequence| self.unconfirmed.remove_entry(&sequence))
        else {
            return false;
        };
        self.bytes -= entry.bytes;
        debug_assert!(!self.unconfirmed.is_empty() || self.bytes == 0, "an empty window has no bytes");
        self.confirmed.insert(sequence, entry.proof);
        true
    }

    /// Returns when the unconfirmed entries should be passed, if they hold back another.
    pub(super) fn pass_at(&self) -> Option<Instant> {
        inject_bug!(PassStalledOutbox, return None);
        self.blocked.filter(|next| next - 1 > self.passed)?;
        self.unconfirmed.first_key_value().map(|(_, oldest)| oldest.since + STALL_TIMEOUT)
    }

    /// Returns the command that reports what is new, if anything is, and the proofs of the entries that it removes.
    pub(super) fn take_progress(&mut self, now: Instant) -> Option<(Command, Vec<SoleSenderProof>)> {
        let upto = self.unconfirmed.first_key_value().map_or(self.sent, |(first, _)| first - 1);
        let reported = std::mem::take(&mut self.confirmed);
        let is_stalled = self.pass_at().is_some_and(|at| at <= now);
        let passed = self.blocked.filter(|_| is_stalled).map_or(0, |next| next - 1);
        if reported.is_empty() && passed == 0 {
            return None;
        }
        self.passed = self.passed.max(passed);
        let published: Vec<u64> = reported.range(upto + 1..).map(|(sequence, _)| *sequence).collect();
        let command = if published.is_empty() && passed == 0 {
            Command::OutboxPublished(OutboxPublished { upto })
        } else {
            Command::OutboxProgress(OutboxProgress { upto, published, passed })
        };
        Some((command, reported.into_values().flatten().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a window with the entries 4, 5 and 6.
    fn window_of_three(now: Instant) -> (Window, Vec<oneshot::Sender<()>>) {
        let mut window = Window::default();
        let confirm = (4..7).map(|sequence| window.push(sequence, 1, None, now)).collect();
        (window, confirm)
    }

    fn progress(window: &mut Window, now: Instant) -> Option<Command> {
        assert!(window.collect_ready());
        window.take_progress(now).map(|(command, _)| command)
    }

    #[tokio::test]
    async fn a_confirmed_prefix_is_removed_as_a_whole() {
        let now = Instant::now();
        let (mut window, mut confirm) = window_of_three(now);
        confirm.remove(1).send(()).unwrap();
        confirm.remove(0).send(()).unwrap();
        let expected = Command::OutboxPublished(OutboxPublished { upto: 5 });
        assert_eq!(progress(&mut window, now), Some(expected));
    }

    #[tokio::test]
    async fn an_entry_is_removed_before_an_unconfirmed_predecessor() {
        let now = Instant::now();
        let (mut window, mut confirm) = window_of_three(now);
        confirm.remove(1).send(()).unwrap();
        let expected = Command::OutboxProgress(OutboxProgress { upto: 3, published: vec![5], passed: 0 });
        assert_eq!(progress(&mut window, now), Some(expected));
        assert_eq!(progress(&mut window, now), None, "it is reported once");
    }

    #[tokio::test]
    async fn entries_are_passed_once_when_they_have_stalled_and_hold_back_another() {
        let now = Instant::now();
        let stalled = now + STALL_TIMEOUT;
        let (mut window, _confirm) = window_of_three(now);
        assert_eq!(progress(&mut window, stalled), None, "nothing waits");
        window.set_blocked(Some(7));
        assert_eq!(progress(&mut window, now), None, "they may still be confirmed");
        let expected = Command::OutboxProgress(OutboxProgress { upto: 3, published: Vec::new(), passed: 6 });
        assert_eq!(progress(&mut window, stalled), Some(expected));
        assert_eq!(progress(&mut window, stalled), None);
    }

    #[tokio::test]
    async fn a_message_that_is_not_published_ends_the_window() {
        let (mut window, mut confirm) = window_of_three(Instant::now());
        drop(confirm.remove(1));
        assert!(!window.collect().await);
    }
}
