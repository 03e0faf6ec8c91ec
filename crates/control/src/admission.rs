//! The cluster's side of joining: handles join requests from new nodes.
//!
//! A rejected node gets the reason, such as a duplicate name or an incompatible version. The control group makes the
//! decision, so a node that lost its volume and returns under its old name replaces its predecessor only after that has
//! been declared down. Shards are assigned later, when the node is up (`members.rs`). Start at [`Admission::join`];
//! `joining.rs` is the requesting side.

use std::sync::Arc;

use prost::Message as _;
use zwerm_peers::Peers;
use zwerm_peers::proto::propose_reply::Outcome;
use zwerm_peers::proto::{BootstrapInfo, JoinReply, JoinRequest, NodeInfo};
use zwerm_raft::NodeId;
use zwerm_state_machine::level::level_from_wire;
use zwerm_state_machine::records::{ControlReply, Join, Refusal};
use zwerm_state_machine::records::{control_command::Command, control_reply::Reply};

use crate::bootstrap::Bootstrap;
use crate::context::NodeContext;
use crate::groups::{CONTROL, Groups, control_request};
use crate::joining::PROTOCOL_VERSION;
use crate::membership::Membership;
use crate::node_info::{to_node_info, to_node_record};

const NO_MAJORITY: &str = "some of its Raft groups have no healthy majority without it; start the nodes that are down, or, if they \
    are lost, run `zwerm recover` on the remaining data directories";

fn later(refused: impl Into<String>) -> JoinReply {
    JoinReply { bootstrap: None, refused: refused.into(), retryable: true }
}

fn refused(refused: impl Into<String>) -> JoinReply {
    JoinReply { bootstrap: None, refused: refused.into(), retryable: false }
}

/// Handles requests to join the cluster.
#[derive(Debug)]
pub struct Admission {
    ctx: NodeContext,
    membership: Arc<Membership>,
    groups: Arc<Groups>,
    peers: Peers,
    bootstrap: Arc<Bootstrap>,
}

impl Admission {
    /// Creates the handler. Joining nodes are registered with `bootstrap` as discovered peers.
    #[must_use]
    pub fn new(
        ctx: NodeContext,
        membership: Arc<Membership>,
        groups: Arc<Groups>,
        peers: Peers,
        bootstrap: Arc<Bootstrap>,
    ) -> Self {
        Self { ctx, membership, groups, peers, bootstrap }
    }

    /// Handles a join request, forwarding it at most once to the leader of the control group.
    pub async fn join(&self, request: JoinRequest) -> JoinReply {
        let JoinRequest { version, forwarded, rebuild, predecessor, .. } = request;
        let Some(node) = request.node.clone() else {
            return refused("the join request does not identify a node");
        };
        let Some(formation) = self.membership.formation() else {
            return later("the contacted node does not belong to a cluster yet");
        };
        if version != PROTOCOL_VERSION {
            return refused(format!(
                "the node uses peer protocol version {version}, but the cluster uses version {PROTOCOL_VERSION}; run \
                 the same version of zwerm as the other nodes"
            ));
        }
        if !node.cluster_id.is_empty() && node.cluster_id != formation.cluster_id {
            return refused(format!("the node belongs to cluster {}", node.cluster_id));
        }
        const LEADERLESS: &str =
            "the control group has no reachable leader; a majority of its voters must be up";
        if level_from_wire(node.newest_level) < self.membership.level() {
            return refused(format!(
                "the cluster is at feature level {}, but the node supports at most {}; run the same version of zwerm \
                 as the other nodes, and remove cluster.max_level",
                self.membership.level(),
                level_from_wire(node.newest_level)
            ));
        }
        let Some(leader) = self.groups.leader_of(CONTROL) else { return later(LEADERLESS) };
        if leader == self.ctx.own.id {
            if !rebuild {
                self.bootstrap.record_peer(node.clone());
            } else if !self.is_control_healthy_without(&node.name, predecessor) {
                return later(NO_MAJORITY);
            }
            let join = Join { node: Some(to_node_record(&node)), rebuild, predecessor };
            return self.admit(&node, join, formation).await;
        }
        if forwarded {
            return later("the control group is changing leaders");
        }
        match self.peers.join(leader, JoinRequest { forwarded: true, ..request }).await {
            Ok(reply) if !reply.retryable || rebuild => reply,
            // The presumed leader may be stale information from before a restart.
            Ok(_) | Err(_) => later(LEADERLESS),
        }
    }

    /// Returns whether the control group keeps a healthy majority without the node to be rebuilt. The state machine
    /// checks the shards, but has no record of the control group's voters.
    fn is_control_healthy_without(&self, name: &str, predecessor: NodeId) -> bool {
        let control = self.ctx.control.state();
        let replaced = [predecessor, control.node_by_name(name).map_or(0, |node| node.id)];
        let voters = self.groups.get(CONTROL).map(|group| group.status().voters).unwrap_or_default();
        control.is_healthy_without(&Vec::from_iter(voters), &replaced)
    }

    /// Adds a node as a member. Called on the leader of the control group.
    async fn admit(&self, node: &NodeInfo, join: Join, formation: &BootstrapInfo) -> JoinReply {
        let reply = match self.groups.propose(control_request(Command::Join(join), false)).await {
            Ok(reply) if reply.outcome() == Outcome::Committed => reply.reply,
            Ok(_) => return later("the control group is changing leaders"),
            Err(error) => return later(error.to_string()),
        };
        match ControlReply::decode(reply).ok().and_then(|reply| reply.reply) {
            Some(Reply::Applied(_)) => {}
            Some(Reply::Ignored(ignored)) => return self.rejection_reply(node, ignored.reason()),
            None => return later("invalid response from the control group"),
        }
        let control = self.ctx.control.state();
        let formation = BootstrapInfo {
            cluster_id: formation.cluster_id.clone(),
            members: control.nodes().map(to_node_info).collect(),
            shards: control.shards(),
            joined: true,
            level: control.level(),
            replicas: 0,
        };
        JoinReply { bootstrap: Some(formation), ..JoinReply::default() }
    }

    fn rejection_reply(&self, node: &NodeInfo, reason: Refusal) -> JoinReply {
        let name = &node.name;
        let reply = match reason {
            Refusal::NameTaken => {
                let control = self.ctx.control.state();
                let holder = control.node_by_name(name).map_or(0, |holder| holder.id);
                refused(format!(
                    "a node named {name:?} is already up with ID {holder:016x}; choose a different node.name, or \
                     stop the other node, which this one replaces once it is down"
                ))
            }
            Refusal::Removed => {
                refused("the node with this ID was removed; start it with an empty data directory")
            }
            Refusal::NodeUp => {
                later(format!("a node named {name:?} is still up, and has not reported any damage"))
            }
            Refusal::NoHealthyMajority => later(NO_MAJORITY),
            Refusal::Rebuilding => later("another node is being rebuilt"),
            Refusal::Level => later("the feature level of the cluster is being raised"),
            Refusal::NotFormed => later("the cluster is still bootstrapping"),
            Refusal::Limit => refused("the cluster has reached its node limit, or a name is too long"),
            other => refused(format!("{other:?}")),
        };
        if !reply.retryable {
            tracing::warn!(
                node = name,
                id = format_args!("{:016x}", node.id),
                reason = reply.refused,
                "join request rejected"
            );
        }
        reply
    }

    /// Returns whether `node` was removed from this node's cluster.
    #[must_use]
    pub fn was_removed(&self, node: &NodeInfo) -> bool {
        let same_cluster = self.membership.cluster_id().is_some_and(|own| own == node.cluster_id);
        same_cluster && self.ctx.control.state().is_removed(node.id)
    }
}
