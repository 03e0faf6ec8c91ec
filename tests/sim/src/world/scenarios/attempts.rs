//! Scenarios about connection attempts that their client has abandoned, and about the quick clients that must not be
//! mistaken for them (P2 and P9).

use anyhow::ensure;
use zwerm_oracle::{EventKind, RetainedRead};
use zwerm_wire::{Protocol, QoS};

use super::script::{COMMIT_MS, ClientIndex, Followers};
use crate::client::{OneShotClient, OneShotPlan, Plan};
use crate::net::HostId;
use crate::world::World;

const TOPIC: &str = "t";
/// How long a client waits for a CONNACK before it tries another node.
const ATTEMPT_MS: u64 = 1_500;
/// Long enough for a node that has recovered to serve what was waiting for it.
const CATCH_UP_MS: u64 = 2_000;

impl World {
    pub(super) fn abandoned_clean_start(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let publisher = self.connect("publisher", leader, Plan::clean())?;
        let name = self.name_led_by(healthy, "device")?;

        // The node still has its lease, so it proposes the claim.
        self.stall_node(faulty);
        let device = self.add_client(&name, faulty, Plan { clean: true, ..Plan::persistent() });
        self.run_for(ATTEMPT_MS)?;
        self.client(device).resume_sessions();
        self.client(device).add_subscription(TOPIC, QoS::AtLeastOnce, RetainedRead::Never);
        self.retry_at(device, healthy)?;
        self.client(device).disconnect();
        self.run_for(COMMIT_MS)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.rejoin(faulty)?;
        self.run_for(CATCH_UP_MS)?;
        self.client(device).reconnect();
        self.wait_settled(device)
    }

    pub(super) fn connect_at_paused_node(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.connect("subscriber", leader, Plan::clean().subscribed(TOPIC, QoS::ExactlyOnce))?;
        let name = self.name_led_by(healthy, "device")?;

        // The first socket stays open, so only its age shows that the attempt was abandoned.
        self.stop(faulty)?;
        let device = self.abandon_exchange(&name, [faulty, healthy], 100)?;
        self.resume(faulty)?;
        self.reuse_packet_id(device)
    }

    pub(super) fn retries_in_one_pause(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let nodes = [leader, healthy, faulty];
        nodes.iter().try_for_each(|node| self.stop(*node))?;
        let mut devices = Vec::new();
        for (first, second) in nodes.into_iter().flat_map(|first| nodes.map(|second| (first, second))) {
            for leak_percent in [0, 100] {
                let name = format!("device{}", devices.len());
                let device = self.add_client(&name, first, Plan::persistent().impatient(leak_percent));
                self.client(device).queue_publish(TOPIC, QoS::AtLeastOnce, false);
                devices.push((device, second));
            }
        }
        self.run_for(ATTEMPT_MS)?;
        devices.iter().for_each(|&(device, second)| self.switch_node(device, second));
        self.run_for(ATTEMPT_MS)?;
        nodes.iter().try_for_each(|node| self.resume(*node))?;
        self.run_for(CATCH_UP_MS)?;
        devices.iter().try_for_each(|&(device, _)| self.publish(device, TOPIC, QoS::AtLeastOnce, 1))
    }

    pub(super) fn delayed_connect(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.connect("subscriber", leader, Plan::clean().subscribed(TOPIC, QoS::ExactlyOnce))?;

        // The node cannot know how old the CONNECT is, but the client's FIN arrives with it.
        let host = self.next_host();
        self.stall(host, faulty);
        let device = self.abandon_exchange("device", [faulty, healthy], 0)?;
        self.recorder.push(self.now_ms, &"device".into(), 1, EventKind::Stalled);
        self.heal(host, faulty);
        self.reuse_packet_id(device)
    }

    /// Adds a client that sends CONNECT and a QoS 2 message to one node, gives up, and completes the exchange on another.
    fn abandon_exchange(
        &mut self,
        name: &str,
        [first, second]: [HostId; 2],
        leak_percent: u64,
    ) -> anyhow::Result<ClientIndex> {
        let device = self.add_client(name, first, Plan::persistent().impatient(leak_percent));
        self.client(device).queue_publish(TOPIC, QoS::ExactlyOnce, false);
        self.run_for(ATTEMPT_MS)?;
        self.retry_at(device, second)?;
        Ok(device)
    }

    /// Lets the abandoned attempt take its course, and publishes another message with the same packet ID.
    fn reuse_packet_id(&mut self, device: ClientIndex) -> anyhow::Result<()> {
        self.wait_until("all nodes are ready", Self::is_ready)?;
        self.run_for(CATCH_UP_MS)?;
        self.publish(device, TOPIC, QoS::ExactlyOnce, 1)
    }

    pub(super) fn fire_and_forget(&mut self) -> anyhow::Result<()> {
        self.connect("subscriber", 1, Plan::persistent().subscribed(TOPIC, QoS::AtLeastOnce))?;
        let plan = OneShotPlan {
            protocol: Protocol::V311,
            topics: vec![TOPIC],
            retain_percent: 50,
            has_unique_id: false,
        };
        self.one_shots.push(OneShotClient::new("sensor", 1_000, plan, self.rng.fork()));

        // A persistent session, whose client closes its socket in the millisecond in which it has opened it.
        let device = self.add_client("device", 2, Plan::persistent().impatient(0));
        self.client(device).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(1)?;
        self.client(device).leave();
        self.run_for(CATCH_UP_MS)?;
        self.recorder.push(self.now_ms, &"device".into(), 1, EventKind::Taken);
        self.wait_until("several connections must have taken effect", |world| {
            world.count(|event| event.kind == EventKind::Taken) > 5
        })
    }

    pub(super) fn quick_reconnects(&mut self) -> anyhow::Result<()> {
        self.connect("dashboard", 1, Plan::clean().subscribed("status", QoS::AtLeastOnce))?;
        let device = self.connect("device", 1, Plan::persistent().impatient(0).with_status("status"))?;
        for (round, stay_ms) in (1..).zip([1, 2, 5, 10, 20, 50, 100, 200, 600].repeat(2)) {
            self.switch_node(device, 1 + round % self.topology.nodes);
            self.run_for(1 + stay_ms)?;
        }
        self.wait_settled(device)?;
        let refused = self.count(|event| matches!(event.kind, EventKind::Refused { .. }));
        ensure!(refused == 0, "{refused} reconnects were refused on a healthy cluster");
        Ok(())
    }
}
