//! Events, alarms and `why` name the client or the topic that causes a fault.

use anyhow::{Result, ensure};
use zwerm_harness::raw::{self, Connect, Connection};
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until_ok};

use super::ctl_inspect::{column, json, shows};
use super::retained_dumps::mosquitto;

#[tokio::test]
async fn diagnoses_name_the_culprit() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    check_control_character(&cluster).await?;
    check_protocol_errors(&cluster).await?;
    check_duplicate_id(&cluster).await?;
    check_missing_acknowledgments(&cluster).await?;
    cluster.finish().await
}

async fn check_control_character(cluster: &Cluster) -> Result<()> {
    let mut meter = Client::connect(Options::new(cluster.mqtt(1), "meter", Version::V311)).await?;
    meter.publish("home/meter\r", b"1", QoS::One, true).await?;
    cluster
        .node(1)
        .wait_for_log(&["WARN", "control character", r"home/meter\r", r#"publisher="meter""#])
        .await?;
    // Its exit code depends on its version.
    drop(mosquitto("mosquitto_sub", cluster.mqtt(1), "-i panel -t home/# -W 2").await);
    shows(
        cluster,
        "why panel home/temp --json",
        &["control_character", "`meter` has retained", r"home/meter\\r"],
    )
    .await?;
    ensure!(json(cluster, "why panel home/temp").await?["cause"] == "control_character");
    ensure!(json(cluster, "why nobody home/temp").await?["cause"] == "no_session");

    // A property has the same effect, and a persistent queue delivers the message again after each reconnect.
    let archive = "-V 5 -c -x 600 -i archive -q 1 -t plant/#";
    mosquitto("mosquitto_sub", cluster.mqtt(1), &format!("{archive} -E")).await?;
    let mut plc = Connection::connect(cluster.mqtt(1), &Connect::new(Version::V5, "plc")).await?;
    let property = [&[0x26][..], &raw::string("k"), &raw::string("v\r")].concat();
    plc.send(&raw::packet(
        0x32,
        &[&raw::string("plant/a"), &[0, 1, u8::try_from(property.len())?], &property],
    ))
    .await?;
    plc.expect_ack(0x40, 1).await?;
    drop(mosquitto("mosquitto_sub", cluster.mqtt(1), &format!("{archive} -W 2")).await);
    shows(
        cluster,
        "why archive plant/b",
        &["`plc` has published", "MQTT 5 properties", "lost its connection", "client purge"],
    )
    .await?;
    Ok(())
}

async fn check_protocol_errors(cluster: &Cluster) -> Result<()> {
    for (id, topic, shown) in
        [("z2m", &b"lamp #1"[..], r#""lamp #1""#), ("dtu", b"K\xfcche", r#""K\xfcche""#)]
    {
        let mut client = Connection::connect(cluster.mqtt(1), &Connect::new(Version::V311, id)).await?;
        client.send(&raw::packet(0x30, &[&[0, u8::try_from(topic.len())?], topic])).await?;
        client.until_closed().await?;
        shows(cluster, &format!("client events {id}"), &["topic name", shown]).await?;
        ensure!(
            column(cluster, &format!("client events {id}"), "cause").await? == ["other", "protocol_error"]
        );
    }
    // An empty will topic, and a will QoS without a will.
    for (id, flags, will, fault) in
        [("inverter", 0x06, &[0; 4][..], "will topic is empty"), ("relay", 0x0a, &[], "will QoS")]
    {
        let mut client = Connection::open(cluster.mqtt(1)).await?;
        client
            .send(&raw::packet(0x10, &[&raw::string("MQTT"), &[4, flags, 0, 0], &raw::string(id), will]))
            .await?;
        client.until_closed().await?;
        shows(cluster, &format!("client events {id}"), &["rejected", fault]).await?;
    }
    Ok(())
}

async fn check_duplicate_id(cluster: &Cluster) -> Result<()> {
    for _ in 0..10 {
        mosquitto("mosquitto_pub", cluster.mqtt(1), "-i script -t a -m 1 -q 1").await?;
    }
    let connect =
        async || Connection::connect(cluster.mqtt(1), &Connect::new(Version::V311, "ESP8266Client")).await;
    let mut current = connect().await?;
    until_ok("the alarm", DEADLINE, async || {
        std::mem::replace(&mut current, connect().await?).until_closed().await?;
        let messages = column(cluster, "alarms", "message").await.unwrap_or_default();
        let is_named = |message: &serde_json::Value| {
            message.as_str().is_some_and(|text| text.ends_with("ID \"ESP8266Client\"."))
        };
        ensure!(messages.iter().any(is_named), "{messages:?}");
        Ok(())
    })
    .await
    .map(drop)
}

async fn check_missing_acknowledgments(cluster: &Cluster) -> Result<()> {
    let mut stuck =
        Client::connect(Options::new(cluster.mqtt(1), "stuck", Version::V5).durable().manual_acks()).await?;
    stuck.subscribe("jobs", QoS::One).await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    publisher.publish("jobs", b"1", QoS::One, false).await?;
    stuck.next().await?;
    let flow = async {
        loop {
            publisher.publish("jobs", b"0", QoS::Zero, false).await?;
            stuck.next().await?;
        }
    };
    let diagnoses = async {
        shows(cluster, "top slow", &["stuck", "has not acknowledged"]).await?;
        shows(cluster, "why stuck jobs --json", &["unacknowledged"]).await
    };
    tokio::select! {
        diagnosed = diagnoses => diagnosed,
        failed = flow => failed,
    }
}
