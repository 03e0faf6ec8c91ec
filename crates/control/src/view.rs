//! The Raft adapter for the control state machine, and the read-only view of its state.
//!
//! An O(1) clone of the state machine is published after each batch, so readers never wait for `apply`. Start at
//! [`ControlView`].

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arc_swap::{ArcSwap, Guard};
use bytes::Bytes;
use prost::Message as _;
use tokio::sync::{Notify, watch};
use zwerm_raft::{Machine, NodeId, SnapshotEncoder};
use zwerm_routing::RouteTable;
use zwerm_state_machine::level::{Level, OLDEST};
use zwerm_state_machine::records::{ControlCommand, Node, RouteBatchReply, control_command::Command};
use zwerm_state_machine::{Access, Control};

use crate::levels::FeatureGate;

/// The number of watches for the routes of shards. Each serves the shards whose numbers are equal modulo this.
const SHARD_WATCHES: u32 = u32::BITS;

/// The control group's state as this node has applied it.
#[derive(Debug, Default)]
pub struct ControlView {
    state: ArcSwap<Control>,
    routes: ArcSwap<RouteTable>,
    generation: AtomicU64,
    access: Notify,
    access_version: AtomicU64,
    applied: watch::Sender<u64>,
    latest_index: AtomicU64,
    topology_index: watch::Sender<u64>,
    shard_routes: [watch::Sender<()>; SHARD_WATCHES as usize],
}

impl ControlView {
    /// Returns a snapshot of the whole control state.
    #[must_use]
    pub fn state(&self) -> Arc<Control> {
        self.state.load_full()
    }

    /// Returns the routes of all nodes.
    #[must_use]
    pub fn routes(&self) -> Guard<Arc<RouteTable>> {
        self.routes.load()
    }

    /// Returns a counter that changes whenever [`routes`](Self::routes) does, and is cheaper to read.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the access policy.
    #[must_use]
    pub fn access(&self) -> Arc<Access> {
        Arc::clone(self.state.load().access())
    }

    /// Returns a version that changes whenever [`access`](Self::access) does, and is cheaper to read.
    #[must_use]
    pub fn access_version(&self) -> u64 {
        self.access_version.load(Ordering::Acquire)
    }

    /// Waits until the access policy has changed since the last call. Only one task may wait, and multiple changes are
    /// coalesced.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn access_changed(&self) {
        self.access.notified().await;
    }

    /// Returns the cluster's feature level.
    #[must_use]
    pub fn level(&self) -> Level {
        self.state.load().level()
    }

    /// Returns whether the cluster has a feature level at which this version serves clients. One with older data has not
    /// until all its members run this version, and a node that is still replaying its log does not know yet.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.level() >= OLDEST
    }

    /// Waits until [`is_upgraded`](Self::is_upgraded) holds, which it then does for good. Cancel safe.
    pub async fn upgraded(&self) {
        // The sender is part of `self`, so the channel stays open.
        drop(self.watch_topology().wait_for(|_| self.is_upgraded()).await);
    }

    /// Watches the last applied log index. It changes with every SUBSCRIBE in the cluster that changes a route.
    #[must_use]
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.subscribe()
    }

    /// Returns an index that covers every state read before the call. [`applied`](Self::applied) may not, because it
    /// changes only after the state.
    pub(crate) fn latest_index(&self) -> u64 {
        self.latest_index.load(Ordering::Acquire)
    }

    /// Watches the last applied index, ignoring most route changes. It covers members, suspensions, placement, the feature level,
    /// connectors and the routes of shared subscriptions in shards. Per-shard tasks use it to avoid needless wake-ups.
    #[must_use]
    pub fn watch_topology(&self) -> watch::Receiver<u64> {
        self.topology_index.subscribe()
    }

    /// Watches the routes to one shard, and everything that [`watch_topology`](Self::watch_topology) covers.
    #[must_use]
    pub fn watch_shard_routes(&self, shard: u32) -> watch::Receiver<()> {
        self.shard_routes[(shard % SHARD_WATCHES) as usize].subscribe()
    }

    /// Returns whether exactly this incarnation of a node is up.
    #[must_use]
    pub fn is_up(&self, node: NodeId, incarnation: u64) -> bool {
        self.state().node(node).is_some_and(|node| node.up && node.incarnation == incarnation)
    }

    /// Returns whether a node is suspended. The answer may be stale, so no guarantee can depend on it.
    #[must_use]
    pub fn is_suspended(&self, node: NodeId) -> bool {
        self.state.load().suspension(node).is_some()
    }

    /// Returns the IDs and incarnations of the nodes that are up, including this one.
    #[must_use]
    pub fn up_nodes(&self) -> Vec<(NodeId, u64)> {
        let control = self.state();
        control.nodes().filter(|node| node.up).map(|node| (node.id, node.incarnation)).collect()
    }

    /// Returns whether this incarnation of a node is known to be dead. An incarnation that is not known yet may be
    /// alive.
    #[must_use]
    pub fn is_gone(&self, node: NodeId, incarnation: u64) -> bool {
        let state = self.state();
        let newest = state.node(node);
        state.is_removed(node)
            || newest.is_some_and(|node| {
                node.incarnation > incarnation || (node.incarnation == incarnation && !node.up)
            })
    }
}

/// Returns whether a node can take over clients and leaderships.
#[must_use]
pub fn can_take_over(control: &Control, node: &Node) -> bool {
    control.is_active(node.id) && !node.draining
}

/// A callback that receives a new control state and its log index.
pub type OnControl = Box<dyn Fn(&Control, u64) + Send + Sync>;

/// [`Control`] as a Raft state machine.
pub struct ControlReplica {
    feature_gate: FeatureGate,
    machine: Control,
    view: Arc<ControlView>,
    before: OnControl,
    after: OnControl,
    touched: bool,
    /// Whether the batch changed something that [`ControlView::watch_topology`] covers.
    topology_changed: bool,
    /// Whether the batch recorded a takeover for a suspended node.
    has_kicks: bool,
    /// One bit for each watch whose shards had their routes changed by the batch.
    changed_shards: u32,
    /// Set by a command that this binary cannot apply. No further state is published after that.
    failed: Option<String>,
}

impl ControlReplica {
    /// Creates the replica. `before` is called just before a new state becomes visible, and `after` just after. Both
    /// are called if the topology has changed, and only `after` if just the routes of shards or the deferred kicks have.
    pub fn new(
        feature_gate: FeatureGate,
        view: Arc<ControlView>,
        before: OnControl,
        after: OnControl,
    ) -> Self {
        let machine = Control::new();
        Self {
            feature_gate,
            machine,
            view,
            before,
            after,
            touched: false,
            topology_changed: false,
            has_kicks: false,
            changed_shards: 0,
            failed: None,
        }
    }

    fn apply_command(&mut self, command: &ControlCommand) -> Bytes {
        self.topology_changed |= match &command.command {
            Some(Command::Routes(_) | Command::SetCredentials(_)) => false,
            Some(Command::DeferKick(_)) => {
                self.has_kicks = true;
                false
            }
            Some(Command::ShardRoutes(routes)) => {
                self.changed_shards |= 1 << (routes.shard % SHARD_WATCHES);
                // An outbox may be waiting for the route of a shared subscription to go.
                routes.set.iter().any(|route| route.filter.starts_with("$share/"))
            }
            _ => true,
        };
        self.machine.apply(command).encode_to_vec().into()
    }

    fn publish(&mut self, index: u64) {
        debug_assert!(index >= self.view.latest_index(), "the applied index never decreases");
        self.view.latest_index.store(index, Ordering::Release);
        if std::mem::take(&mut self.touched) {
            debug_assert!(self.machine.level() >= self.view.level(), "the feature level never decreases");
            debug_assert!(
                self.machine.access().version >= self.view.access_version(),
                "the version of the access policy never decreases"
            );
            if self.topology_changed {
                (self.before)(&self.machine, index);
            }
            let generation = self.machine.routes().generation();
            if self.view.generation.load(Ordering::Relaxed) != generation {
                self.view.routes.store(Arc::new(self.machine.routes().clone()));
                self.view.generation.store(generation, Ordering::Release);
            }
            self.view.state.store(Arc::new(self.machine.clone()));
            let access = self.machine.access().version;
            if self.view.access_version.load(Ordering::Relaxed) != access {
                self.view.access_version.store(access, Ordering::Release);
                self.view.access.notify_one();
            }
            if std::mem::take(&mut self.has_kicks) || self.topology_changed || self.changed_shards != 0 {
                (self.after)(&self.machine, index);
            }
        }
        self.view.applied.send_replace(index);
        if std::mem::take(&mut self.topology_changed) {
            self.view.topology_index.send_replace(index);
            self.changed_shards = u32::MAX;
        }
        let changed = std::mem::take(&mut self.changed_shards);
        for (_, watch) in self.view.shard_routes.iter().enumerate().filter(|(bit, _)| changed >> bit & 1 != 0)
        {
            watch.send_replace(());
        }
    }
}

impl fmt::Debug for ControlReplica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControlReplica").field("machine", &self.machine).finish_non_exhaustive()
    }
}

impl Machine for ControlReplica {
    fn apply(&mut self, _index: u64, command: Bytes) -> Bytes {
        let command = ControlCommand::decode(command).unwrap_or_default();
        if let Err(error) = self.feature_gate.admit(command.level, command.required_level()) {
            self.failed.get_or_insert(error.to_string());
        }
        // Nothing may be applied after an unsupported command, or the state would diverge from the other replicas.
        if self.failed.is_some() {
            return Bytes::new();
        }
        self.touched = true;
        let Some(Command::RouteBatch(batch)) = &command.command else { return self.apply_command(&command) };
        let replies = batch.decoded().map(|change| self.apply_command(&change)).collect();
        RouteBatchReply { replies }.encode_to_vec().into()
    }

    fn applied(&mut self, index: u64) -> Result<(), String> {
        if let Some(reason) = &self.failed {
            return Err(reason.clone());
        }
        self.publish(index);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotEncoder {
        let machine = self.machine.clone();
        Box::new(move |out| machine.write_snapshot(out))
    }

    fn restore(&mut self, snapshot: &mut dyn std::io::Read, index: u64) -> Result<(), String> {
        let machine = Control::read_snapshot(snapshot).map_err(|error| error.to_string())?;
        self.feature_gate.admit(machine.level(), Some(1)).map_err(|error| error.to_string())?;
        self.machine = machine;
        (self.touched, self.topology_changed) = (true, true);
        self.publish(index);
        Ok(())
    }
}
