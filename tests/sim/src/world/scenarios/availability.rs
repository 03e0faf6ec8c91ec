//! Scenarios about gray faults that must not become an outage (P15).
//!
//! The oracle checks the requests of probes, the connections of witnesses and the readiness of the nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use zwerm_oracle::{EventKind, Impairment, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers};
use crate::client::{Patience, Plan};
use crate::net::HostId;
use crate::world::World;

const SINGLE_NODE: HostId = 1;
/// Longer than the time after which a client's keep alive expires, and shorter than the failure timeout.
const LONG_PAUSE_MS: u64 = 8_000;
/// Longer than a request may take, and so short that no node is suspended for the failure timeout.
const BROKEN_LINKS_MS: u64 = 7_000;
/// How long after a pause a client's lost packets arrive.
const RETRANSMISSION_MS: u64 = 1_000;
/// Slightly longer than a lease.
const SHORT_PAUSE_MS: u64 = 2_200;
/// Longer than a node may be suspended, and than it keeps its clients without a lease.
const OUTAGE_MS: u64 = 15_000;
/// How long a sync of a slow disk takes. That is longer than some election timeouts.
const SLOW_SYNC_MS: u64 = 600;
/// How long a sync takes on a disk that is slow, but fast enough to complete a leadership transfer.
const SLUGGISH_SYNC_MS: u64 = 400;
/// How long a sync takes on a disk that is just fast enough not to be suspended.
const SLOWEST_SYNC_MS: u64 = 1_700;

/// An interruption of one node or link.
pub(super) const MINORITY: Impairment = Impairment {
    has_majority: true,
    is_interruption: true,
    max_unready: Some(Duration::from_secs(5)),
    max_wait: None,
};
/// An interruption of all nodes.
const ALL_NODES: Impairment =
    Impairment { has_majority: false, is_interruption: true, max_unready: None, max_wait: None };

impl World {
    pub(super) fn link_between_followers(&mut self) -> anyhow::Result<()> {
        let Followers { healthy, faulty, .. } = self.followers()?;
        self.connect_across_cut(healthy, faulty)
    }

    pub(super) fn link_to_control_leader(&mut self) -> anyhow::Result<()> {
        let Followers { leader, faulty, .. } = self.followers()?;
        self.connect_across_cut(leader, faulty)
    }

    /// Cuts the link between two nodes, and connects a client to `node` whose shard is led by `faulty`.
    fn connect_across_cut(&mut self, node: HostId, faulty: HostId) -> anyhow::Result<()> {
        let name = self.name_led_by(faulty, "probe")?;
        self.connect("witness", faulty, Plan::witness())?;
        self.begin_fault(MINORITY);
        self.cut(node, faulty);
        let probe = Plan { patience: Some(Patience::Probe), ..Plan::persistent() };
        let probe = self.connect(&name, node, probe.subscribed("t", QoS::AtLeastOnce))?;
        self.publish(probe, "t", QoS::AtLeastOnce, 1)?;
        self.heal(node, faulty);
        self.end_fault()
    }

    pub(super) fn paused_follower(&mut self) -> anyhow::Result<()> {
        let Followers { faulty, .. } = self.followers()?;
        let witness = self.connect("witness", faulty, Plan::witness())?;
        let host = self.client(witness).host();
        self.begin_fault(MINORITY);
        // A paused virtual machine drops packets, so the pings arrive only with a retransmission after the pause.
        self.stall(host, faulty);
        self.pause(faulty, LONG_PAUSE_MS)?;
        self.run_for(RETRANSMISSION_MS)?;
        self.heal(host, faulty);
        self.end_fault()
    }

    pub(super) fn paused_single_node(&mut self) -> anyhow::Result<()> {
        self.connect("witness", SINGLE_NODE, Plan::witness())?;
        self.begin_fault(ALL_NODES);
        // The order in which the node's overdue timers fire depends on the moment of the pause.
        for gap_ms in [50, 150, 250, 350] {
            self.pause(SINGLE_NODE, SHORT_PAUSE_MS)?;
            self.run_for(gap_ms)?;
            self.pause(SINGLE_NODE, OUTAGE_MS)?;
            self.run_for(gap_ms)?;
        }
        self.end_fault()
    }

    pub(super) fn slow_election(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let publisher = self.connect("publisher", healthy, Plan::witness())?;
        self.slow_down_disks(SLOW_SYNC_MS);
        // Every node measures a slow sync.
        self.client(publisher).queue_publish("r", QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;

        let max_unready = Some(Duration::from_millis(OUTAGE_MS));
        self.begin_fault(Impairment { is_interruption: false, max_unready, ..ALL_NODES });
        self.crash(leader)?;
        self.run_for(OUTAGE_MS + 5_000)?;
        self.slow_down_disks(0);
        let has_recovered = self.control_leader().is_ok()
            && (0..self.topology.shards).all(|shard| self.shard_leader(shard).is_some())
            && self.is_node_ready(healthy)
            && self.is_node_ready(faulty);
        ensure!(has_recovered, "the other nodes have not elected leaders");
        self.restart(leader)?;
        self.end_fault()
    }

    pub(super) fn deaf_leader(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.begin_fault(MINORITY);
        let name = self.name_led_by(faulty, "probe")?;
        self.stall(healthy, faulty);
        self.stall(leader, faulty);
        self.connect(&name, healthy, Plan::probe())?;
        self.rejoin(faulty)?;
        self.end_fault()
    }

    pub(super) fn firewalled_leader(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.connect("witness", leader, Plan::witness())?;
        let name = self.name_led_by(leader, "probe")?;
        self.begin_fault(MINORITY);
        self.stall_opened_by(healthy, leader);
        self.stall_opened_by(faulty, leader);
        self.connect(&name, healthy, Plan::probe().subscribed("t", QoS::AtLeastOnce))?;
        self.rejoin(leader)?;
        self.end_fault()
    }

    pub(super) fn firewalled_follower(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let name = self.name_led_by(faulty, "probe")?;
        // In a larger cluster, a node without a replica needs the rest of the 5 s to find the new leader.
        self.begin_fault(Impairment { max_wait: Some(Duration::from_millis(4_200)), ..MINORITY });
        self.stall_opened_by(leader, faulty);
        self.stall_opened_by(healthy, faulty);
        self.connect(&name, healthy, Plan::probe())?;
        self.rejoin(faulty)?;
        self.end_fault()
    }

    pub(super) fn refusing_leader(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.connect("witness", leader, Plan::witness())?;
        self.begin_fault(MINORITY);
        self.net.set_refusing(leader, true);
        for peer in [healthy, faulty] {
            self.net.reset(peer, leader);
        }
        self.run_for(LONG_PAUSE_MS)?;
        self.net.set_refusing(leader, false);
        self.end_fault()
    }

    pub(super) fn follower_loses_shard(&mut self) -> anyhow::Result<()> {
        let leader = self.roles()?.control_leader;
        // Of two nodes with one broken link each, that with the higher ID is suspended.
        let (shard, [node, first, second]) = self.shard_with(|voters| !voters.contains(&leader))?;
        self.connect("witness", node, Plan::witness())?;
        self.begin_fault(MINORITY);
        self.cut(node, first);
        self.wait_suspended(leader, first)?;
        self.cut(node, second);
        self.probe_shard(shard, node)
    }

    pub(super) fn leader_loses_shard(
        &mut self,
        break_link: fn(&mut Self, HostId, HostId),
    ) -> anyhow::Result<()> {
        let leader = self.roles()?.control_leader;
        let (shard, voters) = self.shard_with(|voters| voters.contains(&leader))?;
        self.connect("witness", leader, Plan::witness())?;
        self.begin_fault(MINORITY);
        voters.into_iter().filter(|peer| *peer != leader).for_each(|peer| break_link(self, leader, peer));
        self.probe_shard(shard, leader)
    }

    /// Returns a shard whose voters meet a condition, and those voters in ascending order.
    fn shard_with(&self, condition: impl Fn(&[HostId]) -> bool) -> anyhow::Result<(u32, [HostId; 3])> {
        let control = self.nodes[0].parts().context("the node is not running")?.cluster.control.state();
        let found = control.placement().iter().find(|placement| condition(&placement.voters));
        let placement = found.context("no shard has such voters")?;
        let mut voters: [HostId; 3] = placement.voters.as_slice().try_into()?;
        voters.sort_unstable();
        Ok((placement.shard, voters))
    }

    /// Lets every node use a shard until only `faulty` should be suspended, and then repairs the links of that node.
    fn probe_shard(&mut self, shard: u32, faulty: HostId) -> anyhow::Result<()> {
        for node in 1..=self.topology.nodes {
            let name = self.name_in(shard, &format!("probe{node}-"))?;
            self.add_client(&name, node, Plan::probe());
        }
        self.run_for(BROKEN_LINKS_MS)?;
        let is_exchanged = (1..=self.topology.nodes).all(|node| self.is_node_ready(node) == (node != faulty));
        self.rejoin(faulty)?;
        self.end_fault()?;
        ensure!(is_exchanged, "node {faulty} was not the only one that stopped serving");
        Ok(())
    }

    pub(super) fn slow_quorum(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.crash(healthy)?;
        self.wait_declared_down(healthy)?;
        let first = self.connect("first", leader, Plan::probe())?;
        let second = self.connect("second", faulty, Plan::probe())?;
        let max_wait = Some(Duration::from_millis(OUTAGE_MS));
        self.begin_fault(Impairment { is_interruption: false, max_wait, ..ALL_NODES });
        self.node(faulty)?.disk.slow_down(SLOWEST_SYNC_MS);
        // Writes to all shards keep the disk busy.
        for shard in 0..self.topology.shards {
            let topic = self.name_in(shard, "r")?;
            for client in [first, second] {
                self.client(client).queue_publish(&topic, QoS::AtLeastOnce, true);
                self.run_for(COMMIT_MS)?;
            }
        }
        self.run_for(OUTAGE_MS)?;
        self.slow_down_disks(0);
        self.restart(healthy)?;
        self.end_fault()
    }

    pub(super) fn slow_preferred_leader(&mut self) -> anyhow::Result<()> {
        let Followers { faulty, .. } = self.followers()?;
        self.set_draining(faulty, true)?;
        self.wait_until("other nodes lead all shards", |world| world.leads_no_shard(faulty))?;
        self.set_draining(faulty, false)?;
        self.run_for(COMMIT_MS)?;

        self.begin_fault(Impairment { max_unready: Some(Duration::ZERO), ..MINORITY });
        self.node(faulty)?.disk.slow_down(SLUGGISH_SYNC_MS);
        self.run_for(OUTAGE_MS)?;
        self.slow_down_disks(0);
        self.end_fault()
    }

    pub(super) fn hung_single_disk(&mut self) -> anyhow::Result<()> {
        let witness = self.connect("witness", SINGLE_NODE, Plan::witness())?;
        let host = self.client(witness).host();
        self.begin_fault(ALL_NODES);
        self.hang_disks(self.now_ms + 4 * OUTAGE_MS);
        self.client(witness).queue_publish("r", QoS::AtLeastOnce, true);
        self.run_for(COMMIT_MS)?;
        // A client that blocks until its message is acknowledged sends no pings.
        self.stall(host, SINGLE_NODE);
        self.run_for(4 * OUTAGE_MS)?;
        self.heal(host, SINGLE_NODE);
        self.wait_settled(witness)?;
        self.end_fault()
    }

    pub(super) fn all_disks_hang(&mut self) -> anyhow::Result<()> {
        let Followers { healthy, faulty, .. } = self.followers()?;
        self.connect("subscriber", faulty, Plan::witness().subscribed("t", QoS::AtLeastOnce))?;
        let publisher = self.connect("publisher", healthy, Plan::witness())?;
        let writer = self.connect("writer", healthy, Plan::witness())?;
        self.run_for(COMMIT_MS)?;

        let until_ms = self.now_ms + OUTAGE_MS;
        self.begin_fault(Impairment { max_unready: Some(Duration::ZERO), ..ALL_NODES });
        self.hang_disks(until_ms);
        // The route is an entry of the control group, which no node can store.
        self.client(writer).add_subscription("u", QoS::AtLeastOnce, RetainedRead::Never);
        let mut were_all_ready = true;
        while self.now_ms + 2_000 < until_ms {
            self.run_for(1_000)?;
            were_all_ready &= self.is_ready();
            self.publish(publisher, "t", QoS::AtLeastOnce, 1)?;
            ensure!(self.now_ms < until_ms, "a message for a clean session waited for the disks");
        }
        ensure!(were_all_ready, "a node was not ready while the disks hung");
        self.wait_settled(writer)?;
        self.end_fault()
    }

    pub(super) fn repeated_connect(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        // Which attempt of a client learns of the suspension first depends on its random reconnect delay.
        let mut clients = Vec::new();
        for number in 0..16 {
            let name = self.name_led_by(healthy, &format!("client{number}-"))?;
            clients.push(self.connect(&name, faulty, Plan::clean())?);
        }
        self.begin_fault(MINORITY);
        for peer in [leader, healthy] {
            self.stall(peer, faulty);
            self.stall(faulty, peer);
        }
        clients.iter().for_each(|client| self.move_client(*client, healthy));
        self.run_for(COMMIT_MS)?;
        clients.iter().for_each(|client| self.client(*client).retry_as_witness());
        self.run_for(LONG_PAUSE_MS)?;
        self.heal(leader, faulty);
        self.heal(healthy, faulty);
        self.end_fault()
    }

    /// Tells the oracle that a fault begins, and records the readiness of the nodes from now on.
    pub(super) fn begin_fault(&mut self, impairment: Impairment) {
        self.readiness = Some(BTreeMap::new());
        self.record_readiness();
        self.recorder.push(self.now_ms, &"nemesis".into(), 0, EventKind::Impaired(impairment));
    }

    pub(super) fn end_fault(&mut self) -> anyhow::Result<()> {
        self.recorder.push(self.now_ms, &"nemesis".into(), 0, EventKind::Repaired);
        self.wait_until("all nodes are ready", Self::is_ready)
    }
}
