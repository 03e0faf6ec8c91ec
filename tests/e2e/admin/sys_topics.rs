//! The `$SYS` topics that exporters and dashboards for mosquitto read.

use anyhow::{Context as _, Result};
use tokio::time::timeout;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version};

/// Waits until a topic below `$SYS/broker/` has a value that satisfies `accept`.
async fn await_value(cluster: &Cluster, topic: &str, accept: impl Fn(f64) -> bool) -> Result<()> {
    let mut reader = Client::connect(Options::new(cluster.mqtt(1), "reader", Version::V5)).await?;
    reader.subscribe(&format!("$SYS/broker/{topic}"), QoS::Zero).await?;
    let values = async {
        while !accept(reader.next().await?.text().parse()?) {}
        anyhow::Ok(())
    };
    timeout(DEADLINE, values).await?.with_context(|| format!("{topic} did not get the expected value"))?;
    reader.close().await
}

#[tokio::test]
async fn mosquitto_compatible_sys_topics_report_correct_values() -> Result<()> {
    let settings = ["cluster.shards=1", "mqtt.sys_interval=1", "mqtt.session_expiry_maximum=1"];
    let cluster = Cluster::start_with(1, &settings).await?;
    // Averages start at the first sample.
    await_value(&cluster, "load/publish/dropped/1min", |load| load < 0.01).await?;
    Client::leave_session(Options::new(cluster.mqtt(1), "expiring", Version::V311), "expiring", QoS::One)
        .await?;
    let mut client = Client::connect(Options::new(cluster.mqtt(1), "client", Version::V5)).await?;
    for filter in ["t", "$share/a/t", "$share/a/t", "$share/b/t", "$share/c/t"] {
        client.subscribe(filter, QoS::One).await?;
    }
    client.unsubscribe("$share/c/t").await?;
    client.publish("t", &[0; 10_000], QoS::One, false).await?;
    for (topic, range) in [
        ("publish/bytes/received", 10_000.0..=10_000.0),
        // The values of `$SYS` topics count, too.
        ("publish/bytes/sent", 30_000.0..=31_000.0),
        ("shared_subscriptions/count", 2.0..=2.0),
        ("clients/expired", 1.0..=1.0),
        ("connections/socket/count", 8.0..=8.0),
        ("load/sockets/1min", 0.1..=10.0),
        ("heap/current", 1e6..=1e10),
        ("heap/maximum", 1e6..=1e10),
    ] {
        await_value(&cluster, topic, |value| range.contains(&value)).await?;
    }
    cluster.finish().await
}
