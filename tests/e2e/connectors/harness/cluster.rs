//! A cluster with a secrets directory, whose connectors are managed through the HTTP API.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;
use tokio::time::{MissedTickBehavior, interval};
use zwerm_api_types::{
    ConnectorChange, ConnectorDefinition, ConnectorRow, ConnectorState, Page, QueuedMessage,
};
use zwerm_harness::{Client, Cluster, DEADLINE, Node, Options, Response, Version, request, until_ok};

use super::{CONNECTOR_DEADLINE, Counters};

/// Each query of a connector's state involves all nodes, so more of them would slow down what the test is waiting for.
const MIN_QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster whose nodes share one secrets directory.
#[derive(Debug)]
pub(crate) struct ConnectorCluster {
    /// The nodes.
    pub(crate) cluster: Cluster,
    secrets: TempDir,
}

#[derive(Deserialize)]
struct ConnectorFile {
    connector: Vec<ConnectorDefinition>,
}

impl ConnectorCluster {
    /// Starts the nodes and waits until they are ready.
    pub(crate) async fn start(nodes: u16) -> Result<Self> {
        Self::start_with(nodes, &[]).await
    }

    /// Starts one node with few shards, which takes the least CPU time.
    pub(crate) async fn start_small() -> Result<Self> {
        Self::start_with(1, &["cluster.shards=2"]).await
    }

    /// Starts the nodes with additional settings, each as `section.key=value`.
    pub(crate) async fn start_with(nodes: u16, settings: &[&str]) -> Result<Self> {
        let mut nodes = Self::configure(nodes, settings)?;
        nodes.cluster.run().await?;
        Ok(nodes)
    }

    /// Like [`start_with`](Self::start_with), but leaves it to the caller to run the cluster.
    pub(crate) fn configure(nodes: u16, settings: &[&str]) -> Result<Self> {
        let secrets = TempDir::with_prefix("zwerm-secrets-")?;
        let directory = format!("connectors.secrets_dir={}", secrets.path().display());
        let cluster = Cluster::configure(nodes, &[settings, &[&directory]].concat())?;
        Ok(Self { cluster, secrets })
    }

    /// Returns the directory that `connectors.secrets_dir` names.
    pub(crate) fn secrets_dir(&self) -> &Path {
        self.secrets.path()
    }

    /// Creates or atomically replaces a file in the secrets directory. A definition refers to it by `name`.
    pub(crate) fn write_secret(&self, name: &str, contents: impl AsRef<[u8]>) -> Result<()> {
        let draft = self.secrets_dir().join(format!(".{name}.draft"));
        fs::write(&draft, contents)?;
        Ok(fs::rename(draft, self.secrets_dir().join(name))?)
    }

    /// Returns the MQTT addresses of the nodes that are running.
    pub(crate) fn mqtt(&self) -> Vec<SocketAddr> {
        self.running().map(Node::mqtt).collect()
    }

    /// Connects a client to the first running node.
    pub(crate) async fn client(&self, id: &str) -> Result<Client> {
        Client::connect(Options::new(self.mqtt()[0], id, Version::V311)).await
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.cluster.nodes().iter().filter(|node| node.is_started())
    }

    /// Sends a request to the first running node. `path` follows `/api/v1`.
    pub(crate) async fn request(&self, method: &str, path: &str, body: &str) -> Result<Response> {
        let node = self.running().next().context("no node is running")?;
        request(node.http(), method, &format!("/api/v1{path}"), &["Content-Type: application/json"], body)
            .await
    }

    /// Sends a request that must succeed, and parses the response.
    pub(crate) async fn call<T: DeserializeOwned>(&self, method: &str, path: &str, body: &str) -> Result<T> {
        let Response { status, body, .. } = self.request(method, path, body).await?;
        ensure!((200..300).contains(&status), "{method} {path} returned {status}: {body}");
        serde_json::from_str(&body).with_context(|| format!("{method} {path} returned {body}"))
    }

    /// Creates or replaces each `[[connector]]` of a TOML file. It retries while the cluster is not ready for connectors.
    pub(crate) async fn apply(&self, file: &str) -> Result<Vec<ConnectorChange>> {
        let mut changes = Vec::new();
        for definition in toml::from_str::<ConnectorFile>(file)?.connector {
            let name = definition.0.get("name").and_then(|name| name.as_str()).context("no name")?;
            let path = format!("/connectors/{name}");
            let body = serde_json::to_string(&definition)?;
            // The inner result ends the wait at once if the request itself fails.
            let attempt = async || match self.request("PUT", &path, &body).await {
                Ok(Response { status: status @ (409 | 503), body, .. }) => bail!("status {status}: {body}"),
                outcome => Ok(outcome),
            };
            let response = until_ok(&format!("the cluster to accept {name}"), DEADLINE, attempt).await?.0?;
            ensure!(response.status < 300, "PUT {path} returned {}: {}", response.status, response.body);
            changes.push(serde_json::from_str(&response.body)?);
        }
        Ok(changes)
    }

    /// Pauses or resumes a connector.
    pub(crate) async fn set_paused(&self, name: &str, paused: bool) -> Result<ConnectorChange> {
        let action = if paused { "pause" } else { "resume" };
        self.call("POST", &format!("/connectors/{name}/{action}"), "").await
    }

    /// Pauses a connector, and waits until its workers have stopped sending.
    pub(crate) async fn pause_workers(&self, name: &str) -> Result<()> {
        self.set_paused(name, true).await?;
        let has_stopped = |row: &ConnectorRow| {
            !row.workers.is_empty() && row.workers.iter().all(|worker| worker.state == ConnectorState::Paused)
        };
        self.wait_for(name, "the workers to pause", has_stopped).await.map(drop)
    }

    /// Returns the state of a connector.
    pub(crate) async fn connector(&self, name: &str) -> Result<ConnectorRow> {
        self.call("GET", &format!("/connectors/{name}"), "").await
    }

    /// Returns the first 1,000 dead letters of a connector, with their payloads.
    pub(crate) async fn dead_letters(&self, name: &str) -> Result<Vec<QueuedMessage>> {
        let path = format!("/connectors/{name}/dead-letters?payload=true&limit=1000");
        Ok(self.call::<Page<_>>("GET", &path, "").await?.items)
    }

    /// Waits until a connector meets a condition, which `what` describes. A timeout reports the last state.
    pub(crate) async fn wait_for(
        &self,
        name: &str,
        what: &str,
        condition: impl Fn(&ConnectorRow) -> bool,
    ) -> Result<ConnectorRow> {
        let mut rate_limit = interval(MIN_QUERY_INTERVAL);
        rate_limit.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let check = async || {
            rate_limit.tick().await;
            let row = self.connector(name).await?;
            ensure!(condition(&row), "{row:#?}");
            Ok(row)
        };
        Ok(until_ok(&format!("{what} (connector {name})"), CONNECTOR_DEADLINE, check).await?.0)
    }

    /// Waits until a connector is in a state. Once it is running, its subscriptions exist.
    pub(crate) async fn wait_for_state(&self, name: &str, state: ConnectorState) -> Result<ConnectorRow> {
        self.wait_for(name, &format!("the state {state:?}"), |row| row.state == state).await
    }

    /// Waits until a connector has exactly these counters. The deadline does not allow for a long delay between retries.
    pub(crate) async fn wait_for_counters(&self, name: &str, expected: Counters) -> Result<()> {
        let mut rate_limit = interval(MIN_QUERY_INTERVAL);
        let check = async || {
            rate_limit.tick().await;
            let row = self.connector(name).await?;
            ensure!(Counters::of(&row) == expected, "found {:?} in {row:?}", Counters::of(&row));
            Ok(())
        };
        until_ok(&format!("{expected:?}"), DEADLINE, check).await.map(drop)
    }

    /// Returns the number, counted from 1, of the node that runs a connector's first worker.
    pub(crate) async fn owner(&self, name: &str) -> Result<usize> {
        let row = self.wait_for(name, "a worker", |row| !row.workers.is_empty()).await?;
        let node = &row.workers[0].node.name;
        node.strip_prefix("node-").and_then(|number| number.parse().ok()).context("unexpected node name")
    }

    /// Kills the node that runs a connector with SIGKILL, and returns its number.
    pub(crate) async fn kill_owner(&mut self, name: &str) -> Result<usize> {
        let owner = self.owner(name).await?;
        self.cluster.node_mut(owner).kill().await?;
        Ok(owner)
    }

    /// Starts a node that was killed, and waits until it is ready.
    pub(crate) async fn restart(&mut self, number: usize) -> Result<()> {
        let node = self.cluster.node_mut(number);
        node.start()?;
        node.ready(CONNECTOR_DEADLINE).await.map(drop)
    }

    /// Checks that a secret appears neither in a node's log nor in the list of connectors.
    pub(crate) async fn assert_not_disclosed(&self, secret: &str) -> Result<()> {
        let list: serde_json::Value = self.call("GET", "/connectors", "").await?;
        ensure!(!list.to_string().contains(secret), "the API discloses a secret: {list}");
        for node in self.cluster.nodes() {
            let log = node.log()?;
            let line = log.lines().find(|line| line.contains(secret));
            ensure!(line.is_none(), "a log discloses a secret: {line:?}");
        }
        Ok(())
    }

    /// Stops the nodes, and checks that they exit cleanly and have not panicked.
    pub(crate) async fn finish(self) -> Result<()> {
        self.cluster.finish().await
    }
}
