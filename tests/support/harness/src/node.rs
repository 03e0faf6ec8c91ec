//! One test node: a `zwerm serve` process with its own directory, ports and log.
//!
//! Start at [`Node::start`].

use std::fs::{self, File};
use std::io::{Read as _, Seek as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::panics::find_panic_outside_sled;
use crate::{Balancer, Response, request};
use crate::{Certificates, DEADLINE, InjectedBug, PortBlock, find_panic, get, until, until_ok, zwerm_binary};

/// The number of ports that each node takes from its cluster's block: MQTT, HTTP and cluster.
const PORTS_PER_NODE: u16 = 3;

/// The number of ports for each node's other listeners, in the order of [`Transport`]. They follow the main ports of
/// all nodes.
const PORTS_FOR_TRANSPORTS: u16 = 3;

/// An MQTT transport other than plain TCP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// TLS.
    Tls,
    /// WebSocket at `/mqtt`.
    Ws,
    /// Secure WebSocket at `/mqtt`.
    Wss,
}

impl Transport {
    const ALL: [Self; PORTS_FOR_TRANSPORTS as usize] = [Self::Tls, Self::Ws, Self::Wss];

    fn kind(self) -> &'static str {
        match self {
            Self::Tls => "mqtts",
            Self::Ws => "ws",
            Self::Wss => "wss",
        }
    }
}

/// A node and, while it runs, its process. Dropping it kills the process, and panics if the node has logged a panic.
#[derive(Debug)]
pub struct Node {
    number: u16,
    dir: PathBuf,
    mqtt: SocketAddr,
    http: SocketAddr,
    transports: [SocketAddr; Transport::ALL.len()],
    settings: Vec<String>,
    /// A wrapper command that executes the binary, with its arguments.
    launcher: Vec<String>,
    /// The binary to start instead of the one under test.
    binary: Option<PathBuf>,
    child: Option<Child>,
    /// The log since the first start. It stays open, so that it can be checked after its directory is deleted.
    log: Option<File>,
    tolerates_sled_panics: bool,
    /// Whether [`Node::check_for_panics`] has already reported a panic to the test.
    has_reported_panic: bool,
    pub(crate) balancer: Option<Arc<Balancer>>,
}

impl Node {
    /// Writes the configuration of node `number` (counted from 1) of `nodes`, without starting it. `settings` are
    /// additional keys, each as `section.key=value`.
    ///
    /// # Errors
    /// Fails if the directory cannot be written.
    pub fn configure(
        number: u16,
        nodes: u16,
        base: &Path,
        ports: &PortBlock,
        settings: &[&str],
    ) -> Result<Self> {
        let dir = base.join(format!("node-{number}"));
        fs::create_dir_all(&dir)?;
        let port = |node: u16, offset: u16| {
            SocketAddr::from((Ipv4Addr::LOCALHOST, ports.port((node - 1) * PORTS_PER_NODE + offset)))
        };
        let settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mqtt = port(number, 0);
        let http = port(number, 1);
        let first_transport_port = nodes * PORTS_PER_NODE + (number - 1) * PORTS_FOR_TRANSPORTS;
        let transports = [0, 1, 2]
            .map(|offset| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.port(first_transport_port + offset))));
        let node = Self {
            number,
            dir,
            mqtt,
            http,
            transports,
            settings,
            launcher: Vec::new(),
            binary: None,
            child: None,
            log: None,
            tolerates_sled_panics: false,
            has_reported_panic: false,
            balancer: None,
        };
        let peers: Vec<String> = (1..=nodes).map(|peer| port(peer, 2).to_string()).collect();
        fs::write(node.config_path(), node.config(port(number, 2), &peers))?;
        Ok(node)
    }

    fn config(&self, cluster: SocketAddr, peers: &[String]) -> String {
        let Self { number, mqtt, http, .. } = self;
        let data = self.data_dir();
        let nodes = peers.len();
        format!(
            "[node]\nname = \"node-{number}\"\ndata_dir = {data:?}\n\n\
             [cluster]\nlisten = \"{cluster}\"\nadvertise = \"{cluster}\"\npeers = {peers:?}\n\
             bootstrap_expect = {nodes}\n\n\
             [[listener]]\nkind = \"mqtt\"\nbind = \"{mqtt}\"\n\n\
             [http]\nbind = \"{http}\"\n\n\
             [mqtt]\nallow_anonymous = true\n"
        )
    }

    /// Adds listeners for all transports and for a Unix socket. Call it before the node is started.
    ///
    /// # Errors
    /// Fails if the configuration cannot be written.
    pub fn enable_all_transports(&self, certificates: &Certificates) -> Result<()> {
        let (cert, key) = certificates.server();
        let ca = certificates.ca();
        let mut config = fs::read_to_string(self.config_path())?;
        for (transport, address) in Transport::ALL.into_iter().zip(self.transports) {
            let kind = transport.kind();
            config.push_str(&format!("\n[[listener]]\nkind = \"{kind}\"\nbind = \"{address}\"\n"));
            if transport != Transport::Ws {
                config.push_str(&format!("cert = {cert:?}\nkey = {key:?}\n"));
            }
            // Only the TLS listener requests a client certificate, because a browser without one aborts the handshake.
            if transport == Transport::Tls {
                config.push_str(&format!(
                    "client_ca = {ca:?}\nclient_certificate = \"optional\"\ncertificate_as_username = true\n"
                ));
            }
        }
        let socket = self.unix_socket();
        config.push_str(&format!("\n[[listener]]\nbind = \"unix:{}\"\n", socket.display()));
        Ok(fs::write(self.config_path(), config)?)
    }

    /// Appends TOML tables to the configuration, from the next start on.
    ///
    /// # Errors
    /// Fails if the configuration cannot be written.
    pub fn append_config(&self, tables: &str) -> Result<()> {
        let config = fs::read_to_string(self.config_path())?;
        Ok(fs::write(self.config_path(), format!("{config}\n{tables}\n"))?)
    }

    /// Returns the address for a transport. It requires [`Node::enable_all_transports`].
    #[must_use]
    pub fn address(&self, transport: Transport) -> SocketAddr {
        self.transports[transport as usize]
    }

    /// Returns the path of the Unix socket. It requires `enable_all_transports`.
    #[must_use]
    pub fn unix_socket(&self) -> PathBuf {
        self.dir.join("mqtt.sock")
    }

    fn config_path(&self) -> PathBuf {
        self.dir.join("zwerm.toml")
    }

    /// Replaces the additional settings from the next start on, each as `section.key=value`.
    pub fn set_settings(&mut self, settings: &[&str]) {
        self.settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
    }

    /// Makes later starts use a wrapper command that executes the binary, such as `nohup` or `prlimit`.
    pub fn set_launcher(&mut self, command: &[&str]) {
        self.launcher = command.iter().map(|word| (*word).to_owned()).collect();
    }

    /// Makes later starts use another binary, such as the previous release. Pass [`zwerm_binary`] to switch back.
    pub fn set_binary(&mut self, path: impl Into<PathBuf>) {
        self.binary = Some(path.into());
    }

    /// Accepts panics inside sled, for a test that damages the node's files. Any other panic still fails the test.
    pub fn tolerate_sled_panics(&mut self) {
        self.tolerates_sled_panics = true;
    }

    /// Causes a bug in the running node. Only the binary that `./tests/run` builds supports this.
    ///
    /// # Errors
    /// Fails if the request cannot be written.
    pub fn inject_bug(&self, bug: InjectedBug) -> Result<()> {
        fs::write(self.injected_bug_path(), bug.request()).context("injecting a bug")
    }

    /// Ends the effect of [`Node::inject_bug`].
    ///
    /// # Errors
    /// Fails if no bug was injected.
    pub fn remove_injected_bug(&self) -> Result<()> {
        fs::remove_file(self.injected_bug_path()).context("removing the injected bug")
    }

    fn injected_bug_path(&self) -> PathBuf {
        self.dir.join("injected-bug")
    }

    /// Checks the log of all starts for a panic, or the end of an essential task. Dropping the node also checks this,
    /// unless this method has already failed.
    ///
    /// # Errors
    /// Fails with the first such line, or if the log cannot be read.
    pub fn check_for_panics(&mut self) -> Result<()> {
        let log = self.log()?;
        let find = if self.tolerates_sled_panics { find_panic_outside_sled } else { find_panic };
        let Some(line) = find(&log) else { return Ok(()) };
        self.has_reported_panic = true;
        bail!("node {} logged a bug: {line}", self.number)
    }

    /// Returns the log of all starts.
    ///
    /// # Errors
    /// Fails if it cannot be read.
    pub fn log(&self) -> Result<String> {
        let mut bytes = Vec::new();
        if let Some(mut file) = self.log.as_ref() {
            file.rewind()?;
            file.read_to_end(&mut bytes).context("reading the log")?;
        }
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Starts the process and appends its output to the node's log.
    ///
    /// # Errors
    /// Fails if it is already running or cannot be started.
    pub fn start(&mut self) -> Result<()> {
        ensure!(self.child.is_none(), "node {} is already running", self.number);
        let log = File::options().create(true).append(true).open(self.log_path())?;
        self.log = Some(File::open(self.log_path())?);
        let program = self.binary.clone().map_or_else(zwerm_binary, Ok)?;
        let mut command = match self.launcher.split_first() {
            Some((launcher, arguments)) => {
                let mut command = Command::new(launcher);
                command.args(arguments).arg(program);
                command
            }
            None => Command::new(program),
        };
        command.arg("serve").arg("--config").arg(self.config_path());
        command.args(self.settings.iter().flat_map(|setting| ["--set", setting.as_str()]));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ZWERM_"))
        {
            command.env_remove(name);
        }
        if let Ok(level) = std::env::var("ZWERM_TEST_LOG") {
            command.env("ZWERM_LOG__LEVEL", level);
        }
        command.env("INJECTED_BUG_FILE", self.injected_bug_path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
        self.child = Some(command.spawn().context("starting zwerm serve")?);
        Ok(())
    }

    /// Waits until `/readyz` returns 200, and returns how long that took.
    ///
    /// # Errors
    /// Fails if the process exits or the deadline passes first.
    pub async fn ready(&mut self, deadline: Duration) -> Result<Duration> {
        let http = self.http;
        let number = self.number;
        let child = self.child.as_mut().with_context(|| format!("node {number} is not started"))?;
        let (outcome, took) = until(&format!("readiness of node {number}"), deadline, async || {
            if let Ok(Some(status)) = child.try_wait() {
                return Some(Err(status));
            }
            let response = get(http, "/readyz").await.ok()?;
            (response.status == 200).then_some(Ok(()))
        })
        .await?;
        if let Err(status) = outcome {
            bail!("node {number} exited with {status}");
        }
        Ok(took)
    }

    /// Returns the response of `/api/v1/status`.
    ///
    /// # Errors
    /// Fails if the node does not respond with JSON.
    pub async fn status(&self) -> Result<serde_json::Value> {
        let response = get(self.http, "/api/v1/status").await?;
        ensure!(response.status == 200, "node {} responded with status {}", self.number, response.status);
        serde_json::from_str(&response.body).context("the status is not valid JSON")
    }

    /// Waits until the status meets a condition, and returns that status.
    ///
    /// # Errors
    /// Fails with the last status if the deadline passes first.
    pub async fn wait_for_status(
        &self,
        what: &str,
        deadline: Duration,
        condition: impl Fn(&serde_json::Value) -> bool,
    ) -> Result<serde_json::Value> {
        let check = async || {
            let status = self.status().await?;
            ensure!(condition(&status), "the last status was {status}");
            Ok(status)
        };
        Ok(until_ok(&format!("{what} on node {}", self.number), deadline, check).await?.0)
    }

    /// Waits until one line of the log contains all of `parts`.
    ///
    /// # Errors
    /// Fails if there is none after [`DEADLINE`].
    pub async fn wait_for_log(&self, parts: &[&str]) -> Result<()> {
        until(&format!("a line with {parts:?} in the log of node {}", self.number), DEADLINE, async || {
            self.log().ok()?.lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
        })
        .await
        .map(drop)
    }

    /// Returns the value of one sample of `/metrics`. `name` includes any labels.
    ///
    /// # Errors
    /// Fails if the node does not respond or has no such sample.
    pub async fn metric(&self, name: &str) -> Result<f64> {
        let page = get(self.http, "/metrics").await?.body;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(value.with_context(|| format!("node {} has no metric {name}", self.number))?.parse()?)
    }

    /// Kills the process with SIGKILL and waits until it has exited.
    ///
    /// # Errors
    /// Fails if it is not running.
    pub async fn kill(&mut self) -> Result<()> {
        let mut child = self.child.take().with_context(|| format!("node {} is not running", self.number))?;
        child.kill().await.context("kill -9")
    }

    /// Sends SIGTERM and waits until the process has exited.
    ///
    /// # Errors
    /// Fails if it is not running or does not exit in time.
    pub async fn terminate(&mut self, deadline: Duration) -> Result<ExitStatus> {
        send_signal(
            self.pid().with_context(|| format!("node {} is not running", self.number))?,
            Signal::TERM,
        )?;
        self.wait_for_exit(deadline).await
    }

    /// Waits for a process that is expected to exit.
    ///
    /// # Errors
    /// Fails if it is not running or does not exit in time.
    pub async fn wait_for_exit(&mut self, deadline: Duration) -> Result<ExitStatus> {
        let mut child = self.child.take().with_context(|| format!("node {} is not running", self.number))?;
        timeout(deadline, child.wait())
            .await
            .with_context(|| format!("node {} did not exit in time", self.number))?
            .context("waiting for the process to exit")
    }

    /// Returns whether the process was started and the test has not killed or stopped it.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the PID while the process is running.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Returns the MQTT address.
    #[must_use]
    pub fn mqtt(&self) -> SocketAddr {
        self.mqtt
    }

    /// Returns the HTTP address.
    #[must_use]
    pub fn http(&self) -> SocketAddr {
        self.http
    }

    /// Returns the URL of the node's HTTP port, or of the cluster's balancer if there is one.
    #[must_use]
    pub fn admin_url(&self) -> String {
        self.balancer.as_ref().map_or_else(|| format!("http://{}/", self.http), |balancer| balancer.url())
    }

    /// Returns the options with which `zwerm ctl` reaches [`admin_url`](Self::admin_url), starting with `--http URL`.
    #[must_use]
    pub fn ctl_options(&self) -> Vec<String> {
        let token =
            self.balancer.iter().flat_map(|balancer| ["--token-file".to_owned(), balancer.token_file()]);
        ["--http".to_owned(), self.admin_url()].into_iter().chain(token).collect()
    }

    /// Sends a request to a path below `/api/v1` of [`admin_url`](Self::admin_url).
    ///
    /// # Errors
    /// Fails like [`request`].
    pub async fn api(&self, method: &str, path: &str, body: &str) -> Result<Response> {
        let path = format!("/api/v1{path}");
        match &self.balancer {
            Some(balancer) => balancer.request(method, &path, body).await,
            None => request(self.http, method, &path, &[], body).await,
        }
    }

    /// Returns the data directory.
    #[must_use]
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// Returns the path of the log file.
    #[must_use]
    pub fn log_path(&self) -> PathBuf {
        self.dir.join("zwerm.log")
    }

    /// Returns the last lines of the log.
    #[must_use]
    pub fn log_tail(&self, lines: usize) -> String {
        let text = self.log().unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        all[all.len().saturating_sub(lines)..].join("\n")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // A second panic during unwinding would abort the process and hide the first.
        if !self.has_reported_panic
            && !std::thread::panicking()
            && let Err(error) = self.check_for_panics()
        {
            panic!("{error:#}");
        }
    }
}

/// Sends a signal to one process.
///
/// # Errors
/// Fails if there is no such process, or permission is denied.
pub fn send_signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid PID")?;
    kill_process(pid, signal)
        .with_context(|| format!("sending signal {signal:?} to process {}", pid.as_raw_nonzero()))
}
