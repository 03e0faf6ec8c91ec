//! A node: a `zwerm serve` process in its own network namespace, with its own directory and log.
//!
//! This module starts, stops, pauses and monitors the process. Start at `Node::start`.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::process::Child;
use tokio::time::{Instant, timeout};
use zwerm_harness::{Signal, get, send_signal};

use crate::damage;
use crate::network::{CLIENTS, Network, Side};
use crate::plan::ClusterShape;

const MQTT_PORT: u16 = 1883;
const HTTP_PORT: u16 = 8080;
const WS_PORT: u16 = 8083;
const CLUSTER_PORT: u16 = 7100;

/// The API token that nodes require for changes.
const TOKEN: &str = "chaos-may-change-nodes";

/// How long a Socket.IO client may be offline without missing events, in seconds.
pub(crate) const RECOVERY_SECS: u32 = 20;

/// How long a node may take to stop on SIGTERM.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a node may take to transfer its data and leave the cluster.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of log lines that are shown when a run fails.
const TAIL_LINES: usize = 30;

/// A node and, while it runs, its process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Node {
    side: Side,
    binary: PathBuf,
    dir: PathBuf,
    /// Environment variables that supplement the configuration file.
    environment: Vec<(String, String)>,
    child: Option<Child>,
    /// Whether the node was started and has not left the cluster.
    is_member: bool,
}

impl Node {
    /// Writes the configuration of a cluster node into a directory, without starting it.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(crate) fn configure(
        side: Side,
        ClusterShape { initial_nodes, max_nodes, replicas }: ClusterShape,
        dir: &Path,
        binary: &Path,
    ) -> Result<Self> {
        let at = |side: Side, port: u16| SocketAddr::from((Network::address(side), port));
        // A node that bootstraps alone must have no peers.
        let peer_count = if initial_nodes == 1 && side == 1 { 0 } else { max_nodes };
        let peers: Vec<String> = (1..=peer_count).map(|peer| at(peer, CLUSTER_PORT).to_string()).collect();
        let config = format!(
            "[node]\nname = \"node-{side}\"\ndata_dir = {:?}\n\n\
             [cluster]\nlisten = \"{cluster}\"\nadvertise = \"{cluster}\"\npeers = {peers:?}\n\
             bootstrap_expect = {initial_nodes}\nreplicas = {replicas}\nplain = true\n\n\
             [[listener]]\nkind = \"mqtt\"\nbind = \"{}\"\n\n[[listener]]\nkind = \"ws\"\nbind = \"{}\"\n\n\
             [http]\nbind = \"{}\"\ntoken_file = {:?}\n\n[mqtt]\nallow_anonymous = true\n\n\
             [socketio]\nopen = true\nrecovery = {RECOVERY_SECS}\nping_interval = 3\nping_timeout = 3\n",
            data_dir(dir),
            at(side, MQTT_PORT),
            at(side, WS_PORT),
            at(side, HTTP_PORT),
            token_path(dir),
            cluster = at(side, CLUSTER_PORT),
        );
        let mut node = Self::with_config(&config, dir, binary, Vec::new())?;
        fs::write(token_path(dir), TOKEN)?;
        node.move_to(side);
        Ok(node)
    }

    /// Creates a node with the given configuration and environment, which is not assigned to a side yet.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(crate) fn with_config(
        config: &str,
        dir: &Path,
        binary: &Path,
        environment: Vec<(String, String)>,
    ) -> Result<Self> {
        fs::create_dir_all(dir.join("data"))?;
        fs::write(dir.join("zwerm.toml"), config)?;
        let binary = binary.to_owned();
        let dir = dir.to_owned();
        Ok(Self { side: CLIENTS, binary, dir, environment, child: None, is_member: false })
    }

    /// Sets the side on which the node starts next.
    pub(crate) fn move_to(&mut self, side: Side) {
        self.side = side;
    }

    /// Returns the node's current or last side.
    pub(crate) fn side(&self) -> Side {
        self.side
    }

    /// Returns whether the process was started and is not known to have exited.
    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Starts the process, and appends its output to the node's log.
    ///
    /// # Errors
    /// The node is already running or cannot be started.
    pub(crate) fn start(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "node {} is already running", self.side);
        let log = File::options().create(true).append(true).open(self.log_path())?;
        let mut command = Network::command(self.side);
        command.arg(&self.binary).arg("serve").arg("--config").arg(self.dir.join("zwerm.toml"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ZWERM_"))
        {
            command.env_remove(name);
        }
        if let Ok(level) = std::env::var("ZWERM_TEST_LOG") {
            command.env("ZWERM_LOG__LEVEL", level);
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        self.child = Some(command.spawn().context("failed to start zwerm serve")?);
        self.is_member = true;
        Ok(())
    }

    /// Returns whether the node is, or should be, a member of the cluster.
    pub(crate) fn is_member(&self) -> bool {
        self.is_member
    }

    /// Kills the process and deletes its data.
    ///
    /// # Errors
    /// The process cannot be killed, or the data cannot be deleted.
    pub(crate) async fn wipe(&mut self) -> Result<()> {
        self.kill().await?;
        fs::remove_dir_all(data_dir(&self.dir)).context("failed to delete the node's data")
    }

    /// Kills the process and corrupts its Raft log. Returns a description of the change.
    ///
    /// # Errors
    /// The process cannot be killed, or the log cannot be modified.
    pub(crate) async fn corrupt(&mut self) -> Result<String> {
        self.kill().await?;
        damage::corrupt_log(&data_dir(&self.dir))
    }

    /// Copies the data directory while the process is paused, like a volume snapshot.
    ///
    /// # Errors
    /// The node is not running, or the copy fails.
    pub(crate) async fn take_snapshot(&self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let copied = damage::replace(&self.dir.join("snapshot"), &data_dir(&self.dir)).await;
        self.signal(Signal::CONT).and(copied)
    }

    /// Kills the process and restarts it from the last snapshot.
    ///
    /// # Errors
    /// The copy or the start fails.
    pub(crate) async fn restore_snapshot(&mut self) -> Result<()> {
        self.kill().await?;
        damage::replace(&data_dir(&self.dir), &self.dir.join("snapshot")).await?;
        self.start()
    }

    /// Decommissions the node and waits for its process to exit. Returns how long that took.
    ///
    /// # Errors
    /// The request is rejected, or the process does not exit cleanly in time.
    pub(crate) async fn leave(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        let mut command = Network::command(self.side);
        command.arg(&self.binary).args([
            "ctl",
            "node",
            "leave",
            "--http",
            &format!("http://{}", self.http()),
        ]);
        command.arg("--token-file").arg(token_path(&self.dir));
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "node {} failed to leave: {}", self.side, stderr.trim());
        let status = self.wait_for_exit(LEAVE_TIMEOUT).await?;
        ensure!(status.success(), "node {} left with {status}", self.side);
        self.is_member = false;
        Ok(begin.elapsed())
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// The node is not running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.child.as_ref().and_then(Child::id);
        send_signal(pid.with_context(|| format!("node {} is not running", self.side))?, signal)
    }

    /// Kills the process with SIGKILL and waits for it to exit. Does nothing if it is not running.
    ///
    /// # Errors
    /// The process cannot be killed.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        match self.child.take() {
            Some(mut child) => child.kill().await.context("kill -9"),
            None => Ok(()),
        }
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// The node is not running, or does not stop in time, in which case it is killed.
    pub(crate) async fn terminate(&mut self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit(STOP_TIMEOUT).await
    }

    /// Waits for the process to exit after a shutdown was requested.
    ///
    /// # Errors
    /// The node is not running, or does not stop in time, in which case it is killed.
    pub(crate) async fn wait_for_exit(&mut self, within: Duration) -> Result<ExitStatus> {
        let mut child = self.child.take().context("the node is not running")?;
        let stopped = timeout(within, child.wait()).await;
        stopped
            .with_context(|| format!("node {} did not stop within {} s", self.side, within.as_secs()))?
            .context("failed to wait for the process")
    }

    /// Returns the exit status if the process has exited on its own. The node can then be restarted.
    pub(crate) fn try_exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Returns whether `/readyz` responds with 200.
    pub(crate) async fn is_ready(http: SocketAddr) -> bool {
        Self::unready_reason(http).await.is_none()
    }

    /// Returns why the node at this address is not ready, or `None` if it is.
    pub(crate) async fn unready_reason(http: SocketAddr) -> Option<String> {
        match get(http, "/readyz").await {
            Ok(response) => (response.status != 200).then_some(response.body),
            Err(error) => Some(format!("{error:#}")),
        }
    }

    /// Returns the address of the MQTT listener.
    pub(crate) fn mqtt(&self) -> SocketAddr {
        SocketAddr::from((Network::address(self.side), MQTT_PORT))
    }

    /// Returns the address of the HTTP API.
    pub(crate) fn http(&self) -> SocketAddr {
        SocketAddr::from((Network::address(self.side), HTTP_PORT))
    }

    /// Returns the path of the file that receives the process's output.
    pub(crate) fn log_path(&self) -> PathBuf {
        self.dir.join("zwerm.log")
    }

    /// Returns the last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.log_path()).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines.get(lines.len().saturating_sub(TAIL_LINES)..).unwrap_or_default().join("\n")
    }

    /// Returns the directory that acts as the node's volume.
    pub(crate) fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the log lines that report a panic.
    pub(crate) fn panics(&self) -> Vec<String> {
        let log = fs::read_to_string(self.log_path()).unwrap_or_default();
        log.lines().filter(|line| line.contains("panicked at")).map(str::to_owned).collect()
    }
}

/// Returns the WebSocket address of the node with this MQTT address.
pub(crate) fn ws_address(mqtt: SocketAddr) -> SocketAddr {
    SocketAddr::new(mqtt.ip(), WS_PORT)
}

/// Returns the HTTP API address of the node with this MQTT address.
pub(crate) fn http_address(mqtt: SocketAddr) -> SocketAddr {
    SocketAddr::new(mqtt.ip(), HTTP_PORT)
}

/// Returns the path of the API token file of the node in this directory.
pub(crate) fn token_path(dir: &Path) -> PathBuf {
    dir.join("token")
}

/// Returns the data directory of the node in this directory.
fn data_dir(dir: &Path) -> PathBuf {
    dir.join("data").join("zwerm")
}
