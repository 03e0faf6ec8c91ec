//! The shape of a simulated cluster: its nodes, shards and zones, and the nodes that start with an older version.
//!
//! Most seeds use a small cluster, which runs fastest. An extended topology has up to nine nodes, so that a node holds
//! few of the shards. Start at [`Topology::extended`].

use zwerm_cluster::level::{COMPACT_ROUTES, Level, NEWEST};

use crate::net::HostId;
use crate::rng::Rng;

/// The number of shards of a small cluster. Each one slows down the simulation.
const SHARDS: u32 = 3;
/// The sizes of extended clusters. Larger ones are listed more often.
const SIZES: [u64; 7] = [4, 6, 6, 7, 9, 9, 9];
/// The number of zones of a cluster that has any.
pub(crate) const ZONES: u64 = 3;
/// The percentage of extended clusters that have zones.
const ZONES_PERCENT: u64 = 50;
/// The percentage of extended clusters that start at an older feature level.
const UPGRADE_PERCENT: u64 = 35;
/// The last feature level whose routes keep their text, so that an upgrade from it converts them.
pub(crate) const TEXT_ROUTES: Level = COMPACT_ROUTES - 1;
/// The percentage of extended clusters whose route hashes are so short that they collide.
const COLLISIONS_PERCENT: u64 = 30;
/// The bits that such a hash keeps.
pub(crate) const SHORT_HASH_MASK: u64 = 1;

/// The shape of a cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Topology {
    pub(crate) nodes: u64,
    pub(crate) shards: u32,
    pub(crate) has_zones: bool,
    /// Whether the hashes of routes are cut to [`SHORT_HASH_MASK`].
    pub(crate) has_collisions: bool,
    /// The nodes up to this host ID start at `old_level`, and are upgraded during the run.
    pub(crate) last_old_node: HostId,
    /// The newest feature level that an old node supports.
    pub(crate) old_level: Level,
}

/// Returns whether a seed has an extended topology by default. It is every sixteenth, because such a run takes about
/// three times as long as others.
pub(crate) fn is_extended(seed: u64) -> bool {
    seed % 16 == 15
}

impl Topology {
    /// Returns a cluster with few shards and without zones, whose nodes all have the current version.
    pub(crate) fn plain(nodes: u64) -> Self {
        Self {
            nodes,
            shards: SHARDS,
            has_zones: false,
            has_collisions: false,
            last_old_node: 0,
            old_level: NEWEST - 1,
        }
    }

    /// Returns a random cluster, with the given number of nodes if there is one. It depends on the seed alone.
    pub(crate) fn extended(seed: u64, nodes: Option<u64>) -> Self {
        let mut rng = Rng::new(seed.rotate_left(8)).fork();
        let size = rng.pick(&SIZES);
        Self {
            nodes: nodes.or(size).unwrap_or(ZONES),
            shards: rng.pick(&[SHARDS, 4, 6]).unwrap_or(SHARDS),
            has_zones: rng.percent(ZONES_PERCENT),
            // Upgrading only a few nodes leaves the others with clients whose routes must be converted.
            last_old_node: if rng.percent(UPGRADE_PERCENT) { rng.within(1..3) } else { 0 },
            has_collisions: rng.percent(COLLISIONS_PERCENT),
            old_level: rng.pick(&[TEXT_ROUTES, NEWEST - 1]).unwrap_or(TEXT_ROUTES),
        }
    }

    /// Returns whether the cluster starts at an older feature level.
    pub(crate) fn is_upgraded(&self) -> bool {
        self.last_old_node > 0
    }

    /// Returns the zone of a node, if the cluster has zones.
    pub(crate) fn zone_of(&self, host: HostId) -> Option<u64> {
        self.has_zones.then_some(host % ZONES)
    }
}

impl std::fmt::Display for Topology {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} nodes, {} shards", self.nodes, self.shards)?;
        let labels =
            [(self.has_zones, "zones"), (self.is_upgraded(), "upgrade"), (self.has_collisions, "collisions")];
        for (applies, label) in labels {
            if applies {
                write!(f, ", {label}")?;
            }
        }
        Ok(())
    }
}
