//! An emulated StatefulSet: pods with stable names and volumes, and a new address on every start.
//!
//! A pod is a `zwerm serve` process in its own network namespace, with the configuration and environment of the Helm
//! chart. Its volume is a directory that is set with `ZWERM_NODE__DATA_DIR`, because all pods would share `/data` here.
//! Start at `StatefulSet::new`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep_until};

use super::api::ApiServer;
use super::dns::{DOMAIN, DnsServer};
use crate::balance::leaders;
use crate::network::{Network, Side};
use crate::node::Node;
use crate::watchdog;

/// The configuration that the chart renders for three pods. `tests/packaging/deploy` keeps it up to date.
const CONFIG: &str = include_str!("../../../packaging/deploy/rendered/zwerm.toml");

/// The cluster secret. The configuration refers to the file where the chart mounts it.
const SECRET: &str = "what-all-pods-of-the-emulated-set-know";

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
        ensure!(running(&self.pods).next().is_none(), "pods are still running");
        watchdog::check(&mut self.pods)?;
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

    /// Returns all pods of the current cluster, by ordinal.
    pub(super) fn pods(&mut self) -> &mut [Node] {
        &mut self.pods
    }

    /// Returns the MQTT addresses of the running pods.
    pub(super) fn brokers(&self) -> Vec<SocketAddr> {
        running(&self.pods).map(|(_, pod)| pod.mqtt()).collect()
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

    /// Checks that no pod hangs, which its termination would hide, and then terminates the given ones.
    ///
    /// # Errors
    /// A pod hangs, or `StatefulSet::stop_pods_now` fails.
    pub(super) async fn stop_pods(&mut self, ordinals: &[usize], how: Termination) -> Result<()> {
        watchdog::wait_serving(&mut self.pods).await?;
        self.stop_pods_now(ordinals, how).await
    }

    /// Terminates the pods at the same time. A deleted pod queries the API to learn whether it will be restarted.
    ///
    /// # Errors
    /// A pod is not running, does not stop cleanly, or did not query the replica count exactly once.
    pub(super) async fn stop_pods_now(&mut self, ordinals: &[usize], how: Termination) -> Result<()> {
        for &ordinal in ordinals {
            let side = self.pod(ordinal)?.side();
            match how {
                // Remove the link first, so that not even the kernel notifies the peers.
                Termination::Lost => self.network.unplug(side).await?,
                Termination::Deleted => self.pod_mut(ordinal)?.terminate()?,
            }
        }
        for &ordinal in ordinals {
            match how {
                Termination::Lost => self.pod_mut(ordinal)?.kill().await?,
                Termination::Deleted => {
                    watchdog::wait_for_exit(&mut self.pods, ordinal).await?;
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
    /// A pod panics, exits or hangs.
    pub(super) async fn ready(&mut self) -> Result<Duration> {
        let begin = Instant::now();
        watchdog::wait_ready(&mut self.pods).await?;
        Ok(begin.elapsed())
    }

    /// Waits until a pod that was removed from the cluster is ready again. It may exit once with code 0 when it learns of
    /// its removal, and is then restarted as a kubelet would do.
    ///
    /// # Errors
    /// A pod panics, hangs or exits in any other way.
    pub(super) async fn wait_rejoined(&mut self, ordinal: usize) -> Result<()> {
        self.pod_mut(ordinal)?.allow_exit(Some(0));
        watchdog::wait_until(&mut self.pods, "a removed pod to rejoin", async |pods| {
            let pod = pods.get(ordinal).context("no such pod")?;
            if pod.is_running() { watchdog::ensure_ready(pod).await } else { Ok(()) }
        })
        .await?;
        let pod = self.pod_mut(ordinal)?;
        pod.allow_exit(None);
        if !pod.is_running() {
            pod.start()?;
        }
        watchdog::wait_ready(&mut self.pods).await
    }

    /// Sends SIGTERM to a pod, and waits until another pod sees that it is leaving.
    ///
    /// # Errors
    /// A pod panics, exits unexpectedly or hangs.
    pub(super) async fn begin_to_leave(&mut self, ordinal: usize, seen_by: usize) -> Result<()> {
        self.pod_mut(ordinal)?.terminate()?;
        let name = pod_name(ordinal);
        watchdog::wait_until(&mut self.pods, "a pod to begin leaving", async |pods| {
            let status = pods.get(seen_by).context("no such pod")?.status().await?;
            let rows = status.get("nodes").and_then(Value::as_array).context("the status has no nodes")?;
            let row = rows.iter().find(|row| row.get("name").is_some_and(|value| *value == name));
            // A missing row means that the pod has already left.
            ensure!(
                row.is_none_or(|row| row.get("leaving") == Some(&Value::Bool(true))),
                "{name} is not leaving"
            );
            Ok(())
        })
        .await
    }

    /// Waits until every running pod sees exactly the running pods as members, and returns their common cluster ID.
    ///
    /// # Errors
    /// The pods do not agree.
    pub(super) async fn cluster(&mut self) -> Result<String> {
        let names: Vec<String> = running(&self.pods).map(|(_, pod)| pod.name()).collect();
        let ids = watchdog::wait_until(&mut self.pods, "agreement on the members", async |pods| {
            let mut ids = BTreeSet::new();
            for (_, pod) in running(pods) {
                let status = pod.status().await?;
                let members = members(&status).context("the members are missing or ambiguous")?;
                ensure!(members.keys().eq(&names), "{} sees the members {members:?}", pod.name());
                ids.insert(cluster_id(&status).context("the status has no cluster ID")?);
            }
            Ok(ids)
        })
        .await?;
        ensure!(ids.len() <= 1, "the pods belong to several clusters: {ids:?}");
        ids.into_iter().next().context("there are no pods")
    }

    /// Returns the node IDs of the members by name, as one pod currently sees them.
    ///
    /// # Errors
    /// The pod does not return a valid status.
    pub(super) async fn members(&self, ordinal: usize) -> Result<BTreeMap<String, String>> {
        members(&self.pod(ordinal)?.status().await?)
            .with_context(|| format!("failed to get the members from {}", pod_name(ordinal)))
    }

    /// Waits until the shards are rebalanced, leadership is spread evenly over the running pods, and all of them vote
    /// in the control group (which is the case for an odd number up to five). Returns the number of shards that each
    /// leads.
    ///
    /// # Errors
    /// A pod panics, exits or hangs. The error for a hang states the unmet condition.
    pub(super) async fn wait_balanced(&mut self) -> Result<Vec<usize>> {
        watchdog::wait_until(&mut self.pods, "the shards to be rebalanced", spread).await
    }
}

fn running(pods: &[Node]) -> impl Iterator<Item = (usize, &Node)> {
    pods.iter().enumerate().filter(|(_, pod)| pod.is_running())
}

async fn spread(pods: &[Node]) -> Result<Vec<usize>> {
    let leaders = leaders(running(pods).map(|(ordinal, pod)| (ordinal, pod.http()))).await?;
    for (_, pod) in running(pods) {
        let status = pod.status().await?;
        let rows = status.get("nodes").and_then(Value::as_array).context("the status has no nodes")?;
        let votes = |row: &&Value| row.get("role").is_some_and(|role| role != "learner");
        let voters = rows.iter().filter(votes).count();
        ensure!(voters == leaders.len(), "{} reports {voters} control group voters", pod.name());
    }
    Ok(leaders.into_values().collect())
}

/// Returns the name of a pod.
pub(super) fn pod_name(ordinal: usize) -> String {
    format!("zwerm-{ordinal}")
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
