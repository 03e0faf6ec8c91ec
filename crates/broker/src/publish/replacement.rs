//! Decides whether a retained message only replaces a value, which a shard that is out of memory still accepts.
//!
//! A node without a replica asks the shard's leader. The answer may be outdated when the message is stored, which the reserve absorbs.
//! Start at [`Replacement::is_admitted`].

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use zwerm_cluster::{Cluster, MIN_OUT_OF_LINE_BYTES, MemoryState, ShardView};
use zwerm_runtime::MemoryBudget;
use zwerm_state_machine::message::content_size;
use zwerm_wire::TopicFilter;

use crate::message::Message;

/// Resolves with the memory of a topic's current value, if it has one. It makes progress only while it is awaited.
pub(crate) type Lookup = Shared<BoxFuture<'static, Option<usize>>>;

/// What is known about one message, which may be checked many times while it waits.
#[derive(Debug, Default)]
pub(crate) struct Replacement {
    lookup: Option<Lookup>,
    is_admitted: bool,
}

impl Replacement {
    /// Returns whether the message replaces a value in this shard. A larger one must fit into the reserve. A negative answer does not
    /// count while there is a [`pending_lookup`](Self::pending_lookup).
    pub(super) fn is_admitted(
        &mut self,
        cluster: &Cluster,
        memory: &MemoryBudget,
        shard: u32,
        message: &Message,
    ) -> bool {
        if !self.is_admitted
            && let Some(old) = self.old_size(cluster, shard, message)
        {
            let growth = in_memory(message.size(), message.payload()).saturating_sub(old);
            self.is_admitted = growth == 0
                || (cluster.shards.space.memory(shard) < MemoryState::Exhausted && memory.try_grow(growth));
        }
        self.is_admitted
    }

    /// Returns whether there is anything to remember.
    #[inline]
    pub(super) fn is_known(&self) -> bool {
        self.is_admitted || self.lookup.is_some()
    }

    /// Returns the lookup that the caller has to await before it asks again.
    pub(crate) fn pending_lookup(&self) -> Option<Lookup> {
        self.lookup.as_ref().filter(|lookup| lookup.peek().is_none()).cloned()
    }

    fn old_size(&mut self, cluster: &Cluster, shard: u32, message: &Message) -> Option<usize> {
        if let Some(replica) = cluster.replicas.get(shard) {
            return stored_size(cluster, &replica, message);
        }
        let start = || look_up(cluster.clone(), message.topic().to_string()).boxed().shared();
        *self.lookup.get_or_insert_with(start).peek()?
    }
}

/// Returns whether a retained message from an outbox has to wait for memory, because its payload has been on disk so far.
pub(super) fn must_wait_in_outbox(cluster: &Cluster, message: &Message) -> bool {
    /// A will often replaces a slightly shorter status.
    const TOLERANCE_BYTES: usize = 64;
    let is_exhausted = |shard: &u32| cluster.shards.space.memory(*shard) >= MemoryState::Exhausted;
    let Some(shard) = cluster.shard_of(message.topic()).filter(is_exhausted) else { return false };
    let old = cluster.replicas.get(shard).and_then(|replica| stored_size(cluster, &replica, message));
    !message.payload().is_empty()
        && old.is_none_or(|old| in_memory(message.size(), message.payload()) > old + TOLERANCE_BYTES)
}

fn stored_size(cluster: &Cluster, replica: &ShardView, message: &Message) -> Option<usize> {
    let topic = message.topic();
    replica.state().retained_message(topic, cluster.now_ms()).map(|old| content_size(&old.message(topic)))
}

async fn look_up(cluster: Cluster, topic: String) -> Option<usize> {
    let found = cluster.data.retained.look_up(&[TopicFilter::new(topic).ok()?]).await.pop()?;
    // A value that is too large for the reply counts as empty.
    (!found.is_nothing()).then(|| found.first().map_or(0, |old| in_memory(content_size(old), &old.payload)))
}

fn in_memory(size: usize, payload: &[u8]) -> usize {
    if payload.len() < MIN_OUT_OF_LINE_BYTES { size } else { size - payload.len() }
}
