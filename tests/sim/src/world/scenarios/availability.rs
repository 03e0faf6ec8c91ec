//! Scenarios about gray faults that must not become an outage (P15).
//!
//! The oracle checks the requests of probes and the connections of witnesses. P15 binds only the nodes that are ready,
//! so a scenario whose bug makes all nodes unready checks their readiness itself.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use zwerm_oracle::{EventKind, Impairment, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers};
use crate::client::{Patience, Plan};
use crate::net::HostId;
use crate::world::World;

/// Longer than the time after which a client's keep alive expires, and shorter than the failure timeout.
const LONG_PAUSE_MS: u64 = 8_000;
/// How long after a pause a client's lost packets arrive.
const RETRANSMISSION_MS: u64 = 1_000;
/// Slightly longer than a lease.
const SHORT_PAUSE_MS: u64 = 2_200;
/// Longer than a node may be suspended, and than it keeps its clients without a lease.
const OUTAGE_MS: u64 = 15_000;
/// How long a sync of a slow disk takes. That is longer than some election timeouts.
const SLOW_SYNC_MS: u64 = 600;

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
        self.begin_interruption(true);
        self.cut(node, faulty);
        let probe = Plan { patience: Some(Patience::Probe), ..Plan::persistent() };
        let probe = self.connect(&name, node, probe.subscribed("t", QoS::AtLeastOnce))?;
        self.publish(probe, "t", QoS::AtLeastOnce, 1)?;
        self.heal(node, faulty);
        self.end_interruption()
    }

    pub(super) fn paused_follower(&mut self) -> anyhow::Result<()> {
        let Followers { faulty, .. } = self.followers()?;
        let witness = self.connect("witness", faulty, Plan::witness())?;
        let host = self.client(witness).host();
        self.begin_interruption(true);
        // A paused virtual machine drops packets, so the pings arrive only with a retransmission after the pause.
        self.stall(host, faulty);
        self.pause(faulty, LONG_PAUSE_MS)?;
        self.run_for(RETRANSMISSION_MS)?;
        self.heal(host, faulty);
        self.end_interruption()
    }

    pub(super) fn paused_single_node(&mut self) -> anyhow::Result<()> {
        const NODE: HostId = 1;
        self.connect("witness", NODE, Plan::witness())?;
        self.begin_interruption(false);
        // The order in which the node's overdue timers fire depends on the moment of the pause.
        for gap_ms in [50, 150, 250, 350] {
            self.pause(NODE, SHORT_PAUSE_MS)?;
            self.run_for(gap_ms)?;
            self.pause(NODE, OUTAGE_MS)?;
            self.run_for(gap_ms)?;
        }
        self.end_interruption()
    }

    pub(super) fn slow_election(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let publisher = self.connect("publisher", healthy, Plan::witness())?;
        self.slow_down_disks(SLOW_SYNC_MS);
        // Every node measures a slow sync.
        self.client(publisher).queue_publish("r", QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;

        self.crash(leader)?;
        let has_recovered = |world: &Self| {
            world.control_leader().is_ok()
                && (0..world.topology.shards).all(|shard| world.shard_leader(shard).is_some())
                && world.is_node_ready(healthy)
                && world.is_node_ready(faulty)
        };
        self.wait_until("the other nodes have elected leaders", has_recovered).context("P15 Unready")?;
        self.slow_down_disks(0);
        self.restart(leader)
    }

    pub(super) fn all_disks_hang(&mut self) -> anyhow::Result<()> {
        let Followers { healthy, faulty, .. } = self.followers()?;
        self.connect("subscriber", faulty, Plan::witness().subscribed("t", QoS::AtLeastOnce))?;
        let publisher = self.connect("publisher", healthy, Plan::witness())?;
        let writer = self.connect("writer", healthy, Plan::witness())?;
        self.run_for(COMMIT_MS)?;

        let until_ms = self.now_ms + OUTAGE_MS;
        self.hang_disks(until_ms);
        // The route is an entry of the control group, which no node can store.
        self.client(writer).add_subscription("u", QoS::AtLeastOnce, RetainedRead::Never);
        while self.now_ms + 2_000 < until_ms {
            self.run_for(1_000)?;
            ensure!(self.is_ready(), "P15 Unready: {:?}", self.unready_nodes());
            self.publish(publisher, "t", QoS::AtLeastOnce, 1)?;
            ensure!(self.now_ms < until_ms, "P15 Slow: a message for a clean session waited for the disks");
        }
        self.wait_settled(writer)
    }

    /// Tells the oracle that an interruption begins, and records the readiness of the nodes from now on.
    fn begin_interruption(&mut self, has_majority: bool) {
        self.readiness = Some(BTreeMap::new());
        self.record_readiness();
        let impairment = Impairment { has_majority, is_interruption: true };
        self.recorder.push(self.now_ms, &"nemesis".into(), 0, EventKind::Impaired(impairment));
    }

    fn end_interruption(&mut self) -> anyhow::Result<()> {
        self.recorder.push(self.now_ms, &"nemesis".into(), 0, EventKind::Repaired);
        self.wait_until("all nodes are ready", Self::is_ready)
    }
}
