//! Scenarios in which a shard's outbox cannot reach one node, while its other entries go on (P1, P2 and P15).

use anyhow::ensure;
use zwerm_oracle::RetainedRead;
use zwerm_wire::QoS;

use super::availability::MINORITY;
use super::script::{COMMIT_MS, Followers};
use crate::client::Plan;
use crate::world::World;

const GROUP: &str = "$share/g/jobs";
const JOBS: &str = "jobs";
/// More than the messages that an outbox has in flight while all are confirmed in time.
const BEYOND_WINDOW: usize = 300;
/// More than the positions that a destination remembers.
const BEYOND_DEDUPLICATION: usize = 1_100;
/// Longer than P15 allows a message to take, and shorter than the failure timeout.
const DELAY_MS: u64 = 6_000;
/// Longer than the time after a DISCONNECT in which a fault lets the oracle excuse the member.
const MEMBERSHIP_MS: u64 = 2_500;
/// Long enough for a shard to offer a backlog to an idle member.
const REBALANCE_MS: u64 = 1_200;

/// Returns a client that publishes many QoS 2 messages at a time through its shard's outbox.
fn bulk_publisher() -> Plan {
    Plan { max_inflight: 200, ..Plan::persistent() }
}

impl World {
    pub(super) fn deposed_sender(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let member = self.connect("member", leader, Plan::clean().subscribed(GROUP, QoS::ExactlyOnce))?;
        let publisher = self.connect(&self.name_led_by(faulty, "publisher")?, healthy, Plan::persistent())?;

        // The shard's leader picks the member, but cannot send to it. It is suspended, and its successor does.
        self.reject(faulty, leader);
        self.publish(publisher, JOBS, QoS::ExactlyOnce, 4)?;
        self.wait_received(member, 4)?;
        self.run_for(3 * COMMIT_MS)?;
        self.crash(leader)?;
        self.heal(faulty, leader);
        self.retry_at(member, healthy)?;
        self.wait_declared_down(leader)?;
        self.restart(leader)
    }

    pub(super) fn stalled_outbox(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        self.connect("paused", faulty, Plan::witness().subscribed("bulk", QoS::ExactlyOnce))?;
        let plan = Plan::witness().subscribed("t", QoS::ExactlyOnce).subscribed("w/#", QoS::AtLeastOnce);
        self.connect("unrelated", leader, plan)?;
        let bulk = self.connect(&self.name_led_by(healthy, "bulk")?, healthy, bulk_publisher())?;
        let probe = Plan { clean: false, expiry_s: 3_600, will_delay_s: Some(0), ..Plan::probe() };
        let probe = self.connect(&self.name_led_by(healthy, "probe")?, healthy, probe)?;

        self.begin_fault(MINORITY);
        self.stop(faulty)?;
        self.publish(bulk, "bulk", QoS::ExactlyOnce, BEYOND_WINDOW)?;
        self.publish(probe, "t", QoS::ExactlyOnce, 1)?;
        self.client(probe).leave();
        self.run_for(DELAY_MS)?;
        self.resume(faulty)?;
        self.end_fault()
    }

    pub(super) fn far_behind_entry(&mut self) -> anyhow::Result<()> {
        let Followers { leader, healthy, faulty } = self.followers()?;
        let plan = Plan::persistent().subscribed(GROUP, QoS::AtLeastOnce);
        let returning = self.connect(&self.name_led_by(healthy, "returning")?, leader, plan)?;
        let plan = Plan::persistent().subscribed("bulk", QoS::AtLeastOnce);
        let sink = self.connect(&self.name_led_by(healthy, "sink")?, leader, plan)?;
        let unreachable = self.connect(&self.name_led_by(leader, "unreachable")?, faulty, Plan::clean())?;
        let bulk = self.connect(&self.name_led_by(healthy, "bulk")?, leader, bulk_publisher())?;
        self.client(returning).disconnect();
        self.run_for(MEMBERSHIP_MS)?;
        self.publish(bulk, JOBS, QoS::AtLeastOnce, 1)?;

        // The job leaves the queue of the offline member through the outbox, for a node that does not receive it.
        self.stall(healthy, faulty);
        self.client(unreachable).add_subscription(GROUP, QoS::AtLeastOnce, RetainedRead::Never);
        self.wait_settled(unreachable)?;
        self.run_for(REBALANCE_MS)?;
        self.publish(bulk, "bulk", QoS::ExactlyOnce, BEYOND_DEDUPLICATION)?;
        self.wait_received(sink, BEYOND_DEDUPLICATION)?;
        self.wait_suspended(leader, faulty)?;
        self.client(returning).reconnect();
        self.wait_settled(returning)?;
        self.run_for(COMMIT_MS)?;
        ensure!(self.received(returning) + self.received(unreachable) == 0, "the job is not in the outbox");

        // The next leader chooses the other member, whose shard has seen the later entries. The first copy is lost.
        self.set_draining(healthy, true)?;
        self.wait_until("other nodes lead all shards", |world| world.leads_no_shard(healthy))?;
        self.run_for(3 * COMMIT_MS)?;
        self.crash(healthy)?;
        self.heal(healthy, faulty);
        self.restart(healthy)
    }
}
