//! The lists of the HTTP API: clients, subscriptions, queues and retained messages. The cluster has more nodes than
//! replicas, so every node reads some shards from other nodes.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::raw::{Connect, Connection, DISCONNECT, Frame};
use zwerm_harness::{
    CLIENT_NAME, Certificates, Client, Cluster, DEADLINE, Node, Options, Program, QoS, Transport, Version,
    Will, repository, until, until_ok,
};

use crate::admin::pagination::{all_items, call, encode, fetch};

const HOSTILE: &str = "<img src=x onerror=alert(1)>/../%2F?&#é \"\\";
const OFFLINE_SESSIONS: usize = 20;
const QUEUED_MESSAGES: usize = 7;
const LARGE_PAYLOAD_BYTES: usize = 512 * 1024;

/// The retained topics in the order of the list, which compares level by level.
const TOPICS: [&str; 9] =
    ["/", "/a", "plant", "plant/", "plant/1/t", "plant/2/t", "plant/2/u", "plant!", "z/large"];

/// A client ID that is too long to be used as a cursor.
fn long_id() -> String {
    format!("long-{}", "x".repeat(65_000))
}

fn offline_ids() -> Vec<String> {
    (0..OFFLINE_SESSIONS).map(|number| format!("meter-{number:02}")).collect()
}

/// Waits until one field of all items of a list has the expected values. A replica may be slightly behind.
async fn expect_column(node: &Node, path: &str, field: &str, expected: &Value) -> Result<()> {
    until_ok(path, DEADLINE, async || {
        let column: Value = all_items(node, path).await?.iter().map(|item| item[field].clone()).collect();
        ensure!(
            column == *expected,
            "the last result was {}",
            column.to_string().replace(&long_id(), "LONG")
        );
        Ok(())
    })
    .await
    .map(drop)
}

/// Checks that an object has at least the expected fields.
fn expect_fields(found: &Value, expected: &Value) -> Result<()> {
    for (field, value) in expected.as_object().context("expected an object")? {
        ensure!(found[field] == *value, "{field} is {} instead of {value}", found[field]);
    }
    Ok(())
}

/// The clients that stay connected.
struct Connected {
    hostile: Client,
    _others: Vec<Client>,
}

#[tokio::test]
async fn lists_are_complete_on_every_node_and_survive_the_loss_of_one() -> Result<()> {
    check_lists(false).await
}

#[tokio::test]
// In CI, `admin::ctl_inspect` lists through a balancer.
#[ignore = "slow: ./tests/run --full"]
async fn lists_are_complete_through_a_balancer() -> Result<()> {
    check_lists(true).await
}

async fn check_lists(is_balanced: bool) -> Result<()> {
    let (mut cluster, certificates) = Cluster::start_with_transports(4, &["mqtt.max_inflight=2"]).await?;
    if is_balanced {
        cluster.start_balancer().await?;
    }
    let mut connected = populate(&cluster, &certificates).await?;
    for node in cluster.nodes() {
        check_clients(node).await?;
        check_subscriptions(node).await?;
        check_queues(node).await?;
        check_retained(node).await?;
    }
    check_details(cluster.node(1)).await?;
    check_errors(cluster.node(2)).await?;
    check_socket(&cluster).await?;
    check_disconnect(&cluster, &mut connected.hostile).await?;
    check_reason_code(&cluster).await?;

    cluster.node_mut(4).kill().await?;
    // At first the node is only unreachable, so each shard has to fall back to another replica.
    for node in cluster.nodes().iter().take(3) {
        let page = fetch(node, "/retained").await?;
        ensure!(page["items"].as_array().map(Vec::len) == Some(TOPICS.len()) && page["missing"] == json!([]));
    }
    for node in cluster.nodes().iter().take(3) {
        check_without_node_4(node).await?;
    }
    check_wide_tree(&cluster).await?;
    cluster.finish().await
}

async fn populate(cluster: &Cluster, certificates: &Certificates) -> Result<Connected> {
    let options = |node: usize, id: &str| Options::new(cluster.mqtt(node), id, Version::V5);
    for (number, id) in offline_ids().iter().enumerate() {
        let mut client = Client::connect(options(number % 3 + 1, id).durable()).await?;
        client.subscribe(&format!("meters/{number}/#"), QoS::One).await?;
        client.close().await?;
    }
    Client::connect(options(1, &long_id()).durable()).await?.close().await?;
    let will = Will { topic: "gone".into(), payload: "bye".into(), qos: QoS::Zero, retain: false };
    let mut hostile = Client::connect(options(2, HOSTILE).durable().with_will(will)).await?;
    hostile.subscribe("alarms/+", QoS::Two).await?;
    hostile.subscribe("$share/g/jobs", QoS::One).await?;
    let mut slow = Client::connect(options(4, "slow").manual_acks()).await?;
    slow.subscribe("meters/3/+", QoS::One).await?;
    slow.subscribe("alarms/+", QoS::Zero).await?;
    let secured = Options::new(cluster.node(3).address(Transport::Tls), "pump", Version::V311);
    let mut pump = Client::connect(secured.over_tls(certificates.rustls()?)).await?;
    let payloads = (1..=QUEUED_MESSAGES).map(|number| number.to_string().into_bytes());
    pump.publish_all("meters/3/kwh", payloads, QoS::One).await?;
    for topic in TOPICS.into_iter().chain(["$app/state"]) {
        let payload = if topic == "z/large" { vec![0xff; LARGE_PAYLOAD_BYTES] } else { topic.into() };
        pump.publish(topic, &payload, QoS::One, true).await?;
    }
    Ok(Connected { hostile, _others: vec![slow, pump] })
}

async fn check_clients(node: &Node) -> Result<()> {
    let offline = [vec![long_id()], offline_ids()].concat();
    let all = [&[HOSTILE.to_owned()], &offline[..], &["pump".to_owned(), "slow".to_owned()]].concat();
    for (query, expected) in [
        ("limit=1000".to_owned(), json!(all)),
        ("limit=2".to_owned(), json!(all)),
        ("limit=3&prefix=meter-1".to_owned(), json!(offline_ids()[10..])),
        (format!("prefix={}", encode("<img src")), json!([HOSTILE])),
        ("prefix=nobody".to_owned(), json!([])),
        ("limit=1&connected=true".to_owned(), json!([HOSTILE, "pump", "slow"])),
        ("connected=false".to_owned(), json!(offline)),
        ("persistent=false".to_owned(), json!(["pump", "slow"])),
        ("persistent=true&connected=true".to_owned(), json!([HOSTILE])),
        ("node=node-4".to_owned(), json!(["slow"])),
        ("protocol=socketio".to_owned(), json!([])),
        (format!("user={CLIENT_NAME}"), json!(["pump"])),
        ("user=nobody".to_owned(), json!([])),
        ("limit=1&min_queued=3".to_owned(), json!(["meter-03", "slow"])),
        ("min_queued=8".to_owned(), json!([])),
    ] {
        expect_column(node, &format!("/clients?{query}"), "id", &expected).await?;
    }
    expect_column(node, "/clients?connected=true", "subscription_count", &json!([2, 0, 2])).await?;
    let page = fetch(node, "/clients?connected=true&limit=3").await?;
    expect_fields(&page, &json!({"next": null, "missing": []}))?;
    ensure!(page["as_of"].as_object().is_some_and(|shards| shards.len() == 16), "{page}");
    ensure!(page["items"][1]["connection"].is_null(), "{page}");
    let detailed = fetch(node, "/clients?prefix=pump&detail=true").await?;
    expect_fields(&detailed["items"][0]["connection"], &json!({"user": CLIENT_NAME}))
}

async fn check_subscriptions(node: &Node) -> Result<()> {
    let all =
        [&[HOSTILE.to_owned(), HOSTILE.to_owned()], &offline_ids()[..], &["slow".into(), "slow".into()]];
    for (query, expected) in [
        ("limit=5".to_owned(), json!(all.concat())),
        ("limit=1&topic=meters/3/kwh".to_owned(), json!(["meter-03", "slow"])),
        ("topic=jobs".to_owned(), json!([HOSTILE])),
        (format!("filter={}", encode("alarms/+")), json!([HOSTILE, "slow"])),
        ("filter=alarms/fire".to_owned(), json!([])),
    ] {
        expect_column(node, &format!("/subscriptions?{query}"), "client_id", &expected).await?;
    }
    expect_column(node, "/subscriptions?topic=alarms/fire", "qos", &json!([2, 0])).await?;
    expect_column(node, "/subscriptions?topic=alarms/fire", "persistent", &json!([true, false])).await
}

async fn check_queues(node: &Node) -> Result<()> {
    let positions = json!((1..=QUEUED_MESSAGES).collect::<Vec<_>>());
    expect_column(node, "/clients/meter-03/queue?limit=3", "position", &positions).await?;
    expect_column(node, "/clients/meter-04/queue?limit=3", "position", &json!([])).await?;
    let stored = fetch(node, "/clients/meter-03/queue?payload=true").await?;
    let last = &stored["items"][QUEUED_MESSAGES - 1];
    let expected =
        json!({"topic": "meters/3/kwh", "qos": 1, "size": 1, "publisher": "pump", "persistent": true});
    expect_fields(last, &expected)?;
    ensure!(last["payload"]["text"] == "7" && last["received_ms"].is_u64(), "{last}");
    // Two messages are in flight, and the others wait in the mailbox.
    let payloads =
        (3..=QUEUED_MESSAGES).map(|n| json!({"text": n.to_string(), "base64": null, "truncated": false}));
    expect_column(node, "/clients/slow/queue?limit=2&payload=true", "payload", &payloads.collect()).await
}

async fn check_retained(node: &Node) -> Result<()> {
    for (filter, expected) in [
        ("#", json!(TOPICS)),
        ("plant/#", json!(TOPICS[2..7])),
        ("+/+/t", json!(["plant/1/t", "plant/2/t"])),
        ("/+", json!(["/", "/a"])),
        ("plant", json!(["plant"])),
        ("$app/#", json!(["$app/state"])),
    ] {
        expect_column(node, &format!("/retained?limit=2&filter={}", encode(filter)), "topic", &expected)
            .await?;
    }
    expect_column(node, "/retained?filter=z/large", "size", &json!([LARGE_PAYLOAD_BYTES])).await?;
    for (query, field, expected) in [
        ("", "name", json!(["", "$app", "plant", "plant!", "z"])),
        ("", "descendants", json!([2, 1, 4, 0, 1])),
        ("&under=", "topic", json!(["/", "/a"])),
        ("&under=plant", "name", json!(["", "1", "2"])),
        ("&under=plant", "descendants", json!([0, 1, 2])),
        ("&under=plant/2", "descendants_exact", json!([true, true])),
        ("&under=plan", "name", json!([])),
    ] {
        expect_column(node, &format!("/retained/tree?limit=2{query}"), field, &expected).await?;
    }
    let level = fetch(node, "/retained/tree?under=z").await?;
    expect_fields(&level["items"][0]["message"], &json!({"topic": "z/large", "size": LARGE_PAYLOAD_BYTES}))?;
    let text = fetch(node, "/retained/message?topic=plant/1/t").await?;
    ensure!(text["payload"]["text"] == "plant/1/t" && text["publisher"] == "pump", "{text}");
    let large = &fetch(node, "/retained/message?topic=z/large").await?["payload"];
    let length = large["base64"].as_str().map(str::len);
    ensure!(large["truncated"] == false && length == Some(LARGE_PAYLOAD_BYTES.div_ceil(3) * 4), "{length:?}");
    Ok(())
}

async fn check_details(node: &Node) -> Result<()> {
    let hostile = fetch(node, &format!("/clients/{}", encode(HOSTILE))).await?;
    let expected =
        json!({"id": HOSTILE, "connected": true, "persistent": true, "will_topic": "gone", "missing": []});
    expect_fields(&hostile, &expected)?;
    ensure!(hostile["node"]["name"] == "node-2" && hostile["connection"]["address"].is_string(), "{hostile}");
    expect_fields(&hostile["subscriptions"][0], &json!({"filter": "$share/g/jobs", "qos": 1}))?;
    let slow = fetch(node, "/clients/slow").await?;
    expect_fields(&slow["subscriptions"][1], &json!({"filter": "meters/3/+", "persistent": false}))?;
    let offline = fetch(node, "/clients/meter-03").await?;
    let bytes = QUEUED_MESSAGES * ("meters/3/kwh".len() + 1);
    expect_fields(
        &offline,
        &json!({"queued_messages": QUEUED_MESSAGES, "queued_bytes": bytes, "connection": null}),
    )?;
    let lifetime =
        offline["expires_ms"].as_u64().zip(offline["since_ms"].as_u64()).map(|(end, start)| end - start);
    ensure!(lifetime == Some(3_600_000), "{offline}");
    Ok(())
}

async fn check_errors(node: &Node) -> Result<()> {
    let page = fetch(node, "/retained?limit=1").await?;
    let foreign_cursor = format!("/clients?after={}", page["next"].as_str().context("no cursor")?);
    for (method, path, status, cause) in [
        ("GET", &*foreign_cursor, 400, "invalid cursor"),
        ("GET", "/clients/slow/queue?after=x", 400, "invalid cursor"),
        ("GET", "/clients?node=node-9", 400, "unknown node"),
        ("GET", "/subscriptions?topic=a/%23", 400, "invalid topic"),
        ("GET", "/subscriptions?topic=a&filter=a", 400, "filter"),
        ("GET", "/retained?filter=%23/a", 400, "invalid topic filter"),
        ("GET", "/retained/tree?under=%2B", 400, "invalid topic"),
        ("GET", "/retained/message?topic=plant/1", 404, "no retained message"),
        ("GET", "/clients/nobody", 404, "nobody"),
        ("GET", "/clients/nobody/queue", 404, "nobody"),
        ("DELETE", "/clients/nobody/connection", 404, "nobody"),
    ] {
        let (found, body) = call(node, method, path).await?;
        let names_cause = body["error"].as_str().is_some_and(|error| error.contains(cause));
        ensure!(found == status && names_cause, "{method} {path}: status {found}: {body}");
    }
    Ok(())
}

async fn check_socket(cluster: &Cluster) -> Result<()> {
    let script = repository().join("tests/external/socketio/idle.js");
    let address = cluster.node(3).address(Transport::Ws);
    let mut program = Program::start(Path::new("node"), &script, &[address], &[])?;
    program.next().await?;
    let node = cluster.node(1);
    let sockets = "/clients?protocol=socketio&connected=true";
    expect_column(node, sockets, "protocol", &json!(["socketio"])).await?;
    expect_column(node, "/clients?protocol=mqtt&connected=true", "id", &json!([HOSTILE, "pump", "slow"]))
        .await?;
    let page = fetch(node, sockets).await?;
    let path = format!("/clients/{}", encode(page["items"][0]["id"].as_str().context("no ID")?));
    expect_fields(&fetch(node, &path).await?["connection"]["socket"], &json!({"namespace": "/"}))?;
    expect_fields(
        &call(node, "DELETE", &format!("{path}/connection")).await?.1,
        &json!({"was_connected": true}),
    )?;
    program.finish().await?;
    expect_column(node, sockets, "id", &json!([])).await
}

async fn check_disconnect(cluster: &Cluster, hostile: &mut Client) -> Result<()> {
    let node = cluster.node(1);
    let path = format!("/clients/{}", encode(HOSTILE));
    let connection = format!("{path}/connection");
    expect_fields(&call(node, "DELETE", &connection).await?.1, &json!({"was_connected": true}))?;
    hostile.expect_closed().await?;
    expect_column(node, "/clients?prefix=%3C", "connected", &json!([false])).await?;
    expect_fields(&call(node, "DELETE", &connection).await?.1, &json!({"was_connected": false}))?;
    let mut resumed = Client::connect(Options::new(cluster.mqtt(3), HOSTILE, Version::V5).durable()).await?;
    ensure!(resumed.session_present(), "disconnecting must keep the session");
    expect_fields(&call(node, "DELETE", &path).await?.1, &json!({"was_connected": true}))?;
    resumed.expect_closed().await?;
    expect_column(node, "/clients?prefix=%3C", "id", &json!([])).await
}

/// This uses the raw client, because rumqttc cannot decode a DISCONNECT that omits its empty properties.
async fn check_reason_code(cluster: &Cluster) -> Result<()> {
    let mut client = Connection::connect(cluster.mqtt(2), &Connect::new(Version::V5, "raw")).await?;
    let (_, body) = call(cluster.node(1), "DELETE", "/clients/raw/connection").await?;
    expect_fields(&body, &json!({"was_connected": true}))?;
    let rest = client.until_closed().await?;
    ensure!(rest == [Frame { first_byte: DISCONNECT, body: vec![0x98] }], "{rest:x?}");
    Ok(())
}

async fn check_without_node_4(node: &Node) -> Result<()> {
    let remaining = [vec![long_id()], offline_ids(), vec!["pump".to_owned()]].concat();
    expect_column(node, "/clients?limit=7&protocol=mqtt", "id", &json!(remaining)).await?;
    expect_column(node, "/subscriptions?topic=meters/3/kwh", "client_id", &json!(["meter-03"])).await?;
    expect_column(node, "/clients/meter-03/queue?limit=9", "qos", &json!(vec![1; QUEUED_MESSAGES])).await?;
    check_retained(node).await?;
    for path in ["/clients", "/subscriptions"] {
        let reports_node = async || {
            let missing = fetch(node, path).await.ok()?["missing"].take();
            (missing[0]["name"] == "node-4" && missing[0]["reason"] == "down" && missing[1].is_null())
                .then_some(())
        };
        until(&format!("{path} to report the node as down"), DEADLINE, reports_node).await?;
    }
    Ok(())
}

/// A page of 1,000 names counts about 100 messages below each of them.
async fn check_wide_tree(cluster: &Cluster) -> Result<()> {
    let mut client = Client::connect(Options::new(cluster.mqtt(1), "planter", Version::V5)).await?;
    let deep = (0..400).map(|number| format!("wide/deep/{number}"));
    for topic in deep.chain((0..1000).map(|number| format!("wide/leaf-{number:03}"))) {
        client.publish(&topic, b"1", QoS::Zero, true).await?;
    }
    let node = cluster.node(2);
    let names = ["deep".to_owned()].into_iter().chain((0..1000).map(|number| format!("leaf-{number:03}")));
    expect_column(node, "/retained/tree?limit=1000&under=wide", "name", &names.collect()).await?;
    expect_column(node, "/retained?limit=1000&filter=wide/deep/%2B", "size", &json!(vec![1; 400])).await?;
    until_ok("the counts of descendants", DEADLINE, async || {
        let few = fetch(node, "/retained/tree?limit=1&under=wide").await?;
        expect_fields(&few["items"][0], &json!({"descendants": 400, "descendants_exact": true}))?;
        let many = &fetch(node, "/retained/tree?limit=1000&under=wide").await?["items"][0];
        let is_lower_bound = many["descendants"].as_u64().is_some_and(|count| (1..400).contains(&count));
        ensure!(is_lower_bound && many["descendants_exact"] == false, "{many}");
        Ok(())
    })
    .await
    .map(drop)
}
