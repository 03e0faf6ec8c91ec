//! The Raft groups that this node takes part in, as those see them who propose to them and ask who leads.
//!
//! Only the leader of a group proposes to it: it stamps the time into each command, and the level that it needs. Knows no
//! other meaning of commands. Start at [`Groups::propose`]; who does not know who leads goes by `ledger.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use thiserror::Error;
use tokio::sync::{OwnedRwLockWriteGuard, RwLock, watch};
use zwerm_machine::is_held_by;
use zwerm_machine::level::{Level, unsaid};
use zwerm_machine::records::control_command::Command;
use zwerm_machine::records::control_reply::Reply;
use zwerm_machine::records::{ControlCommand, ControlReply, Ignored, Refusal, ShardBatch};
use zwerm_peers::proto::propose_reply::Outcome;
use zwerm_peers::proto::{ProposeReply, ProposeRequest};
use zwerm_raft::{Group, GroupId, GroupStatus, Host, NodeId, ProposeError, Proposed};

use crate::here::Here;
use crate::raft_calls::version_of;
use crate::reports::Reports;

/// The control group.
pub const CONTROL: GroupId = GroupId(0);

/// The Raft group of a shard.
#[must_use]
pub fn group_of(shard: u32) -> GroupId {
    GroupId(shard + 1)
}

/// The shard of a Raft group that is not the control group.
#[must_use]
pub fn shard_of_group(group: GroupId) -> u32 {
    group.0.saturating_sub(1)
}

/// A command that did not get in, this time.
#[derive(Debug, Error)]
#[error("{0}")]
pub struct Unproposed(pub(crate) String);

/// A request for the control group.
#[must_use]
pub fn control_request(command: Command, barrier: bool) -> ProposeRequest {
    let command = ControlCommand::from(command).encode_to_vec().into();
    ProposeRequest { group: CONTROL.0, command, barrier }
}

/// How long a Raft call may wait for a placement that the caller knows and this node does not yet.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

/// Lets proposals for one group through, or none.
type Gate = Arc<RwLock<()>>;

/// The groups of this node.
pub struct Groups {
    here: Here,
    /// Where they run.
    pub host: Host,
    /// The newest level that this program can.
    newest: Level,
    reports: Arc<Reports>,
    /// How often it is looked again whether all nodes have applied something.
    look: Duration,
    gates: Mutex<BTreeMap<GroupId, Gate>>,
    control: watch::Sender<Option<Group>>,
}

impl std::fmt::Debug for Groups {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Groups").field("known", &self.host.known_groups()).finish_non_exhaustive()
    }
}

impl Groups {
    /// Of a node whose program can levels up to `newest`.
    #[must_use]
    pub fn new(here: Here, host: Host, newest: Level, reports: Arc<Reports>, look: Duration) -> Self {
        let (gates, control) = (Mutex::default(), watch::Sender::default());
        Self { here, host, newest, reports, look, gates, control }
    }

    /// The newest level that this program can.
    pub(crate) fn newest(&self) -> Level {
        self.newest
    }

    /// A group that is open here.
    #[must_use]
    pub fn get(&self, group: GroupId) -> Option<Group> {
        self.host.group(group)
    }

    /// The control group, as soon as it is open here.
    pub async fn control(&self) -> Group {
        let mut control = self.control.subscribe();
        let opened = control.wait_for(Option::is_some).await.ok().and_then(|group| group.clone());
        match opened {
            Some(group) => group,
            // The sender is `self`: the wait ends with a group.
            None => std::future::pending().await,
        }
    }

    /// The control group is open.
    pub(crate) fn set_control(&self, group: Group) {
        self.control.send_replace(Some(group));
    }

    /// All that are open here.
    #[must_use]
    pub fn open(&self) -> Vec<Group> {
        self.host.known_groups().into_iter().filter_map(|id| self.host.group(id)).collect()
    }

    /// How they are.
    #[must_use]
    pub fn statuses(&self) -> Vec<GroupStatus> {
        self.open().iter().map(Group::status).collect()
    }

    /// Whether this node leads a group.
    #[must_use]
    pub fn leads(&self, group: GroupId) -> bool {
        self.get(group).is_some_and(|group| group.is_leader())
    }

    /// Who leads a group, as this node knows from taking part in it.
    #[must_use]
    pub fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        self.get(group)?.leader()
    }

    /// Whether this node's replica of a shard works.
    #[must_use]
    pub fn is_running(&self, shard: u32) -> bool {
        self.get(group_of(shard)).is_some_and(|group| group.watch().borrow().running)
    }

    /// Whether a node may take part in a Raft group, as this node knows: it holds the shard, or is to hold it. Who was
    /// moved away while it was cut off still believes to vote, and could be elected by one that was moved away and
    /// back meanwhile, with nothing on its disk. Waits until the placement is known here by which the node calls.
    pub async fn may_call(&self, node: NodeId, group: GroupId, placement: u64) -> bool {
        let mut control = self.here.control.state();
        if version_of(&control, group) < placement {
            let mut arranged = self.here.control.arranged();
            let known = arranged.wait_for(|_| version_of(&self.here.control.state(), group) >= placement);
            if !matches!(tokio::time::timeout(KNOWN_WITHIN, known).await, Ok(Ok(_))) {
                return false;
            }
            control = self.here.control.state();
        }
        match group.0.checked_sub(1) {
            Some(shard) => control.placement_of(shard).is_some_and(|placement| is_held_by(placement, node)),
            None => !control.is_removed(node),
        }
    }

    /// Lets nothing be proposed to a group from here as long as the answer lives; waits for what is under way.
    pub async fn hold_still(&self, group: GroupId) -> OwnedRwLockWriteGuard<()> {
        self.gate(group).write_owned().await
    }

    fn gate(&self, group: GroupId) -> Gate {
        Arc::clone(self.gates.lock().entry(group).or_default())
    }

    /// Proposes as the leader of the control group. Whether it was taken is seen in the state.
    pub(crate) async fn decide(&self, command: Command) {
        if let Err(error) = self.propose(control_request(command, false)).await {
            tracing::debug!(%error, "the control group did not take a command; trying again");
        }
    }

    /// Proposes to the group as this node leads it; an empty command is a point in the log behind all that is
    /// committed.
    ///
    /// # Errors
    /// Its outcome is not known.
    pub async fn propose(&self, request: ProposeRequest) -> Result<ProposeReply, Unproposed> {
        let id = GroupId(request.group);
        let not_leader = |leader: Option<NodeId>| ProposeReply {
            outcome: Outcome::NotLeader.into(),
            leader: leader.unwrap_or_default(),
            reply: Bytes::new(),
        };
        let Some(group) = self.get(id) else { return Ok(not_leader(None)) };
        let _pass = self.gate(id).read_owned().await;
        let mut is_current = false;
        let proposed = loop {
            if request.command.is_empty() {
                break group.linearize().await.map(|index| Proposed { index, reply: Bytes::new() });
            }
            match self.stamp(id, request.command.clone())? {
                Ok(command) => break group.propose(command).await,
                // A refusal is final, and who asks may have applied a rise of the level before this node.
                Err(_) if !is_current => match group.linearize().await {
                    Ok(_) => is_current = true,
                    Err(error) => break Err(error),
                },
                Err(reply) => {
                    let outcome = Outcome::Refused.into();
                    return Ok(ProposeReply { outcome, leader: self.here.own.id, reply });
                }
            }
        };
        let proposed = match proposed {
            Ok(proposed) => proposed,
            Err(ProposeError::NotLeader { leader }) => return Ok(not_leader(leader)),
            Err(error) => return Err(Unproposed(error.to_string())),
        };
        if request.barrier && !self.is_applied_everywhere(proposed.index).await {
            return Err(Unproposed("the leader changed before all nodes had applied".to_owned()));
        }
        let (outcome, leader) = (Outcome::Committed.into(), self.here.own.id);
        Ok(ProposeReply { outcome, leader, reply: proposed.reply })
    }

    /// Waits until every node that is up has applied `index` of the control group. False: not the leader any more, so
    /// nobody knows.
    async fn is_applied_everywhere(&self, index: u64) -> bool {
        let Some(group) = self.get(CONTROL) else { return false };
        self.reports.wait_applied(&group, &self.here.control, index, self.look).await
    }

    /// Time enters the replicated state here, and only here; so does the level that a command needs. Nothing passes that
    /// this program does not know, or that some node does not: the inner error is the answer then.
    fn stamp(&self, group: GroupId, command: Bytes) -> Result<Result<Bytes, Bytes>, Unproposed> {
        let malformed = |error: prost::DecodeError| Unproposed(format!("a malformed command: {error}"));
        let unknown = || Unproposed("a command that this version of zwerm does not know".to_owned());
        let (now_ms, known) = (self.here.now_ms(), self.here.control.level());
        if group == CONTROL {
            let command = ControlCommand::decode(command).map_err(malformed)?;
            let needs = command.needs().ok_or_else(unknown)?;
            // These two bring the level themselves.
            let brings_it = matches!(command.command, Some(Command::Form(_) | Command::RaiseLevel(_)));
            if needs > (if brings_it { self.newest } else { known }) {
                let reply = Reply::Ignored(Ignored { reason: Refusal::Level.into() });
                return Ok(Err(ControlReply { reply: Some(reply) }.encode_to_vec().into()));
            }
            let command = ControlCommand { at_ms: now_ms, level: unsaid(needs), ..command };
            return Ok(Ok(command.encode_to_vec().into()));
        }
        let mut batch = ShardBatch::decode(command).map_err(malformed)?;
        let needs = batch.needs().ok_or_else(unknown)?;
        if needs > known {
            // Who proposes it knows that the cluster has that level; this node will, too.
            return Err(Unproposed(format!("this node does not know yet that the level is {needs}")));
        }
        batch.level = unsaid(needs);
        for command in &mut batch.commands {
            command.at_ms = now_ms;
        }
        Ok(Ok(batch.encode_to_vec().into()))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Barrier;

    use tokio::task::block_in_place;
    use tokio_util::sync::CancellationToken;
    use zwerm_machine::Control;
    use zwerm_machine::level::{Levels, NEWEST};
    use zwerm_machine::records::{Form, Node, Placement, SetReplicas};
    use zwerm_peers::Own;
    use zwerm_raft::{Config, MemoryNetwork};
    use zwerm_store::{MemoryEngine, Stores};

    use super::*;
    use crate::clock::Clock;
    use crate::levels::Ceiling;
    use crate::view::{ControlReplica, OnControl};

    /// Of node 1, which has opened the control group and does not lead it. `before`: see [`ControlReplica::new`].
    async fn opened(before: OnControl) -> Groups {
        let (own, clock) = (Own::new(1, "n1".to_owned(), 1), Clock::new(Arc::new(|| 1)));
        let here = Here { own: Arc::new(own), control: Arc::default(), clock: Arc::new(clock) };
        let ceiling = Ceiling::new(Levels { oldest: 1, newest: NEWEST }, CancellationToken::new());
        let replica = ControlReplica::new(ceiling, Arc::clone(&here.control), before, Box::new(|_, _| ()));
        let stores = Stores::one(Arc::new(MemoryEngine::new()));
        let host = Host::start(1, Config::default(), stores, MemoryNetwork::new().socket(1)).await.unwrap();
        host.open(CONTROL, Box::new(replica)).await.unwrap();
        Groups::new(here, host, NEWEST, Arc::default(), Duration::from_secs(1))
    }

    async fn form_at_level_1(groups: &Groups) {
        let group = groups.get(CONTROL).unwrap();
        group.initialize([1].into()).await.unwrap();
        group.watch().wait_for(|status| status.leader == Some(1)).await.unwrap();
        let (name, cluster_addr) = ("n1".to_owned(), "n1:1".to_owned());
        let nodes = vec![Node { id: 1, name, cluster_addr, newest_level: NEWEST, ..Node::default() }];
        let placement = vec![Placement { voters: vec![1], ..Placement::default() }];
        let form = Form { cluster_id: "c".to_owned(), nodes, shards: 1, placement, ..Form::default() };
        groups.decide(Command::Form(form)).await;
    }

    async fn propose_of_level_2(groups: &Groups) -> Outcome {
        let request = control_request(Command::SetReplicas(SetReplicas { replicas: 1 }), false);
        groups.propose(request).await.unwrap().outcome()
    }

    #[tokio::test]
    async fn who_does_not_lead_refuses_nothing_for_its_level() {
        let groups = opened(Box::new(|_, _| ())).await;
        assert_eq!(propose_of_level_2(&groups).await, Outcome::NotLeader);
        groups.host.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_level_that_is_committed_counts_before_the_leader_has_applied_it() {
        // Met when the rise is committed, and again to let it be applied.
        let meeting = Arc::new(Barrier::new(2));
        let once = Mutex::new(Some(Arc::clone(&meeting)));
        let hold_back = move |control: &Control, _| {
            if let Some(meeting) = once.lock().take_if(|_| control.level() > 1) {
                block_in_place(|| (meeting.wait(), meeting.wait()));
            }
        };
        let groups = opened(Box::new(hold_back)).await;
        form_at_level_1(&groups).await;
        assert_eq!(propose_of_level_2(&groups).await, Outcome::Refused);

        let raise = groups.here.control.state().next_level(NEWEST).unwrap();
        let mut rise = pin!(groups.decide(Command::RaiseLevel(raise)));
        assert!(futures::poll!(&mut rise).is_pending());
        meeting.wait();
        let (outcome, _, ()) = futures::join!(propose_of_level_2(&groups), async { meeting.wait() }, rise);
        assert_eq!(outcome, Outcome::Committed);
        groups.host.shutdown().await;
    }
}
