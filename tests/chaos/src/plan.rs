//! The scenarios of a run: random faults, or a fixed sequence of gray faults or cluster lifecycle events.
//!
//! This module only describes the steps. Start at `Plan::steps`.

use std::time::Duration;

use clap::ValueEnum;

use crate::fault::{Fault, Kind};
use crate::network::Side;

/// How long a node stays down after losing its disk.
const WIPE_DOWNTIME: Duration = Duration::from_secs(5);

/// The scenario of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Plan {
    /// Three nodes with random faults that the seed determines.
    Faults,
    /// Three nodes with short and long gray faults, to measure the interruptions for the manual.
    Gray,
    /// Scale from one node to three, to five, and back to three.
    Grow,
    /// Each of three nodes in turn loses its disk and restarts under the same name.
    Wipe,
    /// Five nodes that all host every shard; two are partitioned while the others keep serving.
    Halves,
    /// A rolling restart of three nodes.
    Roll,
    /// Scaling, a restart, a partition and a disk loss in sequence.
    Life,
}

/// The size and replication factor of the cluster in a run.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClusterShape {
    /// The number of nodes that bootstrap the cluster.
    pub(crate) initial_nodes: Side,
    /// The total number of nodes in the run.
    pub(crate) max_nodes: Side,
    /// The replication factor.
    pub(crate) replicas: u32,
}

impl Plan {
    /// Returns the number of nodes that bootstrap the cluster.
    pub(crate) fn initial_nodes(self) -> Side {
        match self {
            Self::Grow | Self::Life => 1,
            Self::Halves => 5,
            Self::Faults | Self::Gray | Self::Wipe | Self::Roll => 3,
        }
    }

    /// Returns the total number of nodes in the run.
    pub(crate) fn max_nodes(self) -> Side {
        match self {
            Self::Grow | Self::Halves | Self::Life => 5,
            Self::Faults | Self::Gray | Self::Wipe | Self::Roll => 3,
        }
    }

    /// Returns the shape of the cluster.
    pub(crate) fn shape(self) -> ClusterShape {
        let replicas = if self == Self::Halves { 5 } else { 3 };
        ClusterShape { initial_nodes: self.initial_nodes(), max_nodes: self.max_nodes(), replicas }
    }

    /// Returns the steps in order, or `None` if the faults are random. `cut` is the duration of a minority partition.
    pub(crate) fn steps(self, cut: Duration) -> Option<Vec<Fault>> {
        let step = |kind, node, other, duration| Fault { kind, node, other, duration };
        let join = |one, other| step(Kind::Join, one, Some(other), Duration::ZERO);
        let leave = |one, other| step(Kind::Leave, one, Some(other), Duration::ZERO);
        let wipe = |node| step(Kind::Wipe, node, None, WIPE_DOWNTIME);
        let roll = |node| step(Kind::Restart, node, None, Duration::ZERO);
        let halves = step(Kind::Halves, 4, Some(5), cut);
        Some(match self {
            Self::Faults => return None,
            Self::Gray => gray_steps(),
            Self::Grow => vec![join(2, 3), join(4, 5), leave(5, 4)],
            Self::Wipe => (1..=3).map(wipe).collect(),
            Self::Halves => vec![halves],
            Self::Roll => (1..=3).map(roll).collect(),
            Self::Life => vec![join(2, 3), roll(1), join(4, 5), halves, wipe(2), leave(5, 4)],
        })
    }
}

/// Returns the steps of `Plan::Gray`, whose nodes are counted from the leader of the control group.
fn gray_steps() -> Vec<Fault> {
    const LEADER: Side = 1;
    const FOLLOWER: Side = 2;
    const OTHER_FOLLOWER: Side = 3;
    /// This is long enough for a suspension, and shorter than the failure timeout.
    const SHORT: Duration = Duration::from_secs(6);
    /// This is long enough for a node to be declared down.
    const LONG: Duration = Duration::from_secs(16);
    let node = |kind, node, duration| Fault { kind, node, other: None, duration };
    let link = |kind, node, duration| Fault { kind, node, other: Some(OTHER_FOLLOWER), duration };
    // The short faults come first, because the oracle attributes a disconnection to any long fault shortly before it.
    vec![
        node(Kind::Pause, FOLLOWER, SHORT),
        node(Kind::Pause, LEADER, SHORT),
        node(Kind::PauseAll, LEADER, SHORT),
        node(Kind::SlowDisk, FOLLOWER, SHORT),
        node(Kind::SlowDisks, LEADER, SHORT),
        node(Kind::HungDisk, LEADER, SHORT),
        link(Kind::CutLink, FOLLOWER, SHORT),
        node(Kind::IsolateAll, LEADER, SHORT),
        node(Kind::HungDisks, LEADER, LONG),
        link(Kind::FlapLink, FOLLOWER, LONG),
        node(Kind::Pause, FOLLOWER, LONG),
        node(Kind::HungDisk, FOLLOWER, LONG),
        link(Kind::CutLink, FOLLOWER, LONG),
        link(Kind::CutLink, LEADER, LONG),
        link(Kind::CutOneWay, FOLLOWER, LONG),
        node(Kind::Vanish, FOLLOWER, LONG),
        node(Kind::Kill, FOLLOWER, SHORT),
        node(Kind::Kill, LEADER, SHORT),
    ]
}
