//! Scenarios about shared subscriptions: a QoS 2 message reaches only one member (P2), and the right one (P13).

use std::num::NonZeroU16;

use anyhow::ensure;
use zwerm_oracle::{EventKind, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, Followers, Roles, SLOW_LINK_MS};
use crate::client::{Behavior, Plan};
use crate::world::World;

const GROUP: &str = "$share/g/jobs";
const TOPIC: &str = "jobs";
/// The number of messages in a burst. A publisher's node distributes them over the members on other nodes in turn.
const BURST: usize = 8;
/// Longer than the time after a change of the members in which the oracle does not check affinity.
const STABLE_MS: u64 = 1_000;

impl World {
    pub(super) fn unconfirmed_member(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, .. } = self.roles()?;
        let member = Plan::clean().subscribed(GROUP, QoS::ExactlyOnce);
        let unconfirmed = self.connect("unconfirmed", follower, member.clone())?;
        self.connect("other", shard_leader, member)?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;

        self.stall(follower, control_leader);
        self.stall(follower, shard_leader);
        (0..BURST).for_each(|_| self.client(publisher).queue_publish(TOPIC, QoS::ExactlyOnce, false));
        self.wait_received(unconfirmed, 1)?;
        self.wait_declared_down(follower)?;
        self.run_for(COMMIT_MS)?;
        self.heal(follower, control_leader);
        self.heal(follower, shard_leader);
        Ok(())
    }

    pub(super) fn republished_outbox(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let first = self.connect("first", follower, Plan::clean().subscribed(GROUP, QoS::ExactlyOnce))?;
        let second = self.connect("second", control_leader, Plan::clean())?;
        // The QoS 2 messages of a persistent session are published from the outbox of its shard.
        let publisher =
            self.connect(&self.name_in(shard, "publisher")?, control_leader, Plan::persistent())?;

        // Without the confirmation of the first member's node, the message stays in the outbox.
        self.stall(follower, shard_leader);
        self.publish(publisher, TOPIC, QoS::ExactlyOnce, 1)?;
        self.wait_received(first, 1)?;
        self.client(first).disconnect();
        self.client(second).add_subscription(GROUP, QoS::ExactlyOnce, RetainedRead::Never);
        self.wait_settled(second)?;
        self.crash(shard_leader)?;
        self.heal(follower, shard_leader);
        self.wait_until("the shard has a new leader", |world| world.shard_leader(shard).is_some())?;
        self.restart(shard_leader)
    }

    pub(super) fn topic_affinity(&mut self) -> anyhow::Result<()> {
        for node in 1..=self.topology.nodes {
            self.connect(&format!("member{node}"), node, Plan::clean().subscribed(GROUP, QoS::AtLeastOnce))?;
        }
        let publisher = self.connect("publisher", 1, Plan::persistent())?;
        self.run_for(STABLE_MS)?;
        self.publish(publisher, TOPIC, QoS::ExactlyOnce, 2 * BURST)?;
        // The oracle checks affinity only until the end of the scenario.
        self.wait_until("all messages are delivered", |world| {
            world.count(|event| matches!(event.kind, EventKind::Delivered { .. })) >= 2 * BURST
        })
    }

    pub(super) fn hung_member(&mut self) -> anyhow::Result<()> {
        let member = Plan::clean().subscribed(GROUP, QoS::AtLeastOnce);
        let hung =
            Plan { behavior: Behavior::Hangs, receive_maximum: Some(NonZeroU16::MIN), ..member.clone() };
        let hung = self.connect("hung", 1, hung)?;
        self.connect("working", 2, member)?;
        let publisher = self.connect("publisher", 3, Plan::clean())?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, BURST)?;
        self.wait_received(hung, 1)
    }

    pub(super) fn offline_member(&mut self) -> anyhow::Result<()> {
        let member = Plan::persistent().subscribed(GROUP, QoS::AtLeastOnce);
        let retired = self.connect(&self.name_in(0, "retired")?, 1, member.clone())?;
        let returning = self.connect(&self.name_in(1, "returning")?, 2, member)?;
        let publisher = self.connect("publisher", 3, Plan::clean())?;

        self.client(retired).disconnect();
        self.client(returning).disconnect();
        self.run_for(STABLE_MS)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, BURST)?;
        self.client(returning).reconnect();
        self.wait_received(returning, 1)?;
        // The oracle excuses a member that disconnects shortly before the end of the scenario.
        self.run_for(2 * STABLE_MS)
    }

    pub(super) fn crashed_member(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let member = Plan::persistent().subscribed("$share/g/jobs/+", QoS::ExactlyOnce);
        let receive_maximum = Some(NonZeroU16::MIN);
        let slow = Plan { behavior: Behavior::Hangs, receive_maximum, expiry_s: 2, ..member.clone() };
        let slow = self.connect(&self.name_led_by(healthy, "slow")?, faulty, slow)?;
        let other = self.connect("other", leader, member)?;
        let publisher = self.connect("publisher", leader, Plan::clean())?;

        // Members are chosen by topic, so a backlog builds up for the one that has been sent a single job.
        for job in 0..4 * BURST {
            self.client(publisher).queue_publish(&format!("jobs/{job}"), QoS::ExactlyOnce, false);
        }
        self.wait_settled(publisher)?;
        self.run_for(COMMIT_MS)?;
        ensure!(self.received(other) < 3 * BURST, "the slow member has no backlog");
        self.crash(faulty)?;
        self.client(slow).leave();
        self.wait_declared_down(faulty)?;
        self.restart(faulty)
    }

    pub(super) fn last_members_leave(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader: one, follower: other, .. } = self.roles()?;
        let member = Plan::clean().subscribed(GROUP, QoS::AtLeastOnce);
        let members = [self.connect("one", one, member.clone())?, self.connect("other", other, member)?];
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;

        // The routes outlast the members, so each of the two nodes redispatches its message to the other.
        let links = [(one, other), (other, one), (one, control_leader), (other, control_leader)];
        links.into_iter().for_each(|(from, to)| self.slow_down(from, to));
        members.into_iter().for_each(|member| self.client(member).disconnect());
        self.run_for(SLOW_LINK_MS / 4)?;
        (0..2).for_each(|_| self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false));
        self.run_for(5 * SLOW_LINK_MS)?;
        links.into_iter().for_each(|(from, to)| self.heal(from, to));
        self.wait_settled(publisher)
    }
}
