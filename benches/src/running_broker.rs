//! A broker that runs for one measurement.
//!
//! It listens on free loopback ports, uses its own directory, and does not share the machine with this repository's
//! tests. The entry point is [`RunningBroker::start`].

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::{
    Certificates, Client, Cluster, DEADLINE, Options, PortBlock, QoS, Signal, Transport, Version,
    send_signal, until,
};

use crate::broker::{Broker, Ports};
use crate::rabbitmq::start_port_mapper;

/// How long a broker may take to exit after SIGTERM.
const GRACE: Duration = Duration::from_secs(10);

/// A running broker. Dropping it kills its processes.
#[derive(Debug)]
pub(crate) struct RunningBroker {
    /// The MQTT address of each node.
    pub(crate) endpoints: Vec<SocketAddr>,
    /// The process ID of each node.
    pub(crate) pids: Vec<u32>,
    running: Processes,
    /// The certificates of the TLS listeners, if there are any.
    tls: Option<Certificates>,
}

#[derive(Debug)]
enum Processes {
    Zwerm(Box<Cluster>),
    Other {
        broker: Broker,
        children: Vec<Option<Child>>,
        ports: Vec<Ports>,
        dir: TempDir,
        _port_mapper: Option<Box<Child>>,
        _block: PortBlock,
    },
}

impl RunningBroker {
    /// Starts the nodes and waits until a client can subscribe on each. `settings` are added to zwerm's common
    /// benchmark settings.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not become ready. The error includes its log.
    pub(crate) async fn start(broker: Broker, nodes: u16, settings: &[&str]) -> Result<Self> {
        Self::start_with(broker, nodes, settings, false).await
    }

    /// Like `start`. With `has_tls`, zwerm and Mosquitto also get TLS listeners, which [`Self::bench`] uses.
    ///
    /// # Errors
    ///
    /// Fails if the broker does not become ready.
    pub(crate) async fn start_with(
        broker: Broker,
        nodes: u16,
        settings: &[&str],
        has_tls: bool,
    ) -> Result<Self> {
        if broker == Broker::Zwerm {
            return Self::zwerm(nodes, settings, has_tls).await;
        }
        let block = PortBlock::reserve()?;
        let dir = TempDir::with_prefix("zwerm-compare-")?;
        let tls = has_tls.then(|| Certificates::generate(dir.path())).transpose()?;
        let ports: Vec<Ports> = (0..nodes)
            .map(|node| Ports {
                mqtt: block.port(3 * node),
                cluster: block.port(3 * node + 1),
                second: block.port(3 * node + 2),
            })
            .collect();
        let port_mapper = (broker == Broker::Rabbitmq).then(|| start_port_mapper(&ports)).transpose()?;
        let children =
            (0..ports.len()).map(|index| spawn(broker, &dir, &ports, index, tls.as_ref()).map(Some));
        let children = children.collect::<Result<_>>()?;
        let running = Processes::Other {
            broker,
            children,
            ports,
            dir,
            _port_mapper: port_mapper.map(Box::new),
            _block: block,
        };
        let mut started = Self { endpoints: Vec::new(), pids: Vec::new(), running, tls };
        started.wait_ready().await?;
        Ok(started)
    }

    async fn zwerm(nodes: u16, settings: &[&str], has_tls: bool) -> Result<Self> {
        let unbounded = ["mqtt.session_queue_messages=0", "mqtt.session_queue_bytes=0"];
        let settings = [unbounded.as_slice(), settings].concat();
        let (cluster, tls) = if has_tls {
            let (cluster, certificates) = Cluster::start_with_transports(nodes, &settings).await?;
            (cluster, Some(certificates))
        } else {
            (Cluster::start_with(nodes, &settings).await?, None)
        };
        let running = Processes::Zwerm(Box::new(cluster));
        let mut started = Self { endpoints: Vec::new(), pids: Vec::new(), running, tls };
        started.wait_ready().await?;
        Ok(started)
    }

    /// Waits until a client can subscribe on each running node, and records their addresses and process IDs.
    async fn wait_ready(&mut self) -> Result<()> {
        let running = match &mut self.running {
            Processes::Zwerm(cluster) => {
                cluster.all_ready().await?;
                let nodes = cluster.nodes().iter().filter_map(|node| Some((node.mqtt(), node.pid()?)));
                nodes.collect::<Vec<(SocketAddr, u32)>>()
            }
            Processes::Other { broker, children, ports, dir, .. } => {
                let mut nodes = Vec::new();
                for (ports, child) in
                    ports.iter().zip(children).filter_map(|(ports, child)| Some((ports, child.as_mut()?)))
                {
                    let endpoint = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.mqtt));
                    if let Err(error) = ready(endpoint, child).await {
                        bail!("{} is not ready: {error:#}; log: {}", broker.name(), log_tails(dir));
                    }
                    nodes.extend(child.id().map(|pid| (endpoint, pid)));
                }
                nodes
            }
        };
        (self.endpoints, self.pids) = running.into_iter().unzip();
        Ok(())
    }

    /// Sends SIGKILL to the subscribers' node, which is the second if there is one. A single node is restarted with its
    /// data on disk; otherwise the other nodes continue.
    ///
    /// # Errors
    ///
    /// Fails if the remaining nodes do not become ready.
    pub(crate) async fn kill_subscriber_node(&mut self) -> Result<()> {
        let home = usize::from(self.endpoints.len() > 1);
        match &mut self.running {
            Processes::Zwerm(cluster) => {
                let node = cluster.node_mut(home + 1);
                node.kill().await?;
                if home == 0 {
                    node.start()?;
                }
            }
            Processes::Other { broker, children, ports, dir, .. } => {
                if let Some(mut child) = children[home].take() {
                    child.kill().await?;
                }
                if home == 0 {
                    children[home] = Some(spawn(*broker, dir, ports, home, self.tls.as_ref())?);
                }
            }
        }
        self.wait_ready().await
    }

    /// Runs a `zwerm bench fleet` or `zwerm bench steady` command against this broker, and returns its report.
    ///
    /// # Errors
    ///
    /// Fails if the command does, for example because a message was lost.
    pub(crate) async fn bench(&self, mut command: Command) -> Result<Value> {
        let endpoints = if let Some(certificates) = &self.tls {
            command.arg("--cafile").arg(certificates.ca());
            self.tls_addresses()
        } else {
            self.endpoints.clone()
        };
        command.args(["--keep", "--json", "--quiet"]);
        command.args(endpoints.iter().map(|address| format!("--endpoint={address}")));
        command.args(self.pids.iter().map(|pid| format!("--broker-pid={pid}")));
        command.args(self.metrics_addresses().iter().map(|address| format!("--metrics={address}")));
        let output = command.kill_on_drop(true).output().await;
        let output =
            output.with_context(|| format!("failed to run {}", command.as_std().get_program().display()))?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "zwerm bench exited with {}: {stderr}", output.status);
        serde_json::from_slice(&output.stdout).context("zwerm bench wrote invalid JSON")
    }

    fn tls_addresses(&self) -> Vec<SocketAddr> {
        match &self.running {
            Processes::Zwerm(cluster) => {
                cluster.nodes().iter().map(|node| node.address(Transport::Tls)).collect()
            }
            Processes::Other { ports, .. } => {
                ports.iter().map(|ports| SocketAddr::from((Ipv4Addr::LOCALHOST, ports.second))).collect()
            }
        }
    }

    /// Returns the addresses of the nodes' metrics. Only zwerm has them.
    pub(crate) fn metrics_addresses(&self) -> Vec<SocketAddr> {
        match &self.running {
            Processes::Zwerm(cluster) => cluster.nodes().iter().map(|node| node.http()).collect(),
            Processes::Other { .. } => Vec::new(),
        }
    }

    /// Returns the nodes' data directories.
    pub(crate) fn data_dirs(&self) -> Vec<PathBuf> {
        match &self.running {
            Processes::Zwerm(cluster) => cluster.nodes().iter().map(|node| node.data_dir()).collect(),
            Processes::Other { dir, .. } => vec![dir.path().to_owned()],
        }
    }

    /// Stops the broker.
    ///
    /// # Errors
    ///
    /// Fails if a process cannot be stopped.
    pub(crate) async fn stop(self) -> Result<()> {
        match self.running {
            Processes::Zwerm(cluster) => cluster.finish().await,
            Processes::Other { children, dir, .. } => {
                for mut child in children.into_iter().flatten() {
                    if let Some(pid) = child.id() {
                        send_signal(pid, Signal::TERM)?;
                    }
                    if timeout(GRACE, child.wait()).await.is_err() {
                        child.kill().await?;
                    }
                }
                dir.close().context("deleting the broker's directory")
            }
        }
    }
}

fn spawn(
    broker: Broker,
    dir: &TempDir,
    ports: &[Ports],
    index: usize,
    tls: Option<&Certificates>,
) -> Result<Child> {
    let home = dir.path().join(format!("node-{index}"));
    fs::create_dir_all(&home)?;
    let program = broker.binary().with_context(|| format!("{} is not installed", broker.name()))?;
    let log = File::create(home.join("log"))?;
    let mut command = Command::new(program);
    broker.configure(command.current_dir(&home), &home, ports, index, tls)?;
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).kill_on_drop(true);
    command.spawn().with_context(|| format!("starting {}", broker.name()))
}

/// Waits until a client can subscribe.
async fn ready(endpoint: SocketAddr, child: &mut Child) -> Result<()> {
    let (outcome, _) = until("readiness", 2 * DEADLINE, async || {
        if let Ok(Some(status)) = child.try_wait() {
            return Some(Err(status));
        }
        let options = Options::new(endpoint, "compare-ready", Version::V311);
        let probe = async {
            let mut client = Client::connect(options).await?;
            client.subscribe("compare/ready", QoS::Zero).await
        };
        matches!(timeout(GRACE, probe).await, Ok(Ok(()))).then_some(Ok(()))
    })
    .await?;
    outcome.map_err(|status| anyhow::anyhow!("the broker exited with {status}"))
}

/// Returns the last lines of each node's log.
fn log_tails(dir: &TempDir) -> String {
    let nodes = fs::read_dir(dir.path()).into_iter().flatten().flatten();
    let logs = nodes.filter_map(|node| fs::read_to_string(node.path().join("log")).ok());
    let ends = logs.filter_map(|log| {
        let lines: Vec<&str> = log.lines().rev().take(3).collect();
        (!lines.is_empty()).then(|| lines.into_iter().rev().collect::<Vec<&str>>().join(" / "))
    });
    ends.collect::<Vec<String>>().join("; ")
}
