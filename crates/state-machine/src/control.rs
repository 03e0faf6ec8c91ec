//! The state machine of the control group: nodes, shard placement, routes, the access policy, API tokens and connectors.
//!
//! Start at [`Control::apply`]. Membership and placement changes are in `membership.rs`, suspensions in
//! `suspension.rs`, route changes in `route_changes.rs`, and snapshots in `control_snapshot.rs`.

use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::{OrdMap, Vector};
use zwerm_routing::{Destination, RouteKey, RouteTable};

use crate::access::Access;
use crate::connectors::Connectors;
use crate::credentials::Credentials;
use crate::level::{
    COMPACT_ROUTES, CONNECTORS, Level, check_initial_settings, level_from_wire, replicas_from_wire,
};
use crate::limits::{MAX_NODES, MAX_SHARDS, MAX_TEXT};
use crate::records::control_command::Command;
use crate::records::control_reply::Reply;
use crate::records::{
    Applied, Bootstrap, ControlCommand, ControlReply, Ignored, Instability, Node, NodeDown, NodeUp,
    Placement, Refusal, SetConnector,
};
use crate::suspension::SuspensionState;

/// The state of the control group. Cloning is O(1).
#[derive(Debug, Clone, Default)]
pub struct Control {
    /// `None` until the cluster is bootstrapped.
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) nodes: OrdMap<u64, Arc<Member>>,
    /// The IDs of removed nodes, oldest first.
    pub(crate) removed: Vector<u64>,
    pub(crate) routes: RouteTable,
    /// The progress of each shard's routes. A shard that never published any has no entry.
    pub(crate) published: OrdMap<u32, RouteProgress>,
    pub(crate) access: Arc<Access>,
    pub(crate) credentials: Arc<Credentials>,
    pub(crate) connectors: Arc<Connectors>,
}

/// The cluster's identity, settings and shard placement.
#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    pub(crate) id: String,
    /// Indexed by shard.
    pub(crate) placement: Vec<Placement>,
    pub(crate) level: Level,
    /// The replication factor of shards.
    pub(crate) replicas: u32,
}

impl Cluster {
    /// `level` and `replicas` are the values as encoded, where 0 means the default.
    pub(crate) fn new(id: String, placement: Vec<Placement>, level: u32, replicas: u32) -> Self {
        Self { id, placement, level: level_from_wire(level), replicas: replicas_from_wire(replicas) }
    }
}

/// A node and the state that only this machine tracks for it.
#[derive(Debug, Clone)]
pub(crate) struct Member {
    pub(crate) node: Node,
    /// The latest routes version of the current incarnation, or 0 if there is none.
    pub(crate) routes_version: u64,
    /// Whether the current incarnation was declared down, so that only a newer one can bring the node back.
    pub(crate) lost: bool,
    /// Whether the node is permanently down, so that no incarnation can bring it back.
    pub(crate) removing: bool,
    pub(crate) suspension: SuspensionState,
    /// Unlike the suspension, it outlasts the incarnation, unless the node went down without being suspended.
    pub(crate) instability: Option<Instability>,
}

impl Member {
    pub(crate) fn new(node: Node) -> Self {
        let suspension = SuspensionState::default();
        Self { node, routes_version: 0, lost: false, removing: false, suspension, instability: None }
    }
}

/// The progress of publishing a shard's routes.
///
/// Any node that believes it leads the shard publishes the difference between the shard's state and its view of the
/// route table. `commands` acts as a compare-and-swap on that view: of two diffs against the same table, one wins and
/// the other is recomputed. `started` prevents rollbacks: a version older than any seen before is ignored, even while the
/// newer one is incomplete.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RouteProgress {
    /// The number of commands applied, which is the `base` of the next one.
    pub commands: u64,
    /// The last complete version, or 0. The table holds exactly its routes, or those and part of the next version.
    pub version: u64,
    /// The newest version of which any part has been applied.
    pub started: u64,
}

impl Control {
    /// Creates the state of a cluster that is not bootstrapped yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Applies one command of the log.
    pub fn apply(&mut self, command: &ControlCommand) -> ControlReply {
        let outcome = match &command.command {
            None => Err(Refusal::UnknownCommand),
            Some(Command::Bootstrap(form)) => {
                self.bootstrap(form, command.at_ms).map(|()| self.convert_routes())
            }
            Some(_) if self.cluster.is_none() => Err(Refusal::NotFormed),
            Some(Command::NodeUp(up)) => self.node_up(up, command.at_ms),
            Some(Command::NodeDown(down)) => self.node_down(down, command.at_ms),
            Some(Command::Suspend(suspend)) => self.suspend(suspend, command.at_ms),
            Some(Command::Resume(resume)) => self.resume(resume),
            Some(Command::DeferKick(defer)) => self.defer_kick(defer),
            Some(Command::Routes(routes)) => self.set_routes(routes),
            Some(Command::ShardRoutes(routes)) => self.set_shard_routes(routes),
            Some(Command::Join(join)) => self.join(join, command.at_ms),
            Some(Command::Leave(leave)) => self.leave(leave),
            Some(Command::Removed(removed)) => self.remove(removed),
            Some(Command::Move(to)) => self.begin_move(to),
            Some(Command::Moved(moved)) => self.end_move(moved),
            Some(Command::RaiseLevel(raise)) => self.raise_level(raise).map(|()| self.convert_routes()),
            Some(Command::SetReplicas(set)) => self.set_replicas(set),
            Some(Command::SetAccess(set)) => self.set_access(set, command.at_ms),
            Some(Command::SetCredentials(set)) => self.set_credentials(set, command.at_ms),
            Some(Command::SetConnector(set)) => self.set_connector(set, command.at_ms),
            Some(Command::RouteBatch(batch)) => {
                for change in batch.decoded() {
                    self.apply(&change);
                }
                Ok(())
            }
        };
        let reply = match outcome {
            Ok(()) => Reply::Applied(Applied {}),
            Err(reason) => Reply::Ignored(Ignored { reason: reason.into() }),
        };
        ControlReply { reply: Some(reply) }
    }

    fn bootstrap(&mut self, form: &Bootstrap, now_ms: u64) -> Result<(), Refusal> {
        if self.cluster.is_some() {
            return Err(Refusal::AlreadyFormed);
        }
        check_bootstrap(form)?;
        let mut placement = form.placement.clone();
        placement.sort_unstable_by_key(|placement| placement.shard);
        let cluster = Cluster::new(form.cluster_id.clone(), placement, form.level, form.replicas);
        self.cluster = Some(Arc::new(cluster));
        for node in &form.nodes {
            let node = Node { since_ms: now_ms, ..node.clone() };
            self.nodes.insert(node.id, Arc::new(Member::new(node)));
        }
        Ok(())
    }

    /// Returns the key that the route table must have at the cluster's feature level.
    pub(crate) fn route_key(&self) -> Option<RouteKey> {
        let key = RouteKey::new(self.cluster_id().filter(|_| self.level() >= COMPACT_ROUTES)?);
        zwerm_sabotage::test_hook!(let key = key.with_mask(zwerm_sabotage::route_hash_mask()););
        Some(key)
    }

    /// Makes the routes compact as soon as the feature level allows it. This is part of the command that sets the level,
    /// so no reader sees a state in which a route is missing.
    fn convert_routes(&mut self) {
        if let Some(key) = self.route_key() {
            self.routes.convert(key);
        }
    }

    fn node_up(&mut self, up: &NodeUp, now_ms: u64) -> Result<(), Refusal> {
        let node = up.node.as_ref().ok_or(Refusal::Invalid)?;
        check_node(node)?;
        self.check_level(node)?;
        let existing = self.nodes.get(&node.id).ok_or_else(|| self.non_member_error(node.id))?;
        if existing.removing {
            return Err(Refusal::Removed);
        }
        if node.name != existing.node.name && self.node_by_name(&node.name).is_some() {
            return Err(Refusal::NameTaken);
        }
        let mut member = Member::new(Node { leaving: existing.node.leaving, ..node.clone() });
        member.node.up = true;
        member.node.since_ms = now_ms;
        member.instability = existing.instability;
        if existing.node.incarnation > node.incarnation {
            return Err(Refusal::StaleIncarnation);
        }
        if existing.node.incarnation == node.incarnation {
            if existing.lost {
                return Err(Refusal::StaleIncarnation);
            }
            member.routes_version = existing.routes_version;
            member.suspension = existing.suspension.clone();
            if existing.node.up {
                member.node.since_ms = existing.node.since_ms;
            }
        } else {
            self.routes.remove(Destination::Node(node.id));
        }
        self.nodes.insert(node.id, Arc::new(member));
        Ok(())
    }

    fn node_down(&mut self, down: &NodeDown, now_ms: u64) -> Result<(), Refusal> {
        let member = self.current_member(down.id, down.incarnation)?;
        member.lost = true;
        // A suspension that has ended must not be taken for the cause.
        member.instability = member.instability.filter(|_| member.suspension.current.is_some());
        member.suspension = SuspensionState::default();
        member.node.up = false;
        member.node.since_ms = now_ms;
        self.routes.remove(Destination::Node(down.id));
        Ok(())
    }

    fn set_connector(&mut self, set: &SetConnector, now_ms: u64) -> Result<(), Refusal> {
        if self.level() < CONNECTORS {
            return Err(Refusal::Level);
        }
        let (nodes, level) = (&self.nodes, self.level());
        let incarnation_of =
            |id| nodes.get(&id).filter(|member| member.node.up).map(|member| member.node.incarnation);
        if let Some(summary) =
            Arc::make_mut(&mut self.connectors).apply(set, now_ms, level, incarnation_of)?
        {
            Arc::make_mut(&mut self.access).record_change(&set.by, summary, now_ms);
        }
        Ok(())
    }

    /// Returns the connectors. The pointer changes whenever they do.
    #[must_use]
    pub fn connectors(&self) -> &Arc<Connectors> {
        &self.connectors
    }

    /// Copies the connectors from another cluster, and pauses them.
    pub fn adopt_connectors(&mut self, source: &Self) {
        self.connectors = Arc::new(source.connectors.restored());
    }

    /// Returns the member, if `incarnation` is its current one and was not declared down.
    pub(crate) fn current_member(&mut self, id: u64, incarnation: u64) -> Result<&mut Member, Refusal> {
        let member = self.nodes.get(&id).ok_or(Refusal::UnknownNode)?;
        if member.node.incarnation != incarnation || member.lost {
            return Err(Refusal::StaleIncarnation);
        }
        self.nodes.get_mut(&id).map(Arc::make_mut).ok_or(Refusal::UnknownNode)
    }

    /// Returns whether the cluster has been bootstrapped.
    #[must_use]
    pub fn is_bootstrapped(&self) -> bool {
        self.cluster.is_some()
    }

    /// Returns the cluster ID, or `None` before bootstrap.
    #[must_use]
    pub fn cluster_id(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.id.as_str())
    }

    /// Returns the number of shards, or 0 before bootstrap.
    #[must_use]
    pub fn shards(&self) -> u32 {
        u32::try_from(self.placement().len()).unwrap_or(u32::MAX)
    }

    /// Returns the placement of each shard, indexed by shard. It is empty before bootstrap.
    #[must_use]
    pub fn placement(&self) -> &[Placement] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.placement)
    }

    /// Returns all members, sorted by ID.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().map(|member| &member.node)
    }

    /// Returns the member with this ID.
    #[must_use]
    pub fn node(&self, id: u64) -> Option<&Node> {
        self.nodes.get(&id).map(|member| &member.node)
    }

    /// Returns the latest routes version applied for a node's current incarnation, or 0 if there is none.
    #[must_use]
    pub fn routes_version(&self, node: u64) -> u64 {
        self.nodes.get(&node).map_or(0, |member| member.routes_version)
    }

    /// Returns the progress of publishing a shard's routes.
    #[must_use]
    pub fn published(&self, shard: u32) -> RouteProgress {
        self.published.get(&shard).copied().unwrap_or_default()
    }

    /// Returns the route table, which maps filters to the nodes and shards that subscribe to them.
    #[must_use]
    pub fn routes(&self) -> &RouteTable {
        &self.routes
    }
}

fn check_bootstrap(form: &Bootstrap) -> Result<(), Refusal> {
    if form.nodes.len() > MAX_NODES || form.shards > MAX_SHARDS || form.cluster_id.len() > MAX_TEXT {
        return Err(Refusal::Limit);
    }
    form.nodes.iter().try_for_each(check_node)?;
    check_initial_settings(form)?;
    let ids: BTreeSet<u64> = form.nodes.iter().map(|node| node.id).collect();
    let shards: BTreeSet<u32> = form.placement.iter().map(|placement| placement.shard).collect();
    let each_shard_once = form.placement.len() == shards.len() && shards.iter().copied().eq(0..form.shards);
    let valid = !form.cluster_id.is_empty()
        && !ids.is_empty()
        && ids.len() == form.nodes.len()
        && form.shards > 0
        && each_shard_once
        && form
            .placement
            .iter()
            .all(|placement| check_voters(&placement.voters, &ids) && is_initial(placement));
    if valid { Ok(()) } else { Err(Refusal::Invalid) }
}

/// Returns whether a placement is in its initial state.
fn is_initial(placement: &Placement) -> bool {
    placement.next.is_empty() && placement.version == 0 && !placement.moved && placement.voters_index == 0
}

pub(crate) fn check_voters(voters: &[u64], nodes: &BTreeSet<u64>) -> bool {
    let distinct: BTreeSet<u64> = voters.iter().copied().collect();
    !voters.is_empty() && distinct.len() == voters.len() && distinct.is_subset(nodes)
}

pub(crate) fn check_node(node: &Node) -> Result<(), Refusal> {
    let texts = [&node.name, &node.cluster_addr, &node.mqtt_addr, &node.http_addr, &node.zone];
    if texts.into_iter().any(|text| text.len() > MAX_TEXT) { Err(Refusal::Limit) } else { Ok(()) }
}
