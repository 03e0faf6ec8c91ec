//! Causes that still hold when the question is asked, although the session and the filters look right.

use anyhow::{Result, ensure};
use zwerm_harness::ctl::{ctl_json, ctl_with};
use zwerm_harness::raw::{self, Connect, Connection};
use zwerm_harness::{Client, QoS, Version};

use super::{Scenario, WINDOW, subscribe};

pub(super) async fn subscriptions(scenario: &mut Scenario) -> Result<()> {
    scenario.publisher.publish("state", b"retained", QoS::One, true).await?;
    let _holder = subscribe(scenario.options("holder"), "$exclusive/lock").await?;
    let mut rival = Client::connect(scenario.options("rival")).await?;
    ensure!(rival.subscribe("$exclusive/lock", QoS::One).await.is_err());
    scenario.expect(&["rival", "lock"], "subscription_rejected", "another client held").await?;

    let _member = subscribe(scenario.options("member"), "$share/g/state").await?;
    scenario.expect(&["member", "state"], "retained_not_sent", "is shared").await?;
    let mut picky =
        Connection::connect(scenario.cluster.mqtt(2), &Connect::new(Version::V5, "picky")).await?;
    for (options, cause, words) in
        [(0x20, "retained_not_sent", "Retain Handling 2"), (0, "", "Nothing prevents")]
    {
        picky.send(&raw::packet(raw::SUBSCRIBE, &[&[0, 1, 0], &raw::string("state"), &[options]])).await?;
        picky.expect(raw::SUBACK).await?;
        scenario.expect(&["picky", "state"], cause, words).await?;
    }
    Ok(())
}

/// MQTT 3.1.1 clients have a lower in-flight limit for QoS 2 than for QoS 1.
pub(super) async fn unacknowledged(scenario: &mut Scenario) -> Result<()> {
    let clean = Connect::new(Version::V311, "mute-1");
    let persistent = Connect::new(Version::V311, "mute-2").durable();
    for (connect, qos, limit) in [(clean, QoS::One, WINDOW), (persistent, QoS::Two, 2)] {
        let id = connect.client_id;
        let mut client = Connection::connect(scenario.cluster.mqtt(2), &connect).await?;
        client.send(&raw::subscribe(Version::V311, 1, &[id], qos)).await?;
        client.expect(raw::SUBACK).await?;
        let shown = ctl_json(&scenario.cluster, 1, &["client", "show", id]).await?;
        ensure!(shown["connection"]["in_flight_limit"] == WINDOW, "{shown}");
        scenario.publisher.publish(id, b"ignored", qos, false).await?;
        scenario.expect(&[id, id], "unacknowledged", "was sent but has not acknowledged").await?;
        for _ in 0..WINDOW {
            scenario.publisher.publish(id, b"ignored", qos, false).await?;
        }
        scenario.expect(&[id, id], "window_full", &format!("has not acknowledged {limit} messages")).await?;
    }
    Ok(())
}

pub(super) async fn locked_out(scenario: &mut Scenario) -> Result<()> {
    let cluster = &scenario.cluster;
    let added = ctl_with(cluster, 2, &["user", "add", "anna"], "a secret\n").await?;
    ensure!(added.status.success(), "{added:?}");
    let connect = Connect::new(Version::V311, "phone").with_login("anna", "a secret");
    let mut phone = Connection::connect(cluster.mqtt(2), &connect).await?;
    ctl_json(cluster, 1, &["user", "disable", "anna"]).await?;
    phone.until_closed().await?;
    scenario.expect(&["phone", "calls"], "user_disabled", "`anna` is disabled").await?;
    ctl_json(cluster, 1, &["ban", "add", "--user", "anna"]).await?;
    scenario.expect(&["phone", "calls"], "banned", "it is banned").await?;
    Ok(())
}

pub(super) async fn no_quorum(scenario: &mut Scenario) -> Result<()> {
    scenario.cluster.node_mut(2).kill().await?;
    scenario.cluster.node_mut(3).kill().await?;
    let explanation = scenario.expect(&["publisher", "any"], "quorum_lost", "has lost its quorum").await?;
    ensure!(explanation["result"] == "failed", "{explanation}");
    scenario.cluster.node_mut(1).kill().await
}
