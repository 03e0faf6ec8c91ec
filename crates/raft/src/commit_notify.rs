//! Sends commit notifications only to the followers that wait for them.
//!
//! After each commit, openraft sends every follower an append without entries to announce the commit index. That doubles
//! the calls, although the next append carries the index too. A notification is therefore held until the state machine
//! [names its follower](crate::Machine::waiting_nodes), a linearizable read needs it, or [`MAX_HOLD`] has passed. It is
//! dropped if entries arrive first.
//!
//! This only delays messages, which the network may do too. Heartbeats and probes use short streams of their own and are
//! never held, and neither are the notifications of the control group. Start at [`CommitNotifications::filter`].

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::NodeId;
use crate::consensus::Types;

/// How long a follower's state may lag because nobody waits for it.
pub(crate) const MAX_HOLD: Duration = Duration::from_millis(200);

pub(crate) type Append = AppendEntriesRequest<Types>;

/// The commit indexes that the followers of one group wait for.
#[derive(Debug, Default)]
pub(crate) struct CommitNotifications(Mutex<BTreeMap<NodeId, Follower>>);

#[derive(Debug, Default)]
struct Follower {
    needed: u64,
    /// Notified when `needed` rises.
    raised: Arc<Notify>,
}

impl CommitNotifications {
    /// Makes sure that the followers for which `is_waiting` holds learn without delay that `index` is committed.
    pub(crate) fn announce(&self, index: u64, is_waiting: impl Fn(NodeId) -> bool) {
        for (node, follower) in self.0.lock().iter_mut() {
            if follower.needed < index && is_waiting(*node) {
                follower.needed = index;
                follower.raised.notify_waiters();
            }
        }
    }

    /// Starts recording what a follower waits for.
    pub(crate) fn add(&self, follower: NodeId) {
        self.0.lock().entry(follower).or_default();
    }

    /// Filters the appends to a follower that was [added](Self::add). When an append supersedes a notification, openraft
    /// accepts its reply for both.
    pub(crate) fn filter<S: Stream<Item = Append> + Unpin>(
        self: Arc<Self>,
        follower: NodeId,
        appends: S,
    ) -> impl Stream<Item = Append> {
        // A failed call ends the stream, so a new one assumes that the follower knows nothing.
        futures::stream::unfold(
            (self, appends.fuse(), 0),
            move |(notifications, mut appends, sent)| async move {
                let mut append = appends.next().await?;
                if append.entries.is_empty() {
                    let mut released = pin!(timeout(MAX_HOLD, notifications.wait_needed(follower, sent)));
                    while append.entries.is_empty() {
                        // Both branches are cancel safe. The next append starts at the same position, and its commit index is
                        // at least as high.
                        append = tokio::select! {
                            biased;
                            next = appends.next() => match next {
                                Some(next) => next,
                                None => break,
                            },
                            _ = &mut released => break,
                        };
                    }
                }
                let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
                let sent = last.min(append.leader_commit).map_or(0, |id| id.index);
                Some((append, (notifications, appends, sent)))
            },
        )
    }

    /// Waits until the follower needs a commit index above `sent`.
    async fn wait_needed(&self, follower: NodeId, sent: u64) {
        loop {
            // It is created under the lock, so that no notification is missed.
            let raised = match self.0.lock().get(&follower) {
                Some(follower) if follower.needed <= sent => Arc::clone(&follower.raised).notified_owned(),
                _ => return,
            };
            raised.await;
        }
    }
}
