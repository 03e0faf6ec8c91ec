//! The connector runtime, mostly through `republish`: failover, changes at run time, workers, files and backups.

mod changes;
mod drops;
mod failover;
mod files;

use anyhow::{Result, ensure};
use serde_json::Value;
use zwerm_api_types::{ConnectorChange, ConnectorOutcome};
use zwerm_harness::{Client, Options, QoS, Version};

use crate::connectors::harness::ConnectorCluster;

/// The payload that ends a series of messages.
const FENCE: &str = "fence";

/// Returns the definition of a `republish` connector, with further settings in TOML.
fn republish(name: &str, settings: &str) -> String {
    format!("[[connector]]\nname = '{name}'\ntype = 'republish'\n{settings}\n")
}

/// Connects a client with a clean session to the first node that is running.
async fn connect(nodes: &ConnectorCluster, client_id: &str) -> Result<Client> {
    let addresses = nodes.mqtt();
    Client::connect_to_any(&addresses, 0, Options::new(addresses[0], client_id, Version::V5)).await
}

async fn subscriber(nodes: &ConnectorCluster, client_id: &str, filter: &str) -> Result<Client> {
    let mut client = connect(nodes, client_id).await?;
    client.subscribe(filter, QoS::One).await?;
    Ok(client)
}

/// Publishes pairs of a topic and a payload with QoS 1.
async fn publish(client: &mut Client, messages: &[(&str, &str)]) -> Result<()> {
    for (topic, payload) in messages {
        client.publish(topic, payload.as_bytes(), QoS::One, false).await?;
    }
    Ok(())
}

/// Checks the messages before the next fence, each as its topic, a space and its payload.
async fn expect(client: &mut Client, expected: &[&str]) -> Result<()> {
    let messages = client.until_fence(FENCE).await?;
    let seen: Vec<_> =
        messages.iter().map(|message| format!("{} {}", message.topic, message.text())).collect();
    ensure!(seen == expected, "expected {expected:?}, got {seen:?}");
    Ok(())
}

async fn delete(nodes: &ConnectorCluster, name: &str) -> Result<()> {
    let change: ConnectorChange = nodes.call("DELETE", &format!("/connectors/{name}"), "").await?;
    ensure!(change.outcome == ConnectorOutcome::Deleted && change.warnings.is_empty(), "{change:?}");
    Ok(())
}

/// Returns the client IDs of the sessions that a connector has in the shards.
async fn sessions(nodes: &ConnectorCluster, name: &str) -> Result<Vec<String>> {
    let page: Value = nodes.call("GET", &format!("/clients?prefix=%24connector/{name}"), "").await?;
    let rows = page["items"].as_array().into_iter().flatten();
    Ok(rows.filter_map(|row| Some(row["id"].as_str()?.to_owned())).collect())
}

/// Waits until a connector has exactly these sessions. The replica that answers may be slightly behind.
async fn wait_for_sessions(nodes: &ConnectorCluster, name: &str, expected: &[&str]) -> Result<()> {
    let matches = async || sessions(nodes, name).await.ok().filter(|found| found == expected);
    zwerm_harness::until(&format!("the sessions {expected:?}"), zwerm_harness::DEADLINE, matches)
        .await
        .map(drop)
}
