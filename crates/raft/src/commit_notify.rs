//! Piggybacks commit notifications on the next append when a group is busy.
//!
//! After each commit, openraft sends followers an append without entries to announce the commit index. If the next
//! proposal follows immediately, as it does with a shard's proposal queue, its entries wait for the reply to that
//! notification. Each batch then takes two round trips and twice the calls.
//!
//! So once appends have followed each other [closely](BUSY_GAP) for a while, a notification is delayed, and is dropped if
//! entries arrive in time. If none do, it is sent late and the group no longer counts as busy, because the next
//! proposal may have been waiting for this follower. In a [paced](crate::pacing) group, a notification waits for as long
//! as nobody needs it. Heartbeats and probes use short streams of their own and are never delayed.
//!
//! Start at [`piggyback_commits`].

use std::sync::Arc;
use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::NodeId;
use crate::consensus::Types;
use crate::pacing::Pacing;

/// The longest gap between back-to-back appends, and the delay of a notification. It equals the timer resolution.
const BUSY_GAP: Duration = Duration::from_millis(1);

pub(crate) type Append = AppendEntriesRequest<Types>;

/// Filters the appends to one follower, dropping commit notifications that the next append supersedes. openraft accepts
/// the reply to that append for both.
pub(crate) fn piggyback_commits(
    appends: Appends<impl Stream<Item = Append> + Unpin>,
) -> impl Stream<Item = Append> {
    futures::stream::unfold(appends, |mut appends| async { Some((appends.next().await?, appends)) })
}

/// The appends that openraft produces for one follower.
pub(crate) struct Appends<S> {
    appends: Fuse<S>,
    busy_after: u32,
    /// The number of consecutive appends with entries that arrived almost without waiting.
    busy_streak: u32,
    pacing: Arc<Pacing>,
    follower: NodeId,
}

impl<S: Stream<Item = Append> + Unpin> Appends<S> {
    pub(crate) fn new(appends: S, busy_after: u32, pacing: Arc<Pacing>, follower: NodeId) -> Self {
        Self { appends: appends.fuse(), busy_after, busy_streak: 0, pacing, follower }
    }

    /// Returns the next append, even if it is a notification that could wait. Cancel safe.
    pub(crate) async fn next_unfiltered(&mut self) -> Option<Append> {
        self.appends.next().await
    }

    /// Returns the next append that must be sent. It is not cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Append> {
        let started = Instant::now();
        let mut append = self.appends.next().await?;
        while append.entries.is_empty() && self.pacing.hold_until(self.follower).is_some() {
            // Both branches are cancel safe.
            tokio::select! {
                biased;
                next = self.appends.next() => match next {
                    Some(next) => append = next,
                    None => return Some(append),
                },
                () = self.pacing.wait_release(self.follower) => return Some(append),
            }
        }
        if !append.entries.is_empty() {
            self.busy_streak =
                if started.elapsed() <= BUSY_GAP { self.busy_streak.saturating_add(1) } else { 0 };
        } else if self.busy_streak >= self.busy_after {
            // This is cancel safe. The next append starts at the same position, and its commit index is at least as
            // high.
            match timeout(BUSY_GAP, self.appends.next()).await {
                Ok(Some(next)) => return Some(next),
                Ok(None) | Err(_) => self.busy_streak = 0,
            }
        }
        Some(append)
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::consensus::{Entry, LeaderId, LogId, Vote};

    /// Runs a script in which `e` is an append with entries, `n` a notification, and `.` a pause of 10 ms. Returns what
    /// is sent at which millisecond.
    async fn sent(script: &str) -> String {
        let step = |step| async move {
            if step == '.' {
                tokio::time::sleep(10 * BUSY_GAP).await;
                return None;
            }
            let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, 1);
            let entries =
                Vec::from_iter((step == 'e').then_some(Entry { log_id, payload: EntryPayload::Blank }));
            Some(Append { vote: Vote::new(1, 1), prev_log_id: None, leader_commit: None, entries })
        };
        let appends = futures::stream::iter(script.chars()).filter_map(step);
        let started_at = Instant::now();
        let describe = |append: Append| {
            format!(
                "{}{}",
                if append.entries.is_empty() { 'n' } else { 'e' },
                started_at.elapsed().as_millis()
            )
        };
        piggyback_commits(Appends::new(Box::pin(appends), 2, Arc::default(), 2))
            .map(describe)
            .collect::<Vec<_>>()
            .await
            .join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_group_delays_notifications_and_the_last_is_always_sent() {
        for (script, expected) in [
            ("n", "n0"),
            ("en.en.en.", "e0 n0 e10 n10 e20 n20"),
            ("enenenen", "e0 n0 e0 e0 e0 n0"),
            ("enenen.en.", "e0 n0 e0 e0 n1 e10 n10"),
            ("eenn.", "e0 e0 n0"),
        ] {
            assert_eq!(sent(script).await, expected, "{script}");
        }
    }
}
