//! Queries between nodes, which are sent as JSON over the `Inspect` RPC.
//!
//! A query is a type with a name. Nodes of this release and of the previous one run together, so a query and its reply
//! keep the fields that the previous release reads, and a new field has a default. A node that does not support a name is
//! reported as running an older version.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, ready};
use futures::stream::{BoxStream, StreamExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use zwerm_admin::ControlError;
use zwerm_api_types::{Missing, MissingReason, NodeId, NodeRef};
use zwerm_cluster::inspect_reply::Outcome;
use zwerm_cluster::{InspectReplies, InspectRequest};

use crate::local::Local;

/// How long a caller waits for an answer, or for a stream to open.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum size of an answer or of a stream item, as JSON.
pub(crate) const MAX_REPLY_BYTES: usize = 1024 * 1024;

/// A question that one node answers from its own state. `serve.rs` lists all of them.
pub(crate) trait Query: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name in the RPC.
    const NAME: &'static str;
    /// The answer, which must not exceed 1 MiB as JSON.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Returns how long the caller waits for the answer.
    fn timeout(&self) -> Duration {
        DEFAULT_TIMEOUT
    }

    /// Returns whether the query counts towards the limit on concurrent queries. One with a longer timeout than the
    /// default is assumed to sleep for most of it.
    fn needs_slot(&self) -> bool {
        self.timeout() <= DEFAULT_TIMEOUT
    }

    /// Answers on the node that was asked.
    fn answer(self, local: &Arc<Local>) -> impl Future<Output = Self::Reply> + Send;
}

/// A question whose answer is a stream, which lasts until either node drops it.
pub(crate) trait StreamQuery: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name in the RPC.
    const NAME: &'static str;
    /// One item of the stream.
    type Item: Serialize + DeserializeOwned + Send + 'static;

    /// Starts the stream on the node that was asked. Returns `None` if the node runs too many already.
    fn open(self, local: &Arc<Local>) -> Option<BoxStream<'static, Self::Item>>;
}

/// The answers of several nodes.
#[derive(Debug)]
pub(crate) struct Gathered<T> {
    /// The answers, sorted by the name of the node.
    pub(crate) replies: Vec<(NodeRef, T)>,
    /// The nodes that are down or did not answer.
    pub(crate) missing: Vec<Missing>,
}

/// Why a node gave no answer.
#[derive(Debug)]
enum Failure {
    Down,
    TimedOut,
    Failed(String),
    OlderVersion,
    Busy,
}

/// Asks one node, which can be this one.
pub(crate) async fn ask<Q: Query>(local: &Arc<Local>, node: NodeId, query: Q) -> Result<Q::Reply, Missing> {
    let limit = query.timeout();
    let answer = async {
        if node.0 == local.cluster.own.id {
            return answer_in_turn(local, query).await.ok_or(Failure::Busy);
        }
        let mut replies = send(local, node, Q::NAME, &query).await?;
        let body = next_body(&mut replies).await?;
        serde_json::from_slice(&body).map_err(|error| Failure::Failed(format!("invalid reply: {error}")))
    };
    let answer = timeout(limit, answer).await.unwrap_or(Err(Failure::TimedOut));
    answer.map_err(|failure| missing(local, node, failure))
}

/// Asks all nodes concurrently.
pub(crate) async fn ask_all<Q: Query>(local: &Arc<Local>, query: Q) -> Gathered<Q::Reply> {
    let nodes = members(local);
    let answers = join_all(nodes.iter().map(|node| ask(local, node.id, query.clone()))).await;
    gather(nodes, answers)
}

/// Opens a stream on all nodes. When this returns, each stream that was opened is active. A stream ends early if its
/// node fails.
pub(crate) async fn open_all<Q: StreamQuery>(
    local: &Arc<Local>,
    query: Q,
) -> Gathered<BoxStream<'static, Q::Item>> {
    let nodes = members(local);
    let streams = join_all(nodes.iter().map(|node| open(local, node.id, query.clone()))).await;
    gather(nodes, streams)
}

async fn open<Q: StreamQuery>(
    local: &Arc<Local>,
    node: NodeId,
    query: Q,
) -> Result<BoxStream<'static, Q::Item>, Missing> {
    let opened = async {
        if node.0 == local.cluster.own.id {
            return query.open(local).ok_or(Failure::Busy);
        }
        let mut replies = send(local, node, Q::NAME, &query).await?;
        next_body(&mut replies).await?;
        // An item that a newer version has added, or that was too large, is skipped.
        let items = replies.filter(|reply| ready(reply.outcome == i32::from(Outcome::Answer)));
        Ok(items.filter_map(|reply| ready(serde_json::from_slice(&reply.body).ok())).boxed())
    };
    let opened = timeout(DEFAULT_TIMEOUT, opened).await.unwrap_or(Err(Failure::TimedOut));
    opened.map_err(|failure| missing(local, node, failure))
}

/// Answers a query on this node once it has a slot. Returns `None` if no slot becomes free in time.
pub(crate) async fn answer_in_turn<Q: Query>(local: &Arc<Local>, query: Q) -> Option<Q::Reply> {
    let _slot = if query.needs_slot() { Some(local.inspections.slot().await?) } else { None };
    Some(query.answer(local).await)
}

/// Returns whether the control group has declared a node down. Without a lease, this node's view of the control group
/// may be outdated, so no node counts as down.
pub(crate) fn is_down(local: &Local, node: NodeId) -> bool {
    let cluster = &local.cluster;
    cluster.lease.is_valid() && cluster.control.state().node(node.0).is_some_and(|node| !node.up)
}

/// Describes the nodes that are down, without asking any node.
pub(crate) fn down_nodes(local: &Local) -> Vec<Missing> {
    let down = members(local).into_iter().filter(|node| is_down(local, node.id));
    down.map(|node| missing(local, node.id, Failure::Down)).collect()
}

async fn send(
    local: &Local,
    node: NodeId,
    name: &str,
    query: &(impl Serialize + Sync),
) -> Result<InspectReplies, Failure> {
    if is_down(local, node) {
        return Err(Failure::Down);
    }
    let query = serde_json::to_vec(query).map_err(|error| Failure::Failed(error.to_string()))?;
    let request = InspectRequest { name: name.to_owned(), query: query.into() };
    let replies = local.inspections.send(node.0, request).await;
    replies.map_err(|error| Failure::Failed(error.to_string()))
}

async fn next_body(replies: &mut InspectReplies) -> Result<bytes::Bytes, Failure> {
    let reply =
        replies.next().await.ok_or_else(|| Failure::Failed("the connection was closed".to_owned()))?;
    match Outcome::try_from(reply.outcome).unwrap_or(Outcome::Failed) {
        Outcome::Answer | Outcome::Opened => Ok(reply.body),
        Outcome::Unsupported => Err(Failure::OlderVersion),
        Outcome::Busy => Err(Failure::Busy),
        Outcome::Failed => Err(Failure::Failed(String::from_utf8_lossy(&reply.body).into_owned())),
    }
}

/// Returns the members of the cluster, sorted by name. This node is included even before it has joined.
fn members(local: &Local) -> Vec<NodeRef> {
    let control = local.cluster.control.state();
    let own = local.cluster.own.id;
    let others = control.nodes().filter(|node| node.id != own).map(|node| (node.id, node.name.as_str()));
    let mut nodes: Vec<NodeRef> = others
        .chain([(own, local.name())])
        .map(|(id, name)| NodeRef { id: NodeId(id), name: name.to_owned() })
        .collect();
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    nodes
}

/// Returns the one member with this name or ID.
pub(crate) fn find_member(local: &Local, name: &str) -> Result<NodeRef, ControlError> {
    let mut found =
        members(local).into_iter().filter(|node| node.name == name || node.id.to_string() == name);
    match (found.next(), found.next()) {
        (Some(node), None) => Ok(node),
        (Some(one), Some(other)) => Err(ControlError::Invalid(format!(
            "{} and {} are both named {name:?}; specify one by its ID",
            one.id, other.id
        ))),
        (None, _) => Err(ControlError::NotFound(format!(
            "unknown node {name:?}: use a name or ID from `zwerm status`"
        ))),
    }
}

fn gather<T>(nodes: Vec<NodeRef>, answers: Vec<Result<T, Missing>>) -> Gathered<T> {
    let mut gathered = Gathered { replies: Vec::new(), missing: Vec::new() };
    for (node, answer) in nodes.into_iter().zip(answers) {
        match answer {
            Ok(reply) => gathered.replies.push((node, reply)),
            Err(missing) => gathered.missing.push(missing),
        }
    }
    gathered
}

fn missing(local: &Local, node: NodeId, failure: Failure) -> Missing {
    let control = local.cluster.control.state();
    let name = control.node(node.0).map_or_else(|| node.to_string(), |node| node.name.clone());
    let (reason, cause) = match failure {
        Failure::Down => (MissingReason::Down, "is down".to_owned()),
        Failure::TimedOut => (MissingReason::Unreachable, "did not respond in time".to_owned()),
        Failure::Failed(error) => (MissingReason::Unreachable, format!("did not respond ({error})")),
        Failure::OlderVersion => (MissingReason::OlderVersion, "runs an older version".to_owned()),
        Failure::Busy => (MissingReason::Busy, "is serving too many other requests".to_owned()),
    };
    let message = format!("Node {name} {cause}, so its data is not included.");
    Missing { name, node: Some(node), reason, message }
}
