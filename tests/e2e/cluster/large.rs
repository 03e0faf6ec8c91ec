//! Messages as large as the configuration allows, and larger ones.

use std::fs;

use anyhow::{Context as _, Result, ensure};
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version};

/// Returns a command that publishes a payload of `bytes` bytes with QoS 1.
fn publish_command(cluster: &Cluster, version: &str, topic: &str, bytes: usize) -> Result<Command> {
    let file = cluster.node(1).data_dir().with_file_name(topic);
    fs::write(&file, vec![b'x'; bytes])?;
    let mut command = Command::new("mosquitto_pub");
    command.args(["-p", &cluster.mqtt(1).port().to_string(), "-V", version, "-q", "1", "-t", topic, "-f"]);
    command.arg(file).kill_on_drop(true);
    Ok(command)
}

#[tokio::test]
async fn a_large_message_is_delivered_and_an_oversized_one_is_logged() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let mut viewer = Client::connect(Options::new(cluster.mqtt(1), "viewer", Version::V311)).await?;
    viewer.subscribe("picture", QoS::One).await?;
    let status = publish_command(&cluster, "311", "picture", 5_000_000)?.status().await?;
    ensure!(status.success() && viewer.next().await?.payload.len() == 5_000_000, "{status}");
    let _retrying_publisher = publish_command(&cluster, "311", "picture", 17 << 20)?.spawn()?;
    cluster.node(1).wait_for_log(&["exceeds mqtt.max_packet_size (16777216)"]).await?;
    cluster.finish().await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_retained_message_of_64_mib_is_stored_and_its_shard_stays_available() -> Result<()> {
    let cluster = Cluster::start_with(3, &["mqtt.max_packet_size=65MiB"]).await?;
    let mut publishing = publish_command(&cluster, "5", "large", 64 << 20)?;
    let published = timeout(4 * DEADLINE, publishing.arg("-r").status()).await;
    ensure!(published.context("the message was not acknowledged")??.success(), "the message was rejected");
    for number in 1..=3 {
        let mut client = Client::connect(Options::new(cluster.mqtt(number), "small", Version::V5)).await?;
        client.publish("large", b"small", QoS::One, true).await?;
    }
    cluster.finish().await
}
