//! Submits messages that a shard has to store: retained messages before they are routed (P5), delayed messages until
//! they are due, and redispatched messages until another member has them.
//!
//! The pipeline determines the order. Start at [`PersistStage::store`].

use std::sync::Arc;

use bytestring::ByteString;
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::forward::Target;
use zwerm_cluster::{Cluster, ShardError};
use zwerm_wire::{ReasonCode, TopicFilter};

use super::remote::FullQueue;
use super::replacement::must_wait_in_outbox;
use super::stage::Stage;
use crate::counters::Counters;
use crate::message::{Delayed, Message, PublishSource, Stamp};

/// One publisher's context for storing messages in shards.
#[derive(Debug)]
pub(super) struct PersistStage<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) counters: &'a Counters,
    /// Notified when a message is committed.
    pub(super) notifier: &'a Notifier,
    pub(super) source: PublishSource,
    pub(super) routed_by: u64,
    pub(super) user: Option<&'a ByteString>,
}

impl PersistStage<'_> {
    /// Submits a message to its shard if its stage requires that, and advances the stage. The error names the full
    /// queue.
    pub(super) fn store(&self, stage: &mut Stage) -> Result<(), Option<FullQueue>> {
        let submitted = match &*stage {
            Stage::ToStore(message) => self.retain(message),
            Stage::ToDelay(delay) => self.delay(&delay.0, &delay.1),
            Stage::ToRedispatch(item) => self.redispatch(item),
            _ => return Ok(()),
        };
        match submitted {
            Ok(next) => *stage = next,
            Err(ShardError::Busy) => return Err(self.shard_for(stage).map(FullQueue::Shard)),
            Err(_) => *stage = Stage::done(ReasonCode::ImplementationSpecificError),
        }
        Ok(())
    }

    /// Returns the shard that stores the message.
    fn shard_for(&self, stage: &Stage) -> Option<u32> {
        match stage {
            Stage::ToStore(message) => self.cluster.shard_of(message.topic()),
            Stage::ToDelay(delay) => self.cluster.shard_of(&delay.1.topic),
            Stage::ToRedispatch(item) => self.cluster.shards.redispatch_shard(item.0.topic(), &item.1),
            _ => None,
        }
    }

    fn retain(&self, message: &Arc<Message>) -> Result<Stage, ShardError> {
        if message.origin().is_some() && must_wait_in_outbox(self.cluster, message) {
            return Err(ShardError::Busy);
        }
        let ack_waiter = AckWaiter::new(self.notifier.clone());
        let record = || message.retain_command(Stamp::new(self.cluster, self.user), self.source);
        self.cluster.shards.retain(message.topic(), record, || ack_waiter.guard())?;
        self.counters.retained.add(1);
        Ok(Stage::Storing(Arc::clone(message), ack_waiter))
    }

    fn delay(&self, message: &Message, delayed: &Delayed) -> Result<Stage, ShardError> {
        let ack_waiter = AckWaiter::new(self.notifier.clone());
        let shard = self.cluster.shard_of(&delayed.topic).ok_or(ShardError::Unavailable)?;
        let record = || message.delay_command(delayed, Stamp::new(self.cluster, self.user), self.routed_by);
        self.cluster.shards.delay(shard, record, || ack_waiter.guard())?;
        self.counters.delayed.add(1);
        Ok(Stage::Delaying(ack_waiter))
    }

    /// Submits a redispatched message. If the shard has no member among its sessions, it publishes the message to
    /// members elsewhere.
    fn redispatch(&self, (message, group): &(Arc<Message>, TopicFilter)) -> Result<Stage, ShardError> {
        let ack_waiter = AckWaiter::new(self.notifier.clone());
        let target = Target { plain: false, groups: vec![group.clone().into()] };
        let enqueue = || message.enqueue_command(&target, Stamp::new(self.cluster, self.user), 0);
        let shard = self.cluster.shards.redispatch_shard(message.topic(), group);
        let shard = shard.ok_or(ShardError::Unavailable)?;
        self.cluster.shards.enqueue(shard, enqueue, || ack_waiter.guard())?;
        Ok(Stage::Redispatching(Arc::clone(message), ack_waiter))
    }
}
