//! The faults that only a cluster with an extended topology suffers: many slow links, and the loss of a zone.
//!
//! Start at [`Nemesis::extend`].

use super::{FaultType, Nemesis, Repair, Targets};
use crate::net::HostId;
use crate::topology::{Topology, ZONES};

/// The percentage of the links between nodes that are slow at once.
const SLOW_LINKS_PERCENT: u64 = 25;
/// The longest delay of such a link, which is far below the timeouts of leases and elections.
const SLOW_LINK_MS: std::ops::Range<u64> = 20..200;

impl Nemesis {
    /// Adds the faults of an extended topology to the theme.
    pub(crate) fn extend(&mut self, topology: &Topology) {
        self.theme.extend([FaultType::SlowLinks; 2]);
        self.theme.extend(topology.has_zones.then_some(FaultType::LoseZone));
    }

    /// Slows down a random part of the links. A node then learns of one group's entries long before another's, which a
    /// skipped barrier or a stale read needs in order to show.
    pub(super) fn slow_links(&mut self, hosts: &[HostId], until_ms: u64, targets: &Targets<'_>) {
        for (one, other) in hosts.iter().flat_map(|one| hosts.iter().map(move |other| (*one, *other))) {
            if one != other && self.rng.percent(SLOW_LINKS_PERCENT) {
                let max_ms = self.rng.within(SLOW_LINK_MS);
                targets.net.delay(one, other, Some((max_ms / 2, max_ms)));
                self.repairs.push((until_ms, Repair::Hasten(one, other)));
            }
        }
    }

    /// Crashes the nodes of one zone, or partitions them from the others, unless a node is impaired already.
    pub(super) fn lose_zone(&mut self, now_ms: u64, until_ms: u64, targets: &mut Targets<'_>) {
        if !self.impaired.is_empty() {
            return;
        }
        let zone = self.rng.within(0..ZONES);
        let hosts = |is_lost: bool| -> Vec<HostId> {
            let nodes = targets.nodes.iter().filter(|node| (node.zone() == Some(zone)) == is_lost);
            nodes.map(|node| node.host).collect()
        };
        let lost = hosts(true);
        let others = hosts(false);
        let kind = if self.rng.percent(50) { FaultType::Crash } else { FaultType::Isolate };
        for host in lost {
            self.impaired.insert(host);
            if kind == FaultType::Crash {
                self.impair(kind, host, until_ms, targets);
                continue;
            }
            for other in &others {
                targets.net.stall(host, *other);
                targets.net.stall(*other, host);
            }
            self.repairs.push((until_ms, Repair::Join(host)));
        }
        self.broken_until_ms = now_ms;
        targets.recorder.fault(now_ms, format!("{kind:?} zone {zone} until {until_ms} ms"));
    }
}
