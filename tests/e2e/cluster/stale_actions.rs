//! Nothing of a client's abandoned attempts or earlier connections takes effect after its next connection (P9).
//!
//! These tests cover what the simulation cannot: the backlog and the closed sockets of a real kernel, and real Paho. A
//! paused node is never declared down, and each step waits for the previous one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use serde_json::Value;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::time::sleep;
use zwerm_harness::raw::{Connect, Connection, PUBACK, PUBREC, Publish, SUBACK, subscribe};
use zwerm_harness::{
    Client, Cluster, DEADLINE, Options, OutputLine, Program, QoS, Signal, Version, Will, clients_dir, python,
    send_signal, until_ok,
};

/// The node that is paused and finally killed, and one that keeps running.
const FAULTY: usize = 3;
const HEALTHY: usize = 1;
/// How long a client waits for a CONNACK. The result must be the same if it waits longer.
const CONNACK_TIMEOUT: Duration = Duration::from_secs(1);
const DEVICES: usize = 40;
const FENCE: &str = "fence";

#[tokio::test]
// In CI, `cluster::pauses` and the impatient clients of the simulation cover stale actions.
#[ignore = "slow: ./tests/run --full"]
async fn abandoned_attempts_and_late_wills_do_not_act_after_their_successors() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &["cluster.failure_timeout=3600", "cluster.shards=6"]).await?;
    check_qos_2_is_not_replayed(&mut cluster).await.context("an abandoned QoS 2 message")?;
    check_session_is_not_deleted(&mut cluster).await.context("an abandoned clean start")?;
    check_last_attempt_is_served(&mut cluster).await.context("a message that was sent during a pause")?;
    check_devices_end_up_online(&mut cluster).await.context("retained wills")?;
    cluster.finish().await
}

#[tokio::test]
async fn an_attempt_that_was_abandoned_in_the_accept_queue_does_not_take_over() -> Result<()> {
    let cluster = Cluster::start_with(1, &["limits.connect_rate=10", "limits.connect_burst=1"]).await?;
    let address = cluster.mqtt(HEALTHY);
    let connect = Connect::new(Version::V5, "valve");
    // This socket stands in for a connection to another node, which has no backlog.
    let mut newer = Connection::open(address).await?;
    let mut storm = Vec::new();
    for _ in 0..30 {
        storm.push(TcpStream::connect(address).await?);
    }
    let request = subscribe(Version::V5, 1, &["commands/valve"], QoS::One);
    let mut abandoned = abandon(address, &[connect.encode(), request]).await?;
    newer.handshake(&connect).await?;
    abandoned.until_closed().await?;
    newer.ping().await.context("the abandoned attempt took over")?;
    cluster.finish().await
}

/// Paho and a raw client each complete an exchange that they began with the paused node, and then reuse its packet ID.
async fn check_qos_2_is_not_replayed(cluster: &mut Cluster) -> Result<()> {
    let healthy = cluster.mqtt(HEALTHY);
    let ledger = || Options::new(healthy, "ledger", Version::V5).durable();
    Client::leave_session(ledger(), "payments/+", QoS::Two).await?;
    let script = clients_dir().join("paho_abandoned.py");
    let mut paho = Program::start(&python()?, &script, &[cluster.mqtt(FAULTY), healthy], &[])?;
    let till = Connect::new(Version::V311, "till").durable();
    let payment = |text: &'static str| Publish::new("payments/raw", text.as_bytes(), QoS::Two, 1);

    expect_event(&mut paho, "pause").await?;
    suspend(cluster).await?;
    paho.send_line("paused").await?;
    expect_event(&mut paho, "resume").await?;
    // The node accepts this connection after that of Paho, so its end shows that both have been read.
    let abandoned =
        abandon(cluster.mqtt(FAULTY), &[till.encode(), payment("first").encode(Version::V311)]).await?;
    publish_exactly_once(healthy, &till, Publish { dup: true, ..payment("first") }).await?;
    resume(cluster, abandoned).await?;

    paho.send_line("resumed").await?;
    paho.finish().await?;
    publish_exactly_once(healthy, &till, payment("second")).await?;
    let mut ledger = Client::connect_to_any(&[healthy], 0, ledger()).await?;
    let mut received: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for _ in 0..4 {
        let message = ledger.next().await?;
        received.entry(message.topic.clone()).or_default().push(message.text());
    }
    ensure!(received.values().all(|texts| *texts == ["first", "second"]), "{received:?}");
    ledger.close().await
}

/// The pipelined SUBSCRIBE keeps the attempt from looking like a connection that has nothing more to say.
async fn check_session_is_not_deleted(cluster: &mut Cluster) -> Result<()> {
    let healthy = cluster.mqtt(HEALTHY);
    let connect = Connect { clean_start: true, ..Connect::new(Version::V5, "valve").durable() };
    let request = subscribe(Version::V5, 1, &["commands/valve"], QoS::One);

    suspend(cluster).await?;
    let abandoned = abandon(cluster.mqtt(FAULTY), &[connect.encode(), request.clone()]).await?;
    let mut valve = connect_eventually(healthy, &connect).await?;
    valve.send(&request).await?;
    valve.expect(SUBACK).await?;
    drop(valve);
    let mut sender =
        Client::connect_to_any(&[healthy], 0, Options::new(healthy, "sender", Version::V5)).await?;
    sender.publish("commands/valve", b"open", QoS::One, false).await?;
    resume(cluster, abandoned).await?;

    let options = Options::new(healthy, "valve", Version::V5).durable();
    let mut valve = Client::connect_to_any(&[healthy], 0, options).await?;
    ensure!(valve.session_present(), "the session was deleted");
    valve.publish("commands/valve", FENCE.as_bytes(), QoS::One, false).await?;
    let queued = valve.until_fence(FENCE).await.context("the subscription was deleted")?;
    ensure!(queued.iter().any(|message| message.text() == "open"), "the queued message was deleted");
    valve.close().await
}

async fn check_devices_end_up_online(cluster: &mut Cluster) -> Result<()> {
    let healthy = cluster.mqtt(HEALTHY);
    // A will is delayed only if its topic's shard has to elect a leader.
    let leads_a_shard = |status: &Value| {
        let mut groups = status["groups"].as_array().into_iter().flatten();
        groups.any(|group| group["group"] != "control" && group["state"] == "leader")
    };
    cluster.node(FAULTY).wait_for_status("a leadership", 2 * DEADLINE, leads_a_shard).await?;
    let monitor = || Options::new(healthy, "monitor", Version::V5).durable();
    let old =
        try_join_all((0..DEVICES).map(|device| announce(cluster.mqtt(FAULTY), device, "first"))).await?;
    Client::leave_session(monitor(), "status/+", QoS::One).await?;

    cluster.node_mut(FAULTY).kill().await?;
    drop(old);
    let _connected = try_join_all((0..DEVICES).map(|device| announce(healthy, device, "online"))).await?;

    // Each old connection has one will, so no later one can follow these messages.
    let mut monitor = Client::connect_to_any(&[healthy], 0, monitor()).await?;
    let mut histories: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let is_complete =
        |history: &Vec<String>| ["offline", "online"].iter().all(|it| history.iter().any(|text| text == it));
    while histories.values().filter(|history| is_complete(history)).count() < DEVICES {
        let message = monitor.next().await.with_context(|| format!("after {histories:?}"))?;
        histories.entry(message.topic.clone()).or_default().push(message.text());
    }
    histories.retain(|_, history| history.last().is_none_or(|last| last != "online"));
    ensure!(histories.is_empty(), "connected devices were reported as offline: {histories:?}");

    let mut reader =
        Client::connect_to_any(&[healthy], 0, Options::new(healthy, "reader", Version::V5)).await?;
    reader.subscribe("status/+", QoS::One).await?;
    for _ in 0..DEVICES {
        let message = reader.next().await?;
        ensure!(message.retain && message.text() == "online", "{message:?} is retained");
    }
    Ok(())
}

/// Connects a device with a retained will, and publishes a retained status on the same topic.
async fn announce(address: SocketAddr, device: usize, status: &str) -> Result<Connection> {
    let id = format!("device-{device}");
    let topic = format!("status/{device}");
    let will = Will { topic: topic.clone(), payload: "offline".to_owned(), qos: QoS::One, retain: true };
    let connect = Connect { will: Some(will), ..Connect::new(Version::V311, &id) };
    let mut connection = connect_eventually(address, &connect).await?;
    let online = Publish { retain: true, ..Publish::new(&topic, status.as_bytes(), QoS::One, 1) };
    connection.send(&online.encode(Version::V311)).await?;
    connection.expect_ack(PUBACK, 1).await?;
    Ok(connection)
}

async fn expect_event(program: &mut Program, expected: &str) -> Result<()> {
    match program.next().await? {
        Some(OutputLine::Event { event, .. }) if event == expected => Ok(()),
        other => bail!("expected the event {expected:?}, got {other:?}"),
    }
}

/// A sensor that does not wait reports just before a pause and during it. Nothing has overtaken its second report.
async fn check_last_attempt_is_served(cluster: &mut Cluster) -> Result<()> {
    let healthy = cluster.mqtt(HEALTHY);
    let options = || Options::new(healthy, "logger", Version::V5).durable();
    Client::leave_session(options(), "readings", QoS::One).await?;
    let sensor = Connect::new(Version::V311, "sensor");
    let reading = Publish::new("readings", b"21", QoS::One, 1).encode(Version::V311);

    let before = connect_eventually(cluster.mqtt(FAULTY), &sensor).await?;
    suspend(cluster).await?;
    drop(before);
    let last = abandon(cluster.mqtt(FAULTY), &[sensor.encode(), reading]).await?;
    resume(cluster, last).await?;
    let mut logger = Client::connect_to_any(&[healthy], 0, options()).await?;
    ensure!(logger.next().await?.text() == "21");
    logger.close().await
}

/// Connects, and retries while the client's shard elects a leader.
async fn connect_eventually(address: SocketAddr, connect: &Connect<'_>) -> Result<Connection> {
    Ok(until_ok("a CONNACK", DEADLINE, async || Connection::connect(address, connect).await).await?.0)
}

async fn publish_exactly_once(
    address: SocketAddr,
    connect: &Connect<'_>,
    publish: Publish<'_>,
) -> Result<()> {
    let mut connection = connect_eventually(address, connect).await?;
    connection.send(&publish.encode(connect.version)).await?;
    connection.expect_ack(PUBREC, publish.packet_id).await?;
    connection.release(publish.packet_id).await
}

/// Sends packets that the node does not read yet, and gives up. Only the sending half is closed, which the node cannot tell from a full
/// close, so that the test can see when the node is done with the connection.
async fn abandon(address: SocketAddr, packets: &[Vec<u8>]) -> Result<Connection> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&packets.concat()).await?;
    sleep(CONNACK_TIMEOUT).await;
    stream.shutdown().await?;
    Ok(Connection::over(stream))
}

async fn suspend(cluster: &Cluster) -> Result<()> {
    send_signal(cluster.node(FAULTY).pid().context("the node is not running")?, Signal::STOP)?;
    wait_for_suspension(cluster, true).await
}

/// Lets the paused node continue, and waits until it has dealt with an abandoned connection and serves again.
async fn resume(cluster: &mut Cluster, mut abandoned: Connection) -> Result<()> {
    send_signal(cluster.node(FAULTY).pid().context("the node is not running")?, Signal::CONT)?;
    abandoned.until_closed().await?;
    wait_for_suspension(cluster, false).await?;
    cluster.all_ready().await.map(drop)
}

async fn wait_for_suspension(cluster: &Cluster, is_suspended: bool) -> Result<()> {
    let name = format!("node-{FAULTY}");
    let is_met = |status: &Value| {
        let mut rows = status["nodes"].as_array().into_iter().flatten();
        rows.any(|row| row["name"] == *name && row["suspended"] == is_suspended)
    };
    let what = if is_suspended { "the suspension" } else { "the resumption" };
    cluster.node(HEALTHY).wait_for_status(what, DEADLINE, is_met).await.map(drop)
}
