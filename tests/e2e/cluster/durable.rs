//! Persistent sessions: queued messages survive node failures, in order and without extra duplicates.
//!
//! This file drives rumqttc and mosquitto_sub. The paho checks are in `tests/external/clients/durable_suite.py`, which asks this
//! test to kill and start nodes.

use anyhow::{Context, Result, bail, ensure};
use futures::future::try_join_all;
use zwerm_harness::{
    Client, Cluster, DEADLINE, Message, MosquittoSub, Node, Options, OutputLine, Program, QoS, Version,
    clients_dir, mosquitto_pub, python,
};

const VERSIONS: [Version; 2] = [Version::V311, Version::V5];
/// The number of publishers that fill the large queue. Each sends `MESSAGES_EACH` messages.
const PUBLISHERS: usize = 4;
const MESSAGES_EACH: usize = 5_000;

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_large_queue_survives_two_node_kills_in_order_and_without_duplicates() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    Client::leave_session(Options::new(cluster.mqtt(1), "reader", Version::V5), "large/+", QoS::One).await?;
    fill(&cluster).await?;
    for victim in [1, 2] {
        cluster.node_mut(victim).kill().await?;
        cluster.node_mut(victim).start()?;
        cluster.all_ready().await?;
    }
    let mut reader = durable(&cluster, 3, "reader", Version::V5).await?;
    ensure!(reader.session_present(), "the session is gone");
    let mut next = [0; PUBLISHERS];
    for _ in 0..PUBLISHERS * MESSAGES_EACH {
        let message =
            reader.next().await.with_context(|| format!("after {next:?} of {MESSAGES_EACH} each"))?;
        let (publisher, number) = origin(&message)?;
        ensure!(
            number == next[publisher],
            "expected message {} of publisher {publisher}, got {message:?}",
            next[publisher]
        );
        next[publisher] += 1;
    }
    expect_no_more(&cluster, &mut reader, "large/0").await?;
    reader.close().await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_kill_during_delivery_loses_nothing_and_redeliveries_have_dup_set() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    Client::leave_session(Options::new(cluster.mqtt(2), "reader", Version::V311), "large/+", QoS::One)
        .await?;
    fill(&cluster).await?;
    let mut seen: Vec<Vec<usize>> = vec![Vec::new(); PUBLISHERS];
    for (node, upto) in [(3, 6_000), (1, 13_000), (2, PUBLISHERS * MESSAGES_EACH)] {
        let options = Options::new(cluster.mqtt(node), "reader", Version::V311).durable();
        let mut reader = Client::connect(options.manual_acks()).await?;
        ensure!(reader.session_present(), "the session is gone at node {node}");
        let mut redelivered = 0;
        while seen.iter().map(Vec::len).sum::<usize>() < upto {
            let message = reader.next().await?;
            let (publisher, number) = origin(&message)?;
            if seen[publisher].last().is_some_and(|last| number <= *last) {
                ensure!(message.dup, "sent again without DUP: {message:?}");
                redelivered += 1;
            } else {
                seen[publisher].push(number);
            }
            reader.acknowledge(&message).await?;
        }
        println!(
            "node {node}: {redelivered} messages were redelivered because a killed node lost their acknowledgments"
        );
        if upto < PUBLISHERS * MESSAGES_EACH {
            cluster.node_mut(node).kill().await?;
            reader.expect_closed().await?;
            cluster.node_mut(node).start()?;
            cluster.all_ready().await?;
        }
    }
    for (publisher, numbers) in seen.iter().enumerate() {
        ensure!(
            numbers.iter().copied().eq(0..MESSAGES_EACH),
            "messages of publisher {publisher} are missing"
        );
    }
    cluster.finish().await
}

#[tokio::test]
async fn unacknowledged_messages_are_redelivered_on_another_node_with_the_same_packet_id() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    for version in VERSIONS {
        let id = format!("forgetful-{version:?}");
        let topic = format!("forgetful/{version:?}");
        let mut reader = durable(&cluster, 1, &id, version).await?;
        ensure!(!reader.session_present(), "Session Present is set on the first connection");
        reader.subscribe(&topic, QoS::One).await?;
        drop(reader);
        publish(&cluster, 2, &topic, 0..20).await?;
        let mut first: Vec<Message> = Vec::new();
        for (round, node) in [3, 2, 1].into_iter().enumerate() {
            let options = Options::new(cluster.mqtt(node), &id, version).durable().manual_acks();
            let mut reader = Client::connect(options).await?;
            ensure!(reader.session_present(), "the session is gone at node {node}");
            for number in 0..20 {
                let message = reader.next().await?;
                ensure!(message.text() == number.to_string(), "expected message {number}, got {message:?}");
                match first.get(number) {
                    None => first.push(message),
                    Some(sent) => {
                        ensure!(message.dup, "round {round}: sent again without DUP: {message:?}");
                        ensure!(message.packet_id == sent.packet_id, "first {sent:?}, then {message:?}");
                    }
                }
            }
        }
        let mut reader = durable(&cluster, 2, &id, version).await?;
        for number in 0..20 {
            ensure!(reader.next().await?.text() == number.to_string());
        }
        expect_no_more(&cluster, &mut reader, &topic).await?;
        reader.close().await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn mosquitto_sub_receives_its_offline_queue_on_another_node_after_a_kill() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let sent: Vec<String> = (0..1_000).map(|number| format!("message {number}")).collect();
    let sessions = [("311", 1), ("311", 2), ("5", 1), ("5", 2)];
    let topic = |version: &str, qos: u8| format!("missed/{version}/{qos}");
    let subscribe = async |address, version: &str, qos| {
        let id = format!("mosquitto-{version}-{qos}");
        let expiry: &[&str] = if version == "5" { &["-x", "3600"] } else { &[] };
        MosquittoSub::start(
            address,
            version,
            &topic(version, qos),
            qos,
            &[&["-c", "-i", &id], expiry].concat(),
        )
        .await
    };
    let fill_queue = async |version, qos| {
        subscribe(cluster.mqtt(1), version, qos).await?.kill().await?;
        mosquitto_pub(cluster.mqtt(2), version, &topic(version, qos), qos, &sent, &[]).await
    };
    try_join_all(sessions.map(|(version, qos)| fill_queue(version, qos))).await?;
    cluster.node_mut(2).kill().await?;
    for (version, qos) in sessions {
        let topic = topic(version, qos);
        let mut resumed = subscribe(cluster.mqtt(3), version, qos).await.with_context(|| topic.clone())?;
        for text in &sent {
            let seen = resumed.next().await.with_context(|| topic.clone())?;
            ensure!(seen == format!("{topic} 0 {qos} {text}"), "{topic}: expected {text}, got {seen:?}");
        }
    }
    cluster.node_mut(2).start()?;
    cluster.all_ready().await?;
    cluster.finish().await
}

#[tokio::test]
// In CI, the other tests in this file cover the failover of sessions.
#[ignore = "slow: ./tests/run --full"]
async fn paho_sessions_survive_node_changes_and_kills() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let endpoints: Vec<_> = cluster.nodes().iter().map(Node::mqtt).collect();
    let script = clients_dir().join("durable_suite.py");
    let mut program = Program::start(&python()?, &script, &endpoints, &[])?;
    while let Some(line) = program.next().await? {
        match line {
            OutputLine::Check(check) => println!("{}: {}", check.name, check.detail),
            OutputLine::Event { event, node: Some(node), .. } => {
                match event.as_str() {
                    "kill" => cluster.node_mut(node).kill().await?,
                    "start" => {
                        cluster.node_mut(node).start()?;
                        cluster.node_mut(node).ready(2 * DEADLINE).await?;
                    }
                    other => bail!("unknown event {other:?} from the script"),
                }
                program.send_line("done").await?;
            }
            OutputLine::Event { event, .. } => bail!("event {event:?} from the script names no node"),
        }
    }
    let checks = program.finish().await?;
    println!("paho-mqtt, durable: {} checks", checks.len());
    cluster.finish().await
}

async fn durable(cluster: &Cluster, node: usize, id: &str, version: Version) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(node), id, version).durable()).await
}

/// Has `PUBLISHERS` clients, spread over all nodes, publish `MESSAGES_EACH` acknowledged messages each.
async fn fill(cluster: &Cluster) -> Result<()> {
    let started = std::time::Instant::now();
    let mut publishers = tokio::task::JoinSet::new();
    for publisher in 0..PUBLISHERS {
        let address = cluster.mqtt(publisher % 3 + 1);
        let id = format!("writer-{publisher}");
        publishers.spawn(async move {
            let mut client = Client::connect(Options::new(address, &id, Version::V5)).await?;
            let payloads = (0..MESSAGES_EACH).map(|number| format!("{publisher} {number}").into_bytes());
            client.publish_all(&format!("large/{publisher}"), payloads, QoS::One).await?;
            client.close().await
        });
    }
    while let Some(done) = publishers.join_next().await {
        done??;
    }
    println!(
        "{} messages acknowledged after {:.2} s",
        PUBLISHERS * MESSAGES_EACH,
        started.elapsed().as_secs_f64()
    );
    Ok(())
}

/// Returns the publisher and sequence number of a message.
fn origin(message: &Message) -> Result<(usize, usize)> {
    let text = message.text();
    let (publisher, number) =
        text.split_once(' ').with_context(|| format!("unexpected message: {message:?}"))?;
    let publisher = publisher.parse()?;
    let number = number.parse()?;
    ensure!(publisher < PUBLISHERS && number < MESSAGES_EACH, "unexpected message: {message:?}");
    Ok((publisher, number))
}

async fn publish(cluster: &Cluster, node: usize, topic: &str, numbers: std::ops::Range<usize>) -> Result<()> {
    let mut publisher = Client::connect(Options::new(cluster.mqtt(node), "writer", Version::V5)).await?;
    publisher.publish_all(topic, numbers.map(|number| number.to_string().into_bytes()), QoS::One).await?;
    publisher.close().await
}

/// Checks that the queue is empty: the next message on `topic` must be one that is published now.
async fn expect_no_more(cluster: &Cluster, reader: &mut Client, topic: &str) -> Result<()> {
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "fence", Version::V5)).await?;
    publisher.publish(topic, b"fence", QoS::One, false).await?;
    let before = reader.until_fence("fence").await?;
    ensure!(before.is_empty(), "{} unexpected messages, starting with {:?}", before.len(), before.first());
    publisher.close().await
}
