//! Values as devices write them, and a burst of them with QoS 0.

use anyhow::{Result, ensure};
use serde_json::json;
use zwerm_api_types::{ConnectorState, ConnectorTest};
use zwerm_harness::{Client, Options, QoS, Version};

use super::server::Postgres;
use crate::connectors::harness::{ConnectorCluster, Counters, numbered_payload};

const SCHEMA: &str = "
    CREATE TABLE readings (
        id uuid PRIMARY KEY, time timestamptz, level integer, phases float8[], state text
    );
    GRANT INSERT, SELECT ON readings TO zwerm";

const MAPPING: &str = "
table = 'readings'
[connector.columns]
id = { field = 'id' }
time = { pointer = '/time' }
level = { pointer = '/level' }
phases = { pointer = '/phases' }
";

#[tokio::test]
async fn values_are_converted_or_kept_as_dead_letters() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start(1))?;
    postgres.sql(SCHEMA).await?;
    let definition = postgres.definition(&cluster, "plant")? + MAPPING;
    cluster.apply(&definition).await?;
    let payloads: [&[u8]; 5] = [
        br#"{"time":1736603810.49,"level":60.0,"phases":[0.1,null,3]}"#,
        b"\xef\xbb\xbf{\"level\":61,\"other\":nan}\0",
        b"{\"level\":62,\"unit\":\"\xb0C\"}",
        br#"{"time":"03.04.2026"}"#,
        br#"{"level":63.5}"#,
    ];
    let mut client = Client::connect(Options::new(cluster.mqtt()[0], "sensor", Version::V5)).await?;
    client.publish_all("plant/a", payloads.map(<[u8]>::to_vec), QoS::One).await?;
    let counters = Counters { delivered: 2, skipped: 3, dead_letters: 3, ..Counters::default() };
    cluster.wait_for_counters("plant", counters).await?;
    let rows = postgres.sql("SELECT time, level, phases FROM readings ORDER BY id").await?;
    assert_eq!(rows, "2025-01-11 13:56:50.49+00|60|{0.1,NULL,3}\n|61|");
    let letters = cluster.dead_letters("plant").await?.into_iter().filter_map(|message| message.dead_letter);
    assert_eq!(
        letters.map(|letter| letter.reason).collect::<Vec<_>>(),
        ["not_json", "ambiguous_date", "invalid_value"]
    );

    cluster.apply(&(definition + "state = { field = 'payload' }")).await?;
    let test: ConnectorTest =
        cluster.call("POST", "/connectors/plant/test", &json!({"payload": "ON"}).to_string()).await?;
    ensure!(test.steps.concat().contains("phases = NULL, state = 'ON'"), "{test:?}");
    client.publish("plant/a", b"ON", QoS::One, false).await?;
    postgres.wait_for("SELECT count(*) = 1 FROM readings WHERE state = 'ON'").await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_burst_of_qos0_messages_is_stored_completely() -> Result<()> {
    const BURST: u64 = 20_000;
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(SCHEMA).await?;
    cluster.apply(&(postgres.definition(&cluster, "plant")? + &MAPPING.replace("/level", "/n"))).await?;
    cluster.wait_for_state("plant", ConnectorState::Running).await?;
    let mut gateway = cluster.client("gateway").await?;
    gateway.publish_all("plant/a", (1..=BURST).map(numbered_payload), QoS::Zero).await?;
    cluster.wait_for_counters("plant", Counters { delivered: BURST, ..Counters::default() }).await?;
    assert_eq!(
        postgres.sql("SELECT count(*), count(DISTINCT level) FROM readings").await?,
        format!("{BURST}|{BURST}")
    );
    cluster.finish().await
}
