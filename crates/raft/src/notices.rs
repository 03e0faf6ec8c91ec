//! Appends without entries, which only tell a follower what is committed: a busy group leaves that to its next entries.
//!
//! openraft sends such a notice after each commit. Where the next proposal follows at once, as it does behind a shard's line, its
//! entries wait for the notice to be answered: two round trips for each batch, and twice the calls. So a group whose entries have
//! followed [closely](CLOSE) for a while holds the notice back, and drops it when they come. If none come it is that much late, and
//! the group is not busy any more: they may have waited for this follower. Heartbeats and probes are streams that end, and never
//! wait. Start at [`without_needless`].

use std::time::Duration;

use futures::stream::Fuse;
use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, timeout};

use crate::consensus::Types;

/// The shortest time that a timer has.
const CLOSE: Duration = Duration::from_millis(1);

type Append = AppendEntriesRequest<Types>;

/// The appends to one follower, but for notices that the next append makes needless. openraft takes the answer to that for both.
pub(crate) fn without_needless(
    appends: impl Stream<Item = Append> + Unpin,
    busy_after: u32,
) -> impl Stream<Item = Append> {
    let appends = Appends { appends: appends.fuse(), busy_after, close: 0 };
    futures::stream::unfold(appends, |mut appends| async { Some((appends.next().await?, appends)) })
}

struct Appends<S> {
    appends: Fuse<S>,
    busy_after: u32,
    /// Appends with entries in a row that hardly had to be waited for.
    close: u32,
}

impl<S: Stream<Item = Append> + Unpin> Appends<S> {
    async fn next(&mut self) -> Option<Append> {
        let asked = Instant::now();
        let append = self.appends.next().await?;
        if !append.entries.is_empty() {
            self.close = if asked.elapsed() <= CLOSE { self.close.saturating_add(1) } else { 0 };
        } else if self.close >= self.busy_after {
            // Cancel safe. The next one begins where the notice does, and knows no less.
            match timeout(CLOSE, self.appends.next()).await {
                Ok(Some(next)) => return Some(next),
                Ok(None) | Err(_) => self.close = 0,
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

    /// `e` is an append with entries, `n` a notice, `.` a pause of 10 ms. Says what is sent at which millisecond.
    async fn sent(script: &str) -> String {
        let step = |step| async move {
            if step == '.' {
                tokio::time::sleep(10 * CLOSE).await;
                return None;
            }
            let log_id = LogId::new(LeaderId { term: 1, node_id: 1 }, 1);
            let entries =
                Vec::from_iter((step == 'e').then_some(Entry { log_id, payload: EntryPayload::Blank }));
            Some(Append { vote: Vote::new(1, 1), prev_log_id: None, leader_commit: None, entries })
        };
        let (appends, began) = (futures::stream::iter(script.chars()).filter_map(step), Instant::now());
        let said = |append: Append| {
            format!("{}{}", if append.entries.is_empty() { 'n' } else { 'e' }, began.elapsed().as_millis())
        };
        without_needless(Box::pin(appends), 2).map(said).collect::<Vec<_>>().await.join(" ")
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_busy_group_holds_notices_back_and_the_last_one_is_always_sent() {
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
