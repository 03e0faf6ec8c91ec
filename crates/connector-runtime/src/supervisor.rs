//! Starts and ends the workers of this node, so that they follow the placement. Start at [`Supervisor::run`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use zwerm_api_types::ConnectorWorker;
use zwerm_broker::Broker;
use zwerm_cluster::ClusterData;
use zwerm_connector::Secrets;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::Connector;

use crate::checks::{Checked, Checks};
use crate::placement;
use crate::status::Status;
use crate::worker::Worker;

/// How long a changed connector stays where it is while nodes have not reported on it. Without this, it would move to the
/// first node that reports, and then move again.
pub(crate) const SETTLE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the workers have to give up their sessions when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval for what the control group does not signal: the lease, a drain that is not reported yet, and timeouts.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A worker on this node. Dropping this ends it.
#[derive(Debug)]
struct Running {
    assignment: watch::Sender<Arc<Checked>>,
    status: Arc<Status>,
}

/// The statuses of this node's workers, sorted by connector and number. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub(crate) struct LocalWorkers(watch::Sender<Vec<Arc<Status>>>);

impl LocalWorkers {
    pub(crate) fn snapshot(&self) -> Vec<ConnectorWorker> {
        let statuses = self.0.borrow().clone();
        statuses.iter().map(|status| status.snapshot()).collect()
    }

    pub(crate) fn with_full_remote_queue(&self) -> Vec<String> {
        let statuses = self.0.borrow().clone();
        statuses
            .iter()
            .filter(|status| status.has_full_remote_queue())
            .map(|status| status.connector.clone())
            .collect()
    }
}

/// The owner of this node's workers.
#[derive(Debug)]
pub(crate) struct Supervisor {
    broker: Broker,
    cluster: ClusterData,
    secrets: Secrets,
    max_message_bytes: usize,
    /// The workers by connector and number.
    running: BTreeMap<(String, u32), Running>,
    /// The tasks of those workers, and of the ones that are ending.
    tasks: JoinSet<()>,
    /// When this node first saw the current version of each connector. No two connectors have the same version.
    first_seen: BTreeMap<u64, Instant>,
}

impl Supervisor {
    pub(crate) fn new(
        broker: Broker,
        cluster: ClusterData,
        secrets: Secrets,
        max_message_bytes: usize,
    ) -> Self {
        let (running, tasks, first_seen) = Default::default();
        Self { broker, cluster, secrets, max_message_bytes, running, tasks, first_seen }
    }

    /// Supervises until `stop` is cancelled and the workers have ended. It keeps the list of local workers up to date.
    pub(crate) async fn run(
        mut self,
        mut checks: watch::Receiver<Checks>,
        LocalWorkers(statuses): &LocalWorkers,
        stop: &CancellationToken,
    ) {
        let mut topology = self.cluster.control.watch_topology();
        loop {
            while self.tasks.try_join_next().is_some() {}
            let control = self.cluster.control.state();
            let checked = checks.borrow_and_update().clone();
            self.reconcile(&control, &checked);
            drop(control);
            statuses.send_replace(self.running.values().map(|running| Arc::clone(&running.status)).collect());
            tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = topology.changed() => {}
                Ok(()) = checks.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL), if !checked.is_empty() => {}
            }
        }
        self.running.clear();
        statuses.send_replace(Vec::new());
        drop(timeout(STOP_TIMEOUT, async { while self.tasks.join_next().await.is_some() {} }).await);
        self.tasks.shutdown().await;
    }

    fn reconcile(&mut self, control: &Control, checks: &Checks) {
        let cluster = self.cluster.clone();
        let is_candidate = cluster.control.is_upgraded()
            && cluster.control.is_up(cluster.own.id, cluster.own.incarnation())
            && !cluster.own.is_draining();
        let mut before = std::mem::take(&mut self.running);
        let seen = std::mem::take(&mut self.first_seen);
        for record in control.connectors().iter().filter(|_| is_candidate) {
            let first_seen = seen.get(&record.version).copied().unwrap_or_else(Instant::now);
            self.first_seen.insert(record.version, first_seen);
            let is_settled = placement::is_settled(control, record) || first_seen.elapsed() >= SETTLE_TIMEOUT;
            let checked = checks.get(&record.name).filter(|checked| checked.record.version == record.version);
            for (index, node) in (0..).zip(placement::place(control, record, |id| cluster.shard_of(id))) {
                let key = (record.name.clone(), index);
                let is_here = node == cluster.own.id;
                if is_settled && !is_here {
                    continue;
                }
                let running = match (before.remove(&key), checked) {
                    (Some(running), _) => running,
                    (None, Some(checked)) if is_settled && cluster.lease.is_valid() => {
                        self.start(record, index, checked)
                    }
                    (None, _) => continue,
                };
                if let Some(checked) =
                    checked.filter(|checked| !Arc::ptr_eq(checked, &running.assignment.borrow()))
                {
                    running.assignment.send_replace(Arc::clone(checked));
                }
                self.running.insert(key, running);
            }
        }
        for (connector, worker) in before.into_keys() {
            tracing::info!(connector, worker, "stopping a connector on this node");
        }
    }

    fn start(&mut self, record: &Connector, index: u32, checked: &Arc<Checked>) -> Running {
        tracing::info!(connector = record.name, worker = index, "starting a connector on this node");
        let status = Arc::new(Status::new(self.cluster.clone(), &record.name, index));
        let (assignment, assignments) = watch::channel(Arc::clone(checked));
        let worker = Worker {
            broker: self.broker.clone(),
            cluster: self.cluster.clone(),
            secrets: self.secrets.clone(),
            max_message_bytes: self.max_message_bytes,
            status: Arc::clone(&status),
        };
        self.tasks.spawn(worker.run(assignments));
        Running { assignment, status }
    }
}
