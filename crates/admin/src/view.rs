//! The read-only interface from the HTTP server to its node.
//!
//! The trait is implemented by the node and faked in tests.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zwerm_api_types::{NodeStatus, PastAlarm, Rates, Readiness, Sample, Totals};

use crate::Exposition;

/// Read-only access to a node's state. Every method must return immediately from local memory, without I/O or calls to
/// other nodes.
pub trait NodeView: Send + Sync + 'static {
    /// Returns this node's view of itself and its cluster.
    fn status(&self) -> NodeStatus;

    /// Returns whether the node is ready for clients and, if not, why.
    fn readiness(&self) -> Readiness;

    /// Returns what a cluster with older data waits for, until it has raised its feature level. By default there is nothing.
    fn pending_upgrade(&self) -> Option<String> {
        None
    }

    /// Returns the counters since startup, from which the rates are computed.
    fn totals(&self) -> Totals;

    /// Writes every metric of this node.
    fn metrics(&self, out: &mut Exposition);

    /// Returns the figures that the report of the cluster needs in addition to the status. By default there are none.
    fn figures(&self) -> Figures {
        Figures::default()
    }

    /// Returns the alarms that have recently ended, newest first. By default there are none.
    fn past_alarms(&self) -> Vec<PastAlarm> {
        Vec::new()
    }

    /// Returns the samples of the last `minutes`, oldest first. By default there are none.
    fn history(&self, _minutes: u32) -> Vec<Sample> {
        Vec::new()
    }
}

/// The recent activity and the memory of one node. Nodes send this to each other, so a new field needs a default.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Figures {
    /// The per-second rates of the last ten seconds.
    pub rates: Rates,
    /// Dropped messages per second in the last minute, by reason. Reasons without drops are omitted.
    pub drops_per_s: BTreeMap<String, f64>,
    /// The acknowledgments of the last minute in each bucket of the latency histogram.
    pub publish_ack_counts: Vec<u64>,
    /// The resident memory of the process.
    pub memory_bytes: Option<u64>,
    /// The memory limit, if there is one.
    pub memory_limit_bytes: Option<u64>,
}
