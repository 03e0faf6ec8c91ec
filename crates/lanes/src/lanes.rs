//! The lanes to all other nodes that are up, each for that node's current incarnation.
//!
//! They follow the control group. A lane is opened before the first route of its node becomes visible, and closed when
//! the incarnation is declared down. Start at [`Lanes::get`].

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use zwerm_control::NodeContext;
use zwerm_peers::Peers;
use zwerm_raft::NodeId;
use zwerm_runtime::Tasks;
use zwerm_state_machine::Control;

use crate::in_doubt::InDoubtDeliveries;
use crate::lane::{Lane, LaneCounters, Sender, run_lane};
use crate::queue::LaneLimits;

type Table = BTreeMap<NodeId, Arc<Lane>>;

/// All lanes of this node.
#[derive(Debug)]
pub struct Lanes {
    local_id: NodeId,
    /// It does not change when the lease is lost.
    sender: Sender,
    limits: LaneLimits,
    counters: Arc<LaneCounters>,
    in_doubt: Arc<InDoubtDeliveries>,
    peers: Peers,
    tasks: Tasks,
    table: ArcSwap<Table>,
    /// Set at shutdown, and locked while the table changes, so that no lane is opened afterwards.
    closed: Mutex<bool>,
}

impl Lanes {
    /// Creates an empty set of lanes for this node.
    #[must_use]
    pub fn new(
        context: &NodeContext,
        limits: LaneLimits,
        in_doubt: Arc<InDoubtDeliveries>,
        peers: Peers,
        tasks: Tasks,
    ) -> Self {
        Self {
            local_id: context.own.id,
            sender: Sender { incarnation: context.own.boot_incarnation, clock: Arc::clone(&context.clock) },
            limits,
            counters: Arc::default(),
            in_doubt,
            peers,
            tasks,
            table: ArcSwap::default(),
            closed: Mutex::new(false),
        }
    }

    /// Returns the lane to a node, or `None` if the node is down and so has no subscribers.
    #[must_use]
    pub fn get(&self, node: NodeId) -> Option<Arc<Lane>> {
        self.table.load().get(&node).cloned()
    }

    /// Calls `act` with the lane to a node, if it is up, without cloning the `Arc`.
    pub fn with(&self, node: NodeId, act: impl FnOnce(&Lane)) {
        if let Some(lane) = self.table.load().get(&node) {
            act(lane);
        }
    }

    /// Returns the counters of all lanes, including closed ones.
    #[must_use]
    pub fn counters(&self) -> &LaneCounters {
        &self.counters
    }

    /// Returns the number of messages and bytes held in all lanes.
    #[must_use]
    pub fn usage(&self) -> (usize, usize) {
        self.table
            .load()
            .values()
            .map(|lane| lane.usage())
            .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1))
    }

    /// Opens and closes lanes to match the control group. Call it with each new state before that state becomes
    /// visible.
    pub fn reconcile(&self, control: &Control) {
        let closed = self.closed.lock();
        if *closed {
            return;
        }
        let current = self.table.load();
        let wanted: BTreeMap<NodeId, u64> = control
            .nodes()
            .filter(|node| node.up && node.id != self.local_id)
            .map(|node| (node.id, node.incarnation))
            .collect();
        let same = |lane: &Lane, node: &NodeId| wanted.get(node) == Some(&lane.incarnation());
        if wanted.len() == current.len() && current.iter().all(|(node, lane)| same(lane, node)) {
            return;
        }
        let mut table = Table::new();
        for (&node, &incarnation) in &wanted {
            let lane = match current.get(&node).filter(|lane| lane.incarnation() == incarnation) {
                Some(lane) => Arc::clone(lane),
                None => self.open(node, incarnation),
            };
            table.insert(node, lane);
        }
        let stale: Vec<_> = current
            .iter()
            .filter(|(node, lane)| !same(lane, node))
            .map(|(_, lane)| Arc::clone(lane))
            .collect();
        self.table.store(Arc::new(table));
        drop(closed);
        stale.iter().for_each(|lane| lane.close());
    }

    fn open(&self, node: NodeId, incarnation: u64) -> Arc<Lane> {
        let lane = Arc::new(Lane::new(
            node,
            incarnation,
            self.limits,
            Arc::clone(&self.counters),
            Arc::clone(&self.in_doubt),
        ));
        self.tasks
            .spawn_uncancelled("lane", run_lane(Arc::clone(&lane), self.peers.clone(), self.sender.clone()));
        lane
    }

    /// Closes all lanes, at shutdown.
    pub fn close(&self) {
        let mut closed = self.closed.lock();
        *closed = true;
        let table = self.table.swap(Arc::default());
        drop(closed);
        table.values().for_each(|lane| lane.close());
    }
}
