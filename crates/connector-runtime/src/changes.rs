//! Creates, replaces, pauses and deletes connectors, and waits until each change is in effect. Start at [`put`].

use std::time::Duration;

use serde_json::{Map, Value};
use thiserror::Error;
use tokio::time::{Instant, timeout_at};
use zwerm_api_types::{ConnectorChange, ConnectorOutcome};
use zwerm_cluster::{ClusterData, ConnectorRefusal, StreamError};
use zwerm_connector::{Definition, Invalid};
use zwerm_state_machine::Control;
use zwerm_state_machine::limits::MAX_CONNECTORS;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{PauseConnector, PutConnector, Refusal};

use crate::catalog::{parse, parse_stored};
use crate::placement;
use crate::queue::QueueError;
use crate::stream::{self, Capacity};
use crate::supervisor::SETTLE_TIMEOUT;

/// The time limit of a whole request. An election may have to end, and an unresponsive node be declared down.
const TIMEOUT: Duration = Duration::from_secs(25);

/// Why a request about a connector has failed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConnectorsError {
    /// No connector has the name.
    #[error("no connector has this name; list them with `zwerm ctl connector list`")]
    NotFound,
    /// The definition or the request is invalid.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The cluster has as many connectors as it allows.
    #[error(
        "the cluster already has {MAX_CONNECTORS} connectors, which is the limit; delete or combine some"
    )]
    TooMany,
    /// A stream cannot be read.
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// The target of a replay cannot take it.
    #[error("{0}")]
    Target(String),
    /// An action on queued messages has ended early.
    #[error("stopped after {count} messages: {cause}; the others are kept, so repeat the request later")]
    Incomplete {
        /// The number of messages that it has affected.
        count: u64,
        /// Why it has ended.
        cause: QueueError,
    },
    /// The cluster did not respond in time, so the outcome is unknown.
    #[error(
        "the cluster is not responding, so the outcome of the change is unknown; make sure that a majority of the \
         nodes is up, and check the result"
    )]
    Unavailable,
}

/// A request to change one connector.
struct Request<'a> {
    cluster: &'a ClusterData,
    name: &'a str,
    by: &'a str,
    deadline: Instant,
}

/// Creates a connector or replaces its definition.
pub(crate) async fn put(
    cluster: &ClusterData,
    name: &str,
    mut document: Map<String, Value>,
    capacity: Capacity,
    by: &str,
) -> Result<ConnectorChange, ConnectorsError> {
    if *document.entry("name").or_insert_with(|| name.into()) != *name {
        return Err(
            Invalid::new("name", "it differs from the name in the URL; use the same name in both").into()
        );
    }
    let definition = parse(&document)?;
    let workers = definition.common.workers;
    let stream = stream::stream_settings(&definition).cloned();
    let document = Value::Object(document);
    let (outcome, document) = match cluster.control.state().connectors().get(name) {
        None => (ConnectorOutcome::Created, document.to_string()),
        // The text is compared as JSON, because the order of keys does not matter.
        Some(old) if serde_json::from_str::<Value>(&old.document).is_ok_and(|old| old == document) => {
            (ConnectorOutcome::Unchanged, old.document.clone())
        }
        Some(_) => (ConnectorOutcome::Updated, document.to_string()),
    };
    let request = Request::new(cluster, name, by);
    request.propose(Change::Put(PutConnector { document, workers, stream })).await?;
    let mut change = request.confirm(outcome).await;
    change.warnings.extend(loop_warnings(&cluster.control.state(), &definition));
    change.warnings.extend(stream::warnings(cluster, &definition, capacity));
    Ok(change)
}

fn loop_warnings(control: &Control, Definition { common, endpoint }: &Definition) -> Vec<String> {
    let others = control.connectors().iter().filter(|other| other.name != common.name);
    let others = others.filter_map(|other| parse_stored(&other.document).ok());
    let looping = others.filter(|other| {
        endpoint.loops_through(&*other.endpoint) || other.endpoint.loops_through(&**endpoint)
    });
    let warning = |other: Definition| {
        format!(
            "it forms a loop with the bridge {}, in which messages circle forever unless both use MQTT 5; combine \
             them into one bridge, or separate their topics with prefixes",
            other.common.name
        )
    };
    looping.map(warning).collect()
}

/// Pauses or resumes a connector.
pub(crate) async fn set_paused(
    cluster: &ClusterData,
    name: &str,
    paused: bool,
    by: &str,
) -> Result<ConnectorChange, ConnectorsError> {
    let was_paused = cluster.control.state().connectors().get(name).map(|old| old.paused_reason.is_some());
    let is_unchanged = was_paused.ok_or(ConnectorsError::NotFound)? == paused;
    let reason = paused.then(|| "paused by an operator".to_owned());
    let request = Request::new(cluster, name, by);
    request.propose(Change::Pause(PauseConnector { reason, base: 0 })).await?;
    Ok(request
        .confirm(if is_unchanged { ConnectorOutcome::Unchanged } else { ConnectorOutcome::Updated })
        .await)
}

/// Deletes a connector and its queues.
pub(crate) async fn delete(
    cluster: &ClusterData,
    name: &str,
    by: &str,
) -> Result<ConnectorChange, ConnectorsError> {
    cluster.control.state().connectors().get(name).ok_or(ConnectorsError::NotFound)?;
    let request = Request::new(cluster, name, by);
    request.propose(Change::Delete(true)).await?;
    Ok(request.confirm(ConnectorOutcome::Deleted).await)
}

impl<'a> Request<'a> {
    fn new(cluster: &'a ClusterData, name: &'a str, by: &'a str) -> Self {
        Self { cluster, name, by, deadline: Instant::now() + TIMEOUT }
    }

    async fn propose(&self, change: Change) -> Result<(), ConnectorsError> {
        loop {
            let proposing = self.cluster.change_connector(self.name, change.clone(), self.by);
            match timeout_at(self.deadline, proposing).await.map_err(|_| ConnectorsError::Unavailable)? {
                Ok(()) => return Ok(()),
                // The sessions of a predecessor are being deleted.
                Err(ConnectorRefusal::Refused(Refusal::Busy)) if self.wait_for_cleanup().await => {}
                Err(ConnectorRefusal::Refused(Refusal::UnknownConnector)) => {
                    return Err(ConnectorsError::NotFound);
                }
                Err(ConnectorRefusal::Refused(Refusal::Limit)) => return Err(ConnectorsError::TooMany),
                // Everything else about a definition was validated before.
                Err(ConnectorRefusal::Refused(Refusal::Invalid)) if matches!(change, Change::Put(_)) => {
                    let problem = "a connector cannot become a stream or stop being one; use another name, or delete it first";
                    return Err(Invalid::new("type", problem).into());
                }
                Err(_) => return Err(ConnectorsError::Unavailable),
            }
        }
    }

    /// Waits until a committed change is in effect, and lists what is not.
    async fn confirm(&self, outcome: ConnectorOutcome) -> ConnectorChange {
        let is_ready = |control: &Control| {
            let record = control.connectors().get(self.name);
            record.is_none_or(|record| (0..record.workers).all(|worker| record.is_ready(worker)))
        };
        let has_no_node = |control: &Control| !control.nodes().any(|node| node.up && !node.draining);
        self.wait(self.deadline, |control| is_ready(control) || has_no_node(control)).await;
        let is_settled = |control: &Control| {
            control.connectors().get(self.name).is_none_or(|record| placement::is_settled(control, record))
        };
        self.wait(self.deadline.min(Instant::now() + SETTLE_TIMEOUT), is_settled).await;
        let mut warnings = Vec::new();
        if !self.wait_for_cleanup().await {
            warnings.push(
                "the queues that are no longer needed will be deleted when their shards are available, and the \
                 first worker has room for the messages of removed ones"
                    .to_owned(),
            );
        }
        let control = self.cluster.control.state();
        if !is_ready(&control) {
            warnings.push(
                "the change is stored but not in effect yet, so messages on new topics are not queued; make sure that \
                 a node is up and not draining, and that all shards are available"
                    .to_owned(),
            );
        }
        if let Some(record) = control.connectors().get(self.name) {
            for node in control.nodes() {
                let problems = placement::problems(&control, node, record);
                warnings.extend(problems.map(|problem| format!("node {}: {}", node.name, problem.text)));
            }
        }
        ConnectorChange { name: self.name.to_owned(), outcome, warnings }
    }

    async fn wait_for_cleanup(&self) -> bool {
        self.wait(self.deadline, |control| control.connectors().awaiting_cleanup(self.name).is_none()).await
    }

    /// Waits until the control group's state meets a condition. Returns false after the deadline.
    async fn wait(&self, deadline: Instant, condition: impl Fn(&Control) -> bool) -> bool {
        let mut topology = self.cluster.control.watch_topology();
        let waiting = async { topology.wait_for(|_| condition(&self.cluster.control.state())).await.is_ok() };
        timeout_at(deadline, waiting).await.unwrap_or(false)
    }
}
