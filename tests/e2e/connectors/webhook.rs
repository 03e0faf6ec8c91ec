//! The webhook connector: failures of the receiver and of nodes, rejected messages, signatures and secrets.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod backlog;
mod dead_letters;
mod model;
mod receiver;

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_api_types::{ConnectorRow, ConnectorState, ConnectorTest};
use zwerm_harness::{Certificates, QoS, python};

use self::receiver::{Exchange, RETRY_AFTER_S, Receiver, reserve_port};
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster, Publisher, numbered_payload};
use crate::connectors::manual::{code_blocks, example};
use crate::connectors::strict::tls::mutual_tls;

/// Starts a webhook for the topics `NAME/#`.
async fn define(cluster: &ConnectorCluster, name: &str, settings: &str) -> Result<()> {
    let common = format!("[[connector]]\nname = '{name}'\ntype = 'webhook'\nfrom = ['{name}/#']");
    cluster.apply(&format!("{common}\n{settings}")).await?;
    cluster.wait_for_state(name, ConnectorState::Running).await.map(drop)
}

/// Starts a receiver, a webhook that sends to it, and a publisher of numbered messages.
async fn pipeline(cluster: &ConnectorCluster, name: &str, settings: &str) -> Result<(Receiver, Publisher)> {
    let receiver = Receiver::start(None).await?;
    define(cluster, name, &format!("url = 'http://127.0.0.1:{}/hook'\n{settings}", receiver.port())).await?;
    Ok((receiver, Publisher::start(&cluster.mqtt(), name, &format!("{name}/n"))))
}

fn skipped(row: &ConnectorRow, reason: &str) -> u64 {
    row.workers.iter().filter_map(|worker| worker.skipped.get(reason)).sum()
}

fn assert_repeated(first: &Exchange, second: &Exchange) {
    assert_eq!(first.request.header("webhook-id").len(), 36);
    assert_eq!(first.request.header("webhook-id"), second.request.header("webhook-id"));
    assert_eq!(first.request.body, second.request.body);
}

/// Temporary failures make a connector fail once they have lasted for a minute.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_long_outage_is_reported_as_a_failure_and_loses_nothing() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    let (mut receiver, mut publisher) = pipeline(&cluster, "outage", "").await?;
    publisher.publish_until(100).await?;
    receiver.assert_complete(100).await?;
    let before = receiver.respond_with(503);
    publisher.publish_until(200).await?;
    receiver.requests(before + 2).await?;
    receiver.stop();
    publisher.publish_until(1_000).await?;
    let is_unreachable = |row: &ConnectorRow| {
        let newest = row.workers.first().and_then(|worker| worker.recent_errors.first());
        newest.is_some_and(|error| !error.message.contains("503 Service Unavailable"))
    };
    cluster.wait_for("outage", "a refused connection", is_unreachable).await?;
    cluster.wait_for("outage", "the whole backlog", |row| row.lag_messages == 900).await?;
    cluster.wait_for_state("outage", ConnectorState::Failing).await?;
    let after = receiver.respond_with(200);
    receiver.listen(None).await?;
    assert_eq!(receiver.assert_complete(1_000).await?.duplicates, 0);
    let exchanges = receiver.requests(after + 1).await?;
    assert_repeated(&exchanges[before], &exchanges[after]);
    cluster.wait_for_state("outage", ConnectorState::Running).await?;
    cluster.finish().await
}

#[tokio::test]
async fn ids_and_order_survive_the_death_of_the_node() -> Result<()> {
    let mut cluster = ConnectorCluster::start(3).await?;
    for (name, settings, count) in [("batches", "", 1_000), ("singles", "batch = 1", 40)] {
        let (receiver, mut publisher) = pipeline(&cluster, name, settings).await?;
        publisher.publish_until(count / 2).await?;
        receiver.assert_complete(count / 2).await?;
        let before = receiver.respond_with(500);
        publisher.publish_until(count).await?;
        let refused = receiver.requests(before + 1).await?.remove(before);
        let killed = cluster.kill_owner(name).await?;
        receiver.respond_with(200);
        receiver.assert_complete(count).await?;
        let accepted: Vec<_> = receiver.requests(0).await?.into_iter().filter(|e| e.status == 200).collect();
        let first = &refused.messages()[0];
        let again = accepted.iter().find(|exchange| exchange.messages().contains(first));
        let again = again.context("the new owner changed the ID or the content of a message")?;
        if name == "singles" {
            assert_repeated(&refused, again);
        }
        cluster.restart(killed).await?;
    }
    cluster.finish().await
}

#[tokio::test]
async fn each_kind_of_response_has_its_documented_effect() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    tokio::try_join!(is_retried(&cluster, 500), is_retried(&cluster, 429), is_retried(&cluster, 307),)?;
    cluster.finish().await
}

async fn is_retried(cluster: &ConnectorCluster, status: u16) -> Result<()> {
    let name = format!("status-{status}");
    let (receiver, mut publisher) = pipeline(cluster, &name, "").await?;
    receiver.respond_with(status);
    publisher.publish_until(300).await?;
    let exchanges = receiver.requests(2).await?;
    assert_repeated(&exchanges[0], &exchanges[1]);
    assert_eq!(exchanges[1].request.target, "/hook", "a redirect was followed");
    match status {
        429 => assert!(exchanges[1].at - exchanges[0].at >= Duration::from_secs(RETRY_AFTER_S)),
        307 => drop(cluster.wait_for_state(&name, ConnectorState::Failing).await?),
        _ => {}
    }
    receiver.respond_with(200);
    assert_eq!(receiver.assert_complete(300).await?.duplicates, 0);
    cluster.wait_for_state(&name, ConnectorState::Running).await.map(drop)
}

#[tokio::test]
async fn requests_are_signed_routed_and_kept_secret() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    tokio::try_join!(
        the_receiver_in_the_guide_verifies_signatures(&cluster),
        secrets_are_sent_and_never_shown(&cluster),
        templates_pass_through_a_proxy_in_order(&cluster),
    )?;
    cluster.finish().await
}

/// The receiver uses the library `standardwebhooks`, and knows only the new secret.
async fn the_receiver_in_the_guide_verifies_signatures(cluster: &ConnectorCluster) -> Result<()> {
    let [old, new] = [1, 2].map(|byte| format!("whsec_{}", BASE64_STANDARD.encode([byte; 32])));
    let port = reserve_port()?;
    let mut command = Command::new(python()?);
    command.arg("-c").arg(&code_blocks("webhooks.md", "python")?[0]).kill_on_drop(true);
    command.env("WEBHOOK_SECRET", &new).env("PORT", port.to_string());
    let mut receiver = command.stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(receiver.stdout.take().context("no output")?).lines();
    cluster.write_secret("webhook-secret", &old)?;
    let url = format!("url = 'http://127.0.0.1:{port}/zwerm'");
    cluster.apply(&example("webhooks.md", "readings", &url)?).await?;
    cluster.wait_for_state("readings", ConnectorState::Running).await?;
    let mut sensor = cluster.client("sensor").await?;
    sensor.publish("plant/a", b"first", QoS::One, false).await?;
    let is_refused = |row: &ConnectorRow| json!(row.workers).to_string().contains("401 Unauthorized");
    cluster.wait_for("readings", "a refused signature", is_refused).await?;
    cluster.write_secret("webhook-secret", format!("{old}\n{new}\n"))?;
    for (payload, next) in [("first", "second"), ("second", "third")] {
        // A changed file restarts the connector, which can repeat a message.
        while !timeout(CONNECTOR_DEADLINE, lines.next_line())
            .await??
            .context("the receiver exited")?
            .ends_with(payload)
        {}
        cluster.write_secret("webhook-secret", &new)?;
        sensor.publish("plant/a", next.as_bytes(), QoS::One, false).await?;
    }
    cluster.assert_not_disclosed(&new["whsec_".len()..]).await
}

async fn secrets_are_sent_and_never_shown(cluster: &ConnectorCluster) -> Result<()> {
    let tls = mutual_tls(&Certificates::generate(cluster.secrets_dir())?)?;
    let mut receiver = Receiver::start(Some(tls)).await?;
    cluster.write_secret("url", format!("https://localhost:{}/hunter2?key=hunter2\n", receiver.port()))?;
    cluster.write_secret("token", "hunter2-token\n")?;
    cluster.write_secret("api-key", "hunter2-key")?;
    let settings = "url_file = 'url'\ntoken_file = 'token'\nheader_files = { x-api-key = 'api-key' }\n\
        headers = { x-site = '4' }\nbody = 'payload'\nca = 'ca.pem'\ncert = 'client.pem'\nkey = 'client.key'";
    define(cluster, "private", settings).await?;
    let mut publisher = cluster.client("private").await?;
    publisher.publish_all("private/a", [b"\xff\r\nx-evil: 1".to_vec(), b"poison".to_vec()], QoS::One).await?;
    let request = receiver.requests(2).await?.remove(0).request;
    assert_eq!((&*request.target, &*request.body), ("/hunter2?key=hunter2", &b"\xff\r\nx-evil: 1"[..]));
    let headers = ["authorization", "x-api-key", "x-site", "x-evil"].map(|name| request.header(name));
    assert_eq!(headers, ["Bearer hunter2-token", "hunter2-key", "4", ""]);
    cluster.wait_for("private", "a skipped message", |row| skipped(row, "rejected") == 1).await?;
    let test = async || cluster.call::<ConnectorTest>("POST", "/connectors/private/test", "{}").await;
    assert_eq!(test().await?.error, None);
    receiver.respond_with(403);
    publisher.publish("private/a", b"later", QoS::One, false).await?;
    cluster.wait_for_state("private", ConnectorState::Failing).await?;
    let refused = test().await?.error;
    receiver.stop();
    for error in [refused, test().await?.error] {
        ensure!(error.as_ref().is_some_and(|text| !text.contains("hunter2")), "{error:?}");
    }
    cluster.assert_not_disclosed("hunter2").await
}

async fn templates_pass_through_a_proxy_in_order(cluster: &ConnectorCluster) -> Result<()> {
    // Nothing listens at the origin, so a request that avoids the proxy fails.
    let proxy = Receiver::start(None).await?;
    let unused = reserve_port()?;
    let origin = format!("http://localhost:{unused}");
    let settings = format!("url = '{origin}/in/{{topic[2]}}'\nproxy = 'http://127.0.0.1:{}'", proxy.port());
    define(cluster, "routed", &format!("{settings}\nlinger_ms = 1000")).await?;
    let mut publisher = cluster.client("routed").await?;
    for (number, level) in [(1, "a"), (2, "a"), (3, "b?c"), (0, ".."), (4, "a")] {
        publisher.publish(&format!("routed/{level}"), &numbered_payload(number), QoS::One, false).await?;
    }
    proxy.assert_complete(4).await?;
    let exchanges = proxy.requests(3).await?;
    let targets: Vec<_> =
        exchanges.iter().flat_map(|e| vec![e.request.target.clone(); e.messages().len()]).collect();
    assert_eq!(targets, ["a", "a", "b%3Fc", "a"].map(|segment| format!("{origin}/in/{segment}")));
    // A topic whose URL does not exist must not block the queue.
    publisher.publish("routed/unknown", b"", QoS::One, false).await?;
    cluster
        .wait_for("routed", "the error", |row| json!(row.workers).to_string().contains("stays queued"))
        .await?;
    publisher.publish("routed/a", b"", QoS::One, false).await?;
    let is_counted = |row: &ConnectorRow| (skipped(row, "invalid_url"), skipped(row, "rejected")) == (1, 1);
    cluster.wait_for("routed", "two skipped messages", is_counted).await.map(drop)
}

#[tokio::test]
async fn presence_events_arrive_in_order() -> Result<()> {
    let cluster = ConnectorCluster::start(1).await?;
    let receiver = Receiver::start(None).await?;
    let changes = format!("url = 'http://127.0.0.1:{}/'\nfrom = ['$events/+/#']", receiver.port());
    cluster.write_secret("webhook-secret", format!("whsec_{}", BASE64_STANDARD.encode([1; 32])))?;
    cluster.apply(&example("webhooks.md", "readings", &changes)?).await?;
    cluster.wait_for_state("readings", ConnectorState::Running).await?;
    for _ in 0..2 {
        cluster.client("press-4").await?.close().await?;
    }
    let events = |exchanges: &[Exchange]| -> Vec<Value> {
        let topics = exchanges.iter().flat_map(Exchange::messages).map(|message| message["topic"].clone());
        topics.filter(|topic| topic.to_string().contains("press-4")).collect()
    };
    let exchanges = receiver.wait_for("four events", |exchanges| events(exchanges).len() >= 4).await?;
    assert_eq!(events(&exchanges), ["$events/connected/press-4", "$events/disconnected/press-4"].repeat(2));
    cluster.finish().await
}
