//! Tracks which shards accept no new data because their replicas are out of disk space or memory.
//!
//! The node that receives a message decides, before it routes the message. The shards themselves reject nothing, so
//! data that was admitted or acknowledged earlier is still stored, in the reserve below the limit. Start at
//! [`SpaceLimit::verdict`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use zwerm_control::NodeContext;
use zwerm_raft::NodeId;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::MemoryState;

/// How often a message that waits for memory is checked again, because the reserve may admit it.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What happens to an operation that would add data to a shard.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpaceVerdict {
    /// The shard has space.
    Accept,
    /// The operation waits; see [`SpaceLimit::wait`].
    Wait,
    /// The operation is rejected.
    Reject,
}

#[derive(Debug, Default)]
struct State {
    /// The shards that are out of disk space.
    full: BTreeSet<u32>,
    memory_full: BTreeMap<u32, MemoryState>,
    is_trimming: bool,
}

impl State {
    fn verdict(&self, shard: u32, can_reject: bool) -> SpaceVerdict {
        let is_disk_full = self.full.contains(&shard);
        if !is_disk_full && !self.memory_full.contains_key(&shard) {
            SpaceVerdict::Accept
        } else if can_reject && !(self.is_trimming && is_disk_full) {
            SpaceVerdict::Reject
        } else {
            SpaceVerdict::Wait
        }
    }
}

/// The shards that are out of disk space or memory, as seen by this node.
#[derive(Debug, Default)]
pub struct SpaceLimit {
    /// Whether any shard is full. While none is, this is all that the publish path reads.
    is_reached: AtomicBool,
    state: watch::Sender<State>,
}

impl SpaceLimit {
    /// Returns whether any shard is full.
    #[inline]
    #[must_use]
    pub fn is_reached(&self) -> bool {
        self.is_reached.load(Ordering::Relaxed)
    }

    /// Returns whether this shard is full.
    #[must_use]
    pub fn is_full(&self, shard: u32) -> bool {
        self.is_disk_full(shard) || self.is_memory_full(shard)
    }

    /// Returns whether this shard is out of disk space.
    #[must_use]
    pub fn is_disk_full(&self, shard: u32) -> bool {
        self.is_reached() && self.state.borrow().full.contains(&shard)
    }

    /// Returns whether this shard is out of memory.
    #[must_use]
    pub fn is_memory_full(&self, shard: u32) -> bool {
        self.memory(shard) >= MemoryState::Full
    }

    /// Returns the state of this shard's fullest replica.
    #[inline]
    #[must_use]
    pub fn memory(&self, shard: u32) -> MemoryState {
        if !self.is_reached() {
            return MemoryState::Available;
        }
        self.state.borrow().memory_full.get(&shard).copied().unwrap_or_default()
    }

    /// Returns whether outboxes may have to wait for the memory of some shard.
    #[must_use]
    pub fn is_any_exhausted(&self) -> bool {
        self.is_reached()
            && self.state.borrow().memory_full.values().any(|state| *state >= MemoryState::Exhausted)
    }

    /// Like [`wait`](Self::wait), for a caller that checks its message again afterwards. Cancel safe.
    pub async fn wait_to_recheck(&self, shard: u32, can_reject: bool) {
        // Boxed so that the timer does not enlarge the task of every connection.
        let _ = Box::pin(tokio::time::timeout(RECHECK_INTERVAL, self.wait(shard, can_reject))).await;
    }

    /// Returns the shards that are out of disk space at one moment.
    #[must_use]
    pub fn full(&self) -> BTreeSet<u32> {
        self.state.borrow().full.clone()
    }

    /// Returns the number of shards that are out of disk space.
    #[must_use]
    pub fn full_shards(&self) -> usize {
        self.state.borrow().full.len()
    }

    /// Decides on an operation that adds data to a shard. `can_reject` is whether a rejection can be reported to its
    /// client.
    #[must_use]
    pub fn verdict(&self, shard: u32, can_reject: bool) -> SpaceVerdict {
        self.state.borrow().verdict(shard, can_reject)
    }

    /// Waits until the [`verdict`](Self::verdict) is no longer [`SpaceVerdict::Wait`].
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait(&self, shard: u32, can_reject: bool) {
        let mut state = self.state.subscribe();
        // The sender is `self`, so the channel stays open.
        drop(state.wait_for(|state| state.verdict(shard, can_reject) != SpaceVerdict::Wait).await);
    }

    /// Sets whether trimming queues is expected to free space. While it is, operations wait instead of being rejected.
    pub fn set_trimming(&self, is_trimming: bool) {
        self.state
            .send_if_modified(|state| std::mem::replace(&mut state.is_trimming, is_trimming) != is_trimming);
    }

    /// Follows the flags of this node and of the others until the node stops.
    pub(crate) async fn follow(&self, context: &NodeContext) {
        let mut own = context.own.watch_full();
        let mut own_memory = context.own.watch_memory();
        let mut topology = context.control.watch_topology();
        loop {
            let is_full = *own.borrow_and_update();
            let memory = *own_memory.borrow_and_update();
            let control = context.control.state();
            self.set_full(
                full_shards(&control, context.own.id, is_full),
                memory_full_shards(&control, context.own.id, memory),
            );
            drop(control);
            // The senders live as long as `context`.
            tokio::select! {
                changed = own.changed() => drop(changed),
                changed = own_memory.changed() => drop(changed),
                changed = topology.changed() => drop(changed),
            }
        }
    }

    fn set_full(&self, full: BTreeSet<u32>, memory_full: BTreeMap<u32, MemoryState>) {
        self.is_reached.store(!full.is_empty() || !memory_full.is_empty(), Ordering::Relaxed);
        self.state.send_if_modified(|state| {
            let is_changed = state.full != full || state.memory_full != memory_full;
            state.full = full;
            state.memory_full = memory_full;
            is_changed
        });
    }
}

/// Returns the shards that cannot form a majority without a full replica. `is_own_full` is newer than this node's
/// replicated flag.
fn full_shards(control: &Control, own: NodeId, is_own_full: bool) -> BTreeSet<u32> {
    let replica = |id: &NodeId| match control.node(*id) {
        _ if *id == own => Replica { is_up: true, is_full: is_own_full },
        node => {
            Replica { is_up: node.is_some_and(|node| node.up), is_full: node.is_some_and(|node| node.full) }
        }
    };
    let placements = control.placement().iter();
    let full = placements.filter(|placement| lacks_space(placement.voters.iter().map(replica)));
    full.map(|placement| placement.shard).collect()
}

/// Returns the shards of which any running replica is out of memory. A majority does not decide here, because the other replicas
/// would have to apply what it accepts, and be killed.
fn memory_full_shards(control: &Control, own: NodeId, own_state: MemoryState) -> BTreeMap<u32, MemoryState> {
    let state = |id: &NodeId| match control.node(*id) {
        _ if *id == own => Some(own_state),
        node => node.filter(|node| node.up).map(|node| node.memory()),
    };
    let fullest = control.placement().iter().filter_map(|placement| {
        Some((placement.shard, placement.voters.iter().chain(&placement.next).filter_map(state).max()?))
    });
    fullest.filter(|(_, state)| *state >= MemoryState::Full).collect()
}

#[derive(Debug, Clone, Copy)]
struct Replica {
    is_up: bool,
    is_full: bool,
}

fn lacks_space(replicas: impl Iterator<Item = Replica> + Clone) -> bool {
    let with_space = replicas.clone().filter(|replica| replica.is_up && !replica.is_full).count();
    replicas.clone().any(|replica| replica.is_full) && with_space <= replicas.count() / 2
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_shard_is_full_when_every_majority_needs_a_full_replica() {
        // Each letter is a replica: it has space, is full, or is down.
        let cases = [
            ("s", false),
            ("f", true),
            ("ssf", false),
            ("sff", true),
            ("sfd", true),
            ("sdd", false),
            ("sssff", false),
        ];
        for (replicas, expected) in cases {
            let replica = |letter| Replica { is_up: letter != 'd', is_full: letter == 'f' };
            assert_eq!(lacks_space(replicas.chars().map(replica)), expected, "{replicas}");
        }
    }

    #[test]
    fn operations_wait_if_they_cannot_be_rejected_or_trimming_will_make_space() {
        let limit = SpaceLimit::default();
        limit.set_full([1].into(), BTreeMap::new());
        let verdicts = || [limit.verdict(0, true), limit.verdict(1, true), limit.verdict(1, false)];
        assert_eq!(verdicts(), [SpaceVerdict::Accept, SpaceVerdict::Reject, SpaceVerdict::Wait]);
        limit.set_trimming(true);
        assert_eq!(verdicts(), [SpaceVerdict::Accept, SpaceVerdict::Wait, SpaceVerdict::Wait]);
        let mut waiting = Box::pin(limit.wait(1, false));
        assert!(waiting.as_mut().now_or_never().is_none());
        limit.set_full(BTreeSet::new(), BTreeMap::new());
        assert!(waiting.now_or_never().is_some() && !limit.is_reached());
    }
}
