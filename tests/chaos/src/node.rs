//! A node: a `zwerm serve` process in its own network namespace, with its own directory and log.
//!
//! This module starts, stops and pauses the process, and knows which exits are expected. Start at `Node::start`, then
//! `Node::check`.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::{Response, Signal, get, send_signal};

use crate::damage;
use crate::log::Log;
use crate::network::{CLIENTS, Network, Side};
use crate::plan::ClusterShape;
use crate::watchdog::STALL_LIMIT;

const MQTT_PORT: u16 = 1883;
const HTTP_PORT: u16 = 8080;
const WS_PORT: u16 = 8083;
pub(crate) const CLUSTER_PORT: u16 = 7100;

/// The API token that nodes require for changes.
const TOKEN: &str = "chaos-may-change-nodes";

/// How long a Socket.IO client may be offline without missing events, in seconds.
pub(crate) const RECOVERY_SECS: u32 = 20;

/// A node and, while it runs, its process. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Node {
    side: Side,
    binary: PathBuf,
    dir: PathBuf,
    /// Environment variables that supplement the configuration file.
    environment: Vec<(String, String)>,
    child: Option<Child>,
    log: Log,
    /// The code with which the current process may exit. Any other exit fails the run.
    allowed_exit: Option<i32>,
    stall_limit: Duration,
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
             bootstrap_expect = {initial_nodes}\nreplicas = {replicas}\nallow_plaintext = true\n\n\
             [[listener]]\nkind = \"mqtt\"\nbind = \"{}\"\n\n[[listener]]\nkind = \"ws\"\nbind = \"{}\"\n\n\
             [http]\nbind = \"{}\"\ntoken_file = {:?}\n\n[mqtt]\nallow_anonymous = true\n\n\
             [socketio]\nallow_client_commands = true\nrecovery = {RECOVERY_SECS}\n\
             ping_interval = 3\nping_timeout = 3\n",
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
        let log = Log::create(dir.join("zwerm.log"))?;
        Ok(Self {
            side: CLIENTS,
            binary,
            dir,
            environment,
            child: None,
            log,
            allowed_exit: None,
            stall_limit: STALL_LIMIT,
        })
    }

    /// Returns the name of the node, which is also that of its directory.
    pub(crate) fn name(&self) -> String {
        self.dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    /// Adds an environment variable from the next start on.
    pub(crate) fn set_variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.to_owned(), value.to_owned()));
    }

    /// Returns how long a wait for this node may see no progress.
    pub(crate) fn stall_limit(&self) -> Duration {
        self.stall_limit
    }

    /// Changes how long a wait for this node may see no progress.
    pub(crate) fn set_stall_limit(&mut self, limit: Duration) {
        self.stall_limit = limit;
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
        ensure!(self.child.is_none(), "{} is already running", self.name());
        let log = self.log.append()?;
        let mut command = Network::command(self.side);
        command.arg(&self.binary).arg("serve").arg("--config").arg(self.dir.join("zwerm.toml"));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ZWERM_"))
        {
            command.env_remove(name);
        }
        if let Ok(level) = std::env::var("ZWERM_TEST_LOG") {
            command.env("ZWERM_LOG__LEVEL", level);
        }
        command.env("INJECTED_BUG_FILE", self.bug_path());
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        self.child = Some(command.spawn().context("failed to start zwerm serve")?);
        self.allowed_exit = None;
        Ok(())
    }

    /// Checks that no incarnation of the node has panicked, and that the process has not exited unless it was allowed to.
    ///
    /// # Errors
    /// The check fails.
    pub(crate) fn check(&mut self) -> Result<()> {
        let status = self.child.as_mut().map(Child::try_wait).transpose()?.flatten();
        if status.is_some() {
            self.child = None;
        }
        self.check_log()?;
        status.map_or(Ok(()), |status| self.check_exit(status))
    }

    fn check_log(&mut self) -> Result<()> {
        match self.log.find_panic()? {
            Some(line) => bail!("{} panicked: {line}", self.name()),
            None => Ok(()),
        }
    }

    fn check_exit(&self, status: ExitStatus) -> Result<()> {
        let is_allowed = status.code().is_some() && status.code() == self.allowed_exit;
        ensure!(is_allowed, "{} exited unexpectedly with {status}", self.name());
        Ok(())
    }

    /// Sets the code with which the current process may exit, because a fault is meant to cause that.
    pub(crate) fn allow_exit(&mut self, code: Option<i32>) {
        self.allowed_exit = code;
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

    /// Allows the node to exit, and returns the command that decommissions it.
    pub(crate) fn leave_command(&mut self) -> Command {
        self.allow_exit(Some(0));
        let mut command = Network::command(self.side);
        command.arg(&self.binary).args([
            "ctl",
            "node",
            "leave",
            "--http",
            &format!("http://{}", self.http()),
        ]);
        command.arg("--token-file").arg(token_path(&self.dir)).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    fn pid(&self) -> Result<u32> {
        self.child.as_ref().and_then(Child::id).with_context(|| format!("{} is not running", self.name()))
    }

    /// Sends a signal to the process.
    ///
    /// # Errors
    /// The node is not running.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        send_signal(self.pid()?, signal)
    }

    /// Kills the process with SIGKILL and waits for it to exit. Does nothing if it is not running.
    ///
    /// # Errors
    /// The node has panicked, or had already exited without being allowed to.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        child.start_kill().context("failed to kill the process")?;
        let status = child.wait().await.context("failed to wait for the process")?;
        self.check_log()?;
        if status.signal() == Some(Signal::KILL.as_raw()) { Ok(()) } else { self.check_exit(status) }
    }

    /// Sends SIGTERM, after which the process must exit with code 0.
    ///
    /// # Errors
    /// The node is not running, has panicked or has already exited.
    pub(crate) fn terminate(&mut self) -> Result<()> {
        self.check()?;
        self.allow_exit(Some(0));
        self.signal(Signal::TERM)
    }

    /// Sends a GET request to the HTTP API.
    ///
    /// # Errors
    /// The node does not respond.
    pub(crate) async fn get(&self, path: &str) -> Result<Response> {
        let response = async { timeout(self.stall_limit, get(self.http(), path)).await? };
        response.await.with_context(|| format!("{} does not respond", self.name()))
    }

    /// Returns the response of `/api/v1/status`.
    ///
    /// # Errors
    /// The node does not respond with JSON.
    pub(crate) async fn status(&self) -> Result<Value> {
        let response = self.get("/api/v1/status").await?;
        serde_json::from_str(&response.body)
            .with_context(|| format!("the status of {} is not JSON", self.name()))
    }

    /// Returns the number of bytes that the node has written to MQTT connections and that TCP has not acknowledged.
    ///
    /// # Errors
    /// The node is not running, or its socket table cannot be read.
    pub(crate) fn unacknowledged_mqtt_bytes(&self) -> Result<u64> {
        let table = fs::read_to_string(format!("/proc/{}/net/tcp", self.pid()?))?;
        let port = format!(":{MQTT_PORT:04X}");
        let mut bytes = 0;
        for line in table.lines() {
            if let [_, local, _, _, queues, ..] = line.split_whitespace().collect::<Vec<_>>()[..]
                && local.ends_with(&port)
            {
                let (send_queue, _) = queues.split_once(':').context("invalid socket table")?;
                bytes += u64::from_str_radix(send_queue, 16)?;
            }
        }
        Ok(bytes)
    }

    /// Returns the address of the MQTT listener.
    pub(crate) fn mqtt(&self) -> SocketAddr {
        SocketAddr::from((Network::address(self.side), MQTT_PORT))
    }

    /// Returns the address of the HTTP API.
    pub(crate) fn http(&self) -> SocketAddr {
        SocketAddr::from((Network::address(self.side), HTTP_PORT))
    }

    /// Returns the path of the file through which a bug is injected.
    pub(crate) fn bug_path(&self) -> PathBuf {
        self.dir.join("injected-bug")
    }

    /// Returns the last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        self.log.tail()
    }

    /// Returns the directory that acts as the node's volume.
    pub(crate) fn data(&self) -> PathBuf {
        self.dir.join("data")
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
