//! Shared subscriptions with persistent sessions: online members are preferred, nothing is lost, and unacknowledged
//! messages are redispatched.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use tokio::select;
use zwerm_harness::{Client, Cluster, Message, Options, QoS, Version};

const FILTER: &str = "$share/workers/jobs/+";
const TOPIC: &str = "jobs/new";
/// The filter and topic of a second shared subscription.
const OTHER_FILTER: &str = "$share/workers/more/+";
const OTHER_TOPIC: &str = "more/new";

#[tokio::test]
async fn a_group_receives_each_message_once_whichever_members_are_online() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let mut one = member(&cluster, 1, "one").await?;
    let mut two = member(&cluster, 2, "two").await?;
    one.subscribe(FILTER, QoS::One).await?;
    two.subscribe(FILTER, QoS::One).await?;

    publish(&cluster, TOPIC, 0..100).await?;
    expect_between(&mut one, &mut two, numbers(0..100)).await?;

    // Until all nodes know that a member is offline, they may still choose it. Those messages then move to the other one.
    one.close().await?;
    publish(&cluster, TOPIC, 100..200).await?;
    let received = receive(&mut two, 100).await?;
    ensure!(received == numbers(100..200), "the only connected member got {received:?}");

    two.close().await?;
    publish(&cluster, TOPIC, 200..250).await?;
    let mut one = member(&cluster, 3, "one").await?;
    let mut two = member(&cluster, 1, "two").await?;
    ensure!(one.session_present() && two.session_present(), "a member's session is gone");
    expect_between(&mut one, &mut two, numbers(200..250)).await?;

    expect_no_more(&cluster, &mut one, &mut two).await?;
    one.close().await?;
    two.close().await?;
    cluster.finish().await
}

#[tokio::test]
async fn unacknowledged_messages_are_redispatched_when_a_members_session_ends() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut one = non_acking_member(&cluster, 1, "one").await?;
    one.subscribe(FILTER, QoS::One).await?;
    publish(&cluster, TOPIC, 0..20).await?;
    let unacked = receive(&mut one, 20).await?;
    ensure!(unacked == numbers(0..20), "the only member got {unacked:?}");
    drop(one);
    let mut two = member(&cluster, 3, "two").await?;
    two.subscribe(FILTER, QoS::One).await?;
    // A clean session ends the first member's session, on whichever node it was. In MQTT 3.1.1 the CONNECT flag alone
    // does that.
    let clean = Client::connect(Options::new(cluster.mqtt(2), "one", Version::V311)).await?;
    let moved = receive(&mut two, 20).await?;
    ensure!(moved == numbers(0..20), "unexpected redispatched messages: {moved:?}");
    clean.close().await?;

    // The same happens when a member with a clean session disconnects.
    let mut third =
        Client::connect(Options::new(cluster.mqtt(1), "third", Version::V5).manual_acks()).await?;
    third.subscribe(OTHER_FILTER, QoS::One).await?;
    publish(&cluster, OTHER_TOPIC, 20..40).await?;
    let unacked = receive(&mut third, 20).await?;
    ensure!(unacked == numbers(20..40), "the only member got {unacked:?}");
    two.subscribe(OTHER_FILTER, QoS::One).await?;
    third.close().await?;
    let moved = receive(&mut two, 20).await?;
    ensure!(moved == numbers(20..40), "unexpected redispatched messages: {moved:?}");
    cluster.node_mut(1).kill().await?;
    two.close().await?;
    cluster.finish().await
}

async fn member(cluster: &Cluster, node: usize, id: &str) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(node), id, Version::V5).durable()).await
}

/// Connects a member that acknowledges nothing.
async fn non_acking_member(cluster: &Cluster, node: usize, id: &str) -> Result<Client> {
    let options = Options::new(cluster.mqtt(node), id, Version::V5).durable();
    Client::connect(options.manual_acks()).await
}

async fn publish(cluster: &Cluster, topic: &str, numbers: std::ops::Range<u32>) -> Result<()> {
    let mut publisher = Client::connect(Options::new(cluster.mqtt(3), "boss", Version::V5)).await?;
    publisher.publish_all(topic, numbers.map(|number| number.to_string().into_bytes()), QoS::One).await?;
    publisher.close().await
}

fn numbers(range: std::ops::Range<u32>) -> BTreeSet<u32> {
    range.collect()
}

/// Receives the next `count` messages of a member, which must be distinct.
async fn receive(client: &mut Client, count: usize) -> Result<BTreeSet<u32>> {
    let mut seen = BTreeSet::new();
    while seen.len() < count {
        record(&mut seen, &client.next().await?)?;
    }
    Ok(seen)
}

fn record(seen: &mut BTreeSet<u32>, message: &Message) -> Result<()> {
    ensure!(seen.insert(message.text().parse()?), "duplicate: {message:?}");
    Ok(())
}

/// Checks that two members together receive exactly these messages, each once.
async fn expect_between(one: &mut Client, two: &mut Client, expected: BTreeSet<u32>) -> Result<()> {
    let mut seen = BTreeSet::new();
    while seen.len() < expected.len() {
        let message = select! { message = one.next() => message?, message = two.next() => message? };
        record(&mut seen, &message)?;
    }
    ensure!(seen == expected, "the group got {seen:?}");
    Ok(())
}

/// Checks that neither member has any message left.
async fn expect_no_more(cluster: &Cluster, one: &mut Client, two: &mut Client) -> Result<()> {
    for client in [one, two] {
        let before = receive_until_fence(cluster, client).await?;
        ensure!(before.is_empty(), "unexpected messages: {before:?}");
    }
    Ok(())
}

/// Publishes a fence message outside the group, and returns what the member receives before it.
async fn receive_until_fence(cluster: &Cluster, member: &mut Client) -> Result<Vec<Message>> {
    member.subscribe("fence", QoS::One).await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(2), "fence", Version::V5)).await?;
    publisher.publish("fence", b"fence", QoS::One, false).await?;
    let before = member.until_fence("fence").await?;
    member.unsubscribe("fence").await?;
    publisher.close().await?;
    Ok(before)
}
