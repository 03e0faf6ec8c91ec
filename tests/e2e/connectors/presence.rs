//! Presence events as a subscriber reads them, across a takeover, a kick, a timeout, a node failure and a restore.

use std::collections::{BTreeMap, HashSet};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use zwerm_harness::raw::{Connect, Connection};
use zwerm_harness::{Client, Cluster, Options, QoS, Version, cli, post};

/// A persistent subscriber to all events.
struct Observer {
    client: Client,
    /// The first copy of each event, by the client ID in its topic.
    events: BTreeMap<String, Vec<Value>>,
    seen: HashSet<String>,
}

impl Observer {
    async fn connect(node: SocketAddr) -> Result<Self> {
        let client =
            Client::connect_to_any(&[node], 0, Options::new(node, "observer", Version::V5).durable()).await?;
        Ok(Self { client, events: BTreeMap::new(), seen: HashSet::new() })
    }

    /// Reads until there are `count` events of the given kinds for a client, and returns all such events.
    async fn read(&mut self, id: &str, kinds: &[&str], count: usize) -> Result<Vec<Value>> {
        loop {
            let events = self.events.get(id).into_iter().flatten();
            let found: Vec<_> =
                events.filter(|event| kinds.iter().any(|kind| event["event"] == *kind)).cloned().collect();
            if found.len() >= count {
                return Ok(found);
            }
            let message = self.client.next().await.with_context(|| format!("{id} has only {found:?}"))?;
            let event: Value = serde_json::from_slice(&message.payload)?;
            let prefix = format!("$events/{}/", event["event"].as_str().context("no kind")?);
            let id = message.topic.strip_prefix(&prefix).context("the topic does not match the event")?;
            if self.seen.insert(message.text()) {
                self.events.entry(id.to_owned()).or_default().push(event);
            }
        }
    }

    /// Checks a client's connection events, each given as its node and either `connected` or a reason, and returns them.
    async fn expect(&mut self, id: &str, expected: &[&str]) -> Result<Vec<Value>> {
        let events = self.read(id, &["connected", "disconnected"], expected.len()).await?;
        let summary =
            |event: &Value| format!("{} {}", event["node"], event.get("reason").unwrap_or(&event["event"]));
        let found: Vec<_> = events.iter().map(|event| summary(event).replace('"', "")).collect();
        ensure!(found == expected, "{id}: expected {expected:?}, got {events:#?}");
        for pair in events.windows(2) {
            let one = pair[0]["epoch"].as_u64();
            let next = pair[1]["epoch"].as_u64();
            ensure!(
                if pair[0]["event"] == "connected" { one == next } else { one < next },
                "{id}: {pair:#?}"
            );
        }
        Ok(events)
    }
}

async fn connect(cluster: &Cluster, node: usize, id: &str) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(node), id, Version::V311).durable()).await
}

async fn zwerm(arguments: &[&str]) -> Result<()> {
    let output = cli::zwerm(arguments).await?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[tokio::test]
async fn events_are_complete_and_in_order() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let url = format!("http://{}", cluster.node(1).http());
    let _early = connect(&cluster, 3, "early").await?;
    let _old = connect(&cluster, 2, "old").await?;
    let mut observer = Observer::connect(cluster.mqtt(1)).await?;
    observer.client.subscribe("$events/+/#", QoS::One).await?;
    // A client library would send pings.
    let silent = Connect { keep_alive: 1, ..Connect::new(Version::V311, "silent") };
    let _silent = Connection::connect(cluster.mqtt(2), &silent).await?;

    let mut first = connect(&cluster, 1, "pump/1").await?;
    first.subscribe("plant/+", QoS::One).await?;
    first.unsubscribe("plant/+").await?;
    let changes = observer.read("pump%2F1", &["subscribed", "unsubscribed"], 2).await?;
    let changes: Vec<_> =
        changes.iter().map(|event| json!([event["event"], event["filter"], event["qos"]])).collect();
    ensure!(
        changes == [json!(["subscribed", "plant/+", 1]), json!(["unsubscribed", "plant/+", null])],
        "{changes:?}"
    );

    let mut second = connect(&cluster, 2, "pump/1").await?;
    zwerm(&["ctl", "client", "kick", "pump/1", "--http", &url]).await?;
    second.expect_closed().await?;
    let _third = connect(&cluster, 3, "pump/1").await?;
    connect(&cluster, 2, "polite").await?.close().await?;
    drop(connect(&cluster, 2, "abrupt").await?);
    observer.expect("polite", &["node-2 connected", "node-2 normal"]).await?;
    observer.expect("abrupt", &["node-2 connected", "node-2 connection_lost"]).await?;
    observer.expect("silent", &["node-2 connected", "node-2 keep_alive_timeout"]).await?;

    let forged = json!([{ "topic": "$events/disconnected/pump%2F1", "payload": "forged" }]).to_string();
    let response = post(cluster.node(1).http(), "/api/v1/publish", &forged).await?;
    ensure!(
        serde_json::from_str::<Value>(&response.body)?["results"][0]["reason_code"] == 0x87,
        "{response:?}"
    );

    cluster.node_mut(3).kill().await?;
    observer.expect("early", &["node-3 node_lost"]).await?;
    let mut expected = vec!["node-1 connected", "node-1 taken_over", "node-2 connected", "node-2 kicked"];
    expected.extend(["node-3 connected", "node-3 node_lost"]);
    observer.expect("pump%2F1", &expected).await?;
    let options = Options::new(cluster.mqtt(1), "pump/1", Version::V311).durable();
    let _fourth = Client::connect_to_any(&[cluster.mqtt(1)], 0, options).await?;
    expected.push("node-1 connected");
    let events = observer.expect("pump%2F1", &expected).await?;
    let details = |event: &Value| {
        json!([event["client"], event["address"], event["protocol"], event["session_present"]])
    };
    ensure!(details(&events[0]) == json!(["pump/1", "127.0.0.1", "MQTT 3.1.1", false]), "{events:#?}");
    ensure!(details(&events[6]) == json!(["pump/1", "127.0.0.1", "MQTT 3.1.1", true]), "{events:#?}");

    let directory = tempfile::tempdir()?;
    let backup = directory.path().join("backup").display().to_string();
    zwerm(&["ctl", "backup", &backup, "--http", &url]).await?;
    cluster.finish().await?;
    check_restore(&backup, observer.seen).await
}

/// Checks that a restore ends the connections in the backup, whether or not they had a `connected` event.
async fn check_restore(backup: &str, seen: HashSet<String>) -> Result<()> {
    let mut cluster = Cluster::configure(1, &[])?;
    zwerm(&["restore", backup, "--data-dir", &cluster.node(1).data_dir().display().to_string()]).await?;
    cluster.run().await?;
    let mut observer = Observer { seen, ..Observer::connect(cluster.mqtt(1)).await? };
    observer.expect("pump%2F1", &["node-1 node_lost"]).await?;
    let old = observer.read("old", &["disconnected"], 1).await?;
    ensure!(old[0]["reason"] == "node_lost", "{old:?}");
    cluster.finish().await
}
