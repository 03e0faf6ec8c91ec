//! Runs the recipes of the guide to transforming messages, with Mosquitto's clients.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::{MosquittoSub, mosquitto_pub};

use crate::connectors::harness::ConnectorCluster;
use crate::connectors::manual::example;

#[tokio::test]
async fn the_recipes_add_a_timestamp_rewrite_a_topic_and_filter() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    let node = cluster.cluster.mqtt(1);
    for name in ["timestamp", "rewrite", "filter"] {
        cluster.apply(&example("transforming-messages.md", name, "")?).await?;
    }
    let subscribe = async |filter| MosquittoSub::start(node, "5", filter, 1, &[]).await;
    let (mut stamped, mut home, mut alerts) =
        (subscribe("stamped/#").await?, subscribe("home/#").await?, subscribe("alerts/#").await?);
    let readings = [21.5, 31.5].map(|celsius| json!({ "celsius": celsius }).to_string());
    mosquitto_pub(node, "5", "sensors/attic", 1, &readings, &[]).await?;
    mosquitto_pub(node, "5", "stat/kettle/POWER", 1, &["ON".to_owned()], &[]).await?;

    let copy: Value = serde_json::from_str(stamped.next().await?.trim_start_matches("stamped/attic 0 1 "))?;
    ensure!(
        copy["reading"]["celsius"] == 21.5 && copy["time"].as_str().is_some_and(|time| time.ends_with('Z')),
        "{copy}"
    );
    assert_eq!(home.next().await?, "home/kettle/power 0 1 ON");
    assert_eq!(alerts.next().await?, format!("alerts/attic 0 1 {}", readings[1]));
    cluster.finish().await
}
