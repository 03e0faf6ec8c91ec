//! Failover after `kill -9`: the other nodes keep serving, acknowledged data survives, and killed nodes recover from
//! disk.
//!
//! Correctness is asserted. Timings are only printed, next to the guaranteed failover time.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::timeout;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, get, until};

/// The guaranteed time to recover from the loss of a node.
const FAILOVER_TARGET: Duration = Duration::from_secs(5);
/// The timeout for one attempt to use a node, so that an attempt that hangs is retried.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
const RETAINED: usize = 60;

#[tokio::test]
async fn any_node_can_be_killed_and_restarts_with_all_data() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut round = 0;
    retain_all(&cluster, 1, round).await?;
    for victim in [1, 2, 3] {
        cluster.node_mut(victim).kill().await?;
        let killed = Instant::now();
        for survivor in (1..=3).filter(|node| *node != victim) {
            wait_until_serving(&cluster, survivor, killed, victim).await?;
            check_retained(&cluster, survivor, round).await?;
        }
        round += 1;
        retain_all(&cluster, victim % 3 + 1, round).await?;
        cluster.node_mut(victim).start()?;
        let restart_time = cluster.node_mut(victim).ready(2 * DEADLINE).await?;
        println!("node {victim} is ready {:.2} s after its restart", restart_time.as_secs_f64());
        for node in 1..=3 {
            check_retained(&cluster, node, round).await?;
        }
        wait_until_serving(&cluster, victim, Instant::now(), 0).await?;
    }
    cluster.finish().await
}

/// A delay of four seconds, which is enough to kill a node and elect new leaders for its shards.
const DELAY: &str = "$delayed/4";

#[tokio::test]
async fn a_delayed_message_survives_the_node_that_accepted_it() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut subscriber = Client::connect(Options::new(cluster.mqtt(3), "late", Version::V5)).await?;
    subscriber.subscribe("later/#", QoS::One).await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "early", Version::V311)).await?;
    let topics: Vec<String> = (0..8).map(|number| format!("{DELAY}/later/{number}")).collect();
    for topic in &topics {
        publisher.publish(topic, topic.as_bytes(), QoS::One, false).await?;
    }
    cluster.node_mut(1).kill().await?;
    let mut received = std::collections::BTreeSet::new();
    while received.len() < topics.len() {
        let message = subscriber.next().await?;
        let expected = message.text().replace(&format!("{DELAY}/"), "");
        ensure!(message.topic == expected, "{message:?}");
        ensure!(received.insert(message.topic.clone()), "duplicate: {message:?}");
    }
    subscriber.close().await?;
    cluster.finish().await
}

#[tokio::test]
async fn all_nodes_can_be_killed_and_restarted_in_any_order() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    for (round, order) in [[3, 1, 2], [2, 3, 1]].into_iter().enumerate() {
        retain_all(&cluster, order[0], round).await?;
        for node in 1..=3 {
            cluster.node_mut(node).kill().await?;
        }
        let started = Instant::now();
        for node in order {
            cluster.node_mut(node).start()?;
        }
        cluster.all_ready().await?;
        println!("cold start in order {order:?}: ready after {:.2} s", started.elapsed().as_secs_f64());
        for node in 1..=3 {
            check_retained(&cluster, node, round).await?;
        }
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_lone_survivor_of_three_acknowledges_nothing_and_recovers_with_a_second() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    retain_all(&cluster, 1, 0).await?;
    cluster.node_mut(1).kill().await?;
    cluster.node_mut(2).kill().await?;
    let http = cluster.node(3).http();
    let (_, took) = until("the minority to report that it is not ready", DEADLINE, async || {
        get(http, "/readyz").await.ok().filter(|answer| answer.status != 200)
    })
    .await?;
    println!("the minority reported not ready after {:.2} s", took.as_secs_f64());
    let alone = timeout(ATTEMPT_TIMEOUT, publish_once(&cluster, 3, "alone")).await;
    ensure!(!matches!(alone, Ok(Ok(()))), "a minority acknowledged a retained publish");
    let restarted = Instant::now();
    cluster.node_mut(2).start()?;
    wait_until_serving(&cluster, 3, restarted, 0).await?;
    check_retained(&cluster, 3, 0).await?;
    cluster.node_mut(1).start()?;
    cluster.all_ready().await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_subscriber_misses_nothing_while_another_node_is_killed_and_restarted() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut subscriber = client(&cluster, 2, "steady-s").await?;
    subscriber.subscribe("steady/+", QoS::One).await?;
    let mut publisher = client(&cluster, 1, "steady-p").await?;
    let mut longest = Duration::ZERO;
    for number in 0..300 {
        match number {
            100 => cluster.node_mut(3).kill().await?,
            200 => cluster.node_mut(3).start()?,
            _ => {}
        }
        let sent = Instant::now();
        publisher.publish("steady/t", number.to_string().as_bytes(), QoS::One, false).await?;
        longest = longest.max(sent.elapsed());
    }
    println!(
        "longest wait for a PUBACK: {:.3} s (guaranteed: {} s)",
        longest.as_secs_f64(),
        FAILOVER_TARGET.as_secs()
    );
    for number in 0..300 {
        let seen = subscriber.next().await?.text();
        ensure!(seen == number.to_string(), "expected {number}, got {seen}");
    }
    cluster.all_ready().await?;
    publisher.close().await?;
    subscriber.close().await?;
    cluster.finish().await
}

async fn client(cluster: &Cluster, node: usize, id: &str) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(node), id, Version::V5)).await
}

fn retained_topic(number: usize) -> String {
    format!("kept/{}/{number}", number % 7)
}

/// Publishes this round's retained value to every topic through one node, and waits for each acknowledgment.
async fn retain_all(cluster: &Cluster, node: usize, round: usize) -> Result<()> {
    let mut publisher = client(cluster, node, "keeper").await?;
    for number in 0..RETAINED {
        let value = format!("round {round}, value {number}");
        publisher.publish(&retained_topic(number), value.as_bytes(), QoS::One, true).await?;
    }
    publisher.close().await
}

/// Checks that a new subscriber on `node` receives the last acknowledged value of every retained topic.
async fn check_retained(cluster: &Cluster, node: usize, round: usize) -> Result<()> {
    let mut subscriber = client(cluster, node, &format!("reader-{node}")).await?;
    subscriber.subscribe("kept/#", QoS::One).await?;
    let mut seen = Vec::new();
    for number in 0..RETAINED {
        let message = subscriber
            .next()
            .await
            .with_context(|| format!("node {node}: received {number} of {RETAINED} retained messages"))?;
        ensure!(message.retain, "not retained: {message:?}");
        seen.push((message.topic.clone(), message.text()));
    }
    seen.sort();
    let mut expected: Vec<_> = (0..RETAINED)
        .map(|number| (retained_topic(number), format!("round {round}, value {number}")))
        .collect();
    expected.sort();
    ensure!(seen == expected, "node {node}: retained messages are {seen:?}");
    subscriber.close().await
}

/// Retries until connect, subscribe, publish and delivery work on a node. After a kill, prints the time elapsed since
/// `since`.
async fn wait_until_serving(cluster: &Cluster, node: usize, since: Instant, victim: usize) -> Result<()> {
    let mut attempt = 0;
    until(&format!("node {node} to serve clients"), 2 * DEADLINE, async || {
        attempt += 1;
        timeout(ATTEMPT_TIMEOUT, probe_once(cluster, node, attempt)).await.ok()?.ok()
    })
    .await?;
    if victim > 0 {
        let took = since.elapsed().as_secs_f64();
        let target = FAILOVER_TARGET.as_secs();
        println!(
            "node {victim} killed: node {node} served a new client after {took:.2} s (guaranteed: {target} s)"
        );
    }
    Ok(())
}

async fn probe_once(cluster: &Cluster, node: usize, attempt: usize) -> Result<()> {
    let topic = format!("probe/{node}/{attempt}");
    let mut probe = client(cluster, node, &format!("probe-{node}-{attempt}")).await?;
    probe.subscribe(&topic, QoS::One).await?;
    probe.publish(&topic, b"alive", QoS::One, false).await?;
    ensure!(probe.next().await?.text() == "alive");
    probe.close().await
}

async fn publish_once(cluster: &Cluster, node: usize, id: &str) -> Result<()> {
    let mut publisher = client(cluster, node, id).await?;
    publisher.publish("alone", b"lost?", QoS::One, true).await
}
