//! A rolling upgrade and a rollback with the real binary of the previous release, as `docs/operations/upgrades.md` describes
//! them. The test runs at the release's feature level. If the current version adds none, it runs again one level lower, so that
//! holding and raising the level are always tested.
//!
//! `./tests/run --full` runs it. To run it alone, use `./tests/run --full previous_release`.

use anyhow::{Context as _, Result, ensure};
use serde_json::json;
use zwerm_harness::cli::zwerm;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::rolling_load::Load;
use zwerm_harness::{Cluster, DEADLINE, Node, skip, until};
use zwerm_state_machine::level::{NEWEST, STREAMS};

use crate::upgrade_devices::Devices;

/// With more than three nodes, each lacks the replicas of some shards, and must call nodes of the other version for them.
const NODES: usize = 4;
/// Frequent snapshots make the two versions send snapshots to each other as well as log entries.
const SETTINGS: [&str; 2] = ["cluster.shards=4", "cluster.snapshot_entries=100"];

/// A binary that the nodes can run.
struct Binary<'a> {
    /// The version that its nodes report.
    version: &'a str,
    /// The wrapper command that starts it.
    launcher: &'a [&'a str],
}

const CURRENT: Binary = Binary { version: env!("CARGO_PKG_VERSION"), launcher: &[] };

/// A cluster with clients that notice every lost message.
struct LoadedCluster {
    cluster: Cluster,
    load: Load,
    devices: Devices,
    /// The users and API tokens that were created so far, which have the same names.
    names: Vec<String>,
    /// The payloads in the stream, if there is one.
    history: Option<Vec<String>>,
}

impl LoadedCluster {
    async fn new(cluster: Cluster) -> Self {
        let nodes: Vec<_> = cluster.nodes().iter().map(Node::mqtt).collect();
        let load = Load::start(nodes.clone()).await;
        let mut devices = Devices::new(nodes);
        devices.join();
        Self { cluster, load, devices, names: Vec::new(), history: None }
    }

    async fn wait_for_progress(&mut self) -> Result<()> {
        self.load.wait_for_progress().await?;
        self.devices.wait_for_progress().await
    }

    /// Restarts one node with this binary. Messages must flow before, while and after it is down.
    async fn restart(&mut self, number: usize, binary: &Binary<'_>) -> Result<()> {
        self.wait_for_progress().await?;
        let status = self.cluster.node_mut(number).terminate(2 * DEADLINE).await?;
        ensure!(status.success(), "node {number} exited with {status}");
        self.wait_for_progress().await?;
        self.cluster.node_mut(number).set_launcher(binary.launcher);
        self.cluster.node_mut(number).start()?;
        self.cluster.all_ready().await?;
        let version = &self.cluster.node(number).status().await?["version"];
        ensure!(version == binary.version, "node {number} runs {version} instead of {}", binary.version);
        self.append_to_stream(number).await
    }

    async fn add_stream(&mut self) -> Result<()> {
        ctl_json(&self.cluster, 1, &["connector", "add-stream", "history", "history"]).await?;
        self.history = Some(Vec::new());
        self.append_to_stream(1).await
    }

    /// Publishes a message to the stream, if there is one, and checks that every node lists all its messages in order.
    async fn append_to_stream(&mut self, node: usize) -> Result<()> {
        let Some(history) = &mut self.history else { return Ok(()) };
        let payload = history.len().to_string();
        let address = self.cluster.node(node).mqtt();
        let (host, port) = (address.ip().to_string(), address.port().to_string());
        let output =
            zwerm(&["pub", "-h", &host, "-p", &port, "-q", "2", "-t", "history", "-m", &payload]).await?;
        ensure!(output.status.success(), "publishing: {}", String::from_utf8_lossy(&output.stderr));
        history.push(payload);
        let expected = json!(history);
        for number in 1..=NODES {
            until(&format!("node {number} to list the messages {expected}"), DEADLINE, async || {
                let list =
                    ctl_json(&self.cluster, number, &["connector", "messages", "history"]).await.ok()?;
                let payloads: Vec<_> = list.as_array()?.iter().map(|row| &row["payload"]["text"]).collect();
                (json!(payloads) == expected).then_some(())
            })
            .await?;
        }
        Ok(())
    }

    /// Restarts every node in turn with this binary. Halfway, new devices join, and both versions change the control group.
    async fn restart_all(&mut self, binary: &Binary<'_>) -> Result<()> {
        for number in 1..=NODES {
            self.restart(number, binary).await?;
            if number == NODES / 2 {
                self.devices.join();
                self.add_user_and_token(1).await?;
                self.add_user_and_token(NODES).await?;
            }
        }
        Ok(())
    }

    async fn add_user_and_token(&mut self, node: usize) -> Result<()> {
        let name = format!("name-{}", self.names.len());
        ctl_json(&self.cluster, node, &["user", "add", &name, "--no-password"]).await?;
        ctl_json(&self.cluster, node, &["token", "add", &name, "--role", "read"]).await?;
        self.names.push(name);
        Ok(())
    }

    /// Checks that every node is at this feature level, and has all users and tokens.
    async fn check_nodes(&self, level: u64) -> Result<()> {
        for number in 1..=NODES {
            until(&format!("node {number} to report feature level {level}"), DEADLINE, async || {
                let status = self.cluster.node(number).status().await.ok()?;
                (status["levels"]["cluster"] == level).then_some(())
            })
            .await?;
            for kind in ["user", "token"] {
                until(&format!("node {number} to list the {kind}s {:?}", self.names), DEADLINE, async || {
                    let list = ctl_json(&self.cluster, number, &[kind, "list"]).await.ok()?;
                    let names: Vec<_> = list.as_array()?.iter().map(|row| &row["name"]).collect();
                    (json!(names) == json!(self.names)).then_some(())
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Stops the clients and the nodes. Fails if a message was lost, or a node has panicked or rebuilt its storage.
    async fn finish(mut self) -> Result<()> {
        self.wait_for_progress().await?;
        let commands = self.devices.finish().await?;
        println!("{commands} commands arrived without a gap; {}", self.load.finish().await?);
        for (node, number) in self.cluster.nodes().iter().zip(1..) {
            ensure!(!node.data_dir().join("damaged").exists(), "node {number} considered its data damaged");
        }
        self.cluster.finish().await
    }
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn the_previous_release_is_upgraded_and_rolled_back_under_load_without_loss() -> Result<()> {
    let Ok(path) = std::env::var("ZWERM_RELEASE_BIN") else {
        return skip("ZWERM_RELEASE_BIN is not set to the output of tests/tools/previous-release");
    };
    let newest = u64::from(NEWEST);
    if upgrade_and_roll_back(&path, None).await? == newest {
        upgrade_and_roll_back(&path, Some(newest - 1)).await.context("starting one feature level lower")?;
    }
    Ok(())
}

/// Starts the release at `path` at `max_level`, or else at its newest feature level, and returns that level.
async fn upgrade_and_roll_back(path: &str, max_level: Option<u64>) -> Result<u64> {
    // A launcher receives the current binary as its first argument. This one runs the release in its place.
    let launcher = ["sh", "-c", r#"shift; exec "$0" "$@""#, path];
    let limit = max_level.map(|level| format!("cluster.max_level={level}"));
    let mut settings = SETTINGS.to_vec();
    settings.extend(limit.as_deref());
    let mut cluster = Cluster::configure(NODES.try_into()?, &settings)?;
    for number in 1..=NODES {
        cluster.node_mut(number).set_launcher(&launcher);
    }
    cluster.run().await?;
    let status = cluster.node(1).status().await?;
    let version = status["version"].as_str().context("the status has no version")?;
    let start_level =
        max_level.or(status["levels"]["newest"].as_u64()).context("the status has no feature level")?;
    ensure!(version != CURRENT.version, "{path} is not an earlier release");
    let release = Binary { version, launcher: &launcher };

    let mut loaded = LoadedCluster::new(cluster).await;
    loaded.add_user_and_token(1).await?;
    loaded.check_nodes(start_level).await?;
    if start_level >= u64::from(STREAMS) {
        loaded.add_stream().await?;
    }

    // One node that holds the feature level keeps a rollback possible, even after all nodes were upgraded.
    let hold = format!("cluster.max_level={start_level}");
    loaded.cluster.node_mut(1).set_settings(&[&SETTINGS[..], &[&hold]].concat());
    for number in 2..=NODES {
        loaded.cluster.node_mut(number).set_settings(&SETTINGS);
    }
    loaded.restart_all(&CURRENT).await.context("upgrading with the feature level held")?;
    loaded.check_nodes(start_level).await?;

    loaded.restart_all(&release).await.context("rolling back")?;
    loaded.check_nodes(start_level).await?;

    loaded.cluster.node_mut(1).set_settings(&SETTINGS);
    loaded.restart_all(&CURRENT).await.context("upgrading")?;
    loaded.check_nodes(NEWEST.into()).await?;
    loaded.devices.join();
    loaded.finish().await?;
    Ok(start_level)
}
