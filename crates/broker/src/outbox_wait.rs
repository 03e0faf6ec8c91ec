//! Lets a connection wait until entries of its shard's outbox are published, without blocking its task.

use std::time::Duration;

use tokio::sync::oneshot;
use zwerm_cluster::ack::Notifier;
use zwerm_cluster::{Cluster, Tasks};

/// How often a waiting connection looks at this node's replica of the shard.
const REPLICA_CHECK_INTERVAL: Duration = Duration::from_millis(25);

/// A wait for the first of some outbox entries. Dropping it ends the wait.
#[derive(Debug)]
pub(crate) struct OutboxWait(oneshot::Receiver<Vec<u64>>);

impl OutboxWait {
    /// Starts waiting. `notifier` is notified when the wait is over.
    pub(crate) fn start(
        cluster: &Cluster,
        tasks: &Tasks,
        shard: u32,
        mut sequences: Vec<u64>,
        notifier: &Notifier,
    ) -> Self {
        let (mut sender, receiver) = oneshot::channel();
        let cluster = cluster.clone();
        let notifier = notifier.clone();
        tasks.spawn("outbox wait", async move {
            // The replica only says when to ask again, because the intervals grow too long for a failover.
            let wait = || cluster.shards.wait_published(shard, &sequences);
            let published = async {
                tokio::select! {
                    outcome = wait() => outcome,
                    Some(()) = removed_from_replica(&cluster, shard, sequences.first().copied()) => wait().await,
                }
            };
            let count = tokio::select! {
                // It fails only when the node is shutting down, which also ends the connection.
                Ok(count) = published => count,
                () = sender.closed() => return,
            };
            sequences.truncate(count);
            drop(sender.send(sequences));
            notifier.notify();
        });
        Self(receiver)
    }

    /// Returns the entries that are known to be published, from the first on, once there is one.
    pub(crate) fn take_published(&mut self) -> Option<Vec<u64>> {
        self.0.try_recv().ok()
    }
}

/// Resolves when an entry has left the outbox of this node's replica, or with `None` if there is no replica.
async fn removed_from_replica(cluster: &Cluster, shard: u32, sequence: Option<u64>) -> Option<()> {
    let sequence = sequence?;
    let mut was_present = false;
    loop {
        let state = cluster.replicas.get(shard)?.state();
        let is_present =
            state.outbox_after(sequence.saturating_sub(1)).next().is_some_and(|(next, _)| next == sequence);
        drop(state);
        if was_present && !is_present {
            return Some(());
        }
        was_present = is_present;
        tokio::time::sleep(REPLICA_CHECK_INTERVAL).await;
    }
}
