//! The registry of the shard replicas on this node. `reconcile.rs` opens and deletes them. Start at [`Replicas::get`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::sync::Semaphore;
use zwerm_control::{Groups, NodeContext, group_of};

use crate::replica::ShardView;

/// The number of disk reads that the readers of streams may have in progress on one node.
const MAX_STREAM_LOADS: usize = 2;

/// The replicas of this node, by shard.
#[derive(Debug)]
pub struct Replicas {
    context: NodeContext,
    groups: Arc<Groups>,
    views: ArcSwap<BTreeMap<u32, Arc<ShardView>>>,
    pub(crate) stream_loads: Arc<Semaphore>,
}

impl Replicas {
    /// Creates an empty registry.
    #[must_use]
    pub fn new(context: NodeContext, groups: Arc<Groups>) -> Self {
        Self {
            context,
            groups,
            views: ArcSwap::default(),
            stream_loads: Arc::new(Semaphore::new(MAX_STREAM_LOADS)),
        }
    }

    /// Returns the local replica of a shard, if there is one.
    #[must_use]
    pub fn get(&self, shard: u32) -> Option<Arc<ShardView>> {
        self.views.load().get(&shard).cloned()
    }

    /// Returns all local replicas.
    #[must_use]
    pub fn all(&self) -> Arc<BTreeMap<u32, Arc<ShardView>>> {
        self.views.load_full()
    }

    /// Returns the shards that this node leads.
    #[must_use]
    pub fn led(&self) -> Vec<Arc<ShardView>> {
        let views = self.views.load();
        let led = views.iter().filter(|(shard, _)| self.groups.leads(group_of(**shard)));
        led.map(|(_, view)| Arc::clone(view)).collect()
    }

    /// Returns the local replica if it can serve reads. It must be a voter, so that it is not far behind, and running,
    /// because a replica whose disk failed stops advancing. One that has lost messages is used only while no other
    /// voter is up.
    #[must_use]
    pub fn readable(&self, shard: u32) -> Option<Arc<ShardView>> {
        let control = self.context.control.state();
        let own = self.context.own.id;
        let voters = &control.placement_of(shard)?.voters;
        let has_other =
            || voters.iter().any(|id| *id != own && control.node(*id).is_some_and(|node| node.up));
        let view = self.get(shard).filter(|_| voters.contains(&own) && self.groups.is_running(shard))?;
        (!view.is_damaged() || !has_other()).then_some(view)
    }

    /// Registers a replica. Only the task that opens shards calls this.
    pub(crate) fn add(&self, shard: u32, view: Arc<ShardView>) {
        let mut views = BTreeMap::clone(&self.views.load());
        views.insert(shard, view);
        self.views.store(Arc::new(views));
    }

    /// Unregisters and retires a replica. Only the task that opens shards calls this.
    pub(crate) fn remove(&self, shard: u32) {
        let mut views = BTreeMap::clone(&self.views.load());
        let removed = views.remove(&shard);
        self.views.store(Arc::new(views));
        // Retire after the store, so that woken readers no longer find the replica.
        if let Some(view) = removed {
            view.retire();
        }
    }
}
