//! Replaying a stream into the queue of a session or a connector.

use std::process::Stdio;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result, bail, ensure};
use axum::response::IntoResponse as _;
use bytes::BytesMut;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;
use zwerm_api_types::{ConnectorState, ConnectorTest, ReplayRequest, ReplayStep, StreamMessage};
use zwerm_harness::raw::{self, Connect, Connection};
use zwerm_harness::{
    Client, DEADLINE, Options, QoS, Signal, Version, cli, send_signal, until_ok, zwerm_binary,
};
use zwerm_state_machine::format_time;
use zwerm_wire::{self as wire, Decoder, Packet, Protocol, Role};

use super::{
    define, expect_listed, expect_refusal, go_offline, messages, publish, queued, run, start, wait_for_stream,
};
use crate::admin::bulk::answer;
use crate::connectors::harness::{ConnectorCluster, Counters, Sequence, number_of, numbered_payload};
use crate::connectors::http_server::HttpServer;
use crate::connectors::postgres::server::Postgres;

const REPLAY: &str = "connector replay orders --from earliest";
/// The options of a subscription, besides its QoS.
const NO_LOCAL: u8 = 0x04;
const RETAIN_AS_PUBLISHED: u8 = 0x08;

/// Leaves a persistent MQTT 5 session. Each subscription is a filter, its options and its identifier.
async fn leave_session(
    nodes: &ConnectorCluster,
    connect: &Connect<'_>,
    subscriptions: &[(&str, u8, u8)],
) -> Result<()> {
    let mut connection = Connection::connect(nodes.mqtt()[0], connect).await?;
    for (filter, options, identifier) in subscriptions {
        let parts: [&[u8]; 4] = [&[0, 1], &[2, 0x0b, *identifier], &raw::string(filter), &[*options]];
        connection.send(&raw::packet(raw::SUBSCRIBE, &parts)).await?;
        let suback = connection.expect(raw::SUBACK).await?;
        ensure!(suback.body.last() == Some(&(options & 3)), "{filter}: {suback:x?}");
    }
    connection.send(&[raw::DISCONNECT, 0]).await?;
    connection.until_closed().await.map(drop)
}

/// Returns the next message with all its properties.
async fn receive(connection: &mut Connection) -> Result<wire::Publish> {
    let frame = connection.next().await?;
    let mut decoder = Decoder::new(Role::Client, u32::MAX);
    decoder.set_protocol(Protocol::V5);
    match decoder.decode(&mut BytesMut::from(&raw::packet(frame.first_byte, &[&frame.body])[..]))? {
        Some(Packet::Publish(message)) => Ok(message),
        other => bail!("expected PUBLISH, got {other:?}"),
    }
}

/// Receives the copy of a stored message, and checks what all copies have in common.
async fn expect_copy(connection: &mut Connection, stored: &StreamMessage) -> Result<wire::Publish> {
    let copy = receive(connection).await?;
    assert_eq!(Some(String::from_utf8_lossy(&copy.payload).as_ref()), stored.payload.text.as_deref());
    ensure!(!copy.retain, "{copy:?}");
    let properties = copy.properties.iter().flat_map(|properties| &properties.user);
    let properties: Vec<(&str, &str)> = properties.map(|(name, value)| (&**name, &**value)).collect();
    assert_eq!(properties, [("zwerm-id", &*stored.id), ("zwerm-time", &format_time(stored.received_ms))]);
    Ok(copy)
}

/// A copy follows the subscriptions of its target, with QoS 1 at most and without the retain flag.
///
/// emqx/emqx#17175: deliveries lacked their subscription identifier.
#[tokio::test]
async fn a_replay_follows_the_subscriptions_of_an_offline_session() -> Result<()> {
    let nodes = start(&[], "").await?;
    let (mut shop, mut loader) = (nodes.client("shop").await?, nodes.client("loader").await?);
    shop.publish("orders/new/1", b"retained", QoS::Two, true).await?;
    shop.publish("orders/new/1", b"", QoS::One, true).await?;
    shop.publish("orders/unwanted", b"unwanted", QoS::One, false).await?;
    loader.publish("orders/new/2", b"own, with No Local", QoS::One, false).await?;
    loader.publish("orders/paid/2", b"own", QoS::One, false).await?;
    shop.publish("orders/new/7", b"two subscriptions", QoS::One, false).await?;
    shop.publish("orders/log", b"subscribed with QoS 0", QoS::One, false).await?;
    loader.close().await?;
    let stored = messages(&nodes, "orders", "").await?;
    let subscriptions = [
        ("orders/new/#", 2 | NO_LOCAL | RETAIN_AS_PUBLISHED, 1),
        ("orders/paid/#", 1, 2),
        ("orders/+/7", 1, 3),
        ("orders/log", 0, 4),
    ];
    leave_session(&nodes, &Connect::new(Version::V5, "loader").durable(), &subscriptions).await?;

    let replay = format!("{REPLAY} --to-client loader");
    run(&nodes, &replay, 1, &["would copy 5 messages", "execute old commands", "add --yes"]).await?;
    run(&nodes, &format!("{replay} --dry-run --topic orders/new/1"), 0, &["would copy 2 messages"]).await?;
    run(&nodes, &format!("{replay} --until {}", stored[0].id), 1, &["would copy 1 message "]).await?;
    run(&nodes, &format!("{replay} --topic orders/unwanted"), 0, &["no message of that period"]).await?;
    assert_eq!(queued(&nodes, "loader").await?, 0);
    run(&nodes, &format!("{replay} --yes"), 0, &["copied 5 messages to the client loader", "No Local"])
        .await?;
    run(&nodes, "audit --all", 0, &["orders from earliest to loader"]).await?;
    assert_eq!(messages(&nodes, "orders", "").await?, stored);

    let mut connection = Connection::resume(nodes.mqtt()[0], Version::V5, "loader").await?;
    for (index, qos, identifiers) in
        [(0, 1, &[1][..]), (1, 1, &[1]), (4, 1, &[2]), (5, 1, &[1, 3]), (6, 0, &[4])]
    {
        let copy = expect_copy(&mut connection, &stored[index]).await?;
        let mut found: Vec<u32> = copy.subscription_ids.iter().map(|id| id.get()).collect();
        found.sort_unstable();
        let topic = copy.topic.as_deref();
        assert_eq!((topic, copy.qos as u8, &found[..]), (Some(&*stored[index].topic), qos, identifiers));
    }
    check_bad_targets(&nodes).await?;
    nodes.finish().await
}

async fn check_bad_targets(nodes: &ConnectorCluster) -> Result<()> {
    define(nodes, "archive", "").await?;
    let mut clean = nodes.client("clean").await?;
    clean.subscribe("orders/#", QoS::One).await?;
    leave_session(nodes, &Connect::new(Version::V5, "idle").durable(), &[]).await?;
    for (mut body, status, cause) in [
        (json!({ "to_client": "unknown" }), 409, "has no persistent session"),
        (json!({ "to_client": "clean" }), 409, "has no persistent session"),
        (json!({ "to_client": "idle" }), 409, "has no subscriptions"),
        (json!({ "to_client": "$connector/archive" }), 400, "reserved for a connector"),
        (json!({ "to_connector": "unknown" }), 400, "no connector has this name"),
        (json!({ "to_connector": "archive" }), 400, "a stream cannot be the target"),
        (json!({ "to_connector": "orders" }), 400, "a stream cannot be the target"),
        (json!({ "to_client": "loader", "to_connector": "archive" }), 400, "exactly one"),
        (json!({}), 400, "exactly one"),
    ] {
        (body["from"], body["confirm"]) = (json!("earliest"), json!(true));
        expect_refusal(nodes, ("POST", "/connectors/orders/replay", &body.to_string()), status, cause)
            .await?;
    }
    run(nodes, &format!("{REPLAY} --to-client unknown --yes"), 1, &["has no persistent session"]).await?;
    let line = "connector replay unknown --from earliest --to-client loader";
    run(nodes, line, 1, &["no stream with this name"]).await.map(drop)
}

/// Mount points: a tenant gets only its own messages, without the mount point, and its ACL applies at delivery.
#[tokio::test]
async fn a_tenant_gets_only_what_a_live_subscription_would() -> Result<()> {
    let nodes = start(&[], "").await?;
    for topic in ["orders/bolt/new", "orders/acme/secret", "orders/acme/new"] {
        publish(&nodes, topic, 1..=1).await?;
    }
    let stored = messages(&nodes, "orders", "").await?;
    run(&nodes, "role set tenant --mount-point orders/%u/", 0, &[]).await?;
    run(&nodes, "role allow tenant all orders/%u/#", 0, &[]).await?;
    let password = "password of a tenant";
    let user = json!({ "add_user": { "name": "acme", "password": password, "roles": ["tenant"] } });
    nodes.call::<Value>("POST", "/access/change", &json!({ "changes": [user] }).to_string()).await?;
    let login = Connect::new(Version::V5, "loader").durable().with_login("acme", password);
    leave_session(&nodes, &login, &[("#", 1, 1)]).await?;
    run(&nodes, "role deny tenant subscribe orders/%u/secret --first", 0, &[]).await?;

    run(&nodes, &format!("{REPLAY} --to-client loader --yes"), 1, &["include its mount point"]).await?;
    let line = format!("{REPLAY} --to-client $mount/orders/acme//loader --yes");
    run(&nodes, &line, 0, &["copied 2 messages"]).await?;
    let mut connection = Connection::connect(nodes.mqtt()[0], &login).await?;
    let copy = expect_copy(&mut connection, &stored[2]).await?;
    assert_eq!(copy.topic.as_deref(), Some("new"));
    nodes.finish().await
}

/// The copies are queued for the member that is named, and move to the others like any backlog of the group (P13).
#[tokio::test]
async fn a_shared_subscription_spreads_a_replay() -> Result<()> {
    let nodes = start(&[], "").await?;
    publish(&nodes, "orders/1", 1..=50).await?;
    go_offline(&nodes, "away", "$share/loaders/orders/#").await?;
    let mut other = Client::connect(Options::new(nodes.mqtt()[0], "other", Version::V5).durable()).await?;
    other.subscribe("$share/loaders/orders/#", QoS::One).await?;
    run(&nodes, &format!("{REPLAY} --to-client away --yes"), 0, &["copied 50 messages"]).await?;
    let mut received = Vec::new();
    while received.len() < 50 {
        received.push(number_of(&other.next().await?.payload)?);
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(1..=50));
    nodes.finish().await
}

/// A connector delivers a copy with the ID and the time that the stream has, so a table ignores a repeated replay.
#[tokio::test]
async fn connectors_deliver_a_replay_with_the_ids_and_times_of_the_stream() -> Result<()> {
    let (postgres, nodes, remote) =
        tokio::try_join!(Postgres::start(), start(&[], ""), ConnectorCluster::start_small())?;
    publish(&nodes, "orders/1", 1..=19).await?;
    nodes.client("shop").await?.publish("orders/1", &numbered_payload(20), QoS::One, true).await?;
    let stored = expect_listed(&nodes, "orders", "", 1..=20).await?;
    let expected: Vec<_> =
        stored.iter().map(|message| format!("{}|{}", message.id, message.received_ms)).collect();
    let replay_to = async |name: &str, delivered| {
        nodes.wait_for_state(name, ConnectorState::Running).await?;
        run(&nodes, &format!("{REPLAY} --to-connector {name} --yes"), 0, &["copied 20 messages"]).await?;
        nodes.wait_for_counters(name, Counters { delivered, ..Counters::default() }).await
    };

    postgres.sql("GRANT CREATE ON SCHEMA public TO zwerm").await?;
    postgres.write_secrets(&nodes)?;
    let table = format!(
        "[[connector]]\nname = 'table'\ntype = 'postgres'\nfrom = ['orders/#']\n\
         url = 'postgres://zwerm@127.0.0.1:{}/postgres'\npassword_file = 'password'\nca = 'ca.pem'",
        postgres.port()
    );
    nodes.apply(&table).await?;
    nodes.call::<ConnectorTest>("POST", "/connectors/table/test", r#"{"create_table":true}"#).await?;
    for delivered in [20, 40] {
        replay_to("table", delivered).await?;
        let rows = "SELECT id, (extract(epoch FROM time) * 1000)::bigint FROM mqtt_messages ORDER BY id";
        assert_eq!(postgres.sql(rows).await?, expected.join("\n"));
    }

    let bodies = Arc::new(Mutex::new(Vec::new()));
    let received = Arc::clone(&bodies);
    let server = HttpServer::start(0, None, move |request| {
        received.lock().unwrap_or_else(PoisonError::into_inner).push(request.body);
        "".into_response()
    });
    let server = server.await?;
    let hook = "[[connector]]\nname = 'hook'\ntype = 'webhook'\nfrom = ['orders/#']\nbatch = 1";
    nodes.apply(&format!("{hook}\nurl = 'http://127.0.0.1:{}/'", server.port)).await?;
    replay_to("hook", 20).await?;
    let bodies = bodies.lock().unwrap_or_else(PoisonError::into_inner).clone();
    assert_eq!(bodies.len(), stored.len());
    for (body, message) in bodies.iter().zip(&stored) {
        let body: Value = serde_json::from_slice(body)?;
        let time = format_time(message.received_ms);
        ensure!(body["id"] == message.id && body["time"] == time && body["retain"] == false, "{body}");
    }

    // The stream of the other cluster shows what the bridge has sent. It also sends the retained message by itself.
    nodes.client("shop").await?.publish("orders/1", b"", QoS::One, true).await?;
    define(&remote, "orders", "").await?;
    let bridge = "[[connector]]\nname = 'bridge'\ntype = 'mqtt'\nout = [{ filter = 'orders/#' }]";
    nodes.apply(&format!("{bridge}\naddress = 'mqtt://{}'", remote.mqtt()[0])).await?;
    nodes.wait_for_state("bridge", ConnectorState::Running).await?;
    run(&nodes, &format!("{REPLAY} --until {} --to-connector bridge --yes", stored[19].id), 0, &[]).await?;
    nodes.wait_for_counters("bridge", Counters { delivered: 20, ..Counters::default() }).await?;
    let bridged = expect_listed(&remote, "orders", "", 1..=20).await?;
    ensure!(bridged.iter().all(|message| !message.retain), "an old value has become the retained one");
    nodes.finish().await?;
    remote.finish().await
}

/// A `zwerm ctl connector replay` into the session `loader` that runs in the background.
struct Replay {
    child: Child,
    notes: Lines<BufReader<ChildStderr>>,
}

impl Replay {
    fn start(nodes: &ConnectorCluster, range: &str) -> Result<Self> {
        let mut command = Command::new(zwerm_binary()?);
        command.args(["ctl", "connector", "replay", "orders", "--to-client", "loader", "--yes"]);
        command.args(range.split(' ')).args(nodes.cluster.node(1).ctl_options());
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let notes = BufReader::new(child.stderr.take().context("no standard error")?).lines();
        Ok(Self { child, notes })
    }

    /// Returns the next line on standard error that contains `words`.
    async fn note(&mut self, words: &str) -> Result<String> {
        let mut others = Vec::new();
        let search = async {
            while let Some(line) = self.notes.next_line().await? {
                if line.contains(words) {
                    return Ok(line);
                }
                others.push(line);
            }
            bail!("the command has exited")
        };
        let found = timeout(DEADLINE, search).await.map_err(anyhow::Error::from).flatten();
        found.with_context(|| format!("expected {words:?} after {others:?}"))
    }

    /// Waits until it has stopped early, and returns the options that continue it.
    async fn continuation(mut self) -> Result<String> {
        let line = self.note("to continue it, ").await?;
        self.finish(1).await?;
        let options = line.rsplit_once(", use ").context("no options")?.1;
        Ok(options.to_owned())
    }

    /// Checks the exit code, and returns the standard output.
    async fn finish(self, code: i32) -> Result<String> {
        let output = timeout(DEADLINE, self.child.wait_with_output()).await??;
        ensure!(output.status.code() == Some(code), "{output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

/// Empties the queue of `loader` into a sequence, until that has reached `last`.
async fn consume(nodes: &ConnectorCluster, sequence: &mut Sequence, last: u64) -> Result<()> {
    let mut loader =
        Client::connect(Options::new(nodes.mqtt()[0], "loader", Version::V311).durable()).await?;
    while sequence.highest < last {
        sequence.record(number_of(&loader.next().await?.payload)?)?;
    }
    let is_empty = async || {
        ensure!(queued(nodes, "loader").await? == 0, "the queue is not empty");
        Ok(())
    };
    until_ok("the acknowledgments", DEADLINE, is_empty).await?;
    loader.close().await
}

#[tokio::test]
async fn history_with_qos_0_survives_a_restart_of_its_consumer() -> Result<()> {
    let nodes = start(&[], "").await?;
    let mut sensor = nodes.client("sensor").await?;
    for number in 1..=300 {
        sensor.publish("orders/1", &numbered_payload(number), QoS::Zero, false).await?;
    }
    wait_for_stream(&nodes, "orders", "300 messages", |stream| stream.usage.messages == 300).await?;
    leave_session(&nodes, &Connect::new(Version::V5, "loader").durable(), &[("orders/1", 1, 1)]).await?;
    let said = run(&nodes, &format!("{REPLAY} --to-client loader --yes"), 0, &["copied 300"]).await?;
    ensure!(!said.contains("warning"), "{said}");
    let mut connection = Connection::resume(nodes.mqtt()[0], Version::V5, "loader").await?;
    assert_eq!(receive(&mut connection).await?.qos as u8, 1);
    drop(connection);
    let mut sequence = Sequence::default();
    consume(&nodes, &mut sequence, 300).await?;

    leave_session(&nodes, &Connect::new(Version::V5, "careless").durable(), &[("orders/1", 0, 1)]).await?;
    let line = format!("{REPLAY} --to-client careless --yes");
    run(&nodes, &line, 0, &["copied 300", "warning: the client subscribes with QoS 0"]).await?;

    let mixed = [("orders/1", 0, 1), ("$share/a/orders/1", 0, 2), ("$share/b/orders/1", 1, 3)];
    leave_session(&nodes, &Connect::new(Version::V5, "mixed").durable(), &mixed).await?;
    run(&nodes, &format!("{REPLAY} --to-client mixed --yes"), 0, &["copied 300"]).await?;
    let copy = receive(&mut Connection::resume(nodes.mqtt()[0], Version::V5, "mixed").await?).await?;
    assert_eq!((copy.qos as u8, copy.subscription_ids[0].get()), (1, 3));

    nodes
        .apply("[[connector]]\nname = 'again'\ntype = 'republish'\nfrom = ['orders/#']\ntopic = 'copy'")
        .await?;
    run(&nodes, &format!("{REPLAY} --to-connector again --dry-run"), 0, &["are republished with it"]).await?;
    nodes.finish().await
}

#[tokio::test]
async fn a_replay_says_that_it_omits_expired_messages() -> Result<()> {
    let nodes = start(&[], "").await?;
    go_offline(&nodes, "loader", "orders/1").await?;
    let port = nodes.mqtt()[0].port();
    let line = format!("pub -p {port} -V 5 -q 1 -t orders/1 -m old -D publish message-expiry-interval 1");
    ensure!(cli::zwerm(&line.split(' ').collect::<Vec<_>>()).await?.status.success());
    let line = format!("{REPLAY} --to-client loader --dry-run");
    let parts = ["would copy 0 messages", "omits 1 matching message whose Message Expiry Interval"];
    until_ok("the expiry", DEADLINE, async || run(&nodes, &line, 0, &parts).await).await?;
    nodes.finish().await
}

/// The signal arrives at any point of a step, or after the last one.
#[tokio::test]
async fn steps_are_bounded_and_a_signal_repeats_nothing() -> Result<()> {
    const COUNT: u64 = 6 * ReplayStep::MAX_COPIES;
    let nodes = start(&["mqtt.session_queue_messages=1000000"], "").await?;
    publish(&nodes, "orders/1", 1..=COUNT).await?;
    for client in ["loader", "program"] {
        go_offline(&nodes, client, "orders/1").await?;
    }
    let body = json!({ "from": "earliest", "to_client": "program", "confirm": true }).to_string();
    let step: ReplayStep = nodes.call("POST", "/connectors/orders/replay", &body).await?;
    ensure!(step.messages <= ReplayStep::MAX_COPIES && step.messages + step.remaining == COUNT, "{step:?}");

    let mut replay = Replay::start(&nodes, "--from earliest")?;
    let has_begun = async || {
        ensure!(queued(&nodes, "loader").await? > 0, "the queue is empty");
        Ok(())
    };
    until_ok("the first copies", DEADLINE, has_begun).await?;
    send_signal(replay.child.id().context("the replay has exited")?, Signal::INT)?;
    if let Ok(line) = replay.note("to continue it").await {
        let range = line.split_once("to continue it, use ").with_context(|| line.clone())?.1;
        Replay::start(&nodes, range)?.finish(0).await?;
    }
    assert_eq!(queued(&nodes, "loader").await?, COUNT);
    nodes.finish().await
}

/// A replay leaves half of the target's queue to live messages. The options that it prints continue it after SIGINT, and after
/// `kill -9` of the node.
#[tokio::test]
async fn a_replay_waits_for_its_target_and_continues_after_interruptions() -> Result<()> {
    let mut nodes = start(&["mqtt.session_queue_messages=100"], "").await?;
    publish(&nodes, "orders/1", 1..=300).await?;
    go_offline(&nodes, "loader", "orders/1").await?;
    let mut sequence = Sequence::default();

    let mut replay = Replay::start(&nodes, "--from earliest")?;
    let progress = replay.note("half full").await?;
    ensure!(progress.contains("copied 50 messages so far, with 250 left"), "{progress}");
    assert_eq!(queued(&nodes, "loader").await?, 50);
    send_signal(replay.child.id().context("the replay has exited")?, Signal::INT)?;
    let range = replay.continuation().await?;
    ensure!(progress.contains(&range), "{range} is not in {progress}");
    consume(&nodes, &mut sequence, 50).await?;

    let mut replay = Replay::start(&nodes, &range)?;
    replay.note("half full").await?;
    nodes.cluster.node_mut(1).kill().await?;
    let range = replay.continuation().await?;
    nodes.restart(1).await?;
    // The replay ends where the stream ended when it first began.
    publish(&nodes, "orders/later", 301..=301).await?;
    let replay = Replay::start(&nodes, &range)?;
    consume(&nodes, &mut sequence, 300).await?;
    assert_eq!(replay.finish(0).await?, "copied 200 messages to the client loader\n");
    assert_eq!(sequence.duplicates, 0);
    ensure!(range.ends_with(&messages(&nodes, "orders", "").await?[299].id), "{range}");
    check_overtaken_replay(&nodes).await?;
    nodes.finish().await
}

/// A replay that retention overtakes copies the rest, and fails with the size of the gap.
async fn check_overtaken_replay(nodes: &ConnectorCluster) -> Result<()> {
    let body = json!({ "from": "earliest", "to_client": "loader", "confirm": true }).to_string();
    let step: ReplayStep = nodes.call("POST", "/connectors/orders/replay", &body).await?;
    consume(nodes, &mut Sequence::default(), step.messages).await?;
    define(nodes, "orders", "max_messages = 11").await?;
    wait_for_stream(nodes, "orders", "its trimming", |stream| stream.usage.messages == 11).await?;
    let line =
        format!("connector replay orders --from {} --until {} --to-client loader --yes", step.last, step.end);
    let gap = format!("removed {} messages", 290 - step.messages);
    run(nodes, &line, 1, &["copied 10 messages", &gap]).await.map(drop)
}

/// A step that leaves copies in doubt is repeated for a connector, but never for a client.
#[tokio::test]
async fn a_replay_does_not_resend_unconfirmed_copies_to_a_client() -> Result<()> {
    let nodes = start(&[], "").await?;
    let status = nodes.cluster.node(1).api("GET", "/status", "").await?.body;
    // This server answers like a node whose first step has timed out.
    let server = HttpServer::start(0, None, move |request| {
        let Ok(ReplayRequest { from, .. }) = serde_json::from_slice(&request.body) else {
            return status.clone().into_response();
        };
        let range = ReplayStep { start: "a".into(), end: "c".into(), ..ReplayStep::default() };
        let step = match from.as_str() {
            "earliest" => ReplayStep { messages: 5, in_doubt: 3, remaining: 3, last: "b".into(), ..range },
            _ => ReplayStep { messages: 3, last: "c".into(), ..range },
        };
        json!(step).to_string().into_response()
    });
    let server = server.await?;
    for (option, code, copied) in [("--to-client", 1, "copied 5 "), ("--to-connector", 0, "copied 8 ")] {
        let line = format!("ctl {REPLAY} {option} loader --yes --http 127.0.0.1:{}", server.port);
        let mut command = Command::new(zwerm_binary()?);
        let output = timeout(DEADLINE, command.args(line.split(' ')).kill_on_drop(true).output()).await??;
        let notes = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(code) && output.stdout.starts_with(copied.as_bytes()),
            "{output:?}"
        );
        ensure!(notes.contains("up to 3 messages may be copied twice"), "{notes}");
        ensure!(code == 0 || notes.contains("use --from b --until c"), "{notes}");
    }
    nodes.finish().await
}

#[tokio::test]
async fn a_replay_on_a_terminal_copies_only_after_confirmation() -> Result<()> {
    let nodes = start(&[], "").await?;
    publish(&nodes, "orders/1", 1..=3).await?;
    go_offline(&nodes, "loader", "orders/1").await?;
    for (typed, result, copies) in [("n\n", "nothing was changed", 0), ("y\n", "copied 3 messages", 3)] {
        let shown = answer(&nodes.cluster, &format!("{REPLAY} --to-client loader"), typed).await?;
        ensure!(shown.contains("this would copy 3 messages") && shown.contains(result), "{shown}");
        assert_eq!(queued(&nodes, "loader").await?, copies);
    }
    nodes.finish().await
}
