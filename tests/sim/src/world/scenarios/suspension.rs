//! Scenarios that race a SUBSCRIBE, an ACL change, a takeover or an election against the beginning and the end of a
//! suspension (P3, P4, P9 and P11).
//!
//! In each, the cluster confirms something without the faulty node, and a client of that node then publishes a message
//! that depends on it. Start at [`World::race`].

use anyhow::ensure;
use zwerm_oracle::{EventKind, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, ClientIndex, Followers};
use crate::acl_mutator::{AclMutator, GUARDED_TOPIC};
use crate::client::Plan;
use crate::net::HostId;
use crate::world::World;

const TOPIC: &str = "t";
/// Longer than the interval between a node's heartbeats, and much shorter than its lease.
const HEARTBEAT_MS: u64 = 600;

/// What the healthy nodes confirm without the faulty one.
#[derive(Debug, Clone, Copy)]
pub(super) enum Change {
    Subscribe,
    Deny,
    /// A subscription, around which the control group gets a new leader.
    Election,
}

/// When they do so.
#[derive(Debug, Clone, Copy)]
pub(super) enum Moment {
    /// `Suspend` is committed, but the node does not know that and still has its lease.
    Suspend,
    /// `Resume` is about to be committed, and the node will receive grants long before it can apply it.
    Resume,
}

impl World {
    pub(super) fn race(&mut self, change: Change, moment: Moment) -> anyhow::Result<()> {
        let nodes = self.followers()?;
        let publisher = self.connect("publisher", nodes.faulty, Plan::witness())?;
        let subscriber = self.connect("subscriber", nodes.healthy, Plan::witness())?;
        match moment {
            Moment::Suspend => self.suspend_unnoticed(nodes)?,
            Moment::Resume => {
                self.suspend_and_repair(nodes)?;
                self.stall_opened_by(nodes.leader, nodes.faulty);
            }
        }

        if let (Change::Election, Moment::Suspend) = (change, moment) {
            self.move_control_leader(nodes.leader, nodes.healthy)?;
        }
        let topic = match change {
            Change::Deny => self.deny_at(nodes.leader).map(|()| GUARDED_TOPIC)?,
            Change::Subscribe | Change::Election => {
                self.client(subscriber).add_subscription(TOPIC, QoS::AtLeastOnce, RetainedRead::Never);
                self.wait_settled(subscriber).map(|()| TOPIC)?
            }
        };
        self.client(publisher).queue_publish(topic, QoS::AtLeastOnce, false);

        if let Moment::Resume = moment {
            ensure!(self.is_suspended(nodes.leader, nodes.faulty), "the node was resumed before the change");
            self.wait_until("the node is resumed", |world| !world.is_suspended(nodes.leader, nodes.faulty))?;
            if let Change::Election = change {
                self.move_control_leader(nodes.leader, nodes.healthy)?;
            }
        }
        self.run_for(HEARTBEAT_MS)?;
        self.rejoin(nodes.faulty)?;
        self.wait_settled(publisher)
    }

    pub(super) fn takeover_at_suspend(&mut self) -> anyhow::Result<()> {
        let nodes = self.followers()?;
        let (publisher, subscriber) = self.connect_to_faulty_node(nodes)?;
        self.suspend_unnoticed(nodes)?;
        self.move_client(subscriber, nodes.healthy);
        self.wait_reconnected(subscriber)?;
        self.publish_and_rejoin(publisher, nodes)
    }

    pub(super) fn takeover_before_resume(&mut self) -> anyhow::Result<()> {
        let nodes = self.followers()?;
        let (publisher, subscriber) = self.connect_to_faulty_node(nodes)?;
        self.suspend_isolated(nodes)?;
        self.move_client(subscriber, nodes.healthy);
        self.wait_reconnected(subscriber)?;
        self.publish_and_rejoin(publisher, nodes)
    }

    pub(super) fn takeover_after_resume(&mut self) -> anyhow::Result<()> {
        let nodes = self.followers()?;
        let (publisher, subscriber) = self.connect_to_faulty_node(nodes)?;
        self.suspend_and_repair(nodes)?;
        self.stall_opened_by(nodes.leader, nodes.healthy);
        self.wait_until("the node has a lease again", |world| world.is_node_ready(nodes.faulty))?;
        ensure!(self.is_suspended(nodes.healthy, nodes.faulty), "the new owner knows of the resumption");

        self.isolate(nodes.faulty);
        self.move_client(subscriber, nodes.healthy);
        self.run_for(HEARTBEAT_MS)?;
        self.heal(nodes.leader, nodes.healthy);
        self.wait_reconnected(subscriber)?;
        self.publish_and_rejoin(publisher, nodes)
    }

    pub(super) fn superseded_input(&mut self) -> anyhow::Result<()> {
        let nodes = self.followers()?;
        let plan = Plan::witness().subscribed(TOPIC, QoS::AtLeastOnce);
        let subscriber = self.connect("subscriber", nodes.leader, plan)?;
        let name = self.name_led_by(nodes.healthy, "publisher")?;
        let publisher = self.connect(&name, nodes.faulty, Plan::clean())?;
        self.suspend_isolated(nodes)?;

        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.move_client(publisher, nodes.healthy);
        self.wait_reconnected(publisher)?;
        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.wait_received(subscriber, 1)?;
        self.rejoin(nodes.faulty)?;
        self.run_for(2 * HEARTBEAT_MS)
    }

    /// Connects a publisher and a subscriber to the faulty node. The subscriber's shard is led by the healthy one.
    fn connect_to_faulty_node(&mut self, nodes: Followers) -> anyhow::Result<(ClientIndex, ClientIndex)> {
        let publisher = self.connect("publisher", nodes.faulty, Plan::witness())?;
        let name = self.name_led_by(nodes.healthy, "subscriber")?;
        let subscriber =
            self.connect(&name, nodes.faulty, Plan::clean().subscribed(TOPIC, QoS::AtLeastOnce))?;
        Ok((publisher, subscriber))
    }

    /// Publishes a message that a superseded connection would receive, now or when its node has been resumed.
    fn publish_and_rejoin(&mut self, publisher: ClientIndex, nodes: Followers) -> anyhow::Result<()> {
        self.client(publisher).queue_publish(TOPIC, QoS::AtLeastOnce, false);
        self.run_for(COMMIT_MS)?;
        self.rejoin(nodes.faulty)?;
        self.wait_settled(publisher)
    }

    /// Has the faulty node suspended for a broken link, and isolates it before it learns of that.
    fn suspend_unnoticed(&mut self, nodes: Followers) -> anyhow::Result<()> {
        self.cut(nodes.healthy, nodes.faulty);
        self.slow_down(nodes.leader, nodes.faulty);
        self.wait_suspended(nodes.leader, nodes.faulty)?;
        self.isolate(nodes.faulty);
        ensure!(self.is_node_ready(nodes.faulty), "the node has already lost its lease");
        Ok(())
    }

    /// Has the faulty node suspended for its silence.
    fn suspend_isolated(&mut self, nodes: Followers) -> anyhow::Result<()> {
        self.isolate(nodes.faulty);
        self.wait_suspended(nodes.healthy, nodes.faulty)
    }

    /// Has the faulty node suspended, and returns when it knows that and has no symptom any more.
    fn suspend_and_repair(&mut self, nodes: Followers) -> anyhow::Result<()> {
        // After a stall, unlike a cut, all connections continue at the same moment.
        self.stall(nodes.faulty, nodes.leader);
        self.wait_suspended(nodes.faulty, nodes.faulty)?;
        self.heal(nodes.faulty, nodes.leader);
        self.run_for(COMMIT_MS)
    }

    /// Makes the leader of the control group hand over to `to`, which must be the only other active node.
    fn move_control_leader(&mut self, from: HostId, to: HostId) -> anyhow::Result<()> {
        self.set_draining(from, true)?;
        self.wait_until("the control group has a new leader", |world| {
            world.control_leader().is_ok_and(|leader| leader != from)
        })?;
        ensure!(self.control_leader()? == to, "the faulty node leads the control group");
        self.set_draining(from, false)
    }

    /// Denies the guarded topic through the node `host`, and waits until the change has returned.
    fn deny_at(&mut self, host: HostId) -> anyhow::Result<()> {
        let mut mutator = AclMutator::new(self.rng.fork()).with_deny_percent(100);
        let is_denied =
            |world: &Self| world.count(|event| matches!(event.kind, EventKind::Forbidden { .. })) > 0;
        let node = self.nodes.iter().filter(|node| node.host == host);
        node.for_each(|node| {
            mutator.tick(self.now_ms, false, std::slice::from_ref(node), &mut self.recorder)
        });
        ensure!(!mutator.is_settled(), "the ACL change was not submitted");
        self.acl_mutator = Some(mutator);
        self.wait_until("the topic is denied", is_denied)
    }
}
