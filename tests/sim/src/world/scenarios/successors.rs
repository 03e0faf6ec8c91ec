//! Scenarios in which a will or a message is held up while its client goes on to publish a newer one (P5 and P9).

use anyhow::ensure;
use zwerm_oracle::{EventKind, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers, SLOW_LINK_MS};
use crate::client::Plan;
use crate::net::HostId;
use crate::world::World;

const TOPIC: &str = "t";
/// Longer than a takeover waits for a will or for the previous connection, and too short for a suspension.
const STALL_MS: u64 = 1_500;

impl World {
    pub(super) fn late_will(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(faulty, "status")?;
        self.connect("dashboard", leader, Plan::clean().subscribed(&topic, QoS::AtLeastOnce))?;
        // The device also receives its own will, so it must be served while its message waits.
        let plan = Plan::persistent().with_status(&topic).subscribed(&topic, QoS::AtLeastOnce);
        let device = self.connect(&self.name_led_by(healthy, "device")?, leader, plan)?;

        // The shard of the device cannot store the will, but the device's node can store its next message.
        self.stall(healthy, faulty);
        self.switch_node(device, leader);
        self.run_for(STALL_MS)?;
        self.heal(healthy, faulty);
        self.wait_settled(device)?;
        self.run_for(COMMIT_MS)?;
        self.read_retained(&topic, leader)
    }

    pub(super) fn deposed_will(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(leader, "status")?;
        let dashboard = Plan::clean().subscribed(&topic, QoS::AtLeastOnce);
        let first = self.connect(&self.name_led_by(leader, "first")?, healthy, dashboard.clone())?;
        let device =
            self.connect(&self.name_led_by(faulty, "device")?, leader, Plan::clean().with_status(&topic))?;

        // The will is stuck on the way to its only subscriber, which leaves. The next leader finds no route for it.
        self.stall(faulty, healthy);
        self.switch_node(device, leader);
        self.run_for(COMMIT_MS)?;
        self.client(first).disconnect();
        self.run_for(COMMIT_MS)?;
        self.set_draining(faulty, true)?;
        self.wait_until("the shard has a new leader", |world| world.leads_no_shard(faulty))?;
        self.wait_settled(device)?;

        self.connect(&self.name_led_by(leader, "second")?, healthy, dashboard)?;
        self.publish(device, &topic, QoS::AtLeastOnce, 1)?;
        self.heal(faulty, healthy);
        self.set_draining(faulty, false)?;
        self.run_for(STALL_MS)
    }

    pub(super) fn late_qos0_will(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(leader, "status")?;
        let dashboard =
            self.connect("dashboard", healthy, Plan::clean().subscribed(&topic, QoS::AtLeastOnce))?;
        let plan = Plan { will_qos: QoS::AtMostOnce, ..Plan::clean().with_status(&topic) };
        let device = self.connect(&self.name_led_by(faulty, "device")?, leader, plan)?;
        self.wait_received(dashboard, 1)?;

        self.stall(faulty, healthy);
        self.switch_node(device, leader);
        self.run_for(STALL_MS)?;
        self.heal(faulty, healthy);
        self.wait_settled(device)?;
        self.wait_received(dashboard, 3)
    }

    pub(super) fn unstored_qos2(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(faulty, "state")?;
        let publisher = self.connect(&self.name_led_by(healthy, "publisher")?, leader, Plan::persistent())?;
        self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;

        self.stall(healthy, faulty);
        self.client(publisher).queue_publish(&topic, QoS::ExactlyOnce, true);
        self.run_for(3 * COMMIT_MS)?;
        self.read_retained(&topic, leader)?;
        self.heal(healthy, faulty);
        self.wait_settled(publisher)
    }

    pub(super) fn copy_after_long_cut(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let stored = self.name_led_by(healthy, "stored")?;
        self.connect(&stored, leader, Plan::persistent().subscribed(TOPIC, QoS::AtLeastOnce))?;
        self.connect("live", leader, Plan::clean().subscribed(TOPIC, QoS::AtLeastOnce))?;
        let publisher = self.connect(&self.name_led_by(healthy, "publisher")?, faulty, Plan::persistent())?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;

        // The node routes the message while it still has its lease.
        self.stall_node(faulty);
        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.retry_at(publisher, healthy)?;
        self.wait_until("the other nodes know that the node is down", |world| {
            world.count(|event| event.kind == EventKind::DeclaredDown { node: faulty }) > 0
        })?;
        self.run_for(STALL_MS)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.run_for(COMMIT_MS)?;
        self.rejoin(faulty)
    }

    pub(super) fn slow_takeover(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let subscriber =
            self.connect("subscriber", leader, Plan::clean().subscribed(TOPIC, QoS::AtLeastOnce))?;
        let publisher = self.connect(&self.name_led_by(leader, "publisher")?, faulty, Plan::clean())?;

        // The second message cannot be routed until the first one is stored.
        let blocked = self.name_led_by(healthy, "state")?;
        self.stall(faulty, healthy);
        self.client(publisher).queue_publish(&blocked, QoS::AtLeastOnce, true);
        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.retry_at(publisher, leader)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.wait_received(subscriber, 1)?;
        ensure!(self.is_node_ready(faulty), "the old node has lost its lease");
        self.heal(faulty, healthy);
        self.run_for(STALL_MS)
    }

    pub(super) fn takeover_on_long_link(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let subscriber =
            self.connect("subscriber", leader, Plan::clean().subscribed(TOPIC, QoS::AtLeastOnce))?;
        let publisher = self.connect(&self.name_led_by(healthy, "publisher")?, faulty, Plan::clean())?;

        // The delay is not recorded as a fault, because the order must hold on such a link.
        self.net.delay(faulty, leader, Some((SLOW_LINK_MS, SLOW_LINK_MS + 1)));
        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(SLOW_LINK_MS / 10)?;
        self.retry_at(publisher, healthy)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.wait_received(subscriber, 2)
    }

    pub(super) fn status_after_will(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(healthy, "status")?;
        let dashboard =
            self.connect("dashboard", leader, Plan::clean().subscribed(&topic, QoS::AtLeastOnce))?;
        let device =
            self.connect(&self.name_led_by(leader, "device")?, faulty, Plan::clean().with_status(&topic))?;
        self.wait_received(dashboard, 1)?;

        // The takeover ends the connection while its message is on the way to the topic's shard.
        self.stall(faulty, healthy);
        self.client(device).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.run_for(COMMIT_MS)?;
        self.client(device).stop_reporting_status();
        self.retry_at(device, leader)?;
        self.wait_received(dashboard, 2)?;
        self.heal(faulty, healthy);
        self.run_for(COMMIT_MS)?;
        self.read_retained(&topic, leader)
    }

    /// Connects a new client to `node`, and waits until it has the retained value of `topic`.
    fn read_retained(&mut self, topic: &str, node: HostId) -> anyhow::Result<()> {
        let reader = self.connect(&self.name_led_by(node, "reader")?, node, Plan::clean())?;
        self.client(reader).add_subscription(topic, QoS::AtLeastOnce, RetainedRead::Always);
        self.wait_received(reader, 1)
    }
}
