//! Publishes the messages in shard outboxes: wills, released QoS 2 messages of persistent sessions, and redispatched
//! messages of shared subscriptions.
//!
//! A shard repeats unconfirmed messages, so a message is confirmed only when all required destinations have accepted
//! it. Destinations deduplicate repeats by outbox position. Start at [`publish_outboxes`].

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use zwerm_cluster::ack::{AckGuard, Notifier};
use zwerm_cluster::{Cluster, OUTBOX_LEAD, OutboxMessage, OutboxTarget};

use super::picks::Picks;
use super::pinned_route::RoutePin;
use super::pipeline::Pipeline;
use super::source::Source;
use crate::delivery::{LocalSessions, Redispatch};
use crate::message::Message;

/// The means to tell a shard that one of its entries is published.
#[derive(Debug)]
struct Confirmation {
    sequence: u64,
    published: oneshot::Sender<()>,
}

impl Confirmation {
    /// Returns whether this node has stopped publishing the message, usually because it no longer leads the shard. The next
    /// leader publishes it, and a late copy could reach a destination that does not recognize it as a duplicate (P6).
    fn is_abandoned(&self) -> bool {
        self.published.is_closed()
    }
}

/// The messages of one shard. Its leader limits how many there are.
#[derive(Debug)]
struct ShardPipeline {
    /// It stalls when its incarnation ends, until the shard restarts publishing.
    pipeline: Pipeline<Confirmation>,
    /// The messages that are too far ahead to be admitted. A pipeline stores retained messages before it has routed the
    /// earlier ones, and a shard would take those for duplicates if they were too far behind.
    waiting: VecDeque<OutboxMessage>,
}

impl ShardPipeline {
    /// Admits the messages that may go on, and confirms those that are published.
    fn advance(&mut self, cluster: &Cluster, local: &LocalSessions) {
        self.pipeline.abandon_wait(Confirmation::is_abandoned);
        if self.waiting.front().is_some_and(|next| next.published.is_closed()) {
            self.waiting.clear();
        }
        loop {
            while let Some(next) = self.take_admissible() {
                self.admit(next, cluster, local);
            }
            // The receiver is gone if this node lost the shard's leadership. The next leader repeats the message.
            self.pipeline
                .take_accepted(|confirmation, _| confirmation.published.send(()).unwrap_or_default());
            if !self.has_admissible() {
                return;
            }
        }
    }

    fn has_admissible(&self) -> bool {
        let end = self.pipeline.next_unrouted().map_or(u64::MAX, |first| first.sequence + OUTBOX_LEAD);
        self.waiting.front().is_some_and(|next| next.origin.sequence < end)
    }

    fn take_admissible(&mut self) -> Option<OutboxMessage> {
        self.has_admissible().then(|| self.waiting.pop_front()).flatten()
    }

    fn admit(&mut self, out: OutboxMessage, cluster: &Cluster, local: &LocalSessions) {
        let route = RoutePin::of(&out);
        let OutboxMessage { message, target, origin, picks, sole_sender, horizon, published, .. } = out;
        let message = match Message::from_record(&message, cluster.now_ms(), Instant::now())
            .map(|parsed| parsed.with_provenance(&message))
        {
            Ok(message) if route.is_some() => Arc::new(message.with_origin(origin).awaited()),
            Ok(message) if target == OutboxTarget::All => Arc::new(message.with_origin(origin)),
            Ok(message) => Arc::new(message.with_origin(origin).redispatched()),
            Err(error) => {
                tracing::error!(%error, topic = message.topic, "dropping a malformed outbox message");
                return published.send(()).unwrap_or_default();
            }
        };
        local.counters.outbox.add(1);
        let only = match target {
            OutboxTarget::All => {
                local.trace_own(
                    &message,
                    "by the broker: a will, an event, or a delayed or stored QoS 2 message",
                );
                None
            }
            OutboxTarget::Groups(groups) => Some(groups),
        };
        let picks = Picks { recorded: picks, sole_sender, route };
        let confirmation = Confirmation { sequence: origin.sequence, published };
        self.pipeline.admit_from_outbox(message, only, picks, horizon, confirmation);
    }
}

/// One pipeline per shard, so that a full lane or shard does not delay the others, and one for redispatched messages.
#[derive(Debug)]
struct Pipelines<'a> {
    cluster: &'a Cluster,
    local: &'a Arc<LocalSessions>,
    notifier: Notifier,
    by_shard: BTreeMap<u32, ShardPipeline>,
    /// It outlives incarnations. A token is the guard of the original sender, if that is still waiting.
    redispatched: Pipeline<Option<AckGuard>>,
}

/// Publishes until the cluster stops.
pub(crate) async fn publish_outboxes(
    cluster: &Cluster,
    local: &Arc<LocalSessions>,
    mut outbox: mpsc::Receiver<OutboxMessage>,
) {
    let notifier = Notifier::new();
    let redispatched = Pipeline::new(Arc::clone(local), cluster.clone(), notifier.clone(), Source::Internal);
    let mut pipelines = Pipelines { cluster, local, notifier, by_shard: BTreeMap::new(), redispatched };
    let mut resumed = cluster.lease.resumed();
    let mut received = Vec::new();
    loop {
        pipelines.advance();
        tokio::select! {
            count = outbox.recv_many(&mut received, OUTBOX_LEAD as usize) => match count {
                0 => return,
                _ => received.drain(..).for_each(|message| pipelines.publish(message)),
            },
            item = local.redispatch_queue.next(), if !pipelines.redispatched.is_busy() => pipelines.redispatch(item),
            () = pipelines.wait_capacity() => {}
            () = pipelines.notifier.wait() => {}
            // The sender lives as long as the cluster.
            changed = resumed.changed() => drop(changed),
        }
    }
}

impl Pipelines<'_> {
    fn advance(&mut self) {
        self.redispatched.take_accepted(|ack_guard, _| drop(ack_guard));
        self.by_shard.values_mut().for_each(|shard| shard.advance(self.cluster, self.local));
    }

    async fn wait_capacity(&self) {
        let stalled = self.by_shard.values().filter(|shard| shard.pipeline.is_stalled());
        let mut stalled: FuturesUnordered<_> = stalled.map(|shard| shard.pipeline.wait_capacity()).collect();
        tokio::select! {
            Some(()) = stalled.next() => {}
            () = self.redispatched.wait_capacity() => {}
        }
    }

    fn publish(&mut self, message: OutboxMessage) {
        let Self { cluster, local, notifier, by_shard, .. } = self;
        if message.is_restart {
            by_shard.remove(&message.origin.shard);
        }
        let shard = by_shard.entry(message.origin.shard).or_insert_with(|| {
            let source = Source::Outbox { incarnation: cluster.own.incarnation(), horizon: message.horizon };
            let pipeline =
                Pipeline::new(Arc::clone(local), Cluster::clone(cluster), notifier.clone(), source);
            ShardPipeline { pipeline, waiting: VecDeque::new() }
        });
        shard.waiting.push_back(message);
    }

    fn redispatch(&mut self, item: Redispatch) {
        self.local.counters.redispatched.add(1);
        let Redispatch { message, group, ack_guard } = item;
        self.redispatched.admit_redispatched(message, group, ack_guard);
    }
}
