//! Waits until a `join`, `leave` or `disconnect` of a back end has taken effect on all nodes.
//!
//! The command reaches its sockets as a message, so that it keeps its place among their events. Before it is published, each node
//! lists the sockets that it is for, and then reports as they carry it out. Start at [`Confirmation::begin`].

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream, SelectAll, StreamExt as _};
use serde_json::json;
use tokio::time::{Instant, sleep};
use zwerm_access::ClientKind;
use zwerm_broker::Broker;
use zwerm_cluster::relay_request::Kind;
use zwerm_cluster::{CommandProgress, NodeId, RelayRequest, Relays};

use super::directory::{SocketDirectory, SocketSelector, other_nodes};

/// How long nodes may take to list their sockets, and then sockets to carry the command out. A crashed node is declared down
/// sooner, but a suspended one may not be. An interruption of this node does not count.
const TIMEOUT: Duration = Duration::from_secs(5);

/// How often to check whether a node that is awaited has been declared down.
const DOWN_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of sockets that an answer lists as missing.
const MAX_LISTED_MISSING: usize = 1_000;

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    /// All sockets have carried it out, except for these.
    Applied { missing: Vec<String> },
    /// A node did not answer, so it is not known which sockets the command is for.
    TimedOut,
}

impl Outcome {
    /// Returns the answer for the back end.
    pub(super) fn to_json(&self) -> String {
        match self {
            Self::Applied { missing } if missing.is_empty() => r#"{"ok":true}"#.to_owned(),
            Self::Applied { missing } => format!(r#"{{"ok":true,"missing":{}}}"#, json!(missing)),
            Self::TimedOut => {
                r#"{"error":"timed out waiting for a node; the request may still take effect"}"#.to_owned()
            }
        }
    }
}

/// A command that is being watched on all nodes.
pub(super) struct Confirmation {
    /// `None` means that the node has been declared down.
    reports: SelectAll<BoxStream<'static, (NodeId, Option<CommandProgress>)>>,
    /// The nodes that have not listed all their sockets yet.
    unready: BTreeSet<NodeId>,
    /// The sockets that are awaited, each with the nodes that list it. There are two while it moves or reconnects.
    waiting: BTreeMap<String, Vec<NodeId>>,
    missing: BTreeSet<String>,
    /// Whether all nodes had listed their sockets before the command was published.
    is_complete: bool,
}

impl Confirmation {
    /// Returns when the command may be published.
    pub(super) async fn begin(
        broker: &Broker,
        directory: &Arc<SocketDirectory>,
        relays: &Arc<Relays>,
        command: u64,
        wanted: SocketSelector,
    ) -> Self {
        let others = other_nodes(relays);
        // A socket that is named by its ID is missing unless some node lists it.
        let named =
            wanted.rooms.iter().filter(|room| wanted.except.is_empty() && ClientKind::of(room).is_socket());
        let missing = named.cloned().collect();
        let request = RelayRequest { command, ..wanted.request(Kind::Command) };
        let own = relays.ctx.own.id;
        let local = directory.watch(command, wanted).map(move |progress| (own, Some(progress))).boxed();
        let remote = others.iter().map(|node| remote_reports(relays, *node, request.clone()));
        let mut confirmation = Self {
            reports: remote.chain([local]).collect(),
            unready: others.iter().copied().chain([own]).collect(),
            waiting: BTreeMap::new(),
            missing,
            is_complete: false,
        };
        let timeout = broker.sleep_serving(Instant::now(), TIMEOUT);
        confirmation.is_complete = confirmation.read_until(timeout, |it| it.unready.is_empty()).await;
        confirmation
    }

    /// Waits for the sockets. Call it once the command has been published.
    pub(super) async fn finish(self, broker: &Broker) -> Outcome {
        self.finish_before(broker.sleep_serving(Instant::now(), TIMEOUT)).await
    }

    async fn finish_before(mut self, timeout: impl Future<Output = ()>) -> Outcome {
        self.read_until(timeout, |it| it.waiting.is_empty()).await;
        if !self.is_complete {
            return Outcome::TimedOut;
        }
        let missing = self.missing.into_iter().chain(self.waiting.into_keys());
        Outcome::Applied { missing: missing.take(MAX_LISTED_MISSING).collect() }
    }

    /// Returns false if the condition is not met in time.
    async fn read_until(&mut self, timeout: impl Future<Output = ()>, condition: fn(&Self) -> bool) -> bool {
        let mut timeout = pin!(timeout);
        while !condition(self) {
            let report = tokio::select! {
                biased;
                report = self.reports.next() => report,
                () = &mut timeout => None,
            };
            let Some((node, progress)) = report else { return false };
            self.handle_report(node, progress);
        }
        true
    }

    fn handle_report(&mut self, node: NodeId, progress: Option<CommandProgress>) {
        let Some(CommandProgress { expected, ready, applied, missing }) = progress else {
            self.unready.remove(&node);
            return self.stop_waiting(node, self.waiting.keys().cloned().collect());
        };
        if ready {
            self.unready.remove(&node);
        }
        for socket in expected {
            self.missing.remove(&socket);
            self.waiting.entry(socket).or_default().push(node);
        }
        for socket in applied {
            self.missing.remove(&socket);
            self.waiting.remove(&socket);
        }
        self.stop_waiting(node, missing);
    }

    /// Stops waiting for this node to confirm these sockets.
    fn stop_waiting(&mut self, node: NodeId, sockets: Vec<String>) {
        for socket in sockets {
            let Some(nodes) = self.waiting.get_mut(&socket) else { continue };
            nodes.retain(|other| *other != node);
            if nodes.is_empty() {
                self.waiting.remove(&socket);
                self.missing.insert(socket);
            }
        }
    }
}

/// Returns the reports of another node. A broken stream proves nothing about its sockets, so only its death ends the wait.
fn remote_reports(
    relays: &Arc<Relays>,
    node: NodeId,
    request: RelayRequest,
) -> BoxStream<'static, (NodeId, Option<CommandProgress>)> {
    let relays = Arc::clone(relays);
    let control = Arc::clone(&relays.ctx.control);
    let answers = async move {
        let response = relays.send_request(node, request, Bytes::new()).await;
        stream::iter(response.ok()).flat_map(|(_, answers)| answers)
    };
    let declared_down = async move {
        while control.state().node(node).is_some_and(|node| node.up) {
            sleep(DOWN_CHECK_INTERVAL).await;
        }
    };
    let reports = stream::once(answers).flatten().filter_map(|piece| ready(piece.progress));
    let reports = reports.map(Some).chain(stream::pending()).take_until(declared_down);
    reports.chain(stream::iter([None])).map(move |progress| (node, progress)).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the outcome for a socket that nodes 1 and 2 both list, after these further reports.
    async fn outcome(reports: Vec<(NodeId, Option<CommandProgress>)>) -> Outcome {
        let mut confirmation = Confirmation {
            reports: [stream::iter(reports).chain(stream::pending()).boxed()].into_iter().collect(),
            unready: BTreeSet::new(),
            waiting: BTreeMap::new(),
            missing: BTreeSet::new(),
            is_complete: true,
        };
        let listed = CommandProgress { expected: vec!["s".into()], ..CommandProgress::default() };
        [1, 2].into_iter().for_each(|node| confirmation.handle_report(node, Some(listed.clone())));
        confirmation.finish_before(sleep(TIMEOUT)).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_socket_that_has_moved_is_awaited_on_its_new_node() {
        let gone = Some(CommandProgress { missing: vec!["s".into()], ..CommandProgress::default() });
        let applied = Some(CommandProgress { applied: vec!["s".into()], ..CommandProgress::default() });
        let started = Instant::now();
        let missing = Outcome::Applied { missing: vec!["s".into()] };
        assert_eq!(
            outcome(vec![(1, gone.clone()), (2, applied)]).await,
            Outcome::Applied { missing: Vec::new() }
        );
        assert_eq!(outcome(vec![(1, gone.clone()), (2, None)]).await, missing);
        assert_eq!(started.elapsed(), Duration::ZERO);
        assert_eq!(outcome(vec![(1, gone)]).await, missing);
        assert_eq!(started.elapsed(), TIMEOUT);
    }
}
