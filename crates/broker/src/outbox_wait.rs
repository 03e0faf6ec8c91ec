//! Lets a connection wait until entries of its shard's outbox are published, without blocking its task.

use tokio::sync::oneshot;
use zwerm_cluster::Cluster;
use zwerm_cluster::ack::Notifier;
use zwerm_runtime::Tasks;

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
            let replica = cluster.replicas.get(shard);
            let count = tokio::select! {
                // It fails only when the node is shutting down, which also ends the connection.
                Ok(count) = cluster.shards.wait_published(shard, replica.as_deref(), &sequences) => count,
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
