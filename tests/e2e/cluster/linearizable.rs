//! Retained messages are linearizable: a client that subscribes after the PUBACK receives the value, on any node.
//!
//! Many publisher and subscriber pairs run concurrently, each on its own topic, so that they share disk syncs.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use zwerm_harness::{Client, Cluster, Options, QoS, Version};

const PAIRS: usize = 50;

#[tokio::test]
async fn a_subscribe_after_the_puback_always_sees_the_retained_message() -> Result<()> {
    check_reads(30).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn ten_thousand_subscribes_after_the_puback_see_the_retained_message() -> Result<()> {
    check_reads(200).await
}

async fn check_reads(rounds: usize) -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let started = Instant::now();
    let mut pairs = JoinSet::new();
    for pair in 0..PAIRS {
        let source = cluster.mqtt(1);
        let target = cluster.mqtt(3);
        pairs.spawn(async move {
            let publisher = Client::connect(Options::new(source, &format!("writer-{pair}"), Version::V5));
            let subscriber = Client::connect(Options::new(target, &format!("reader-{pair}"), Version::V311));
            run_rounds(pair, rounds, publisher.await?, subscriber.await?).await
        });
    }
    let mut seen = 0;
    while let Some(done) = pairs.join_next().await {
        seen += done??;
    }
    let elapsed = started.elapsed().as_secs_f64();
    println!("{seen} of {} reads saw the value acknowledged before, in {elapsed:.1} s", PAIRS * rounds);
    ensure!(seen == PAIRS * rounds);
    cluster.finish().await
}

/// Publishes and reads back `rounds` values; returns how many were seen.
async fn run_rounds(
    pair: usize,
    rounds: usize,
    mut publisher: Client,
    mut subscriber: Client,
) -> Result<usize> {
    let topic = format!("value/{pair}");
    let mut seen = 0;
    for round in 0..rounds {
        let value = format!("{pair} in round {round}");
        publisher.publish(&topic, value.as_bytes(), QoS::One, true).await?;
        subscriber.subscribe(&topic, QoS::One).await?;
        let message =
            subscriber.next().await.with_context(|| format!("{topic}: {value:?} was not delivered"))?;
        ensure!(message.retain, "not retained: {message:?}");
        ensure!(message.text() == value, "{topic}: {value:?} was acknowledged, but got {message:?}");
        subscriber.unsubscribe(&topic).await?;
        seen += 1;
    }
    publisher.close().await?;
    subscriber.close().await?;
    Ok(seen)
}
