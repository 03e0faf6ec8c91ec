//! Checks every normative statement of MQTT 3.1.1 and 5.0 against real broker processes.
//!
//! Each case (`case.rs`) names its statements, sends literal bytes (`packet.rs`, `client.rs`) and decodes the responses
//! strictly (`response.rs`). All cases run against one node, and again with their clients spread over three nodes.
//! Cases that depend on configuration run against separately configured nodes. `statements.rs` fails if a statement is
//! not covered. tests/README.md explains how to add a case.

mod case;
mod client;
mod packet;
mod response;
mod statements;

mod aliases;
mod auth;
mod connect;
mod disconnect;
mod exclusive;
mod flow;
mod header;
mod keep_alive;
mod merged;
mod no_quorum;
mod properties;
mod publish;
mod qos;
mod restricted_config;
mod retained;
mod session;
mod shared;
mod size;
mod strings;
mod subscribe;
mod topics;
mod unsubscribe;
mod users;
mod v31;
mod websocket;
mod will;

use std::net::SocketAddr;

use anyhow::Result;
use tempfile::TempDir;
use tokio::net::TcpStream;
use zwerm_harness::{Brokers, Cluster, DEADLINE, Node, Transport, until};

use crate::case::Case;

/// The cases that need no special configuration, by subject.
const COMMON_CASES: &[&[Case]] = &[
    aliases::CASES,
    auth::CASES,
    connect::CASES,
    disconnect::CASES,
    exclusive::CASES,
    flow::CASES,
    header::CASES,
    keep_alive::CASES,
    properties::CASES,
    publish::CASES,
    qos::CASES,
    retained::CASES,
    session::CASES,
    shared::CASES,
    size::CASES,
    strings::CASES,
    subscribe::CASES,
    topics::CASES,
    unsubscribe::CASES,
    v31::CASES,
    will::CASES,
];

fn common_cases() -> impl Iterator<Item = &'static Case> {
    COMMON_CASES.iter().copied().flatten()
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes().iter().map(Node::mqtt).collect()
}

#[test]
fn every_statement_is_covered_or_waived() -> Result<()> {
    let configured =
        [restricted_config::CASES, merged::CASES, users::CASES, websocket::CASES, no_quorum::CASES];
    println!("{}", statements::check(common_cases().chain(configured.into_iter().flatten()))?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_on_one_node() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    case::run("one node", addresses(&cluster), common_cases()).await?;
    cluster.finish().await
}

/// Can also run against another broker: see [`Brokers`].
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_over_three_nodes() -> Result<()> {
    let brokers = Brokers::three().await?;
    case::run("three nodes", brokers.endpoints(), common_cases()).await?;
    brokers.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_with_a_restricted_config() -> Result<()> {
    let cluster = Cluster::start_with(1, restricted_config::SETTINGS).await?;
    case::run("a node with a restricted configuration", addresses(&cluster), restricted_config::CASES.iter())
        .await?;
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_with_merged_copies() -> Result<()> {
    let cluster = Cluster::start_with(1, merged::SETTINGS).await?;
    case::run("a node that merges copies", addresses(&cluster), merged::CASES.iter()).await?;
    cluster.finish().await
}

/// Starts only one of three nodes. It listens for clients while it waits to bootstrap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_without_a_cluster() -> Result<()> {
    let mut cluster = Cluster::configure(3, &[])?;
    cluster.node_mut(1).start()?;
    let address = cluster.mqtt(1);
    until("a listener for clients", DEADLINE, async || TcpStream::connect(address).await.ok()).await?;
    case::run("a node without a quorum", vec![address], no_quorum::CASES.iter()).await?;
    cluster.finish().await
}

/// A node that listens for WebSocket clients, too.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_over_websocket() -> Result<()> {
    let (cluster, _certificates) = Cluster::start_with_transports(1, &[]).await?;
    let address = cluster.node(1).address(Transport::Ws);
    case::run("WebSocket", vec![address], websocket::CASES.iter()).await?;
    cluster.finish().await
}

/// Uses a node with a users file and no anonymous access.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn statements_hold_with_users() -> Result<()> {
    let dir = TempDir::with_prefix("zwerm-users-")?;
    let file = dir.path().join("users");
    users::write(&file).await?;
    let list = format!("auth.users_file={}", file.display());
    // The cases exceed the default limit of failed logins per minute.
    let settings = [&list, "mqtt.allow_anonymous=false", "limits.max_login_failures_per_minute=0"];
    let cluster = Cluster::start_with(1, &settings).await?;
    case::run("a node with users", addresses(&cluster), users::CASES.iter()).await?;
    cluster.finish().await
}
