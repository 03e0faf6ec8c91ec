//! Publishes the messages in shard outboxes: wills, released QoS 2 messages of persistent sessions, and redispatched
//! messages of shared subscriptions.
//!
//! A shard repeats unconfirmed messages, so a message is confirmed only when all required destinations have accepted
//! it. Destinations deduplicate repeats by outbox position. Start at [`publish_outboxes`].

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use zwerm_cluster::ack::{AckGuard, Notifier};
use zwerm_cluster::{Cluster, OutboxMessage, OutboxTarget};

use super::pipeline::Pipeline;
use crate::delivery::{LocalSessions, Redispatch};
use crate::message::Message;

/// The party to notify when a message has been published.
#[derive(Debug)]
enum OutboxConfirmation {
    /// The shard whose outbox holds the message.
    Shard(oneshot::Sender<()>),
    /// The original sender of a redispatched message, if it is still waiting.
    Sender(Option<AckGuard>),
}

impl OutboxConfirmation {
    /// Returns whether this node has stopped publishing the message, usually because it no longer leads the shard. The next
    /// leader publishes it, and a late copy could reach a destination that does not recognize it as a duplicate (P6).
    fn is_abandoned(&self) -> bool {
        matches!(self, Self::Shard(confirmation) if confirmation.is_closed())
    }
}

/// One pipeline per shard, so that a slow subscriber of one does not delay the others, and one for redispatched
/// messages. Each shard's leader limits how many of its messages are in flight.
#[derive(Debug)]
struct Pipelines<'a> {
    cluster: &'a Cluster,
    local: &'a Arc<LocalSessions>,
    notifier: Notifier,
    by_shard: BTreeMap<Option<u32>, Pipeline<OutboxConfirmation>>,
}

/// Publishes until the cluster stops.
pub(crate) async fn publish_outboxes(
    cluster: &Cluster,
    local: &Arc<LocalSessions>,
    mut outbox: mpsc::Receiver<OutboxMessage>,
) {
    let mut pipelines = Pipelines { cluster, local, notifier: Notifier::new(), by_shard: BTreeMap::new() };
    let mut resumed = cluster.lease.resumed();
    loop {
        let busy = pipelines.confirm();
        tokio::select! {
            message = outbox.recv() => match message {
                Some(message) => pipelines.publish(message),
                None => return,
            },
            item = local.redispatch_queue.next(), if !busy => pipelines.redispatch(item),
            () = pipelines.wait_capacity() => {}
            () = pipelines.notifier.wait() => {}
            // The sender lives as long as the cluster.
            changed = resumed.changed() => drop(changed),
        }
    }
}

impl Pipelines<'_> {
    /// Returns the pipeline of a shard, or the redispatch pipeline for `None`. A shard's pipeline stalls when its
    /// incarnation ends, until the shard restarts publishing. The redispatch pipeline outlives incarnations.
    fn pipeline(&mut self, shard: Option<u32>) -> &mut Pipeline<OutboxConfirmation> {
        let cluster = self.cluster;
        let local = self.local;
        let incarnation = shard.map(|_| cluster.own.incarnation());
        let notifier = &self.notifier;
        let new = || Pipeline::new(Arc::clone(local), cluster.clone(), notifier.clone(), incarnation);
        self.by_shard.entry(shard).or_insert_with(new)
    }

    /// Confirms the published messages. Returns true if the redispatch pipeline is full.
    fn confirm(&mut self) -> bool {
        for pipeline in self.by_shard.values_mut() {
            pipeline.abandon_lease_wait(OutboxConfirmation::is_abandoned);
            pipeline.take_accepted(|confirmation, _| match confirmation {
                // The receiver is gone if this node lost the shard's leadership. The next leader repeats the message.
                OutboxConfirmation::Shard(confirmation) => confirmation.send(()).unwrap_or_default(),
                OutboxConfirmation::Sender(ack_guard) => drop(ack_guard),
            });
        }
        self.by_shard.get(&None).is_some_and(Pipeline::is_busy)
    }

    async fn wait_capacity(&self) {
        let waiting = self.by_shard.values().map(|pipeline| Box::pin(pipeline.wait_capacity()));
        let mut waiting: FuturesUnordered<_> = waiting.collect();
        if waiting.next().await.is_none() {
            std::future::pending::<()>().await;
        }
    }

    fn publish(&mut self, out: OutboxMessage) {
        let OutboxMessage { message, target, origin, picks, is_restart, published } = out;
        if is_restart {
            self.by_shard.remove(&Some(origin.shard));
        }
        let message = match Message::from_record(&message, self.cluster.now_ms(), Instant::now())
            .map(|parsed| parsed.with_provenance(&message))
        {
            Ok(message) if target == OutboxTarget::All => Arc::new(message.with_origin(origin)),
            Ok(message) => Arc::new(message.with_origin(origin).redispatched()),
            Err(error) => {
                tracing::error!(%error, topic = message.topic, "dropping a malformed outbox message");
                return published.send(()).unwrap_or_default();
            }
        };
        self.local.counters.outbox.add(1);
        let pipeline = self.pipeline(Some(origin.shard));
        let only = match target {
            OutboxTarget::All => None,
            OutboxTarget::Groups(groups) => Some(groups),
        };
        pipeline.abandon_lease_wait(OutboxConfirmation::is_abandoned);
        pipeline.admit_from_outbox(message, only, picks, OutboxConfirmation::Shard(published));
    }

    fn redispatch(&mut self, item: Redispatch) {
        self.local.counters.redispatched.add(1);
        let Redispatch { message, group, ack_guard } = item;
        self.pipeline(None).admit_redispatched(message, group, OutboxConfirmation::Sender(ack_guard));
    }
}
