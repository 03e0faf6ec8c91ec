//! Fatal failures of a node, and the client with which a node that cannot trust its storage requests a rebuild.

use std::sync::Arc;

use zwerm_control::{LevelError, RebuildError, RebuildRequest, request_rebuild};
use zwerm_peers::proto::NodeInfo;
use zwerm_peers::{Dial, Peers};
use zwerm_raft::{Fault, FaultKind, NodeId};

use crate::cluster::Cluster;
use crate::config::Config;

/// Why a node stops by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// Its storage has failed. The kind is never [`FaultKind::Unreadable`].
    Storage(Fault),
    /// The cluster has agreed to rebuild it. It must set its data aside, and start empty under this ID.
    Rebuild(NodeId),
    /// The cluster has a feature level that this binary does not support.
    Level(LevelError),
    /// A Raft group has stopped for a reason that only the server log shows.
    GroupStopped,
    /// The task with this name, which the node cannot work without, has panicked or returned. That is a bug.
    TaskEnded(&'static str),
}

impl Cluster {
    /// Resolves when this node cannot take part any more. What it has acknowledged is safe with the other nodes.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn failed(&self) -> Failure {
        tokio::select! {
            biased;
            fault = self.health.wait_for(Fault::is_fatal) => Failure::Storage(fault),
            successor = self.rebuild.admitted() => Failure::Rebuild(successor),
            () = self.broken.cancelled() => self.known_cause().unwrap_or(Failure::GroupStopped),
            // Several tasks return when their Raft group stops, so a known cause takes precedence.
            task = self.watchdog.ended() => self.known_cause().unwrap_or(Failure::TaskEnded(task)),
        }
    }

    fn known_cause(&self) -> Option<Failure> {
        if let Some(error) = self.feature_gate.error() {
            return Some(Failure::Level(error));
        }
        let fault = self.health.fault()?;
        // If the fault is not fatal by itself, a group stopped because it needed the unreadable data.
        let kind = if fault.is_fatal() { fault.kind } else { FaultKind::Untrusted };
        Some(Failure::Storage(Fault { kind, ..fault }))
    }
}

/// Asks the cluster of a damaged node, which is not running, for permission to rebuild it.
#[derive(Debug)]
pub struct RebuildClient {
    peers: Peers,
    request: RebuildRequest,
}

impl RebuildClient {
    /// Creates the client. `config` is the successor's, with its new ID. Pass the old node ID and the cluster ID if
    /// they are still known.
    #[must_use]
    pub fn new(
        config: &Config,
        predecessor: Option<NodeId>,
        cluster_id: Option<String>,
        dial: Arc<dyn Dial>,
    ) -> Self {
        let successor = NodeInfo {
            id: config.id,
            name: config.name.clone(),
            cluster_addr: config.cluster_addr.clone(),
            mqtt_addr: config.mqtt_addr.clone(),
            http_addr: config.http_addr.clone(),
            zone: config.zone.clone(),
            oldest_level: config.levels.oldest,
            newest_level: config.levels.newest,
            ..NodeInfo::default()
        };
        let peers = Peers::new(config.id, config.levels.newest, Arc::default(), dial);
        Self {
            peers,
            request: RebuildRequest { successor, predecessor, cluster_id, peers: config.peers.clone() },
        }
    }

    /// Asks once. Returns the ID of the cluster that has admitted the successor; only then may the old data be discarded.
    ///
    /// # Errors
    /// See [`RebuildError`].
    pub async fn send_request(&self) -> Result<String, RebuildError> {
        // Boxed, so that the callers' crates do not compile all of it again.
        Box::pin(request_rebuild(&self.peers, &self.request)).await
    }
}
