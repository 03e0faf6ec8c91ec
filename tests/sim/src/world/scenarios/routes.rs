//! Scenarios about what a new subscription receives: its route (P4) and the retained messages (P5).

use zwerm_oracle::RetainedRead;
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers, Roles};
use crate::client::Plan;
use crate::net::HostId;
use crate::world::World;

/// The node that the barrier skips if `BarrierCoversAllNodes` is disabled.
const SKIPPED_NODE: HostId = 2;
/// Longer than all timeouts of a lookup and a replay together, so that one that gives up would do so during the cut.
const LONG_CUT_MS: u64 = 30_000;

impl World {
    pub(super) fn slow_route(&mut self) -> anyhow::Result<()> {
        if self.control_leader()? == SKIPPED_NODE {
            self.crash(SKIPPED_NODE)?;
            self.wait_declared_down(SKIPPED_NODE)?;
            self.restart(SKIPPED_NODE)?;
        }
        let control_leader = self.roles()?.control_leader;
        let publisher = self.connect("publisher", SKIPPED_NODE, Plan::clean())?;
        let subscriber = self.connect("subscriber", control_leader, Plan::clean())?;

        self.slow_down(control_leader, SKIPPED_NODE);
        // A lookup of retained messages would delay the SUBACK, and give the slow node time to catch up.
        self.client(subscriber).add_subscription("t", QoS::AtLeastOnce, RetainedRead::Never);
        self.wait_settled(subscriber)?;
        self.publish(publisher, "t", QoS::AtLeastOnce, 1)?;
        self.heal(control_leader, SKIPPED_NODE);
        Ok(())
    }

    pub(super) fn request_before_suback(&mut self) -> anyhow::Result<()> {
        let Followers { leader, faulty, .. } = self.followers()?;
        let service =
            self.connect("service", leader, Plan::clean().subscribed("request", QoS::AtLeastOnce))?;
        let responder = self.connect("responder", faulty, Plan::clean())?;
        let caller = self.connect(&self.name_led_by(leader, "caller")?, leader, Plan::persistent())?;

        self.slow_down(leader, faulty);
        self.client(caller).add_subscription("response", QoS::AtLeastOnce, RetainedRead::Never);
        self.run_for(2)?;
        self.client(caller).queue_publish("request", QoS::ExactlyOnce, false);
        self.wait_received(service, 1)?;
        self.publish(responder, "response", QoS::AtLeastOnce, 1)?;
        self.heal(leader, faulty);
        Ok(())
    }

    pub(super) fn colliding_routes(&mut self) -> anyhow::Result<()> {
        let publisher = self.connect("publisher", 1, Plan::clean())?;
        self.connect("staying", 2, Plan::clean().subscribed("t/0", QoS::AtLeastOnce))?;
        let leaving = self.connect("leaving", 2, Plan::clean().subscribed("t/1", QoS::AtLeastOnce))?;

        self.client(leaving).disconnect();
        self.run_for(2 * COMMIT_MS)?;
        self.publish(publisher, "t/0", QoS::AtLeastOnce, 1)
    }

    pub(super) fn stale_replica(&mut self) -> anyhow::Result<()> {
        self.read_retained_across(Self::stall)
    }

    pub(super) fn live_during_lookup(&mut self) -> anyhow::Result<()> {
        let Roles { shard_leader, follower, shard, .. } = self.roles()?;
        let topic = self.name_in(shard, "r/")?;
        let publisher = self.connect("publisher", follower, Plan::clean())?;
        let subscriber = self.connect("subscriber", follower, Plan::clean())?;
        self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;

        self.stall(shard_leader, follower);
        self.client(subscriber).add_subscription("r/+", QoS::AtLeastOnce, RetainedRead::Always);
        self.run_for(COMMIT_MS)?;
        self.client(publisher).queue_publish("r/live", QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.heal(shard_leader, follower);
        self.wait_received(subscriber, 2)
    }

    pub(super) fn unreachable_retained(&mut self) -> anyhow::Result<()> {
        self.read_retained_across(Self::cut)
    }

    pub(super) fn replay_across_cut(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let publisher = self.connect("publisher", leader, Plan::clean())?;
        let subscriber = self.connect("subscriber", healthy, Plan::witness())?;
        for shard in 0..self.topology.shards {
            let topic = self.name_in(shard, "r/")?;
            self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        }
        self.wait_settled(publisher)?;

        self.cut(healthy, faulty);
        self.client(subscriber).add_subscription("r/+", QoS::AtLeastOnce, RetainedRead::Always);
        // A suspension moves the unreachable shard. Without `SuspendBrokenLink`, it stays unreachable.
        let until_ms = self.now_ms + LONG_CUT_MS;
        while self.now_ms < until_ms && !self.client(subscriber).is_settled() {
            self.run_for(COMMIT_MS)?;
        }
        self.rejoin(faulty)?;
        self.wait_settled(subscriber)
    }

    /// Replaces a retained message and subscribes to it, while `fault` impairs the link from its shard's leader to the
    /// subscriber's node.
    fn read_retained_across(&mut self, fault: fn(&mut Self, HostId, HostId)) -> anyhow::Result<()> {
        let Roles { shard_leader, follower, shard, .. } = self.roles()?;
        let topic = self.name_in(shard, "r/")?;
        let publisher = self.connect("publisher", shard_leader, Plan::clean())?;
        let subscriber = self.connect("subscriber", follower, Plan::clean())?;
        self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;
        self.run_for(COMMIT_MS)?;

        fault(self, shard_leader, follower);
        self.client(publisher).queue_publish(&topic, QoS::AtLeastOnce, true);
        self.wait_settled(publisher)?;
        self.client(subscriber).add_subscription(&topic, QoS::AtLeastOnce, RetainedRead::Always);
        self.run_for(2 * COMMIT_MS)?;
        self.heal(shard_leader, follower);
        self.wait_settled(subscriber)
    }
}
