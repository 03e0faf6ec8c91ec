//! Quotas, permissions, deleted topics, size limits and compression. The scenarios share a broker, which is slow to start.

use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::{Client, Options, QoS, Version};

use super::server::{Kafka, PASSWORD};
use crate::connectors::harness::{ConnectorCluster, number_of, numbered_payload};

/// The byte of a record batch whose lowest three bits name its compression.
const ATTRIBUTES_OFFSET: usize = 22;

#[tokio::test]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_sink_follows_the_policies_of_the_broker() -> Result<()> {
    let (kafka, cluster) = tokio::try_join!(Kafka::start(1), ConnectorCluster::start(1))?;
    cluster.write_secret("password", PASSWORD)?;
    let scenario = |name| Scenario { kafka: &kafka, cluster: &cluster, name };
    let outcomes = [
        ("throttling", throttling_repeats_no_record(scenario("throttled")).await),
        ("small quota", a_quota_far_below_one_batch_makes_progress(scenario("slow")).await),
        ("deleted topic", a_deleted_topic_stays_deleted(scenario("deleted")).await),
        ("missing permission", a_missing_permission_holds_the_queue(scenario("denied")).await),
        ("size limit", a_small_size_limit_keeps_the_order(scenario("limited")).await),
        ("no key", records_without_a_key_are_partitioned_by_mqtt_topic(scenario("keyless")).await),
        ("gzip", batches_are_compressed(scenario("gzip"), 1).await),
        ("snappy", batches_are_compressed(scenario("snappy"), 2).await),
        ("lz4", batches_are_compressed(scenario("lz4"), 3).await),
        ("zstd", batches_are_compressed(scenario("zstd"), 4).await),
    ];
    let failures =
        outcomes.into_iter().filter_map(|(name, outcome)| Some(format!("{name}: {:#}", outcome.err()?)));
    let failures = Vec::from_iter(failures);
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    cluster.finish().await
}

async fn throttling_repeats_no_record(scenario: Scenario<'_>) -> Result<()> {
    scenario.kafka.command("quota zwerm-throttled 500000").await?;
    scenario.start(6, "topic = 'throttled'\nkey = '{payload/n}'\nbatch = 50").await?;
    scenario.publish(1..=400, 5_000).await?;
    scenario.expect_each_once(400).await
}

async fn a_quota_far_below_one_batch_makes_progress(scenario: Scenario<'_>) -> Result<()> {
    scenario.kafka.command("quota zwerm-slow 20000").await?;
    scenario.start(1, "topic = 'slow'\nlinger_ms = 1000").await?;
    scenario.publish(1..=100, 1_000).await?;
    scenario.expect_each_once(100).await
}

async fn a_deleted_topic_stays_deleted(scenario: Scenario<'_>) -> Result<()> {
    let Scenario { kafka, cluster, name } = scenario;
    scenario.start(6, "topic = 'deleted'\nkey = '{payload/n}'").await?;
    scenario.publish(1..=1, 0).await?;
    scenario.expect_each_once(1).await?;
    kafka.command("delete deleted").await?;
    scenario.publish(1..=50, 0).await?;
    scenario.expect_held(50).await?;
    ensure!(!kafka.query::<bool>("exists deleted").await?, "the topic exists again");
    kafka.command("create deleted 3 1").await?;
    cluster.wait_for_state(name, ConnectorState::Running).await?;
    scenario.expect_each_once(50).await
}

async fn a_missing_permission_holds_the_queue(scenario: Scenario<'_>) -> Result<()> {
    // A topic with only this permission is invisible to the user.
    scenario.kafka.command("allow create denied").await?;
    scenario.start(1, "topic = '{topic[1]}'").await?;
    scenario.publish(1..=200, 0).await?;
    scenario.expect_held(200).await?;
    scenario.kafka.command("allow write denied").await?;
    scenario.wait_until_empty().await?;
    // A probe can arrive first, and is then repeated in its place.
    let numbers = scenario.numbers().await?;
    ensure!(numbers.len() <= 201 && numbers.ends_with(&Vec::from_iter(1..=200)), "{numbers:?}");
    Ok(())
}

async fn a_small_size_limit_keeps_the_order(scenario: Scenario<'_>) -> Result<()> {
    scenario.start(1, "topic = 'limited'\nlinger_ms = 1000").await?;
    scenario.kafka.command("configure limited max.message.bytes 10000").await?;
    scenario.publish(1..=30, 0).await?;
    scenario.publish(0..=0, 20_000).await?;
    scenario.publish(31..=40, 4_000).await?;
    scenario.publish(41..=150, 0).await?;
    scenario.wait_until_empty().await?;
    let numbers = scenario.numbers().await?;
    ensure!(numbers == Vec::from_iter(1..=150), "{numbers:?}");
    Ok(())
}

async fn records_without_a_key_are_partitioned_by_mqtt_topic(scenario: Scenario<'_>) -> Result<()> {
    scenario.start(7, "topic = 'keyless'\nkey = ''").await?;
    scenario.publish(1..=20, 0).await?;
    scenario.expect_each_once(20).await
}

async fn batches_are_compressed(scenario: Scenario<'_>, codec: u8) -> Result<()> {
    let name = scenario.name;
    scenario.start(1, &format!("topic = '{name}'\ncompression = '{name}'")).await?;
    scenario.publish(1..=20, 20_000).await?;
    scenario.expect_each_once(20).await?;
    let segment = scenario.kafka.first_segment(name)?;
    ensure!(segment[ATTRIBUTES_OFFSET] & 7 == codec && segment.len() < 100_000, "{} bytes", segment.len());
    Ok(())
}

/// A connector, whose MQTT topic and Kafka topic have the same name as itself.
struct Scenario<'a> {
    kafka: &'a Kafka,
    cluster: &'a ConnectorCluster,
    name: &'a str,
}

impl Scenario<'_> {
    async fn start(&self, partitions: u32, settings: &str) -> Result<()> {
        let Self { kafka, cluster, name } = self;
        kafka.command(&format!("create {name} {partitions} 1")).await?;
        let definition = format!(
            "[[connector]]\nname = '{name}'\ntype = 'kafka'\nfrom = ['{name}']\nbrokers = ['{}']\ntls = false\n\
             sasl = 'plain'\nuser = 'zwerm'\npassword_file = 'password'\n{settings}",
            kafka.relay.address()
        );
        cluster.apply(&definition).await?;
        cluster.wait_for_state(name, ConnectorState::Running).await.map(drop)
    }

    async fn publish(&self, numbers: RangeInclusive<u64>, padding_bytes: usize) -> Result<()> {
        let mut client =
            Client::connect(Options::new(self.cluster.mqtt()[0], self.name, Version::V5)).await?;
        let payloads = numbers.map(|number| [numbered_payload(number), vec![b' '; padding_bytes]].concat());
        client.publish_all(self.name, payloads, QoS::One).await?;
        Ok(())
    }

    async fn numbers(&self) -> Result<Vec<u64>> {
        let records = self.kafka.records(self.name).await?;
        ensure!(
            records.iter().all(|record| record.partition == record.default_partition),
            "a partition differs"
        );
        records.iter().map(|record| number_of(record.value.trim_end().as_bytes())).collect()
    }

    async fn wait_until_empty(&self) -> Result<()> {
        self.cluster.wait_for(self.name, "an empty queue", |row| row.lag_messages == 0).await.map(drop)
    }

    async fn expect_held(&self, count: u64) -> Result<()> {
        let is_settled = |row: &ConnectorRow| row.state == ConnectorState::Failing || row.lag_messages == 0;
        let row = self.cluster.wait_for(self.name, "a failure", is_settled).await?;
        ensure!(row.lag_messages == count, "{} of {count} messages are still queued", row.lag_messages);
        Ok(())
    }

    async fn expect_each_once(&self, count: u64) -> Result<()> {
        self.wait_until_empty().await?;
        let mut numbers = self.numbers().await?;
        numbers.sort_unstable();
        ensure!(numbers == Vec::from_iter(1..=count), "{count} messages became {} records", numbers.len());
        Ok(())
    }
}
