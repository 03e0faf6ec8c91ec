//! Three nodes behave like one broker.

use anyhow::Result;
use zwerm_harness::{Client, Cluster, Options, QoS, Version};

use crate::{expect_retained, expect_sequence, options, publish_sequence};

#[tokio::test]
async fn messages_of_each_qos_reach_the_matching_subscribers_on_all_nodes() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let mut subscribers = Vec::new();
    for (node, version, filter) in
        [(1, Version::V5, "plant/oven/heat"), (2, Version::V311, "plant/+/heat"), (3, Version::V5, "plant/#")]
    {
        let client_id = format!("display-{node}");
        let mut subscriber = Client::connect(Options::new(cluster.mqtt(node), &client_id, version)).await?;
        subscriber.subscribe(filter, QoS::Two).await?;
        subscribers.push(subscriber);
    }
    for node in 1..=3 {
        let mut publisher = Client::connect(options(&cluster, node, &format!("sensor-{node}"))).await?;
        for qos in QoS::ALL {
            publisher.publish("office/oven/heat", b"matches no filter", qos, false).await?;
            publish_sequence(&mut publisher, "plant/oven/heat", qos).await?;
            for subscriber in &mut subscribers {
                expect_sequence(subscriber, "plant/oven/heat", qos).await?;
            }
        }
    }
    drop(subscribers);
    cluster.finish().await
}

#[tokio::test]
async fn every_node_serves_the_latest_retained_message() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    for (node, value) in [(1, "on"), (2, "dimmed"), (3, "off")] {
        let mut switch = Client::connect(options(&cluster, node, value)).await?;
        switch.publish("lamp", value.as_bytes(), QoS::One, true).await?;
        for node in 1..=3 {
            let mut reader = Client::connect(options(&cluster, node, &format!("{value}-{node}"))).await?;
            expect_retained(&mut reader, "lamp", value).await?;
        }
    }
    cluster.finish().await
}
