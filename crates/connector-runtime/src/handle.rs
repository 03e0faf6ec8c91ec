//! The handle through which the server and the API use connectors. Start at [`Connectors::start`].

use serde_json::{Map, Value};
use tokio::sync::watch;
use zwerm_api_types::{
    ConnectorChange, ConnectorTest, ConnectorTestRequest, ConnectorWorker, MissingFile, NodeId, NodeRef,
    QueueAction, ReplayRequest, ReplayStep, dead_letters_id,
};
use zwerm_broker::Broker;
use zwerm_cluster::{ClusterData, Node};
use zwerm_connector::{Context, Failure, Secrets, TestReport};
use zwerm_runtime::Tasks;
use zwerm_state_machine::records::{Connector, Message, StreamSettings};
use zwerm_state_machine::{Control, Session};

use crate::catalog::parse_stored;
use crate::changes::{self, ConnectorsError};
use crate::checks::check_connectors;
use crate::cleanup::clean_up_sessions;
use crate::stream::{self, Capacity};
use crate::supervisor::{LocalWorkers, Supervisor};
use crate::{placement, queue_actions, trial};

/// The settings of a node that concern connectors.
#[derive(Debug, Clone)]
pub struct Settings {
    /// Reads the files that definitions name.
    pub secrets: Secrets,
    /// The largest topic and payload, together, that a connector may publish in the cluster.
    pub max_message_bytes: usize,
    /// What this node can hold, for the warnings about large streams.
    pub capacity: Capacity,
}

/// A connector as the control group has it.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredConnector {
    /// The name.
    pub name: String,
    /// The type, which this node may not support.
    pub type_name: String,
    /// The settings.
    pub document: Map<String, Value>,
    /// The number of workers that it should have.
    pub workers: u32,
    /// Its limits, if it is a stream.
    pub stream: Option<StreamSettings>,
    /// Why it is paused, or `None` if it is not.
    pub paused_reason: Option<String>,
    /// When the settings last changed.
    pub changed_ms: u64,
    /// Why nodes that are up cannot run it.
    pub missing_files: Vec<MissingFile>,
    /// Whether no node can run it.
    pub is_unplaced: bool,
}

/// The connectors of the cluster, and their workers on this node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Connectors {
    broker: Broker,
    cluster: ClusterData,
    secrets: Secrets,
    capacity: Capacity,
    workers: LocalWorkers,
}

impl Connectors {
    /// Starts running connectors on this node. The task ends when `tasks` stop and the workers have given up
    /// their sessions, which must be before the broker stops.
    #[must_use]
    pub fn start(broker: &Broker, cluster: ClusterData, settings: Settings, tasks: &Tasks) -> Self {
        let Settings { secrets, max_message_bytes, capacity } = settings;
        let workers = LocalWorkers::default();
        let supervisor = Supervisor::new(broker.clone(), cluster.clone(), secrets.clone(), max_message_bytes);
        let broker = broker.clone();
        let handle = Self {
            broker: broker.clone(),
            cluster: cluster.clone(),
            secrets: secrets.clone(),
            capacity,
            workers: workers.clone(),
        };
        let stop = tasks.stopping();
        tasks.spawn_service("connector supervisor", async move {
            let checks = watch::Sender::default();
            tokio::join!(
                supervisor.run(checks.subscribe(), &workers, &stop),
                stop.run_until_cancelled(check_connectors(&broker, &cluster, &secrets, &checks)),
                stop.run_until_cancelled(clean_up_sessions(&cluster)),
            );
        });
        handle
    }

    /// Returns all connectors, sorted by name.
    #[must_use]
    pub fn definitions(&self) -> Vec<StoredConnector> {
        let control = self.cluster.control.state();
        control.connectors().iter().map(|record| stored(&control, record)).collect()
    }

    /// Returns the connector with this name.
    #[must_use]
    pub fn definition(&self, name: &str) -> Option<StoredConnector> {
        let control = self.cluster.control.state();
        control.connectors().get(name).map(|record| stored(&control, record))
    }

    /// Returns the names of the connectors that are not paused and that no node can run.
    #[must_use]
    pub fn unplaced(&self) -> Vec<String> {
        let control = self.cluster.control.state();
        let active = control.connectors().iter().filter(|record| record.paused_reason.is_none());
        active
            .filter(|record| placement::is_unplaced(&control, record))
            .map(|record| record.name.clone())
            .collect()
    }

    /// Returns the node of each worker of a connector. If no node can run it, these only keep its queue. The result is
    /// empty if there is no such connector, or if all nodes are draining.
    #[must_use]
    pub fn placement(&self, name: &str) -> Vec<NodeRef> {
        let control = self.cluster.control.state();
        let Some(record) = control.connectors().get(name) else { return Vec::new() };
        let nodes = placement::place(&control, record, |client_id| self.cluster.shard_of(client_id));
        nodes.into_iter().filter_map(|node| control.node(node)).map(node_ref).collect()
    }

    /// Returns the workers on this node, sorted by connector and number.
    #[must_use]
    pub fn local_workers(&self) -> Vec<ConnectorWorker> {
        self.workers.snapshot()
    }

    /// Returns the names of the bridges on this node whose remote queue may have overflowed within the last hour.
    #[must_use]
    pub fn with_full_remote_queue(&self) -> Vec<String> {
        self.workers.with_full_remote_queue()
    }

    /// Returns the number of dead letters of each connector whose dead letters are stored on this node.
    #[must_use]
    pub fn dead_letter_counts(&self) -> Vec<(String, u64)> {
        let cluster = &self.cluster;
        let count = |name: &str| {
            let client_id = dead_letters_id(name);
            let shard = cluster.replicas.get(cluster.shard_of(&client_id)?)?.state();
            Some((name.to_owned(), shard.session(&client_id).map_or(0, Session::queued_messages)))
        };
        cluster.control.state().connectors().iter().filter_map(|record| count(&record.name)).collect()
    }

    /// Reads the dead letter at a position, if there is one.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn dead_letter(&self, name: &str, position: u64) -> Result<Option<Message>, ConnectorsError> {
        queue_actions::read(&self.cluster, name, position).await
    }

    /// Retries, drops or skips messages, and returns their number.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn act_on_queue(&self, name: &str, action: QueueAction) -> Result<u64, ConnectorsError> {
        queue_actions::perform(&self.broker, &self.cluster, name, action).await
    }

    /// Copies or counts the next messages of a stream for a session or a connector.
    ///
    /// # Errors
    /// See [`ConnectorsError`]. A step that has made progress returns that instead, and the next one fails.
    pub async fn replay(&self, name: &str, request: &ReplayRequest) -> Result<ReplayStep, ConnectorsError> {
        stream::replay(&self.cluster, name, request).await
    }

    /// Creates a connector or replaces its definition, and returns when its subscriptions are in effect. `by` identifies the
    /// requester in the audit log.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn put(
        &self,
        name: &str,
        document: Map<String, Value>,
        by: &str,
    ) -> Result<ConnectorChange, ConnectorsError> {
        changes::put(&self.cluster, name, document, self.capacity, by).await
    }

    /// Deletes a connector, and returns when its queues are deleted.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn delete(&self, name: &str, by: &str) -> Result<ConnectorChange, ConnectorsError> {
        changes::delete(&self.cluster, name, by).await
    }

    /// Pauses or resumes a connector, and returns when all its workers have followed.
    ///
    /// # Errors
    /// See [`ConnectorsError`].
    pub async fn set_paused(
        &self,
        name: &str,
        paused: bool,
        by: &str,
    ) -> Result<ConnectorChange, ConnectorsError> {
        changes::set_paused(&self.cluster, name, paused, by).await
    }

    /// Tests a connector from this node, within 25 seconds. A test that fails is a result, not an error.
    ///
    /// # Errors
    /// Fails if there is no such connector, or if the request is invalid.
    pub async fn test(
        &self,
        name: &str,
        request: ConnectorTestRequest,
    ) -> Result<ConnectorTest, ConnectorsError> {
        let cluster = &self.cluster;
        let record =
            cluster.control.state().connectors().get(name).cloned().ok_or(ConnectorsError::NotFound)?;
        let cluster_id = cluster.cluster_id().await;
        let context = Context { name: name.to_owned(), worker: 0, cluster_id, secrets: self.secrets.clone() };
        let outcome = match parse_stored(&record.document) {
            Ok(definition) => trial::run(&definition, &context, &request, cluster.now_ms()).await?,
            Err(invalid) => {
                Err(Failure::configuration(format!("this node does not support the definition: {invalid}")))
            }
        };
        let error = outcome.as_ref().err().map(ToString::to_string);
        let TestReport { steps, warnings } = outcome.unwrap_or_default();
        let node = NodeRef { id: NodeId(cluster.own.id), name: cluster.own.name.clone() };
        Ok(ConnectorTest { node, steps, warnings, error })
    }
}

fn stored(control: &Control, record: &Connector) -> StoredConnector {
    let document: Map<String, Value> = serde_json::from_str(&record.document).unwrap_or_default();
    let missing_files = control.nodes().flat_map(|node| {
        let problems = placement::problems(control, node, record);
        problems.map(|problem| MissingFile { node: node_ref(node), problem: problem.text.clone() })
    });
    StoredConnector {
        name: record.name.clone(),
        type_name: document.get("type").and_then(Value::as_str).unwrap_or_default().to_owned(),
        document,
        workers: record.workers,
        stream: record.stream.clone(),
        paused_reason: record.paused_reason.clone(),
        changed_ms: record.changed_ms,
        missing_files: missing_files.collect(),
        is_unplaced: placement::is_unplaced(control, record),
    }
}

fn node_ref(node: &Node) -> NodeRef {
    NodeRef { id: NodeId(node.id), name: node.name.clone() }
}
