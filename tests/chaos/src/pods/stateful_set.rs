//! An emulated StatefulSet: pods with stable names and volumes, and a new address on every start.
//!
//! A pod is a `zwerm serve` process in its own network namespace, with the configuration and environment of the Helm
//! chart. Its volume is a directory that is set with `ZWERM_NODE__DATA_DIR`, because all pods would share `/data` here.
//! Start at `StatefulSet::new`.

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use zwerm_harness::{Signal, get, until};

use super::api::ApiServer;
use super::dns::{DOMAIN, DnsServer};
use crate::balance::leaders;
use crate::network::{Network, Side};
use crate::node::{LEAVE_TIMEOUT, Node, STOP_TIMEOUT};

/// The configuration that the chart renders for three pods. `tests/packaging/deploy` keeps it up to date.
const CONFIG: &str = include_str!("../../../deploy/rendered/zwerm.toml");

/// The cluster secret. The configuration refers to the file where the chart mounts it.
const SECRET: &str = "what-all-pods-of-the-emulated-set-know";

/// How long pods may take to become ready.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for rebalancing the shards.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which pods are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a pod is terminated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Termination {
    /// Its host fails: no packet is answered, and its name points to a dead address until it restarts elsewhere.
    Lost,
    /// It is deleted: it receives SIGTERM, and its name is withdrawn when the process has exited.
    Deleted,
}

/// When a pod starts and when its name resolves to the new address, relative to the start of a rollout.
#[derive(Debug, Clone, Copy)]
pub(super) struct Arrival {
    pub(super) pod: usize,
    pub(super) starts: Duration,
    pub(super) resolves: Duration,
}

/// The pods of one cluster.
#[derive(Debug)]
pub(super) struct StatefulSet {
    network: Network,
    dns: DnsServer,
    api: ApiServer,
    /// The directory that contains the volumes.
    dir: PathBuf,
    binary: PathBuf,
    /// All pods that were ever created, by ordinal.
    pods: Vec<Node>,
    /// The side that was most recently assigned to a pod.
    last_side: Side,
}

impl StatefulSet {
    /// Sets up the network and the DNS and API servers, without any pods.
    ///
    /// # Errors
    /// The setup fails.
    pub(super) async fn new(dir: &Path, binary: &Path) -> Result<Self> {
        let network = Network::build(0).await?;
        let dns = DnsServer::serve(dir).await?;
        let api = ApiServer::serve(dir).await?;
        let dir = dir.to_owned();
        let binary = binary.to_owned();
        Ok(Self { network, dns, api, dir, binary, pods: Vec::new(), last_side: 0 })
    }

    /// Creates `replicas` pods with empty volumes in `dir`, without starting them.
    ///
    /// # Errors
    /// The directory cannot be written, or pods are still running.
    pub(super) fn create(&mut self, replicas: usize, dir: &Path) -> Result<()> {
        ensure!(self.ordinals().is_empty(), "pods are still running");
        self.pods.clear();
        dir.clone_into(&mut self.dir);
        self.scale(replicas)
    }

    /// Sets the desired number of pods, without starting or stopping any. A pod that returns gets its previous volume.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(super) fn scale(&mut self, replicas: usize) -> Result<()> {
        for ordinal in self.pods.len()..replicas {
            self.pods.push(self.new_pod(ordinal)?);
        }
        self.api.set_replicas(replicas);
        Ok(())
    }

    fn new_pod(&self, ordinal: usize) -> Result<Node> {
        let name = pod_name(ordinal);
        let volume = self.dir.join(&name);
        let secret = self.dir.join("cluster.secret");
        fs::create_dir_all(&self.dir)?;
        fs::write(&secret, SECRET)?;
        let environment = [
            ("ZWERM_CLUSTER__ADVERTISE", format!("{name}.{DOMAIN}:7100")),
            ("ZWERM_CLUSTER__SECRET_FILE", secret.display().to_string()),
            ("ZWERM_NODE__DATA_DIR", volume.join("data").display().to_string()),
            ("ZWERM_NODE__NAME", name),
        ];
        let environment = environment.into_iter().chain(ApiServer::environment());
        let environment = environment.map(|(key, value)| (key.to_owned(), value)).collect();
        Node::with_config(CONFIG, &volume, &self.binary, environment)
    }

    /// Returns the ordinals of the running pods.
    fn ordinals(&self) -> Vec<usize> {
        (0..self.pods.len()).filter(|ordinal| self.pods.get(*ordinal).is_some_and(Node::is_running)).collect()
    }

    fn running(&self) -> impl Iterator<Item = (usize, &Node)> {
        self.pods.iter().enumerate().filter(|(_, pod)| pod.is_running())
    }

    /// Returns the MQTT addresses of the running pods.
    pub(super) fn brokers(&self) -> Vec<SocketAddr> {
        self.running().map(|(_, pod)| pod.mqtt()).collect()
    }

    /// Returns the pod with this ordinal.
    ///
    /// # Errors
    /// There is no such pod.
    pub(super) fn pod(&self, ordinal: usize) -> Result<&Node> {
        self.pods.get(ordinal).context("no such pod")
    }

    fn pod_mut(&mut self, ordinal: usize) -> Result<&mut Node> {
        self.pods.get_mut(ordinal).context("no such pod")
    }

    /// Starts pods with new addresses and publishes their names, at the scheduled times.
    ///
    /// # Errors
    /// A pod cannot be started.
    pub(super) async fn rollout(&mut self, arrivals: &[Arrival]) -> Result<()> {
        let begin = Instant::now();
        let starts = arrivals.iter().map(|it| (it.starts, it.pod, true));
        let names = arrivals.iter().map(|it| (it.resolves, it.pod, false));
        let mut steps: Vec<_> = starts.chain(names).collect();
        // If both times are equal, the pod starts before its name resolves.
        steps.sort_by_key(|(at, pod, starts)| (*at, !starts, *pod));
        for (at, pod, starts) in steps {
            sleep_until(begin + at).await;
            if starts {
                self.last_side = self.last_side.checked_add(1).context("all addresses are used up")?;
                let side = self.last_side;
                self.network.plug(side).await?;
                let pod = self.pod_mut(pod)?;
                pod.move_to(side);
                pod.start()?;
            } else {
                let address = Network::address(self.pod(pod)?.side());
                self.dns.publish(&pod_name(pod), address);
            }
        }
        Ok(())
    }

    /// Terminates the pods at the same time. A deleted pod queries the API to learn whether it will be restarted.
    ///
    /// # Errors
    /// A pod is not running, does not stop in time, or did not query the replica count exactly once.
    pub(super) async fn stop_pods(&mut self, ordinals: &[usize], how: Termination) -> Result<()> {
        for &ordinal in ordinals {
            let side = self.pod(ordinal)?.side();
            match how {
                // Remove the link first, so that not even the kernel notifies the peers.
                Termination::Lost => self.network.unplug(side).await?,
                Termination::Deleted => self.pod(ordinal)?.signal(Signal::TERM)?,
            }
        }
        for &ordinal in ordinals {
            match how {
                Termination::Lost => self.pod_mut(ordinal)?.kill().await?,
                Termination::Deleted => {
                    let within = if self.api.is_desired(ordinal) { STOP_TIMEOUT } else { LEAVE_TIMEOUT };
                    let status = self.pod_mut(ordinal)?.wait_for_exit(within).await?;
                    ensure!(status.success(), "{} exited with {status}", pod_name(ordinal));
                    self.dns.withdraw(&pod_name(ordinal));
                    let side = self.pod(ordinal)?.side();
                    self.network.unplug(side).await?;
                    let queries = self.api.queries(Network::address(side));
                    ensure!(
                        queries == 1,
                        "{} queried the replica count {queries} times, expected once",
                        pod_name(ordinal)
                    );
                }
            }
        }
        Ok(())
    }

    /// Waits until every running pod is ready, and returns how long that took.
    ///
    /// # Errors
    /// A pod exits or does not become ready in time. The error names the pod and its reason.
    pub(super) async fn ready(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        for ordinal in self.ordinals() {
            let waited = timeout(START_TIMEOUT, async {
                while !Node::is_ready(self.pod(ordinal)?.http()).await {
                    let ended = self.pod_mut(ordinal)?.try_exit_status();
                    ensure!(ended.is_none(), "{} exited unexpectedly: {ended:?}", pod_name(ordinal));
                    sleep(POLL_INTERVAL).await;
                }
                Ok(())
            });
            if let Ok(done) = waited.await {
                done?;
                continue;
            }
            let reported = get(self.pod(ordinal)?.http(), "/readyz").await.map(|response| response.body);
            anyhow::bail!(
                "{} is not ready after {} s: {reported:?}",
                pod_name(ordinal),
                START_TIMEOUT.as_secs()
            );
        }
        Ok(begin.elapsed())
    }

    /// Waits until a pod is ready. If its process exits successfully first, it is restarted, as a kubelet would do.
    ///
    /// # Errors
    /// The pod does not become ready in time, or exits with an error.
    pub(super) async fn wait_ready_with_restarts(&mut self, ordinal: usize) -> Result<()> {
        let begin = Instant::now();
        while !Node::is_ready(self.pod(ordinal)?.http()).await {
            if let Some(status) = self.pod_mut(ordinal)?.try_exit_status() {
                ensure!(status.success(), "{} exited with {status}", pod_name(ordinal));
                self.pod_mut(ordinal)?.start()?;
            }
            ensure!(
                begin.elapsed() < START_TIMEOUT,
                "timed out waiting for {} to become ready",
                pod_name(ordinal)
            );
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Sends SIGTERM to a pod, and waits until another pod sees that it is leaving.
    ///
    /// # Errors
    /// The wait times out.
    pub(super) async fn begin_to_leave(&self, ordinal: usize, seen_by: usize) -> Result<()> {
        self.pod(ordinal)?.signal(Signal::TERM)?;
        let name = pod_name(ordinal);
        let observer = self.pod(seen_by)?;
        let is_leaving = async || {
            let status = status(observer).await?;
            let rows = status.get("nodes")?.as_array()?;
            let row = rows.iter().find(|row| row.get("name").is_some_and(|value| *value == name));
            // A missing row means that the pod has already left.
            row.is_none_or(|row| row.get("leaving") == Some(&Value::Bool(true))).then_some(())
        };
        until("the start of the pod's decommissioning", START_TIMEOUT, is_leaving).await.map(drop)
    }

    /// Waits until every running pod sees exactly the running pods as members, and returns their common cluster ID.
    ///
    /// # Errors
    /// The pods do not agree.
    pub(super) async fn cluster(&self) -> Result<String> {
        let names: Vec<String> = self.running().map(|(ordinal, _)| pod_name(ordinal)).collect();
        let mut known: Option<String> = None;
        for (_, pod) in self.running() {
            let sees_all = async || {
                let status = status(pod).await?;
                let members = members(&status)?;
                members.into_keys().eq(names.iter().cloned()).then(|| cluster_id(&status))?
            };
            let (reported, _) = until("agreement on the cluster's members", START_TIMEOUT, sees_all).await?;
            let first = known.get_or_insert_with(|| reported.clone());
            ensure!(*first == reported, "the pods belong to two clusters: {first} and {reported}");
        }
        known.context("there are no pods")
    }

    /// Returns the node IDs of the members by name, as one pod currently sees them.
    ///
    /// # Errors
    /// The pod does not return a valid status.
    pub(super) async fn members(&self, ordinal: usize) -> Result<BTreeMap<String, String>> {
        let status = status(self.pod(ordinal)?).await;
        status
            .as_ref()
            .and_then(members)
            .with_context(|| format!("failed to get the members from {}", pod_name(ordinal)))
    }

    /// Waits until the shards are rebalanced, leadership is spread evenly over the running pods, and all of them vote
    /// in the control group (which is the case for an odd number up to five). Returns the number of shards that each
    /// leads.
    ///
    /// # Errors
    /// The wait times out. The error states the unmet condition.
    pub(super) async fn wait_balanced(&self) -> Result<Vec<usize>> {
        let begin = Instant::now();
        loop {
            match self.spread().await {
                Ok(leaders) => return Ok(leaders),
                Err(error) if begin.elapsed() > REBALANCE_TIMEOUT => return Err(error),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn spread(&self) -> Result<Vec<usize>> {
        let leaders = leaders(self.running().map(|(ordinal, pod)| (ordinal, pod.http()))).await?;
        for (ordinal, pod) in self.running() {
            let status = status(pod).await.context("failed to get the status")?;
            let rows = status.get("nodes").and_then(Value::as_array).context("the status has no nodes")?;
            let votes = |row: &&Value| row.get("role").is_some_and(|role| role != "learner");
            let voters = rows.iter().filter(votes).count();
            ensure!(voters == leaders.len(), "{} reports {voters} control group voters", pod_name(ordinal));
        }
        Ok(leaders.into_values().collect())
    }

    /// Prints the last lines of every pod's log.
    pub(super) fn show_logs(&self) {
        for (ordinal, pod) in self.pods.iter().enumerate() {
            println!("--- end of the log of {}\n{}", pod_name(ordinal), pod.log_tail());
        }
    }

    /// Returns the log lines that report a panic.
    pub(super) fn panics(&self) -> Vec<String> {
        self.pods.iter().flat_map(Node::panics).collect()
    }
}

/// Returns the name of a pod.
pub(super) fn pod_name(ordinal: usize) -> String {
    format!("zwerm-{ordinal}")
}

async fn status(pod: &Node) -> Option<Value> {
    serde_json::from_str(&get(pod.http(), "/api/v1/status").await.ok()?.body).ok()
}

fn cluster_id(status: &Value) -> Option<String> {
    status.get("cluster_id")?.as_str().map(str::to_owned)
}

/// Returns the node IDs by name, or `None` if two members have the same name.
fn members(status: &Value) -> Option<BTreeMap<String, String>> {
    let rows = status.get("nodes")?.as_array()?;
    let id = |row: &Value| Some((row.get("name")?.as_str()?.to_owned(), row.get("id")?.to_string()));
    let members: BTreeMap<_, _> = rows.iter().map(id).collect::<Option<_>>()?;
    (members.len() == rows.len()).then_some(members)
}
