//! The retained messages of a cluster and of mosquitto converge after each kind of interruption.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use zwerm_harness::{Client, DEADLINE, Options, QoS, Signal, Version, until_ok};

use super::remote::Remote;
use super::systems::mosquitto;
use crate::connectors::harness::{ConnectorCluster, Relay};

async fn connect(broker: SocketAddr, id: &str) -> Result<Client> {
    Client::connect(Options::new(broker, id, Version::V5)).await
}

/// Stores retained messages, which are written as `topic=payload` and separated by spaces.
async fn store(broker: SocketAddr, qos: QoS, values: &str) -> Result<()> {
    let mut client = connect(broker, "writer").await?;
    for (topic, payload) in values.split(' ').filter_map(|value| value.split_once('=')) {
        client.publish(topic, payload.as_bytes(), qos, true).await?;
    }
    client.publish("written", b"", QoS::One, false).await?;
    client.close().await
}

async fn wait_for_values(brokers: [SocketAddr; 2], expected: &str) -> Result<()> {
    let compare = async || {
        for broker in brokers {
            let mut client = connect(broker, "reader").await?;
            client.subscribe("#", QoS::Zero).await?;
            client.publish("fence", b"fence", QoS::Zero, false).await?;
            let retained = client.until_fence("fence").await?.into_iter().filter(|message| message.retain);
            let mut values: Vec<_> =
                retained.map(|value| format!("{}={}", value.topic, value.text())).collect();
            values.sort();
            ensure!(values.join(" ") == expected, "{broker} has {values:?}");
        }
        Ok(())
    };
    until_ok(&format!("both brokers to have {expected}"), DEADLINE, compare).await.map(drop)
}

async fn converge(protocol: &str) -> Result<()> {
    let mut remote = Remote::start(|directory, ports| mosquitto(directory, ports, "")).await?;
    let relay = Relay::start(remote.address()).await?;
    let cluster = ConnectorCluster::start_with(1, &["cluster.shards=2"]).await?;
    let brokers @ [here, there] = [cluster.mqtt()[0], remote.address()];
    let definition = |address| {
        format!(
            "[[connector]]\nname = 'site'\ntype = 'mqtt'\naddress = 'mqtt://{address}'\nprotocol = '{protocol}'
             out = [{{ filter = 'both/#' }}, {{ filter = 'out/#' }}]
             in = [{{ filter = 'both/#' }}, {{ filter = 'in/#' }}]"
        )
    };

    // The brokers disagree when the bridge is created.
    store(here, QoS::One, "both/fan=1 both/lamp=on both/old=1 out/config=1").await?;
    store(there, QoS::One, "both/lamp=dim both/pump=1 in/door=closed").await?;
    cluster.apply(&definition(relay.address())).await?;
    wait_for_values(brokers, "both/fan=1 both/lamp=on both/old=1 both/pump=1 in/door=closed out/config=1")
        .await?;
    cluster.wait_for("site", "an empty queue", |row| row.lag_messages == 0).await?;

    // Messages with QoS 0 are lost in both directions, and the conflicting changes wait behind more than a window of others.
    relay.freeze();
    store(here, QoS::Zero, "out/config=2").await?;
    cluster
        .wait_for("site", "a lost message", |row| row.workers.iter().any(|worker| worker.unconfirmed == 1))
        .await?;
    relay.cut();
    let mut lamp = connect(here, "lamp").await?;
    lamp.publish_all("out/filler", vec![Vec::new(); 5_000], QoS::One).await?;
    store(there, QoS::Zero, "both/fan=2 in/door=open").await?;
    store(there, QoS::One, "both/old=2").await?;
    store(here, QoS::One, "both/lamp=off both/old=").await?;
    lamp.subscribe("both/lamp", QoS::One).await?;
    relay.restore();
    wait_for_values(brokers, "both/fan=2 both/lamp=off both/pump=1 in/door=open out/config=2").await?;
    lamp.publish("both/lamp", b"fence", QoS::One, false).await?;
    let seen = lamp.until_fence("fence").await?;
    ensure!(seen.iter().all(|message| message.text() == "off"), "the lamp was rolled back: {seen:?}");

    // The remote broker loses its data, and is then replaced.
    let outbound = "both/fan=2 both/lamp=off both/pump=1 out/config=2";
    remote.stop(Signal::KILL).await?;
    store(here, QoS::One, "in/door=").await?;
    remote.start_again().await?;
    wait_for_values(brokers, outbound).await?;
    let replacement = Remote::start(|directory, ports| mosquitto(directory, ports, "")).await?;
    cluster.apply(&definition(replacement.address())).await?;
    wait_for_values([here, replacement.address()], outbound).await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_messages_converge_over_mqtt_5() -> Result<()> {
    converge("5").await
}

#[tokio::test(flavor = "multi_thread")]
async fn retained_messages_converge_over_mqtt_311() -> Result<()> {
    converge("3.1.1").await
}
