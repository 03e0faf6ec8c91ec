//! Readers that scan a long history. The benchmarks measure their effect on latency.

use anyhow::Result;
use futures::future::try_join_all;
use zwerm_harness::DEADLINE;

use super::client::{Client, anonymous, publish_numbers};
use super::{add_stream, start};

/// nats-io/nats-server#8031: filtered playback from a time stalled live traffic.
#[tokio::test]
async fn cold_readers_that_find_nothing_do_not_stall_live_traffic() -> Result<()> {
    let mut cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t/# --reader everyone").await?;
    publish_numbers(node, "t/history", 20_000).await?;
    // After a restart, the history is only on disk.
    cluster.node_mut(1).terminate(DEADLINE).await?;
    cluster.run().await?;

    let mut subscriber = Client::reading(node, anonymous("subscriber"), "t/live").await?;
    let mut publisher = Client::connect(node, anonymous("publisher")).await?;
    let readers = (0..10).map(|_| Client::reading(node, anonymous(""), "$SYS/stream/s/-1h/t/last"));
    let mut readers = try_join_all(readers).await?;
    for number in 0..100 {
        publisher.publish("t/live", &number.to_string()).await?;
        subscriber.expect(&[&number.to_string()]).await?;
    }
    // The readers have not been starved either.
    publisher.publish("t/last", "last").await?;
    for reader in &mut readers {
        reader.expect(&["last"]).await?;
    }
    cluster.finish().await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_filter_finds_the_last_of_a_million_messages() -> Result<()> {
    let cluster = start(&[]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t/# --reader everyone").await?;
    publish_numbers(node, "t/history", 999_999).await?;
    Client::connect(node, anonymous("publisher")).await?.publish("t/last", "last").await?;
    let mut oldest = Client::reading(node, anonymous("oldest"), "$SYS/stream/s/earliest/#").await?;
    oldest.expect(&["0"]).await?;
    let mut reader = Client::reading(node, anonymous("reader"), "$SYS/stream/s/earliest/t/last").await?;
    reader.expect(&["last"]).await?;
    cluster.finish().await
}
