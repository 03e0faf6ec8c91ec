//! Reads shards from any of their replicas: the local one if there is one, and otherwise those of other nodes in turn.
//!
//! A read works on a snapshot of each replica, so it never delays a state machine. Start at [`ShardRead`],
//! [`read_all`] and [`read_one`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{Missing, MissingReason, NodeId, Page};
use zwerm_cluster::ShardView;
use zwerm_state_machine::Shard;

use crate::key::Key;
use crate::local::Local;
use crate::query::{Query, ask, is_down};
use crate::run::{Keyed, Limits, Run};
use crate::scans::Scans;

/// How long the read of one object waits for a replica to apply what was committed before.
const OBJECT_CATCH_UP: Duration = Duration::from_millis(500);

/// How long the first page of a list waits for that.
const LIST_CATCH_UP: Duration = Duration::from_millis(50);

/// The size of the messages that one read loads from the disk to describe them.
pub(crate) const MAX_LOADED_BYTES: usize = 32 * 1024 * 1024;

/// A question about some shards, which any node with replicas of them can answer. Register it as `ReadShards<Self>`.
pub(crate) trait ShardRead: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name in the RPC.
    const NAME: &'static str;
    /// The answer for all shards that the node was asked for.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Returns whether a replica that has not caught up may be read. Without a leader, a slightly stale answer is usually
    /// more useful than none.
    fn accepts_stale(&self) -> bool {
        true
    }

    /// Returns how long to wait for the replicas to catch up.
    fn catch_up(&self) -> Duration {
        OBJECT_CATCH_UP
    }

    /// Reads the replicas. After an error, which describes the cause, other replicas are tried.
    fn read(self, snapshots: Snapshots) -> impl Future<Output = Result<Self::Reply, String>> + Send;
}

/// Returns how long a page waits for the replicas. Only the first page is expected to show the latest changes.
pub(crate) fn page_catch_up(after: Option<&Key>) -> Duration {
    if after.is_none() { LIST_CATCH_UP } else { Duration::ZERO }
}

/// A local replica, and its state when the read began.
#[derive(Clone)]
pub(crate) struct Snapshot {
    /// The number of the shard.
    pub(crate) number: u32,
    pub(crate) view: Arc<ShardView>,
    pub(crate) state: Arc<Shard>,
}

/// The replicas that one read covers.
pub(crate) struct Snapshots {
    pub(crate) shards: Vec<Snapshot>,
    /// The cluster time.
    pub(crate) now_ms: u64,
    /// The number of shards in the cluster.
    total: usize,
    scans: Scans,
}

impl Snapshots {
    pub(crate) fn states(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().map(|shard| &*shard.state)
    }

    /// Returns the part of a page's budget that falls to these shards.
    pub(crate) fn share(&self, budget: usize) -> usize {
        budget.saturating_mul(self.shards.len()).div_ceil(self.total.max(1))
    }

    /// Returns the limits of a page for these shards.
    pub(crate) fn limits(&self, page: Limits) -> Limits {
        Limits { scanned: self.share(page.scanned), ..page }
    }

    /// Runs a long scan on a thread where it delays no connection.
    pub(crate) async fn scan<T: Send + 'static>(
        self,
        scan: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, String> {
        self.scans.clone().run(move || scan(&self)).await.map_err(|error| error.to_string())
    }
}

/// Asks a node to read its replicas of some shards.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct ReadShards<R> {
    shards: Vec<u32>,
    read: R,
}

/// The answer to [`ReadShards`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ShardsRead<T> {
    /// The shards that were read, with their applied indices. The node has no usable replica of the others.
    applied: Vec<(u32, u64)>,
    reply: T,
}

impl<R: ShardRead> Query for ReadShards<R> {
    const NAME: &'static str = R::NAME;
    type Reply = Result<ShardsRead<R::Reply>, String>;

    async fn answer(mut self, local: &Arc<Local>) -> Self::Reply {
        let cluster = &local.cluster;
        let time_limit = self.read.catch_up();
        if !time_limit.is_zero() {
            let caught_up =
                tokio::time::timeout(time_limit, cluster.retained.catch_up_shards(&self.shards)).await;
            let caught_up = caught_up.unwrap_or_default();
            self.shards.retain(|shard| self.read.accepts_stale() || caught_up.has(*shard));
        }
        let mut applied = Vec::new();
        let mut shards = Vec::new();
        for shard in self.shards {
            if let Some(view) = cluster.replicas.readable(shard) {
                applied.push((shard, *view.applied().borrow()));
                shards.push(Snapshot { number: shard, state: view.state(), view });
            }
        }
        let total = cluster.control.state().placement().len();
        let snapshots = Snapshots { shards, now_ms: cluster.now_ms(), total, scans: local.scans.clone() };
        let reply = self.read.read(snapshots).await?;
        Ok(ShardsRead { applied, reply })
    }
}

/// Where the data of a response comes from, and what it lacks.
#[derive(Debug, Default)]
pub(crate) struct Coverage {
    as_of: BTreeMap<String, u64>,
    pub(crate) missing: Vec<Missing>,
}

impl Coverage {
    /// Records nodes or shards that did not respond, each of them once.
    pub(crate) fn add_missing(&mut self, missing: impl IntoIterator<Item = Missing>) {
        for one in missing {
            if !self.missing.iter().any(|known| known.name == one.name && known.node == one.node) {
                self.missing.push(one);
            }
        }
    }

    /// Creates a page of the list with this name.
    pub(crate) fn page<T>(self, list: &str, items: Vec<T>, next: Option<Key>) -> Page<T> {
        Page { items, next: next.map(|key| key.to_cursor(list)), as_of: self.as_of, missing: self.missing }
    }
}

/// Says that replicas may be outdated, if this node has no lease or a shard has lost its quorum.
pub(crate) fn lost_quorum(local: &Local) -> Option<Missing> {
    let control = local.cluster.control.state();
    let has_quorum = |voters: &[u64]| {
        2 * voters.iter().filter(|id| control.node(**id).is_some_and(|node| node.up)).count() > voters.len()
    };
    let cause = if !local.cluster.lease.is_valid() {
        format!("Node {} cannot reach a quorum", local.name())
    } else if control.placement().iter().any(|shard| !has_quorum(&shard.voters)) {
        "Some shards have no quorum".to_owned()
    } else {
        return None;
    };
    let message = format!("{cause}, so the stored state may be outdated.");
    Some(Missing { name: "quorum".to_owned(), node: None, reason: MissingReason::Unreachable, message })
}

/// Reads all shards, and returns one reply for each node that was used.
pub(crate) async fn read_all<R: ShardRead>(
    local: &Arc<Local>,
    read: R,
    coverage: &mut Coverage,
) -> Vec<R::Reply> {
    read_shards(local, (0..local.cluster.control.state().shards()).collect(), read, coverage).await
}

/// Reads a run of a list from all shards.
pub(crate) async fn read_run<T: Keyed, R: ShardRead<Reply = Run<T>>>(
    local: &Arc<Local>,
    read: R,
    coverage: &mut Coverage,
) -> Run<T> {
    coverage.add_missing(lost_quorum(local));
    Run::merge(read_all(local, read, coverage).await)
}

/// Returns the shard of a client ID or topic.
pub(crate) fn shard_of(local: &Local, name: &str) -> Result<u32, ControlError> {
    let not_formed =
        || ControlError::Unavailable("this node has not joined a cluster yet; retry later".to_owned());
    local.cluster.shard_of(name).ok_or_else(not_formed)
}

/// Reads the shard of a client ID or topic.
pub(crate) async fn read_one<R: ShardRead>(
    local: &Arc<Local>,
    name: &str,
    read: R,
    coverage: &mut Coverage,
) -> Result<R::Reply, ControlError> {
    let shard = shard_of(local, name)?;
    read_shards(local, vec![shard], read, coverage).await.pop().ok_or_else(|| {
        let cause = coverage.missing.last().map_or("", |missing| &missing.message);
        ControlError::Unavailable(format!(
            "shard-{shard} is unavailable; retry when its nodes are up. {cause}"
        ))
    })
}

async fn read_shards<R: ShardRead>(
    local: &Arc<Local>,
    mut unread: Vec<u32>,
    read: R,
    coverage: &mut Coverage,
) -> Vec<R::Reply> {
    let mut replies = Vec::new();
    let mut attempts = Attempts::default();
    loop {
        let plan = attempts.plan(local, &unread);
        if plan.is_empty() {
            break;
        }
        let calls = plan.iter().map(|(node, shards)| {
            ask(local, NodeId(*node), ReadShards { shards: shards.clone(), read: read.clone() })
        });
        for (node, answer) in plan.keys().zip(join_all(calls).await) {
            match answer {
                Ok(Ok(ShardsRead { applied, reply })) if !applied.is_empty() => {
                    unread.retain(|shard| applied.iter().all(|(done, _)| done != shard));
                    coverage
                        .as_of
                        .extend(applied.iter().map(|(shard, index)| (format!("shard-{shard}"), *index)));
                    replies.push(reply);
                }
                Ok(Ok(_)) => {}
                Ok(Err(error)) => attempts.fail(*node, MissingReason::Unreachable, &error),
                Err(missing) => attempts.fail(*node, missing.reason, &missing.message),
            }
        }
    }
    coverage.add_missing(unread.into_iter().map(|shard| attempts.missing(local, shard)));
    replies
}

/// The replicas that one read has tried.
#[derive(Debug, Default)]
struct Attempts {
    /// Pairs of node and shard.
    tried: BTreeSet<(u64, u32)>,
    /// The nodes that failed, and are not asked for other shards either.
    failed: BTreeMap<u64, MissingReason>,
}

impl Attempts {
    /// Assigns each shard to a replica that was not tried yet. It prefers this node, and then nodes that are asked
    /// anyway, because each node builds up to a whole page.
    fn plan(&mut self, local: &Local, shards: &[u32]) -> BTreeMap<u64, Vec<u32>> {
        let control = local.cluster.control.state();
        let own = local.cluster.own.id;
        let mut plan = BTreeMap::<u64, Vec<u32>>::new();
        for &shard in shards {
            let voters = control.placement_of(shard).into_iter().flat_map(|placement| &placement.voters);
            let untried = voters
                .copied()
                .filter(|node| !self.tried.contains(&(*node, shard)) && !self.failed.contains_key(node));
            let rank = |node: &u64| (*node != own, is_down(local, NodeId(*node)), !plan.contains_key(node));
            if let Some(node) = untried.min_by_key(rank) {
                self.tried.insert((node, shard));
                plan.entry(node).or_default().push(shard);
            }
        }
        plan
    }

    fn fail(&mut self, node: u64, reason: MissingReason, error: &str) {
        tracing::debug!(node = %NodeId(node), error, "failed to read replicas; trying others");
        self.failed.insert(node, reason);
    }

    fn missing(&self, local: &Local, shard: u32) -> Missing {
        let control = local.cluster.control.state();
        let voters = control.placement_of(shard).into_iter().flat_map(|placement| &placement.voters);
        let (reason, cause) = match voters.filter_map(|node| self.failed.get(node)).max() {
            Some(MissingReason::Busy) => (MissingReason::Busy, "are serving too many other requests"),
            Some(MissingReason::OlderVersion) => (MissingReason::OlderVersion, "run an older version"),
            _ => (MissingReason::Unreachable, "are down or could not read it"),
        };
        let message = format!("The nodes that store shard-{shard} {cause}, so its data is not included.");
        Missing { name: format!("shard-{shard}"), node: None, reason, message }
    }
}
