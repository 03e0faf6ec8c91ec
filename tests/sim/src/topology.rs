//! The shape of a simulated cluster: its nodes, shards and zones.
//!
//! Most seeds use a small cluster, which runs fastest. An extended topology has up to nine nodes, so that a node holds
//! few of the shards. Start at [`Topology::extended`].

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
}

/// Returns whether a seed has an extended topology by default. It is every sixteenth, because such a run takes about
/// three times as long as others.
pub(crate) fn is_extended(seed: u64) -> bool {
    seed % 16 == 15
}

impl Topology {
    /// Returns a cluster with few shards and without zones.
    pub(crate) fn plain(nodes: u64) -> Self {
        Self { nodes, shards: SHARDS, has_zones: false, has_collisions: false }
    }

    /// Returns a random cluster, with the given number of nodes if there is one. It depends on the seed alone.
    pub(crate) fn extended(seed: u64, nodes: Option<u64>) -> Self {
        let mut rng = Rng::new(seed.rotate_left(8)).fork();
        let size = rng.pick(&SIZES);
        Self {
            nodes: nodes.or(size).unwrap_or(ZONES),
            shards: rng.pick(&[SHARDS, 4, 6]).unwrap_or(SHARDS),
            has_zones: rng.percent(ZONES_PERCENT),
            has_collisions: rng.percent(COLLISIONS_PERCENT),
        }
    }

    /// Returns the zone of a node, if the cluster has zones.
    pub(crate) fn zone_of(&self, host: HostId) -> Option<u64> {
        self.has_zones.then_some(host % ZONES)
    }
}

impl std::fmt::Display for Topology {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} nodes, {} shards", self.nodes, self.shards)?;
        let labels = [(self.has_zones, "zones"), (self.has_collisions, "collisions")];
        for (applies, label) in labels {
            if applies {
                write!(f, ", {label}")?;
            }
        }
        Ok(())
    }
}
