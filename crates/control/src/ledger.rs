//! The one door to what is replicated, from any node: finds the leader of a group and proposes to it.
//!
//! A proposal whose outcome is unknown is repeated: every command is idempotent (a node's routes by version, a
//! shard's by how many came before, batches for shards by number). Knows no meaning of commands. Start at
//! [`Ledger::propose`]; what a leader does with a proposal is in `groups.rs`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use zwerm_machine::level::BATCHES;
use zwerm_machine::records::ControlReply;
use zwerm_machine::records::control_command::Command;
use zwerm_machine::records::control_reply::Reply;
use zwerm_peers::Peers;
use zwerm_peers::proto::propose_reply::Outcome;
use zwerm_peers::proto::{ProposeReply, ProposeRequest};
use zwerm_raft::{GroupId, NodeId, transfer_time};

use crate::groups::{CONTROL, Groups, Unproposed, control_request};
use crate::here::Here;
use crate::membership::Membership;

/// One attempt with a small command; longer than an election, so that a slow leader is not asked twice for nothing.
const ATTEMPT: Duration = Duration::from_secs(3);
/// A barrier waits for nodes that may have to be declared down first.
const BARRIER_ATTEMPT: Duration = Duration::from_secs(8);
const BACKOFF: Duration = Duration::from_millis(20);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// How long it is tried to have something decided that somebody asked for.
const PATIENCE: Duration = Duration::from_secs(10);

/// Asks the control group for nothing but a barrier behind all that it has committed.
pub(crate) fn barrier_request() -> ProposeRequest {
    ProposeRequest { group: CONTROL.0, command: Bytes::new(), barrier: true }
}

/// The way to the leaders of all groups.
#[derive(Debug)]
pub struct Ledger {
    here: Here,
    membership: Arc<Membership>,
    groups: Arc<Groups>,
    peers: Peers,
}

/// Walks the nodes that may lead a group.
#[derive(Debug)]
struct Search {
    group: GroupId,
    hint: Option<NodeId>,
    tried: usize,
}

impl Search {
    /// Whom to ask next: who is said to lead, else all that may, in turn.
    fn next(&mut self, ledger: &Ledger) -> Option<NodeId> {
        let known = self.hint.take().or_else(|| ledger.groups.leader_of(self.group));
        let candidates = ledger.members_of(self.group);
        let turn = candidates.get(self.tried.checked_rem(candidates.len()).unwrap_or_default()).copied();
        self.tried += 1;
        // Every third time ask somebody else: what is known may be old.
        if self.tried.is_multiple_of(3) { turn } else { known.or(turn) }
    }
}

impl Ledger {
    /// `membership` says who may lead the control group before its state is known.
    #[must_use]
    pub fn new(here: Here, membership: Arc<Membership>, groups: Arc<Groups>, peers: Peers) -> Self {
        Self { here, membership, groups, peers }
    }

    /// Has the control group decide; `None`: it does not answer for [`PATIENCE`], or not what this version knows.
    pub async fn decide(&self, command: Command) -> Option<Reply> {
        // Boxed: whoever waits for this would be as deep as all that proposing is made of.
        let proposed = Box::pin(self.propose(control_request(command, false)));
        let proposed = tokio::time::timeout(PATIENCE, proposed).await;
        ControlReply::decode(proposed.ok()?).ok()?.reply
    }

    /// Proposes until it is committed, or refused. The reply is what the state machine answered, or would have.
    ///
    /// # Cancel safety
    /// Dropping it leaves the outcome unknown.
    pub async fn propose(&self, request: ProposeRequest) -> Bytes {
        let mut search = Search { group: GroupId(request.group), hint: None, tried: 0 };
        let mut backoff = BACKOFF;
        loop {
            let outcome = match search.next(self) {
                Some(node) => self.attempt(node, &request).await,
                None => Err(Unproposed("no member of the group is known yet".to_owned())),
            };
            match outcome {
                Ok(reply) if matches!(reply.outcome(), Outcome::Committed | Outcome::Refused) => {
                    return reply.reply;
                }
                Ok(reply) if reply.outcome() == Outcome::NotLeader && reply.leader != 0 => {
                    search.hint = Some(reply.leader);
                }
                Ok(_) => {}
                Err(error) => {
                    tracing::debug!(group = request.group, %error, "a proposal failed; trying again")
                }
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn attempt(&self, node: NodeId, request: &ProposeRequest) -> Result<ProposeReply, Unproposed> {
        let patience = if request.barrier { BARRIER_ATTEMPT } else { ATTEMPT };
        let patience = patience + transfer_time(request.command.len());
        if node == self.here.own.id {
            let attempt = tokio::time::timeout(patience, self.groups.propose(request.clone()));
            return attempt.await.unwrap_or_else(|_| Err(Unproposed("no answer in time".to_owned())));
        }
        let reply = if request.group != CONTROL.0 && self.here.control.level() >= BATCHES {
            self.peers.propose_batch(node, (request.group, request.command.clone()), patience).await
        } else {
            self.peers.propose(node, request.clone(), patience).await
        };
        reply.map_err(|error| Unproposed(format!("node {node:016x}: {error}")))
    }

    /// Who leads a group, if this node takes part in it and knows.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.groups.leader_of(group)
    }

    /// Who may lead a group: who votes, and who is to.
    #[must_use]
    pub fn members_of(&self, group: GroupId) -> Vec<NodeId> {
        let control = self.here.control.state();
        let Some(shard) = group.0.checked_sub(1) else {
            let formation = self.membership.formation();
            let founders = formation.map(|formation| formation.members.iter().map(|node| node.id));
            // Nothing is known of the replicated state yet, or what is known is old: then the first members may help.
            let mut nodes: Vec<NodeId> = control.nodes().map(|node| node.id).collect();
            nodes.extend(founders.into_iter().flatten().filter(|node| control.node(*node).is_none()));
            return nodes;
        };
        let Some(placement) = control.placement_of(shard) else { return Vec::new() };
        let coming = placement.next.iter().filter(|node| !placement.voters.contains(node));
        placement.voters.iter().chain(coming).copied().collect()
    }
}
