//! Scenarios about the two paths to a persistent session, its mailbox and its queue: a switch between them loses
//! nothing, and one does not overtake the other where a client would notice.
//!
//! Their slow links are not recorded as faults, because these rules hold on a healthy cluster. The oracle checks the
//! switches, and each scenario checks its own order.

use std::num::NonZeroU16;

use anyhow::{Context as _, ensure};
use zwerm_oracle::{EventKind, RetainedRead};
use zwerm_wire::QoS;

use super::script::{COMMIT_MS, ClientIndex, Roles, SLOW_LINK_MS};
use crate::client::Plan;
use crate::net::HostId;
use crate::world::World;

const TOPIC: &str = "t/a";
/// A filter that overlaps [`TOPIC`].
const WILDCARD: &str = "t/+";
/// A topic that only [`WILDCARD`] matches.
const OTHER_TOPIC: &str = "t/b";
/// Longer than the time in which the oracle expects an acknowledged message with any QoS.
const DELIVERY_MS: u64 = 1_500;
/// The interval of the messages that are published during a change.
const PUBLISH_INTERVAL_MS: u64 = 20;
/// The delay of a client's link. Several of its round trips fit into the second for which a drain waits.
const SHORT_DELAY_MS: u64 = 50;

impl World {
    pub(super) fn qos_downgrade(&mut self) -> anyhow::Result<()> {
        let roles = self.roles()?;
        let subscriber =
            self.connect_changing(roles.shard, roles.control_leader, &[(TOPIC, QoS::AtLeastOnce)])?;
        // The messages in flight reach the shard after the change.
        self.delay(roles.follower, roles.shard_leader, SLOW_LINK_MS);
        self.publish_during_change(roles.follower, TOPIC, subscriber, Some(QoS::AtMostOnce))
    }

    pub(super) fn qos_upgrade(&mut self) -> anyhow::Result<()> {
        let roles = self.roles()?;
        let subscriber =
            self.connect_changing(roles.shard, roles.control_leader, &[(TOPIC, QoS::AtMostOnce)])?;
        // The publisher's node learns of the shard's route late.
        self.delay(roles.control_leader, roles.follower, SLOW_LINK_MS);
        self.publish_during_change(roles.follower, TOPIC, subscriber, Some(QoS::AtLeastOnce))
    }

    pub(super) fn overlap_removed(&mut self) -> anyhow::Result<()> {
        let roles = self.roles()?;
        let subscriber = self.connect_changing(
            roles.shard,
            roles.control_leader,
            &[(TOPIC, QoS::AtLeastOnce), (WILDCARD, QoS::AtMostOnce)],
        )?;
        self.delay(roles.follower, roles.shard_leader, SLOW_LINK_MS);
        self.publish_during_change(roles.follower, TOPIC, subscriber, None)
    }

    pub(super) fn upgrade_behind_lane(&mut self) -> anyhow::Result<()> {
        self.change_behind_lane(&[(TOPIC, QoS::AtMostOnce)], TOPIC, Some(QoS::AtLeastOnce))
    }

    pub(super) fn overlap_behind_lane(&mut self) -> anyhow::Result<()> {
        self.change_behind_lane(&[(WILDCARD, QoS::AtMostOnce)], TOPIC, Some(QoS::AtLeastOnce))
    }

    pub(super) fn removal_behind_lane(&mut self) -> anyhow::Result<()> {
        self.change_behind_lane(&[(TOPIC, QoS::AtLeastOnce), (WILDCARD, QoS::AtMostOnce)], OTHER_TOPIC, None)
    }

    pub(super) fn queue_ahead_of_lane(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, follower, shard, .. } = self.roles()?;
        let subscriber = self.connect_changing(
            shard,
            follower,
            &[(TOPIC, QoS::AtLeastOnce), (WILDCARD, QoS::AtMostOnce)],
        )?;
        // The queue's messages take the healthy links to and from the shard's leader.
        self.delay(control_leader, follower, SLOW_LINK_MS);
        self.publish_during_change(control_leader, OTHER_TOPIC, subscriber, None)
    }

    pub(super) fn overlapping_filters(&mut self) -> anyhow::Result<()> {
        let roles = self.roles()?;
        let subscriber = self.connect_changing(
            roles.shard,
            roles.control_leader,
            &[(TOPIC, QoS::AtLeastOnce), (WILDCARD, QoS::AtMostOnce)],
        )?;
        let publisher = self.connect("publisher", roles.follower, Plan::clean())?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, 1)?;
        self.wait_received(subscriber, 1)
    }

    pub(super) fn lagging_queue(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let topic = self.name_led_by(control_leader, "status")?;
        let subscriber = self.connect_subscriber(shard, follower, &topic)?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;

        self.delay(shard_leader, follower, SLOW_LINK_MS);
        self.publish_values(publisher, &topic, &[QoS::AtLeastOnce])?;
        self.publish_values(publisher, &topic, &[QoS::AtMostOnce])?;
        self.expect_in_order(subscriber, 2)
    }

    pub(super) fn value_behind_lane(&mut self) -> anyhow::Result<()> {
        self.replace_value_in_lane(QoS::AtLeastOnce)
    }

    pub(super) fn outbox_value_behind_lane(&mut self) -> anyhow::Result<()> {
        self.replace_value_in_lane(QoS::ExactlyOnce)
    }

    pub(super) fn crossed_values(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let (slow_topic, fast_topic) = (self.name_in(shard, "slow")?, self.name_in(shard, "fast")?);
        let plan = Plan::persistent()
            .subscribed(&slow_topic, QoS::AtLeastOnce)
            .subscribed(&fast_topic, QoS::AtLeastOnce);
        let subscriber = self.connect(&self.name_in(shard, "subscriber")?, follower, plan)?;
        let slow = self.connect("slow", control_leader, Plan::clean())?;
        let fast = self.connect("fast", shard_leader, Plan::clean())?;

        // The mailbox gets the fourth message before the first, while the queue has the second and the third.
        self.delay(control_leader, follower, SLOW_LINK_MS);
        self.publish_values(slow, &slow_topic, &[QoS::AtMostOnce, QoS::AtLeastOnce])?;
        self.publish_values(fast, &fast_topic, &[QoS::AtLeastOnce, QoS::AtMostOnce])?;
        self.expect_in_order(subscriber, 4)
    }

    pub(super) fn resumed_backlog(&mut self) -> anyhow::Result<()> {
        const BACKLOG: usize = 5;
        let Roles { control_leader, follower, shard, .. } = self.roles()?;
        let plan = Plan { receive_maximum: Some(NonZeroU16::MIN), ..Plan::persistent() };
        let host = self.next_host();
        let subscriber = self.connect(
            &self.name_in(shard, "subscriber")?,
            follower,
            plan.subscribed(TOPIC, QoS::AtLeastOnce),
        )?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;
        self.client(subscriber).disconnect();
        self.run_for(COMMIT_MS)?;
        self.publish(publisher, TOPIC, QoS::AtLeastOnce, BACKLOG)?;

        // Each message of the backlog takes a round trip.
        self.delay(host, follower, SLOW_LINK_MS);
        self.client(subscriber).reconnect();
        self.wait_reconnected(subscriber)?;
        self.publish_values(publisher, TOPIC, &[QoS::AtMostOnce])?;
        self.expect_in_order(subscriber, BACKLOG + 1)
    }

    pub(super) fn value_between_queued(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let topic = self.name_led_by(control_leader, "status")?;
        let subscriber = self.connect_subscriber(shard, follower, &topic)?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;

        // The third value reaches the subscriber's replica while the second waits to learn where the queue ends.
        self.delay(follower, shard_leader, SLOW_LINK_MS);
        self.publish_values(publisher, &topic, &[QoS::AtLeastOnce, QoS::AtMostOnce, QoS::AtLeastOnce])?;
        self.expect_in_order(subscriber, 3)
    }

    pub(super) fn pipelined_values(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let topic = self.name_led_by(control_leader, "status")?;
        let subscriber = self.connect_subscriber(shard, control_leader, &topic)?;
        let publisher = self.connect("publisher", follower, Plan::clean())?;

        // The first value is not in the queue yet when the second could reach the mailbox.
        self.delay(follower, shard_leader, SLOW_LINK_MS);
        self.publish_values(publisher, &topic, &[QoS::AtLeastOnce, QoS::AtMostOnce])?;
        self.expect_in_order(subscriber, 2)
    }

    pub(super) fn retained_at_subscribe(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, shard, .. } = self.roles()?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;
        self.publish_values(publisher, TOPIC, &[QoS::AtLeastOnce])?;
        let subscriber =
            self.connect(&self.name_in(shard, "subscriber")?, shard_leader, Plan::persistent())?;

        // At the shard's leader, the queue has the retained message before the replay learns that it is committed.
        self.client(subscriber).add_subscription(TOPIC, QoS::AtLeastOnce, RetainedRead::Always);
        self.wait_received(subscriber, 1)?;
        let mut events = self.events_of(subscriber).map(|event| &event.kind);
        let first =
            events.find(|kind| matches!(kind, EventKind::SubAck { .. } | EventKind::Delivered { .. }));
        ensure!(matches!(first, Some(EventKind::SubAck { .. })), "the retained message preceded the SUBACK");
        Ok(())
    }

    pub(super) fn drain_during_qos2(&mut self) -> anyhow::Result<()> {
        let Roles { control_leader, follower, shard, .. } = self.roles()?;
        let host = self.next_host();
        let plan = Plan::persistent().subscribed(TOPIC, QoS::ExactlyOnce);
        let subscriber = self.connect(&self.name_in(shard, "subscriber")?, follower, plan)?;
        let publisher = self.connect("publisher", control_leader, Plan::clean())?;

        // The PUBREC is in flight when the drain begins.
        self.delay(host, follower, SHORT_DELAY_MS);
        self.client(publisher).queue_publish(TOPIC, QoS::ExactlyOnce, false);
        self.wait_received(subscriber, 1)?;
        self.node(follower)?.drain_clients().context("the node is not running")?;
        self.wait_reconnected(subscriber)?;
        self.run_for(DELIVERY_MS)?;
        let mut resumed = self.events_of(subscriber).filter(|event| event.connection > 1);
        ensure!(
            !resumed.any(|event| matches!(event.kind, EventKind::Released { .. })),
            "the drain left a QoS 2 exchange to the next connection"
        );
        Ok(())
    }

    fn delay(&self, from: HostId, to: HostId, delay_ms: u64) {
        self.net.delay(from, to, Some((delay_ms, delay_ms + 1)));
    }

    /// Connects a persistent session of `shard` that subscribes to `topic` with QoS 1.
    fn connect_subscriber(&mut self, shard: u32, node: HostId, topic: &str) -> anyhow::Result<ClientIndex> {
        let plan = Plan::persistent().subscribed(topic, QoS::AtLeastOnce);
        self.connect(&self.name_in(shard, "subscriber")?, node, plan)
    }

    /// Replaces a retained QoS 0 value that is in a slow lane with one that takes the healthy links to and from the shard's leader.
    fn replace_value_in_lane(&mut self, qos: QoS) -> anyhow::Result<()> {
        let Roles { control_leader, shard_leader, follower, shard } = self.roles()?;
        let topic = self.name_led_by(shard_leader, "status")?;
        let subscriber = self.connect_subscriber(shard, follower, &topic)?;
        let publisher =
            self.connect(&self.name_in(shard, "publisher")?, control_leader, Plan::persistent())?;

        self.delay(control_leader, follower, SLOW_LINK_MS);
        self.publish_values(publisher, &topic, &[QoS::AtMostOnce, qos])?;
        self.expect_in_order(subscriber, 2)
    }

    /// Changes the filter [`TOPIC`] while the lane that carries `topic` is slow, and the cluster confirms routes quickly.
    fn change_behind_lane(
        &mut self,
        filters: &[(&'static str, QoS)],
        topic: &str,
        qos: Option<QoS>,
    ) -> anyhow::Result<()> {
        let Roles { shard_leader, follower, shard, .. } = self.roles()?;
        let subscriber = self.connect_changing(shard, shard_leader, filters)?;
        self.delay(follower, shard_leader, SLOW_LINK_MS);
        self.publish_during_change(follower, topic, subscriber, qos)
    }

    /// Connects a persistent session of `shard`, and subscribes with identifiers.
    fn connect_changing(
        &mut self,
        shard: u32,
        node: HostId,
        filters: &[(&'static str, QoS)],
    ) -> anyhow::Result<ClientIndex> {
        let subscriber = self.connect(&self.name_in(shard, "subscriber")?, node, Plan::persistent())?;
        for (filter, qos) in filters {
            self.client(subscriber).queue_change(filter, Some(*qos));
            self.wait_settled(subscriber)?;
        }
        Ok(subscriber)
    }

    /// Publishes QoS 1 messages at `node`, in the middle of which the subscriber changes the filter [`TOPIC`].
    fn publish_during_change(
        &mut self,
        node: HostId,
        topic: &str,
        subscriber: ClientIndex,
        qos: Option<QoS>,
    ) -> anyhow::Result<()> {
        const MESSAGES: usize = 30;
        let publisher = self.connect("publisher", node, Plan { max_inflight: MESSAGES, ..Plan::clean() })?;
        // This opens the connections between the nodes.
        self.publish(publisher, topic, QoS::AtLeastOnce, 1)?;
        for number in 0..MESSAGES {
            if number == MESSAGES / 2 {
                self.client(subscriber).queue_change(TOPIC, qos);
            }
            self.client(publisher).queue_publish(topic, QoS::AtLeastOnce, false);
            self.run_for(PUBLISH_INTERVAL_MS)?;
        }
        self.wait_settled(publisher)?;
        self.wait_settled(subscriber)?;
        self.run_for(DELIVERY_MS)
    }

    /// Publishes one retained message for each QoS in a single write, and waits for the acknowledgments.
    fn publish_values(&mut self, publisher: ClientIndex, topic: &str, levels: &[QoS]) -> anyhow::Result<()> {
        levels.iter().for_each(|qos| self.client(publisher).queue_publish(topic, *qos, true));
        self.wait_settled(publisher)
    }

    /// Waits for `count` messages, which must arrive in the order in which they were published.
    fn expect_in_order(&mut self, subscriber: ClientIndex, count: usize) -> anyhow::Result<()> {
        self.wait_received(subscriber, count)?;
        let messages = self.events_of(subscriber).filter_map(|event| match event.kind {
            EventKind::Delivered { message, .. } => Some(message),
            _ => None,
        });
        let messages: Vec<u64> = messages.collect();
        ensure!(messages.is_sorted(), "the messages arrived out of order: {messages:?}");
        Ok(())
    }
}
