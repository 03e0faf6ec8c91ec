//! Lets a busy member of a shared subscription give up messages that wait in its persistent queue.
//!
//! No message may be both sent here and given to another member. So the connection sends nothing from the queue while the shard
//! decides, and afterwards it skips the positions that were moved, because it may read from a replica that still has them.

use std::collections::BTreeMap;

use tokio::sync::oneshot::{self, error::TryRecvError};
use zwerm_cluster::ShardError;
use zwerm_runtime::Tasks;
use zwerm_state_machine::records::Reassign;

use super::owner::Owner;
use crate::delivery::ReassignRequest;

/// From this many separate ranges of moved positions on, nothing is moved until the client has caught up.
const MAX_RANGES: usize = 4_096;

/// The reassignments of one connection.
#[derive(Debug, Default)]
pub(super) struct Reassignments {
    /// The shard's reply, while it is awaited.
    reply: Option<oneshot::Receiver<Vec<u64>>>,
    /// The moved positions that the connection has not passed yet, as first and last of each range.
    moved: BTreeMap<u64, u64>,
    /// Whether the last command moved something, so that more is probably left.
    pub(super) has_moved: bool,
}

impl Reassignments {
    /// Requests that the shard move messages after position `sent`. The connection is woken when it has replied.
    pub(super) fn begin(&mut self, owner: &Owner, tasks: &Tasks, request: &ReassignRequest, sent: u64) {
        self.moved.retain(|_, last| *last > sent);
        if self.moved.len() >= MAX_RANGES {
            return;
        }
        let command = Reassign {
            client_id: owner.client_id.to_string(),
            epoch: owner.epoch,
            group: request.group.to_string(),
            sent,
            members: request.members,
        };
        let (sender, receiver) = oneshot::channel();
        self.reply = Some(receiver);
        let cluster = owner.cluster.clone();
        let notifier = owner.notifier.clone();
        tasks.spawn("reassignment of messages", async move {
            let positions = match cluster.shards.reassign(command).await {
                Ok(positions) => positions,
                Err(ShardError::Refused(_)) => Vec::new(),
                // The node is shutting down and the outcome is unknown, so the connection stays paused.
                Err(_) => return,
            };
            drop(sender.send(positions));
            notifier.notify();
        });
    }

    /// Takes the shard's reply if it has arrived, and returns the number of messages that were moved.
    pub(super) fn poll(&mut self) -> usize {
        let positions = match self.reply.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Ok(positions)) => positions,
            Some(Err(TryRecvError::Empty | TryRecvError::Closed)) | None => return 0,
        };
        self.reply = None;
        self.has_moved = !positions.is_empty();
        for &position in &positions {
            match self.moved.range_mut(..position).next_back() {
                Some((_, last)) if *last + 1 == position => *last = position,
                _ => drop(self.moved.insert(position, position)),
            }
        }
        positions.len()
    }

    /// Whether the shard's reply is outstanding, so that nothing may be sent from the queue.
    pub(super) fn is_pending(&self) -> bool {
        self.reply.is_some()
    }

    /// Whether the message at this position was given to another member.
    pub(super) fn is_moved(&self, position: u64) -> bool {
        self.moved.range(..=position).next_back().is_some_and(|(_, last)| position <= *last)
    }
}
