//! The kinds of faults, and their seeded random order.
//!
//! Faults are drawn like cards from a shuffled deck, so all kinds occur before any repeats. This module only generates
//! them. Start at `FaultGenerator`.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::network::Side;

/// The node whose disk is small enough to fill.
pub(crate) const SMALL_DISK_NODE: Side = 3;

/// The default of `cluster.failure_timeout`.
pub(crate) const FAILURE_TIMEOUT: Duration = Duration::from_secs(10);

/// The behavior of a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DiskState {
    Healthy,
    /// Every sync takes this many milliseconds longer.
    Slow(u32),
    /// Writes and syncs block until the state changes.
    Hung,
}

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
pub(crate) enum Kind {
    /// Kill the node with SIGKILL and restart it later.
    Kill,
    /// Pause the node with SIGSTOP and resume it with SIGCONT.
    Pause,
    /// Stop the node with SIGTERM and restart it.
    Restart,
    /// Partition the node from the other nodes; its clients can still reach it.
    Isolate,
    /// Drop the node's packets to the other nodes.
    Mute,
    /// Drop the other nodes' packets to the node.
    Deaf,
    /// Cut the link to one other node in both directions.
    CutLink,
    /// Drop the node's packets to one other node.
    CutOneWay,
    /// Answer the node's connections to one other node with a TCP reset, as a firewall that rejects does.
    RejectLink,
    /// Partition the node from both the other nodes and the clients.
    Vanish,
    /// Fill the node's disk.
    DiskFull,
    /// Kill the node with SIGKILL, flip a bit in its Raft log and restart it.
    Corrupt,
    /// Restore the node from a volume snapshot that was taken when the fault began.
    RollBack,
    /// Pause all nodes.
    PauseAll,
    /// Cut all links between the nodes; clients can still reach them.
    IsolateAll,
    /// Add 200 ms to every sync of the node.
    SlowDisk,
    /// Add 300 ms to every sync of all nodes.
    SlowDisks,
    /// Block the node's writes and syncs.
    HungDisk,
    /// Block the writes and syncs of all nodes.
    HungDisks,
    /// Pause and resume the node repeatedly.
    FlapPause,
    /// Cut and restore the link to one other node repeatedly.
    FlapLink,
    /// Cut and restore all links between the nodes repeatedly.
    FlapAll,
    /// Add a new node to the cluster. This kind and the following ones occur only in fixed plans.
    #[value(skip)]
    Join,
    /// Decommission a node permanently.
    #[value(skip)]
    Leave,
    /// Kill the node with SIGKILL, delete its data and restart it under the same name.
    #[value(skip)]
    Wipe,
    /// Partition a minority of the nodes from the rest.
    #[value(skip)]
    Halves,
}

impl Kind {
    /// The kinds of a default run. Each affects one node or link.
    pub(crate) const BASIC: [Self; 13] = [
        Self::Kill,
        Self::Pause,
        Self::Restart,
        Self::Isolate,
        Self::Mute,
        Self::Deaf,
        Self::CutLink,
        Self::CutOneWay,
        Self::RejectLink,
        Self::Vanish,
        Self::DiskFull,
        Self::Corrupt,
        Self::RollBack,
    ];

    /// The gray faults, during which every process keeps its state and its sockets.
    pub(crate) const GRAY: [Self; 16] = [
        Self::Pause,
        Self::Isolate,
        Self::Mute,
        Self::Deaf,
        Self::CutLink,
        Self::CutOneWay,
        Self::Vanish,
        Self::PauseAll,
        Self::IsolateAll,
        Self::SlowDisk,
        Self::SlowDisks,
        Self::HungDisk,
        Self::HungDisks,
        Self::FlapPause,
        Self::FlapLink,
        Self::FlapAll,
    ];

    /// Returns whether the fault affects all nodes, whichever one it names.
    pub(crate) fn affects_all(self) -> bool {
        matches!(self, Self::PauseAll | Self::IsolateAll | Self::SlowDisks | Self::HungDisks | Self::FlapAll)
    }

    /// Returns whether the fault is injected and healed repeatedly.
    pub(crate) fn flaps(self) -> bool {
        matches!(self, Self::FlapPause | Self::FlapLink | Self::FlapAll)
    }

    /// Returns whether the fault pauses processes.
    pub(crate) fn pauses(self) -> bool {
        matches!(self, Self::Pause | Self::PauseAll | Self::FlapPause)
    }

    /// Returns the state of the affected disks, if the fault slows them down or hangs them.
    pub(crate) fn disk_state(self) -> Option<DiskState> {
        match self {
            Self::SlowDisk => Some(DiskState::Slow(200)),
            Self::SlowDisks => Some(DiskState::Slow(300)),
            Self::HungDisk | Self::HungDisks => Some(DiskState::Hung),
            _ => None,
        }
    }

    /// Returns a human-readable name.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill -9, restart",
            Self::Pause => "pause (SIGSTOP)",
            Self::Restart => "restart (SIGTERM)",
            Self::Isolate => "partitioned from both peers",
            Self::Mute => "outbound peer traffic dropped",
            Self::Deaf => "inbound peer traffic dropped",
            Self::CutLink => "one link cut",
            Self::CutOneWay => "one link cut in one direction",
            Self::RejectLink => "one link rejected by a firewall",
            Self::Vanish => "isolated from peers and clients",
            Self::DiskFull => "disk full",
            Self::Corrupt => "kill -9, log corrupted, restart",
            Self::RollBack => "volume rolled back",
            Self::PauseAll => "all paused",
            Self::IsolateAll => "all links cut",
            Self::SlowDisk => "syncs take 200 ms",
            Self::SlowDisks => "all syncs take 300 ms",
            Self::HungDisk => "disk hangs",
            Self::HungDisks => "all disks hang",
            Self::FlapPause => "paused repeatedly",
            Self::FlapLink => "one link flaps",
            Self::FlapAll => "all links flap",
            Self::Join => "joins",
            Self::Leave => "leaves",
            Self::Wipe => "kill -9, disk wiped, restart",
            Self::Halves => "minority partitioned",
        }
    }
}

/// A fault to inject.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The kind of fault.
    pub(crate) kind: Kind,
    /// The affected node.
    pub(crate) node: Side,
    /// The other end of a cut link, or the second affected node.
    pub(crate) other: Option<Side>,
    /// The time until the fault is healed, or zero if there is nothing to heal.
    pub(crate) duration: Duration,
}

impl Fault {
    /// Returns whether the node is unaffected.
    pub(crate) fn spares(&self, node: Side) -> bool {
        !self.kind.affects_all() && self.nodes().all(|affected| affected != node)
    }

    /// Returns the nodes that the fault names.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = Side> + use<> {
        [Some(self.node), self.other].into_iter().flatten()
    }

    /// Returns whether what the node has already decided to send to its clients can be held up until the fault is healed.
    pub(crate) fn stalls_clients(&self) -> bool {
        self.kind == Kind::Vanish || self.kind.pauses()
    }

    /// Returns whether clients cannot reach the node.
    pub(crate) fn cuts_clients_of(&self, node: Side) -> bool {
        self.kind == Kind::Vanish && self.node == node
    }

    /// Renumbers the nodes so that node 1 becomes `first`, in a cluster of `nodes` nodes.
    pub(crate) fn counted_from(self, first: Side, nodes: Side) -> Self {
        let renumber = |node: Side| (node + first - 2) % nodes + 1;
        Self { node: renumber(self.node), other: self.other.map(renumber), ..self }
    }

    /// Returns whether the fault changes the shard placement.
    pub(crate) fn moves_shards(&self) -> bool {
        matches!(self.kind, Kind::Join | Kind::Leave | Kind::Wipe)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.kind.name())?;
        if !self.kind.affects_all() {
            write!(f, ": node {}", self.node)?;
        }
        if let Some(other) = self.other {
            write!(f, " and node {other}")?;
        }
        if !self.duration.is_zero() {
            write!(f, ", for {:.1} s", self.duration.as_secs_f64())?;
        }
        Ok(())
    }
}

/// An endless sequence of faults that is determined by a seed.
#[derive(Debug)]
pub(crate) struct FaultGenerator {
    random: StdRng,
    kinds: Vec<Kind>,
    remaining: Vec<Kind>,
    nodes: Side,
    max_duration: Duration,
}

impl FaultGenerator {
    /// Generates faults of the given kinds for nodes 1 to `nodes`, each lasting at most `max_duration`.
    pub(crate) fn new(seed: u64, kinds: Vec<Kind>, nodes: Side, max_duration: Duration) -> Self {
        Self { random: StdRng::seed_from_u64(seed), kinds, remaining: Vec::new(), nodes, max_duration }
    }

    fn generate(&mut self) -> Option<Fault> {
        if self.remaining.is_empty() {
            self.remaining.clone_from(&self.kinds);
            self.remaining.shuffle(&mut self.random);
        }
        let kind = self.remaining.pop()?;
        let any = self.random.random_range(1..=self.nodes);
        let node = if kind == Kind::DiskFull { SMALL_DISK_NODE } else { any };
        let step = self.random.random_range(1..self.nodes);
        let is_link = matches!(kind, Kind::CutLink | Kind::CutOneWay | Kind::RejectLink | Kind::FlapLink);
        let other = is_link.then_some((node - 1 + step) % self.nodes + 1);
        let duration = self.max_duration.mul_f64(self.random.random_range(0.25..=1.0));
        Some(Fault { kind, node, other, duration })
    }
}

impl Iterator for FaultGenerator {
    type Item = Fault;

    /// Returns `None` only if there are no kinds.
    fn next(&mut self) -> Option<Fault> {
        self.generate()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn faults(seed: u64, count: usize) -> Vec<Fault> {
        let generator = FaultGenerator::new(seed, Kind::value_variants().to_vec(), 3, Duration::from_secs(8));
        generator.take(count).collect()
    }

    #[test]
    fn same_seed_generates_the_same_faults() {
        assert_eq!(faults(7, 40), faults(7, 40));
        assert_ne!(faults(7, 40), faults(8, 40));
    }

    #[test]
    fn every_kind_occurs_once_per_round() {
        for round in faults(1, 4 * Kind::value_variants().len()).chunks(Kind::value_variants().len()) {
            let kinds: BTreeSet<Kind> = round.iter().map(|fault| fault.kind).collect();
            assert_eq!(kinds.len(), Kind::value_variants().len());
        }
    }

    #[test]
    fn every_selectable_kind_is_basic_or_gray() {
        let kinds: BTreeSet<Kind> = Kind::BASIC.into_iter().chain(Kind::GRAY).collect();
        assert_eq!(Vec::from_iter(kinds), Kind::value_variants());
    }

    #[test]
    fn renumbering_wraps_around() {
        let fault = Fault { kind: Kind::CutLink, node: 1, other: Some(2), duration: Duration::ZERO };
        assert_eq!(fault.counted_from(1, 3), fault);
        assert_eq!(fault.counted_from(3, 3), Fault { node: 3, other: Some(1), ..fault });
    }

    #[test]
    fn faults_spare_the_right_nodes_and_have_valid_parameters() {
        for fault in faults(3, 400) {
            let spared = (1..=3).filter(|node| fault.spares(*node)).count();
            assert!((spared == 0) == fault.kind.affects_all() && (1..=3).contains(&fault.node), "{fault}");
            assert_ne!(fault.other, Some(fault.node), "{fault}");
            assert!(
                fault.duration <= Duration::from_secs(8) && fault.duration >= Duration::from_secs(2),
                "{fault}"
            );
        }
    }
}
