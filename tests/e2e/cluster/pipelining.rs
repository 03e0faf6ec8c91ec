//! Third-party clients that connect, publish and disconnect without waiting, or that receive a burst.
//!
//! `mosquitto_pub -r` is common in home automation. MQTT guarantees nothing for QoS 0, but users expect these messages
//! to arrive.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::task::JoinSet;
use zwerm_harness::{Client, Cluster, MosquittoSub, Options, QoS, Version};

/// Each message is sent by its own process, and `CONCURRENCY` of them run at a time.
const MESSAGES: usize = 150;
const CONCURRENCY: usize = 5;

#[tokio::test]
async fn qos_0_from_mosquitto_pub_reaches_subscribers_on_all_nodes_once() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let mut subscribers = Vec::new();
    for number in 1..=3 {
        let online = Options::new(cluster.mqtt(number), &format!("online-{number}"), Version::V311);
        let durable = Options::new(cluster.mqtt(number), &format!("durable-{number}"), Version::V5).durable();
        for options in [online, durable] {
            let mut client = Client::connect(options).await?;
            client.subscribe("home/#", QoS::One).await?;
            subscribers.push(client);
        }
    }
    let mut mosquitto_sub = MosquittoSub::start(cluster.mqtt(2), "311", "home/#", 1, &[]).await?;
    let node = cluster.mqtt(1);
    for first in (0..MESSAGES).step_by(CONCURRENCY) {
        let mut publishers = JoinSet::new();
        for number in first..first + CONCURRENCY {
            publishers.spawn(publish_and_exit(node, format!("home/{number}"), number.to_string()));
        }
        while let Some(result) = publishers.join_next().await {
            result??;
        }
    }
    for client in &mut subscribers {
        let mut all = BTreeSet::new();
        while all.len() < MESSAGES {
            let text = client.next().await?.text();
            ensure!(all.insert(text.clone()), "duplicate: {text}");
        }
    }
    publish_and_exit(node, "home/fence".into(), "fence".into()).await?;
    for client in &mut subscribers {
        let more = client.until_fence("fence").await?;
        ensure!(more.is_empty(), "duplicates: {more:?}");
    }
    for _ in 0..=MESSAGES {
        mosquitto_sub.next().await?;
    }
    cluster.finish().await
}

/// With MQTT 3.1.1, libmosquitto acknowledges and drops a QoS 2 message while it holds 20 others.
#[tokio::test]
async fn a_burst_of_qos_2_reaches_mosquitto_sub_completely() -> Result<()> {
    const BURST: usize = 500;
    let cluster = Cluster::start(1).await?;
    let node = cluster.mqtt(1);
    let mut clean = MosquittoSub::start(node, "311", "burst", 2, &[]).await?;
    let mut persistent = MosquittoSub::start(node, "311", "burst", 2, &["-c", "-i", "persistent"]).await?;
    // Both stop reading when their output is not consumed, so a backlog builds up.
    let mut publisher = Client::connect(Options::new(node, "publisher", Version::V5)).await?;
    let payload = |number: usize| format!("{number:01000}");
    for number in 0..BURST {
        publisher.publish("burst", payload(number).as_bytes(), QoS::Two, false).await?;
    }
    for subscriber in [&mut clean, &mut persistent] {
        for number in 0..BURST {
            let line = subscriber.next().await?;
            ensure!(line.ends_with(&payload(number)), "message {number} is missing");
        }
    }
    cluster.finish().await
}

/// Publishes one retained message from a process that exits immediately afterward.
async fn publish_and_exit(node: SocketAddr, topic: String, payload: String) -> Result<()> {
    let host = node.ip().to_string();
    let port = node.port().to_string();
    let mut command = Command::new("mosquitto_pub");
    command.args(["-h", &host, "-p", &port, "-r", "-t", &topic, "-m", &payload]).kill_on_drop(true);
    let status =
        command.status().await.context("failed to start mosquitto_pub: run ./tests/tools/prepare")?;
    ensure!(status.success(), "mosquitto_pub exited with {status}");
    Ok(())
}
