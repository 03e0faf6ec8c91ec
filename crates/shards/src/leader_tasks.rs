//! Spawns the background tasks of a shard replica.
//!
//! Each of the leader's duties has a task on every replica, which is idle while another node leads. One more task runs
//! on every replica and checks messages that could not be read. Start at [`LeaderTasks::spawn`].

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use zwerm_control::{NodeContext, ProposalRouter, move_shard, shard_of_group};
use zwerm_raft::Group;
use zwerm_runtime::Tasks;

use crate::audit::Auditor;
use crate::expiry_limit::limit_expiry;
use crate::maintenance::run_leader_maintenance;
use crate::outbox::{OutboxMessage, publish_outbox};
use crate::proposal_queue::ShardClient;
use crate::replica::ShardView;
use crate::shard_routes::publish_shard_routes;

/// The dependencies of the per-shard tasks.
#[derive(Debug, Clone)]
pub struct LeaderTasks {
    context: NodeContext,
    router: Arc<ProposalRouter>,
    auditor: Arc<Auditor>,
    /// The channel to the broker, which publishes outbox messages.
    outbox: mpsc::Sender<OutboxMessage>,
    tasks: Tasks,
    /// The Raft heartbeat interval.
    heartbeat: Duration,
    /// The delay before a proposal to the control group is retried.
    retry: Duration,
    /// The longest time in seconds that a session may outlive its connection.
    session_expiry_maximum: u32,
}

impl LeaderTasks {
    /// Creates the spawner. Messages that shards publish go to `outbox`, `heartbeat` is Raft's interval, and `retry` is
    /// the delay between proposals to the control group.
    #[must_use]
    pub fn new(
        context: NodeContext,
        router: Arc<ProposalRouter>,
        auditor: Arc<Auditor>,
        outbox: mpsc::Sender<OutboxMessage>,
        tasks: Tasks,
        heartbeat: Duration,
        retry: Duration,
        session_expiry_maximum: u32,
    ) -> Self {
        Self { context, router, auditor, outbox, tasks, heartbeat, retry, session_expiry_maximum }
    }

    /// Spawns the tasks for a local replica. They run until the node shuts down or the replica is removed.
    pub(crate) fn spawn(&self, group: Group, view: Arc<ShardView>, client: ShardClient) {
        let shard = Arc::new((self.clone(), group, view, client));
        let maintained = Arc::clone(&shard);
        self.tasks.spawn("shard maintenance", async move {
            let (deps, group, view, client) = &*maintained;
            run_leader_maintenance(&deps.context, deps.heartbeat, group, view, client).await;
        });
        let limited = Arc::clone(&shard);
        self.tasks.spawn("session expiry limit", async move {
            let (deps, group, view, client) = &*limited;
            limit_expiry(deps.session_expiry_maximum, group, view, client).await;
        });
        let publisher = Arc::clone(&shard);
        self.tasks.spawn("shard outbox", async move {
            let (deps, group, view, client) = &*publisher;
            publish_outbox(&deps.context.control, &deps.outbox, group, view, client).await;
        });
        let audited = Arc::clone(&shard);
        self.tasks.spawn("shard audit", async move {
            let (deps, group, view, _) = &*audited;
            view.retired().run_until_cancelled(deps.auditor.watch(shard_of_group(group.id()), view)).await;
        });
        let mover = Arc::clone(&shard);
        self.tasks.spawn("shard mover", async move {
            let (deps, group, ..) = &*mover;
            move_shard(&deps.context, &deps.router, group).await;
        });
        self.tasks.spawn("shard routes", async move {
            let (deps, group, view, _) = &*shard;
            publish_shard_routes(&deps.context.control, &deps.router, deps.retry, group, view).await;
        });
    }
}
