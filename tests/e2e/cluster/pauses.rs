//! A paused node is suspended and keeps its clients, unless the pause outlasts `cluster.failure_timeout`.
//!
//! The tests do not depend on timing: the failure timeout either cannot expire or is awaited. `tests/chaos` measures the
//! interruptions.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::sleep;
use zwerm_harness::raw::{Connect, Connection, DISCONNECT, PUBACK, Publish, SUBACK, subscribe};
use zwerm_harness::{
    Client, Cluster, DEADLINE, Options, QoS, Signal, Version, Will, get, request, send_signal, until_ok,
};

const SHORTEST_TIMEOUT: &str = "cluster.failure_timeout=1";
const LONGEST_TIMEOUT: &str = "cluster.failure_timeout=3600";
/// A pause that is longer than the lease and the shortest failure timeout together.
const LONG_PAUSE: Duration = Duration::from_secs(5);

const WILL_TOPIC: &str = "wills/device";
const COMMAND_TOPIC: &str = "commands/device";
/// The reason code Session Taken Over.
const TAKEN_OVER: u8 = 0x8e;

/// Three nodes, of which one that does not lead the control group is paused.
struct Scenario {
    cluster: Cluster,
    follower: usize,
    /// A node that keeps running.
    other: usize,
}

impl Scenario {
    async fn start(failure_timeout: &str) -> Result<Self> {
        let cluster = Cluster::start_with(3, &[failure_timeout, "cluster.shards=4"]).await?;
        let find_follower = |status: &Value| (1..=3).find(|number| row(status, *number)["role"] == "voter");
        let is_formed = |status: &Value| {
            (1..=3).any(|number| row(status, number)["role"] == "leader")
                && (1..=3).filter(|number| row(status, *number)["role"] == "voter").count() == 2
        };
        let status = cluster.node(1).wait_for_status("three voters", DEADLINE, is_formed).await?;
        let follower = find_follower(&status).context("the control group has no follower")?;
        Ok(Self { cluster, follower, other: follower % 3 + 1 })
    }

    /// Waits until the other node's row for the follower meets a condition, and returns that row.
    async fn wait_for_follower(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        let is_met = |status: &Value| condition(row(status, self.follower));
        let status = self.cluster.node(self.other).wait_for_status(what, DEADLINE, is_met).await?;
        Ok(row(&status, self.follower).clone())
    }

    /// Pauses the follower, and returns its row once it is suspended.
    async fn suspend(&self) -> Result<Value> {
        signal(&self.cluster, self.follower, Signal::STOP)?;
        self.wait_for_follower("the suspension", |row| row["suspended"] == true).await
    }

    /// Lets the follower continue, and waits until it serves again.
    async fn resume(&mut self) -> Result<()> {
        signal(&self.cluster, self.follower, Signal::CONT)?;
        self.wait_for_follower("the resumption", |row| row["state"] == "up" && row["suspended"] == false)
            .await?;
        self.cluster.all_ready().await.map(drop)
    }
}

/// Returns the row of a node in a status, or null.
fn row(status: &Value, number: usize) -> &Value {
    let name = format!("node-{number}");
    status["nodes"].as_array().into_iter().flatten().find(|row| row["name"] == *name).unwrap_or(&Value::Null)
}

fn signal(cluster: &Cluster, number: usize, signal: Signal) -> Result<()> {
    send_signal(cluster.node(number).pid().context("the node is not running")?, signal)
}

fn device_with_will() -> Connect<'static> {
    let will =
        Will { topic: WILL_TOPIC.to_owned(), payload: "gone".to_owned(), qos: QoS::One, retain: false };
    Connect { will: Some(will), ..Connect::new(Version::V5, "device") }
}

/// Connects a client that has no keep alive, and subscribes it to its commands.
async fn connect_device(cluster: &Cluster, number: usize, connect: &Connect<'_>) -> Result<Connection> {
    let mut device = Connection::connect(cluster.mqtt(number), connect).await?;
    device.send(&subscribe(Version::V5, 1, &[COMMAND_TOPIC], QoS::One)).await?;
    device.expect(SUBACK).await?;
    Ok(device)
}

/// Connects a subscriber. It retries, because its shard may be electing a leader.
async fn connect_subscriber(cluster: &Cluster, number: usize, id: &str, filter: &str) -> Result<Client> {
    let address = cluster.mqtt(number);
    let mut client = Client::connect_to_any(&[address], 0, Options::new(address, id, Version::V5)).await?;
    client.subscribe(filter, QoS::One).await?;
    Ok(client)
}

fn publish(topic: &str, payload: &str) -> Vec<u8> {
    Publish::new(topic, payload.as_bytes(), QoS::One, 1).encode(Version::V5)
}

/// Checks that the device's connection still works, and that the watcher has not received its will.
async fn check_device_never_left(device: &mut Connection, watcher: &mut Client) -> Result<()> {
    device.send(&publish(WILL_TOPIC, "still here")).await?;
    device.expect_ack(PUBACK, 1).await?;
    let wills = watcher.until_fence("still here").await?;
    ensure!(wills.is_empty(), "the will was published: {wills:?}");
    Ok(())
}

#[tokio::test]
async fn a_paused_single_node_keeps_its_connections_and_publishes_no_will() -> Result<()> {
    let cluster = Cluster::start_with(1, &[SHORTEST_TIMEOUT]).await?;
    let mut watcher = connect_subscriber(&cluster, 1, "watcher", WILL_TOPIC).await?;
    let mut device = connect_device(&cluster, 1, &device_with_will()).await?;

    signal(&cluster, 1, Signal::STOP)?;
    // This is the fault itself. The result must be the same if it lasts longer.
    sleep(LONG_PAUSE).await;
    signal(&cluster, 1, Signal::CONT)?;

    check_device_never_left(&mut device, &mut watcher).await?;
    let status = cluster.node(1).status().await?;
    let node = row(&status, 1);
    ensure!(node["state"] == "up" && node["last_suspension"].is_null(), "the node was suspended: {node}");
    cluster.finish().await
}

#[tokio::test]
async fn a_paused_follower_is_suspended_and_resumes_with_its_client() -> Result<()> {
    let mut scenario = Scenario::start(LONGEST_TIMEOUT).await?;
    let Scenario { cluster, follower, other } = &scenario;
    let mut watcher = connect_subscriber(cluster, *other, "watcher", WILL_TOPIC).await?;
    let mut device = connect_device(cluster, *follower, &device_with_will()).await?;
    let mut sender = Connection::connect(cluster.mqtt(*other), &Connect::new(Version::V5, "sender")).await?;

    let node = scenario.suspend().await?;
    ensure!(node["state"] == "up" && node["last_suspension"]["symptom"] == "silence", "{node}");
    // The other nodes confirm a subscription without the suspended node, which must honor it when it resumes (P4).
    let mut newcomer = connect_subscriber(cluster, *other, "newcomer", "readings").await?;
    device.send(&publish("readings", "sent during the pause")).await?;
    scenario.resume().await?;
    device.expect_ack(PUBACK, 1).await?;
    ensure!(newcomer.next().await?.text() == "sent during the pause");
    check_device_never_left(&mut device, &mut watcher).await?;

    // The node keeps its routes during a suspension, so a message for its clean session waits for it (P1).
    scenario.suspend().await?;
    sender.send(&publish(COMMAND_TOPIC, "open")).await?;
    scenario.resume().await?;
    sender.expect_ack(PUBACK, 1).await?;
    ensure!(device.next().await?.message(Version::V5)?.text() == "open");
    scenario.cluster.finish().await
}

#[tokio::test]
async fn a_takeover_during_a_suspension_closes_the_old_connection_and_discards_its_input() -> Result<()> {
    let mut scenario = Scenario::start(LONGEST_TIMEOUT).await?;
    let Scenario { cluster, follower, other } = &scenario;
    let mut old = connect_device(cluster, *follower, &Connect::new(Version::V5, "device").durable()).await?;

    scenario.suspend().await?;
    let address = cluster.mqtt(*other);
    let options = Options::new(address, "device", Version::V5).durable();
    let mut new = Client::connect_to_any(&[address], 0, options).await?;
    ensure!(new.session_present(), "the session was lost");
    new.publish(COMMAND_TOPIC, b"after the takeover", QoS::One, false).await?;
    ensure!(new.next().await?.text() == "after the takeover");
    old.send(&publish(COMMAND_TOPIC, "from the old connection")).await?;

    scenario.resume().await?;
    for frame in old.until_closed().await? {
        let is_expected = frame.first_byte == DISCONNECT && frame.reason_code()? == TAKEN_OVER;
        ensure!(is_expected, "the old connection received {frame:x?}");
    }
    let address = scenario.cluster.mqtt(scenario.follower);
    let mut sender = Client::connect(Options::new(address, "sender", Version::V5)).await?;
    sender.publish(COMMAND_TOPIC, b"fence", QoS::One, false).await?;
    let mut received = new.until_fence("fence").await?;
    // QoS 1 allows a repetition when the shard's leader changes.
    received.retain(|message| message.text() != "after the takeover");
    ensure!(received.is_empty(), "input of the old connection was published: {received:?}");
    scenario.cluster.finish().await
}

#[tokio::test]
async fn a_connect_that_was_abandoned_during_a_suspension_takes_nothing_over() -> Result<()> {
    let mut scenario = Scenario::start(LONGEST_TIMEOUT).await?;
    let Scenario { cluster, follower, other } = &scenario;
    let mut watcher = connect_subscriber(cluster, *other, "watcher", WILL_TOPIC).await?;

    scenario.suspend().await?;
    // The newcomer's SUBACK shows that the follower's lease has expired.
    connect_subscriber(cluster, *other, "newcomer", "readings").await?;
    let mut abandoned = Vec::new();
    for last_packet in [&[][..], &[DISCONNECT, 0]] {
        let mut stream = TcpStream::connect(cluster.mqtt(*follower)).await?;
        stream.write_all(&[&device_with_will().encode()[..], last_packet].concat()).await?;
        stream.shutdown().await?;
        abandoned.push(Connection::over(stream));
    }
    let mut device = connect_device(cluster, *other, &device_with_will()).await?;

    scenario.resume().await?;
    for mut connection in abandoned {
        connection.until_closed().await?;
    }
    check_device_never_left(&mut device, &mut watcher).await?;
    scenario.cluster.finish().await
}

#[tokio::test]
async fn a_follower_that_stays_paused_is_declared_down_and_its_wills_are_published() -> Result<()> {
    let mut scenario = Scenario::start(SHORTEST_TIMEOUT).await?;
    let Scenario { cluster, follower, other } = &scenario;
    let watcher = || Options::new(cluster.mqtt(*other), "watcher", Version::V5).durable();
    Client::leave_session(watcher(), WILL_TOPIC, QoS::One).await?;
    let mut device = connect_device(cluster, *follower, &device_with_will()).await?;

    signal(cluster, *follower, Signal::STOP)?;
    scenario.wait_for_follower("the node to be declared down", |row| row["state"] == "down").await?;
    let mut watcher = Client::connect_to_any(&[cluster.mqtt(*other)], 0, watcher()).await?;
    ensure!(watcher.next().await?.text() == "gone");

    scenario.resume().await?;
    device.until_closed().await?;
    scenario.cluster.finish().await
}

#[tokio::test]
async fn requests_fail_instead_of_answering_without_the_paused_nodes() -> Result<()> {
    let mut scenario = Scenario::start(LONGEST_TIMEOUT).await?;
    let http = scenario.cluster.node(scenario.other).http();
    let fetch_sockets = async || request(http, "POST", "/api/v1/socketio/do", &[], r#"{"fetch":true}"#).await;
    let delete_retained =
        async || request(http, "DELETE", "/api/v1/retained/message?topic=absent", &[], "").await;

    scenario.suspend().await?;
    // The request fails for another reason while its own shard elects a leader.
    let names_the_cause = async || {
        let answer = fetch_sockets().await?;
        ensure!(answer.status == 503 && answer.body.contains("list its sockets"), "{answer:?}");
        Ok(())
    };
    until_ok("an error for the incomplete list", DEADLINE, names_the_cause).await?;

    // Without a majority, the node cannot know that the topic has no message.
    let third = scenario.other % 3 + 1;
    signal(&scenario.cluster, third, Signal::STOP)?;
    let has_no_lease = async || {
        ensure!(get(http, "/readyz").await?.status == 503, "the node is ready");
        Ok(())
    };
    until_ok("the loss of the majority", DEADLINE, has_no_lease).await?;
    let answer = delete_retained().await?;
    ensure!(answer.status == 503, "{answer:?}");

    signal(&scenario.cluster, third, Signal::CONT)?;
    scenario.resume().await?;
    let are_answered = async || {
        let statuses = [fetch_sockets().await?.status, delete_retained().await?.status];
        ensure!(statuses == [200, 404], "{statuses:?}");
        Ok(())
    };
    until_ok("complete answers", DEADLINE, are_answered).await?;
    scenario.cluster.finish().await
}
