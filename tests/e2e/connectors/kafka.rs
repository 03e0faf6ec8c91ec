//! The Kafka sink, against real brokers whose records are read back with Kafka's own consumer.

mod faults;
mod policies;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use serde_json::json;
use zwerm_api_types::{ConnectorState, ConnectorTest};
use zwerm_harness::{Client, Options, QoS, Signal, Version, mosquitto_pub};

use self::server::{Kafka, Listener, PASSWORD, Record};
use crate::connectors::harness::{ConnectorCluster, Publisher, Sequence, number_of, numbered_payload};

/// The client IDs, and therefore the keys. Their lengths cover every remainder of the hash function's word size.
const CLIENTS: [&str; 4] = ["pump", "press", "boiler", "furnace"];
const MESSAGES_PER_CLIENT: u64 = 3_000;
const SCRAM: &str = "ca = 'ca.pem'\nsasl = 'scram-sha-512'\nuser = 'zwerm'\npassword_file = 'password'";

#[tokio::test]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn kafka_loses_nothing_across_a_change_of_partition_leader() -> Result<()> {
    let kafka = Kafka::start(3).await?;
    for command in [
        &format!("password {PASSWORD}"),
        // Broker 2 leads all five partitions, and broker 3 is next.
        "create numbered 5 2 3 1",
        "configure numbered min.insync.replicas 2",
        "create site.a 1 1",
        "create site.b 1 1",
        "create wide 100 1",
        "configure site.a max.message.bytes 10000",
    ] {
        kafka.command(command).await?;
    }
    let cluster = ConnectorCluster::start(1).await?;
    let (certificate, key) = kafka.certificates.client();
    for (name, path) in [
        ("ca.pem", kafka.certificates.ca()),
        ("client.pem", certificate),
        ("client.key", key),
        ("server.pem", kafka.certificates.server().0),
    ] {
        cluster.write_secret(name, fs::read(path)?)?;
    }
    cluster.write_secret("password", PASSWORD)?;
    cluster.write_secret("wrong", format!("{PASSWORD}-wrong"))?;

    kill_the_leader_in_mid_stream(&kafka, &cluster).await?;
    each_way_to_authenticate_works(&kafka, &cluster).await?;
    rejected_messages_do_not_block_the_rest(&kafka, &cluster).await?;
    partitions_share_connections(&kafka, &cluster).await?;

    let records = kafka.records("").await?;
    check_numbered(&records)?;
    let values = |topic: &str| {
        Vec::from_iter(
            records.iter().filter(|record| record.topic == topic).map(|record| record.value.as_str()),
        )
    };
    assert_eq!(values("wide").len(), 2_000);
    ensure!(records.iter().all(|record| record.partition == record.default_partition), "a partition differs");
    assert_eq!(values("site.a"), ["first", "last"]);
    assert_eq!(values("site.b"), [&["test"; 7][..], &["second", "with properties"]].concat());
    let last = records.iter().find(|record| record.value == "with properties");
    let mut headers = last.map(|record| record.headers.clone()).unwrap_or_default();
    assert_eq!(headers.remove("zwerm_id").map(|id| id.len()), Some(36));
    let expected = json!({
        "mqtt_topic": "sites/b", "mqtt_client": "gauge", "mqtt_qos": "1", "mqtt_retain": "false",
        "mqtt_content_type": "text/plain", "user_zwerm_id": "forged", "line": "4",
    });
    assert_eq!(json!(headers), expected);
    cluster.assert_not_disclosed(PASSWORD).await?;
    cluster.finish().await
}

/// The broker that is killed comes first in the list.
fn definition(kafka: &Kafka, name: &str, listener: Listener, settings: &str) -> String {
    let brokers = [2, 1].map(|broker| kafka.address(broker, listener));
    format!(
        "[[connector]]\nname = '{name}'\ntype = 'kafka'\nfrom = ['{name}/#']\nbrokers = {brokers:?}\n{settings}"
    )
}

async fn kill_the_leader_in_mid_stream(kafka: &Kafka, cluster: &ConnectorCluster) -> Result<()> {
    cluster
        .apply(&definition(kafka, "plant", Listener::Sasl, &format!("topic = 'numbered'\n{SCRAM}")))
        .await?;
    cluster.wait_for_state("plant", ConnectorState::Running).await?;
    let mut publishers = CLIENTS.map(|client| Publisher::start(&cluster.mqtt(), client, "plant/numbered"));
    let mut publish_until =
        async |last| try_join_all(publishers.iter_mut().map(|publisher| publisher.publish_until(last))).await;
    publish_until(1_000).await?;
    cluster.wait_for("plant", "the first part", |row| row.lag_messages == 0).await?;
    // A stopped leader leaves the next requests in flight, so that killing it certainly interrupts them.
    kafka.signal(2, Signal::STOP)?;
    publish_until(2_000).await?;
    kafka.signal(2, Signal::KILL)?;
    publish_until(MESSAGES_PER_CLIENT).await?;
    let row = cluster.wait_for("plant", "an empty queue", |row| row.lag_messages == 0).await?;
    ensure!(row.workers[0].skipped.is_empty(), "{row:?}");
    Ok(())
}

fn check_numbered(records: &[Record]) -> Result<()> {
    let mut sequences = BTreeMap::<&str, Sequence>::new();
    let mut ids = BTreeSet::new();
    let mut leaderships = BTreeSet::new();
    for record in records.iter().filter(|record| record.topic == "numbered") {
        sequences.entry(&record.key).or_default().record(number_of(record.value.as_bytes())?)?;
        ensure!(record.leader == 3, "{record:?}");
        ids.insert(&record.headers["zwerm_id"]);
        leaderships.insert((record.partition, record.leader_epoch == 0));
    }
    for client in CLIENTS {
        assert_eq!(sequences[client].highest, MESSAGES_PER_CLIENT);
        assert_eq!(sequences[client].duplicates, 0);
    }
    assert_eq!(ids.len() as u64, MESSAGES_PER_CLIENT * CLIENTS.len() as u64, "each record has its own ID");
    let has_two_leaders =
        |(partition, is_first): &(u32, bool)| leaderships.contains(&(*partition, !is_first));
    ensure!(leaderships.len() > 2 && leaderships.iter().all(has_two_leaders), "{leaderships:?}");
    Ok(())
}

async fn each_way_to_authenticate_works(kafka: &Kafka, cluster: &ConnectorCluster) -> Result<()> {
    let plain = SCRAM.replace("scram-sha-512", "plain");
    let pinned = format!("{plain}\ntls_mode = 'pin'");
    for (listener, topic, settings, problem) in [
        (Listener::Plain, "site.b", "tls = false", None),
        (Listener::Mutual, "site.b", "ca = 'ca.pem'\ncert = 'client.pem'\ncert_key = 'client.key'", None),
        (Listener::Sasl, "site.b", SCRAM, None),
        (Listener::Sasl, "site.b", &SCRAM.replace("512", "256"), None),
        (Listener::Sasl, "site.b", &plain, None),
        (Listener::Sasl, "site.b", &format!("{plain}\ntls_mode = 'verify-ca'"), None),
        (Listener::Sasl, "site.b", &pinned.replace("ca.pem", "server.pem"), None),
        (Listener::Sasl, "site.b", &pinned, Some("invalid peer certificate")),
        (
            Listener::Plain,
            "site.b",
            &plain.replace("ca = 'ca.pem'", "tls = false"),
            Some("does not use SASL"),
        ),
        (
            Listener::Sasl,
            "site.b",
            &SCRAM.replace("'password'", "'wrong'"),
            Some("check user and password_file"),
        ),
        (
            Listener::Sasl,
            "site.b",
            &plain.replace("'password'", "'wrong'"),
            Some("check user and password_file"),
        ),
        (Listener::Sasl, "site.b", &plain.replace("ca.pem", "client.pem"), Some("invalid peer certificate")),
        (Listener::Sasl, "site.b", "ca = 'ca.pem'", Some("check that tls and sasl match")),
        (Listener::Plain, "site.b", "ca = 'ca.pem'", Some("check that tls and sasl match")),
        (Listener::Plain, "missing", "tls = false", Some("does not exist")),
    ] {
        cluster
            .apply(&definition(kafka, "trial", listener, &format!("topic = '{topic}'\n{settings}")))
            .await?;
        let test: ConnectorTest =
            cluster.call("POST", "/connectors/trial/test", r#"{"payload":"test"}"#).await?;
        let is_expected = match (&test.error, problem) {
            (Some(error), Some(problem)) => error.contains(problem) && !error.contains(PASSWORD),
            (error, problem) => error.is_none() && problem.is_none(),
        };
        ensure!(is_expected, "{settings}: {test:?}");
    }
    cluster.wait_for_state("trial", ConnectorState::Failing).await.map(drop)
}

async fn rejected_messages_do_not_block_the_rest(kafka: &Kafka, cluster: &ConnectorCluster) -> Result<()> {
    // The messages are sent as one batch, in which one partition succeeds while another rejects its part.
    let settings = "topic = 'site.{topic[2]}'\ntls = false\nmax_record_bytes = 50000\nlinger_ms = 2000";
    cluster.apply(&definition(kafka, "sites", Listener::Plain, settings)).await?;
    cluster.wait_for_state("sites", ConnectorState::Running).await?;
    let mut client = Client::connect(Options::new(cluster.mqtt()[0], "sensor", Version::V5)).await?;
    for (topic, payload) in [
        ("sites/a", "first"),
        ("sites/unknown", "lost"),
        ("sites/b", "second"),
        ("sites/not valid", "lost"),
        ("sites/a", &"x".repeat(20_000)),
        ("sites/b", &"x".repeat(60_000)),
        ("sites/a", "last"),
    ] {
        client.publish(topic, payload.as_bytes(), QoS::One, false).await?;
    }
    let flags = "-i gauge -D publish content-type text/plain -D publish user-property line 4 \
                 -D publish user-property zwerm_id forged";
    mosquitto_pub(
        cluster.mqtt()[0],
        "5",
        "sites/b",
        1,
        &["with properties".to_owned()],
        &Vec::from_iter(flags.split(' ')),
    )
    .await?;
    let row = cluster.wait_for("sites", "four deliveries", |row| row.workers[0].delivered == 4).await?;
    assert_eq!(
        json!(row.workers[0].skipped),
        json!({"unknown_topic": 1, "invalid_topic": 1, "too_large": 2})
    );
    Ok(())
}

async fn partitions_share_connections(kafka: &Kafka, cluster: &ConnectorCluster) -> Result<()> {
    cluster
        .apply(&definition(
            kafka,
            "wide",
            Listener::Plain,
            "topic = 'wide'\nkey = '{payload/n}'\ntls = false",
        ))
        .await?;
    cluster.wait_for_state("wide", ConnectorState::Running).await?;
    let descriptors =
        format!("/proc/{}/fd", cluster.cluster.node(1).pid().context("the node is not running")?);
    let before = fs::read_dir(&descriptors)?.count();
    let mut client = Client::connect(Options::new(cluster.mqtt()[0], "many-keys", Version::V5)).await?;
    client.publish_all("wide/keys", (1..=2_000).map(numbered_payload), QoS::One).await?;
    cluster.wait_for("wide", "all deliveries", |row| row.workers[0].delivered == 2_000).await?;
    // The limit leaves room for the node's other files and sockets.
    let opened = fs::read_dir(&descriptors)?.count().saturating_sub(before);
    ensure!(opened < 40, "the node has opened {opened} sockets");
    Ok(())
}
