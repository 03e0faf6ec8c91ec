//! Publishes the routes to a shard's persistent sessions, and waits until all nodes have applied one (P4).
//!
//! The shard's leader sends the control group the difference between the shard's routes and the route table. It diffs
//! against the locally applied table or, if no other node has published since, against its own last publication, which
//! is cheap because the two maps share structure. A new leader therefore sends only what is missing, and the table
//! always holds routes that the shard once had, even with a stale leader. Changes made meanwhile go into the next
//! command. Start at [`publish_shard_routes`] and [`RoutedShards::wait`].

use std::sync::Arc;
use std::time::Duration;

use prost::Message as _;
use zwerm_control::{
    Barrier, ControlView, ProposalRouter, RouteWatermarks, chunk_len, control_request, shard_of_group,
};
use zwerm_raft::Group;
use zwerm_routing::Destination;
use zwerm_runtime::Tasks;
use zwerm_state_machine::records::{
    ControlReply, Refusal, ShardRoutes, control_command::Command, control_reply::Reply,
};
use zwerm_state_machine::{Control, RouteDifference, Routes, Shard};
use zwerm_wire::TopicFilter;

use crate::replica::ShardView;

/// Publishes the routes of one shard whenever this node leads it, until shutdown. Each command is conditional on the
/// table that it was diffed against, so it is ignored if another leader has published in between.
pub(crate) async fn publish_shard_routes(
    route_table: &ControlView,
    router: &ProposalRouter,
    retry: Duration,
    group: &Group,
    view: &ShardView,
) {
    let mut role = group.role();
    let mut work = view.leader_work();
    let shard = shard_of_group(group.id());
    let mut control = route_table.watch_shard_routes(shard);
    let mut publisher = Publisher { router, retry, shard, table: None, stale_base: None };
    loop {
        let leads = group.is_leader();
        if leads {
            publisher.publish(&route_table.state(), &view.state()).await;
        }
        // All branches are cancel safe. A closed watch means that the node is shutting down.
        tokio::select! {
            changed = role.changed() => if changed.is_err() { return },
            changed = work.changed(), if leads => if changed.is_err() { return },
            changed = control.changed(), if leads => if changed.is_err() { return },
        }
    }
}

/// A shard's routes in the route table, and the number of commands that produced them.
#[derive(Debug)]
struct Table {
    commands: u64,
    version: u64,
    routes: Routes,
}

#[derive(Debug)]
struct Publisher<'a> {
    router: &'a ProposalRouter,
    /// The delay before retrying after the control group rejects a command.
    retry: Duration,
    shard: u32,
    /// The table as this node last published it. Another node may have published since.
    table: Option<Table>,
    /// The base of a command that was rejected as stale. The local view of the table is outdated until it passes this
    /// count.
    stale_base: Option<u64>,
}

/// A set of route changes, and the command count of the table that they apply to.
struct Difference {
    base: u64,
    changes: RouteDifference,
}

impl Publisher<'_> {
    /// Publishes the changes that the table lacks, if any.
    async fn publish(&mut self, control: &Control, state: &Shard) {
        let Some(difference) = self.difference(control, state) else { return };
        let parts =
            difference
                .changes
                .commands(self.shard, difference.base, state.routes_version(), |sizes| chunk_len(sizes));
        let commands = difference.base + parts.len() as u64;
        for routes in parts {
            if !self.send(routes).await {
                self.table = None;
                return;
            }
        }
        self.table =
            Some(Table { commands, version: state.routes_version(), routes: state.routes().clone() });
    }

    /// Returns the changes that the table lacks, or `None` if there are none that can be published now.
    fn difference(&self, control: &Control, state: &Shard) -> Option<Difference> {
        let published = control.published(self.shard);
        // The view of the table may lag behind what this node published itself.
        let own = self.table.as_ref().filter(|table| table.commands >= published.commands);
        if let Some(Table { commands, version, routes }) = own {
            let is_newer = state.routes_version() > *version;
            let changes = || RouteDifference::between(routes, state.routes(), control.routes().key());
            return is_newer.then(|| Difference { base: *commands, changes: changes() });
        }
        let is_known_stale = self.stale_base.is_some_and(|base| published.commands <= base);
        let is_newer =
            state.routes_version() > published.version && state.routes_version() >= published.started;
        let is_due = is_newer && !is_known_stale;
        is_due.then(|| Difference {
            base: published.commands,
            changes: RouteDifference::from_table(control.routes(), self.shard, state.routes()),
        })
    }

    /// Proposes one command, and returns whether it was applied.
    async fn send(&mut self, routes: ShardRoutes) -> bool {
        let base = routes.base;
        let reply = self.router.propose(control_request(Command::ShardRoutes(routes), false)).await;
        match ControlReply::decode(reply).ok().and_then(|reply| reply.reply) {
            Some(Reply::Applied(_)) => return true,
            // Another leader published first, or this was a retry whose first reply was lost. Diff again.
            Some(Reply::Ignored(ignored)) if ignored.reason() == Refusal::StaleVersion => {
                self.stale_base = Some(base);
            }
            reply => {
                tracing::warn!(shard = self.shard, ?reply, "the control group rejected a shard's routes");
                tokio::time::sleep(self.retry).await;
            }
        }
        false
    }
}

/// Waits until all nodes have applied routes to persistent sessions.
#[derive(Debug)]
pub struct RoutedShards {
    route_table: Arc<ControlView>,
    watermarks: Arc<RouteWatermarks>,
    barrier: Barrier,
    tasks: Tasks,
}

impl RoutedShards {
    /// Creates the waiter. It uses `barrier` for versions that `watermarks` does not cover.
    #[must_use]
    pub fn new(
        route_table: Arc<ControlView>,
        watermarks: Arc<RouteWatermarks>,
        barrier: Barrier,
        tasks: Tasks,
    ) -> Self {
        Self { route_table, watermarks, barrier, tasks }
    }

    /// Waits until every node that is up has applied a persistent session's route for `filter`, as of version `since`
    /// of the shard's routes (P4). A later version also counts, because a route that was removed since needs no
    /// guarantee. Returns `false` if this node shuts down first.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn wait(&self, shard: u32, filter: &TopicFilter, since: u64) -> bool {
        // Version 0 means a QoS 0 subscription, whose messages do not pass through the shard.
        if since == 0 || self.watermarks.covers(shard, since) {
            return true;
        }
        let routed =
            async { self.wait_routed_locally(shard, filter, since).await && self.barrier.passed().await };
        self.tasks.until_stopped(routed).await.unwrap_or_default()
    }

    async fn wait_routed_locally(&self, shard: u32, filter: &TopicFilter, since: u64) -> bool {
        let mut applied = self.route_table.watch_shard_routes(shard);
        loop {
            let control = self.route_table.state();
            let is_routed = control.routes().interest(Destination::Shard(shard), filter).since >= since;
            // If the table is complete up to that version, a missing route is no longer wanted. A compact route
            // has no version of its own, and always waits for this.
            if is_routed || control.published(shard).version >= since {
                return true;
            }
            if applied.changed().await.is_err() {
                return false;
            }
        }
    }
}
