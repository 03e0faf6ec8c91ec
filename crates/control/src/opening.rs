//! Opens Raft groups on this node, and shuts the node down if one of them stops unexpectedly.
//!
//! Start at [`GroupOpener::open`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use zwerm_peers::LocalNode;
use zwerm_peers::proto::BootstrapInfo;
use zwerm_raft::{Group, GroupId, Machine, NodeId};
use zwerm_runtime::Tasks;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Node;

use crate::groups::{CONTROL, Groups};
use crate::members::control_voters;
use crate::node_info::to_node_record;
use crate::view::ControlReplica;

const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The role in which a node opens a group.
#[derive(Debug, Clone, Copy)]
pub enum InitialRole {
    /// The replica campaigns if it is a voter.
    Voter,
    /// The replica does not campaign until it is known to be a voter. See [`zwerm_raft::Host::open_as_learner`].
    Learner,
}

/// Opens and supervises Raft groups.
#[derive(Debug, Clone)]
pub struct GroupOpener {
    own: Arc<LocalNode>,
    groups: Arc<Groups>,
    tasks: Tasks,
    broken: CancellationToken,
}

impl GroupOpener {
    /// Creates the opener. `broken` is cancelled if a group fails to open or stops unexpectedly.
    #[must_use]
    pub fn new(own: Arc<LocalNode>, groups: Arc<Groups>, tasks: Tasks, broken: CancellationToken) -> Self {
        Self { own, groups, tasks, broken }
    }

    /// Opens the control group of the cluster that this node belongs to.
    pub async fn open_control(&self, formation: &BootstrapInfo, replica: ControlReplica) {
        self.open(
            CONTROL,
            Box::new(replica),
            InitialRole::Voter,
            initial_voters(formation),
            CancellationToken::new(),
        )
        .await;
    }

    /// Opens one group and supervises it until `watching` is cancelled. If it cannot be opened, the node shuts down.
    ///
    /// All voters initialize the group with the same set, which Raft treats as a single bootstrap. A failed
    /// initialization is logged and retried, and the node is not ready meanwhile.
    pub async fn open(
        &self,
        id: GroupId,
        machine: Box<dyn Machine>,
        initial_role: InitialRole,
        voters: BTreeSet<NodeId>,
        watching: CancellationToken,
    ) -> Group {
        let opened = match initial_role {
            InitialRole::Voter => self.groups.host.open(id, machine).await,
            InitialRole::Learner => self.groups.host.open_as_learner(id, machine).await,
        };
        let group = match opened {
            Ok(group) => group,
            Err(error) => {
                tracing::error!(group = %id, error = &error as &dyn std::error::Error, "failed to open a Raft group; this node cannot continue");
                // The volume is unreadable, which only an operator can fix.
                self.broken.cancel();
                std::future::pending().await
            }
        };
        if id == CONTROL {
            self.groups.set_control(group.clone());
        }
        let mut role = group.role();
        let broken = self.broken.clone();
        self.tasks.spawn("Raft group watcher", async move {
            // An error means that the group was closed, for example at shutdown.
            let ended = watching.run_until_cancelled(role.wait_for(Option::is_none)).await;
            // An intentional close cancels `watching` first, but on a busy host both events are seen at once.
            if ended.is_some_and(|ended| ended.is_ok()) && !watching.is_cancelled() {
                tracing::error!(group = %id, "a Raft group stopped unexpectedly; this node cannot continue");
                broken.cancel();
            }
        });
        while voters.contains(&self.own.id) && !group.is_initialized().await {
            match group.initialize(voters.clone()).await {
                Ok(()) => break,
                Err(error) => {
                    tracing::debug!(group = %id, %error, "failed to initialize a Raft group; retrying")
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        group
    }
}

/// Returns the initial voters of the control group, or an empty set if this node joined later.
fn initial_voters(formation: &BootstrapInfo) -> BTreeSet<NodeId> {
    let members: Vec<Node> =
        formation.members.iter().map(|node| Node { up: true, ..to_node_record(node) }).collect();
    let members = members.iter().filter(|_| !formation.joined);
    control_voters(members, &BTreeSet::new())
}

/// The last observed incarnation, liveness and suspension of each node.
#[derive(Debug, Default)]
pub struct LivenessLog(Mutex<BTreeMap<NodeId, Liveness>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Liveness {
    incarnation: u64,
    up: bool,
    is_suspended: bool,
}

impl LivenessLog {
    /// Logs the nodes whose state has changed since the last call, except for the earlier processes of this node and
    /// its orderly stop.
    pub fn follow(&self, control: &Control, own: &LocalNode) {
        let mut known = self.0.lock();
        known.retain(|node, _| control.node(*node).is_some());
        let is_predecessor = |node: &Node| node.id == own.id && node.incarnation < own.boot_incarnation;
        for node in control.nodes().filter(|node| node.incarnation > 0 && !is_predecessor(node)) {
            let suspension = control.suspension(node.id);
            let now =
                Liveness { incarnation: node.incarnation, up: node.up, is_suspended: suspension.is_some() };
            let before = known.insert(node.id, now);
            if before == Some(now) {
                continue;
            }
            let name = node.name.as_str();
            let incarnation = node.incarnation;
            if let Some(suspension) = suspension {
                let symptom = suspension.symptom();
                let peer = control.node(suspension.peer).map(|peer| peer.name.as_str());
                tracing::warn!(
                    node = name,
                    ?symptom,
                    peer,
                    "node is suspended; its clients stay connected and wait"
                );
            } else if before == Some(Liveness { is_suspended: true, ..now }) {
                tracing::info!(node = name, "node has resumed");
            } else if node.up {
                tracing::info!(node = name, incarnation, "node is up");
            } else if node.id != own.id || !own.is_draining_or_stopping() {
                tracing::warn!(
                    node = name,
                    incarnation,
                    "node is down; its routes are removed and its clients' wills are published"
                );
            }
        }
    }
}
