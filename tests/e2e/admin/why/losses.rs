//! Losses that lie in the past: the client or the publisher is connected again when the question is asked.

use anyhow::{Result, ensure};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::raw::{self, Connect, Connection};
use zwerm_harness::{Client, DEADLINE, Options, QoS, Version};

use super::{Scenario, subscribe};

/// Leaves a persistent session that is subscribed to its client ID, and publishes to it.
async fn miss(scenario: &mut Scenario, id: &str, subscribed: QoS, published: QoS) -> Result<()> {
    Client::leave_session(scenario.options(id).durable(), id, subscribed).await?;
    scenario.expect(&[id, id], "offline", "is offline").await?;
    scenario.publisher.publish(id, b"missed", published, false).await?;
    scenario.publish("nobody", "the earlier message is routed").await
}

pub(super) async fn lost_sessions(scenario: &mut Scenario) -> Result<()> {
    miss(scenario, "fresh", QoS::One, QoS::One).await?;
    let mut fresh = subscribe(scenario.options("fresh"), "fresh").await?;
    scenario.expect_nothing(&mut fresh).await?;
    scenario.expect(&["fresh", "fresh"], "session_discarded", "Clean Start discarded").await?;

    miss(scenario, "erased", QoS::One, QoS::One).await?;
    ctl_json(&scenario.cluster, 3, &["client", "delete", "erased"]).await?;
    scenario.expect(&["erased", "erased"], "no_session", "An operator deleted").await?;
    let _erased = subscribe(scenario.options("erased").durable(), "erased").await?;
    scenario.expect(&["erased", "erased"], "session_deleted", "An operator deleted").await?;
    Ok(())
}

pub(super) async fn qos0_while_away(scenario: &mut Scenario) -> Result<()> {
    for (id, subscribed, published, cause, words) in [
        ("qos-0-1", QoS::Zero, QoS::One, "offline", "Its subscription has QoS 0"),
        ("qos-1-0", QoS::One, QoS::Zero, "offline", "has been published with QoS 0"),
        ("qos-1-1", QoS::One, QoS::One, "", "Nothing prevents"),
    ] {
        miss(scenario, id, subscribed, published).await?;
        let _returned = Client::connect(scenario.options(id).durable()).await?;
        scenario.expect(&[id, id], cause, words).await?;
    }
    Ok(())
}

pub(super) async fn failed_publishes(scenario: &mut Scenario) -> Result<()> {
    let mut viewer = subscribe(scenario.options("viewer"), "cam/#").await?;
    let connect = Connect::new(Version::V5, "camera");
    let mut camera = Connection::connect(scenario.cluster.mqtt(3), &connect).await?;
    // QoS 1 with the packet ID 1, the Payload Format Indicator and a payload that is not UTF-8.
    camera
        .send(&raw::packet(raw::PUBLISH | 2, &[&raw::string("cam/text"), &[0, 1], &[2, 1, 1], &[0xff]]))
        .await?;
    camera.expect(raw::PUBACK).await?;
    scenario.expect(&["viewer", "cam/text"], "publish_rejected", "0x99").await?;
    scenario.expect(&["viewer", "cam/text", "publisher"], "", "Nothing prevents").await?;

    // The fixed header of a packet of 1 MiB.
    camera.send(&[raw::PUBLISH, 0x80, 0x80, 0x40]).await?;
    camera.until_closed().await?;
    let _camera = Connection::connect(scenario.cluster.mqtt(3), &connect).await?;
    scenario
        .expect(&["viewer", "cam/image", "camera"], "publisher_disconnected", "That packet was discarded")
        .await?;

    scenario.publish("$delayed/3600/cam/later", "waits").await?;
    scenario.expect(&["viewer", "cam/later"], "delayed", "is due in").await?;
    scenario.expect(&["viewer", "cam/other"], "", "Nothing prevents").await?;
    scenario.expect_nothing(&mut viewer).await
}

/// Node 3 has been killed and declared down.
pub(super) async fn restarted_node(scenario: &mut Scenario) -> Result<()> {
    let node = scenario.cluster.node_mut(3);
    node.start()?;
    node.ready(DEADLINE).await?;
    let log = node.log()?;
    ensure!(!log.lines().any(|line| line.contains("node is down") && line.contains("node-3")), "{log}");
    let _vane = subscribe(Options::new(node.mqtt(), "vane", Version::V5), "wind").await?;
    scenario.expect(&["vane", "wind"], "node_down", "just after node-3 restarted").await?;
    Ok(())
}
