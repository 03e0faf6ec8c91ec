//! Scenarios about acknowledgments, takeovers and the end of a connection (P1, P2, P3, P6, P9 and P14).

use std::num::NonZeroU16;

use zwerm_oracle::{EventKind, PRESENCE_FILTER};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers, Roles};
use crate::client::{Plan, SMALL_QUEUE_MESSAGES};
use crate::world::{IN_FLIGHT_MS, World};

/// Longer than a closed connection waits for its routed messages to be accepted, and shorter than the time in which the
/// oracle expects them to take effect.
const SLOW_STORE_MS: u64 = 680;

impl World {
    pub(super) fn crash_before_commit(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let plan = Plan::persistent().subscribed("t", QoS::AtLeastOnce);
        self.connect(&self.name_in(shard, "subscriber")?, control_leader, plan)?;
        let publisher = self.connect("publisher", follower, Plan::clean())?;
        self.publish(publisher, "t", QoS::AtLeastOnce, 1)?;
        self.run_for(COMMIT_MS)?;

        self.stall(follower, control_leader);
        self.stall(follower, shard_leader);
        self.client(publisher).queue_publish("t", QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.crash(follower)?;
        self.heal(follower, control_leader);
        self.heal(follower, shard_leader);
        self.restart(follower)
    }

    pub(super) fn lost_shard_reply(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let plan = Plan::persistent().subscribed("t", QoS::ExactlyOnce);
        let subscriber = self.connect(&self.name_in(shard, "subscriber")?, control_leader, plan)?;
        let publisher = self.connect("publisher", follower, Plan::clean())?;
        // This opens the connection to the shard's leader.
        self.publish(publisher, "t", QoS::ExactlyOnce, 1)?;

        self.stall(shard_leader, follower);
        self.client(publisher).queue_publish("t", QoS::ExactlyOnce, false);
        self.wait_received(subscriber, 2)?;
        self.cut(shard_leader, follower);
        self.heal(shard_leader, follower);
        self.wait_settled(publisher)
    }

    pub(super) fn takeover(&mut self) -> anyhow::Result<()> {
        let publisher = self.connect("publisher", 1, Plan::clean())?;
        let subscriber = self.connect("subscriber", 2, Plan::clean().subscribed("t", QoS::AtLeastOnce))?;

        self.move_client(subscriber, 3);
        self.wait_reconnected(subscriber)?;
        self.run_for(2 * IN_FLIGHT_MS)?;
        self.publish(publisher, "t", QoS::AtLeastOnce, 1)
    }

    pub(super) fn dropped_connection(&mut self) -> anyhow::Result<()> {
        let watcher = self.connect("watcher", 1, Plan::clean().subscribed("w/#", QoS::AtLeastOnce))?;
        let device = self.connect("device", 2, Plan { will_delay_s: Some(0), ..Plan::clean() })?;
        self.client(device).drop_connection();
        self.wait_received(watcher, 1)
    }

    pub(super) fn close_after_publish(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let topic = self.name_led_by(faulty, "t")?;
        self.connect("subscriber", leader, Plan::clean().subscribed(&topic, QoS::AtLeastOnce))?;
        let publisher = self.connect(&self.name_led_by(leader, "publisher")?, healthy, Plan::clean())?;
        // This opens the connection to the leader of the topic's shard.
        self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;
        self.run_for(COMMIT_MS)?;

        // This is not recorded as a fault, so the message must take effect.
        self.net.delay(healthy, faulty, Some((SLOW_STORE_MS, SLOW_STORE_MS + 1)));
        // With QoS 0, the connection owes its client no acknowledgment that would keep it open.
        self.client(publisher).queue_publish(&topic, QoS::AtMostOnce, true);
        self.client(publisher).close_without_waiting();
        self.wait_until("the message must have taken effect", |world| {
            world.count(|event| event.kind == EventKind::Taken) > 0
        })?;
        self.net.delay(healthy, faulty, None);
        Ok(())
    }

    pub(super) fn overflowing_queue(&mut self) -> anyhow::Result<()> {
        let overflow = 2 * usize::from(SMALL_QUEUE_MESSAGES);
        self.add_small_queue_user()?;
        let plan = Plan::persistent().with_small_queue().subscribed("t", QoS::ExactlyOnce);
        let subscriber = self.connect("subscriber", 1, plan)?;
        let publisher = self.connect("publisher", 1, Plan::clean())?;

        // The queue overflows while the client holds packet IDs: first while it is connected, and then while it is not.
        for overflow_while_connected in [overflow, 0] {
            self.client(subscriber).hang();
            let received = self.received(subscriber);
            self.publish(publisher, "t", QoS::ExactlyOnce, 3 + overflow_while_connected)?;
            self.wait_received(subscriber, received + 3)?;
            self.client(subscriber).leave();
            self.run_for(COMMIT_MS)?;
            self.publish(publisher, "t", QoS::ExactlyOnce, overflow - overflow_while_connected)?;
            self.client(subscriber).reconnect();
            self.run_for(10 * COMMIT_MS)?;
        }
        Ok(())
    }

    pub(super) fn dropped_while_sent(&mut self) -> anyhow::Result<()> {
        self.add_small_queue_user()?;
        let Roles { shard_leader, follower, shard, .. } = self.roles()?;
        let plan = Plan { receive_maximum: Some(NonZeroU16::MIN), ..Plan::persistent() };
        let plan = plan.with_small_queue().subscribed("t", QoS::ExactlyOnce);
        let host = self.next_host();
        let subscriber = self.connect(&self.name_in(shard, "subscriber")?, follower, plan)?;
        let publisher = self.connect("publisher", shard_leader, Plan::clean())?;

        // The first message fills the window. The second is dropped, which the subscriber's node does not learn.
        self.slow_down(host, follower);
        self.publish(publisher, "t", QoS::ExactlyOnce, 2)?;
        self.wait_received(subscriber, 1)?;
        self.stall_opened_by(shard_leader, follower);
        self.publish(publisher, "t", QoS::ExactlyOnce, SMALL_QUEUE_MESSAGES.into())?;
        let deadline_ms = self.now_ms + 10 * COMMIT_MS;
        self.wait_until("the second message is due", |world| {
            world.received(subscriber) >= 2 || world.now_ms >= deadline_ms
        })?;

        // If the node has sent it, the PUBREC is lost, and only the node knew that the client holds its packet ID.
        self.crash(follower)?;
        self.heal(shard_leader, follower);
        self.heal(host, follower);
        self.restart(follower)?;
        self.run_for(10 * COMMIT_MS)
    }

    pub(super) fn lost_client(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, follower, shard, .. } = self.roles()?;
        let plan = Plan::persistent().subscribed(PRESENCE_FILTER, QoS::AtLeastOnce);
        self.connect("observer", control_leader, plan)?;
        self.connect(&self.name_in(shard, "device")?, follower, Plan::clean())?;

        // The device connects only to this node, so the shard releases its client ID before it returns.
        self.crash(follower)?;
        self.wait_declared_down(follower)?;
        self.run_for(4 * COMMIT_MS)?;
        self.restart(follower)
    }
}
