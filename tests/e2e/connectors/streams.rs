//! Streams (P17): what they store, and how they are listed, replayed and read over MQTT.
//!
//! This file has the shared setup. A stream with the name `NAME` keeps the topics `NAME/#`.

mod access;
mod backup;
mod bench;
mod clock;
mod disk_space;
mod footprint;
mod guide;
mod listing;
mod operations;
mod reading;
mod replay;
mod storage;

use std::ops::RangeInclusive;

use anyhow::{Context as _, Result, ensure};
use zwerm_api_types::{ConnectorRow, ConnectorState, Page, StreamMessage, StreamStatus};
use zwerm_harness::ctl::ctl;
use zwerm_harness::{Client, DEADLINE, Options, QoS, Version, until_ok};

use crate::connectors::harness::{ConnectorCluster, number_of, numbered_payload};

/// A part of the error for an ID that a stream has never assigned.
const FOREIGN_ID: &str = "does not belong to this stream";

/// Creates or changes a stream, and returns the warnings. `settings` are lines of TOML.
async fn define(nodes: &ConnectorCluster, name: &str, settings: &str) -> Result<Vec<String>> {
    let file = format!("[[connector]]\nname = '{name}'\ntype = 'stream'\nfrom = ['{name}/#']\n{settings}");
    Ok(nodes.apply(&file).await?.remove(0).warnings)
}

/// Starts one node with the stream `orders`.
async fn start(node_settings: &[&str], stream_settings: &str) -> Result<ConnectorCluster> {
    let nodes = ConnectorCluster::start_with(1, &[&["cluster.shards=2"], node_settings].concat()).await?;
    let warnings = define(&nodes, "orders", stream_settings).await?;
    ensure!(warnings.is_empty(), "{warnings:?}");
    nodes.wait_for_state("orders", ConnectorState::Running).await?;
    Ok(nodes)
}

/// Publishes numbered messages with QoS 1, and waits until all are acknowledged.
async fn publish(nodes: &ConnectorCluster, topic: &str, numbers: RangeInclusive<u64>) -> Result<()> {
    let mut client = nodes.client("shop").await?;
    client.publish_all(topic, numbers.map(numbered_payload), QoS::One).await?;
    client.close().await
}

/// Leaves a persistent session with one subscription.
async fn go_offline(nodes: &ConnectorCluster, id: &str, filter: &str) -> Result<()> {
    Client::leave_session(Options::new(nodes.mqtt()[0], id, Version::V311), filter, QoS::One).await
}

/// Returns the number of messages in the queue of a persistent session.
async fn queued(nodes: &ConnectorCluster, id: &str) -> Result<u64> {
    let client: serde_json::Value = nodes.call("GET", &format!("/clients/{id}"), "").await?;
    client["queued_messages"].as_u64().with_context(|| format!("no queue in {client}"))
}

/// Returns one page of a stream.
async fn page(nodes: &ConnectorCluster, name: &str, query: &str) -> Result<Page<StreamMessage>> {
    nodes.call("GET", &format!("/connectors/{name}/messages?{query}"), "").await
}

/// Returns the messages of all pages.
async fn messages(nodes: &ConnectorCluster, name: &str, query: &str) -> Result<Vec<StreamMessage>> {
    let Page { mut items, mut next, .. } = page(nodes, name, query).await?;
    while let Some(cursor) = next {
        let more = page(nodes, name, &format!("{query}&after={cursor}")).await?;
        items.extend(more.items);
        next = more.next;
    }
    Ok(items)
}

/// Returns the numbers in the payloads of numbered messages.
fn numbers(messages: &[StreamMessage]) -> Result<Vec<u64>> {
    let texts = messages.iter().map(|message| message.payload.text.as_deref().unwrap_or_default());
    texts.map(|text| number_of(text.as_bytes())).collect()
}

/// Checks that a listing consists of exactly these numbered messages, and returns them.
async fn expect_listed(
    nodes: &ConnectorCluster,
    name: &str,
    query: &str,
    expected: impl IntoIterator<Item = u64>,
) -> Result<Vec<StreamMessage>> {
    let listed = messages(nodes, name, query).await?;
    let (found, expected) = (numbers(&listed)?, Vec::from_iter(expected));
    ensure!(found == expected, "{name}?{query}: expected {expected:?}, found {found:?}");
    Ok(listed)
}

/// Waits until a stream can be read again after a restart, and returns its messages.
async fn wait_until_readable(nodes: &ConnectorCluster, name: &str) -> Result<Vec<StreamMessage>> {
    let read = async || messages(nodes, name, "limit=1000").await;
    Ok(until_ok(&format!("a listing of {name}"), DEADLINE, read).await?.0)
}

/// Waits until the status of a stream meets a condition.
async fn wait_for_stream(
    nodes: &ConnectorCluster,
    name: &str,
    what: &str,
    condition: impl Fn(&StreamStatus) -> bool,
) -> Result<StreamStatus> {
    let row = nodes.wait_for(name, what, |row: &ConnectorRow| row.stream.as_ref().is_some_and(&condition));
    row.await?.stream.context("not a stream")
}

/// Checks that a request is refused with a status, and with an error that contains `cause`.
async fn expect_refusal(
    nodes: &ConnectorCluster,
    (method, path, body): (&str, &str, &str),
    status: u16,
    cause: &str,
) -> Result<()> {
    let response = nodes.request(method, path, body).await?;
    ensure!(
        response.status == status && response.body.contains(cause),
        "{method} {path} {body}: expected {status} with {cause:?}, got {}: {}",
        response.status,
        response.body
    );
    Ok(())
}

/// Checks that the stream `orders` rejects an ID as a start.
async fn expect_foreign(nodes: &ConnectorCluster, id: &str) -> Result<()> {
    let path = format!("/connectors/orders/messages?from={id}");
    expect_refusal(nodes, ("GET", &path, ""), 400, FOREIGN_ID).await
}

/// Runs `zwerm ctl` against node 1. Checks its exit code and that its output contains all `parts`, and returns that output.
async fn run(nodes: &ConnectorCluster, line: &str, code: i32, parts: &[&str]) -> Result<String> {
    let output = ctl(&nodes.cluster, 1, &line.split_whitespace().collect::<Vec<_>>()).await?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(
        output.status.code() == Some(code) && parts.iter().all(|part| text.contains(part)),
        "`{line}`: expected the code {code} and {parts:?}, got {}:\n{text}",
        output.status
    );
    Ok(text)
}
