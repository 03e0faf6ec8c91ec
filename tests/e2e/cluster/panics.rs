//! What a bug does to a node, and that it fails the test that started the node. The bugs are injected.

use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use zwerm_harness::raw::{Connect, Connection};
use zwerm_harness::{
    Client, Cluster, DEADLINE, InjectedBug, Node, Options, PortBlock, QoS, Version, find_panic, get, until_ok,
};

const PANIC: &str = "panicked at";
const RETURN: &str = "an essential task ended";

/// Starts a node, injects a bug, and checks that the node exits with code 1.
async fn crash(bug: InjectedBug, log_format: &str) -> Result<Cluster> {
    let mut cluster =
        Cluster::start_with(1, &["cluster.shards=1", &format!("log.format={log_format}")]).await?;
    cluster.node(1).inject_bug(bug)?;
    let status = cluster.node_mut(1).wait_for_exit(DEADLINE).await?;
    ensure!(status.code() == Some(1), "the node exited with {status}");
    Ok(cluster)
}

/// Checks that finishing a test has failed because of a log line with this marker.
fn expect_bug_report(finished: Result<()>, marker: &str) -> Result<()> {
    let error = finished.err().context("the harness did not notice the bug")?.to_string();
    ensure!(error.contains("logged a bug") && error.contains(marker), "unexpected error: {error}");
    Ok(())
}

/// Checks that dropping a cluster or a node panics because of a log line with this marker.
fn expect_drop_to_fail<T>(nodes: T, marker: &str) -> Result<()> {
    let panic =
        catch_unwind(AssertUnwindSafe(|| drop(nodes))).err().context("the harness did not notice the bug")?;
    let message = panic.downcast_ref::<String>().context("the panic has no message")?;
    ensure!(message.contains("logged a bug") && message.contains(marker), "unexpected panic: {message}");
    Ok(())
}

/// Checks that the bug is reported in a JSON record whose only `message` key contains the marker.
fn check_json_record(node: &Node, marker: &str) -> Result<()> {
    let log = node.log()?;
    let line = find_panic(&log).context("the log reports no bug")?;
    let record: Value = serde_json::from_str(line).with_context(|| format!("invalid JSON: {line}"))?;
    ensure!(record["message"].as_str().is_some_and(|message| message.contains(marker)), "{line}");
    // A parser keeps only one of two equal keys. Quotes within values are escaped, so this counts only keys.
    ensure!(line.matches(r#""message":"#).count() == 1, "the record has several messages: {line}");
    Ok(())
}

#[tokio::test]
async fn a_panic_in_an_essential_task_ends_the_node_and_fails_the_test() -> Result<()> {
    let cluster = crash(InjectedBug::EssentialTaskPanics, "json").await?;
    check_json_record(cluster.node(1), PANIC)?;
    expect_bug_report(cluster.finish().await, PANIC)
}

#[tokio::test]
async fn an_essential_task_that_returns_ends_the_node_and_fails_the_test() -> Result<()> {
    let cluster = crash(InjectedBug::EssentialTaskReturns, "json").await?;
    check_json_record(cluster.node(1), RETURN)?;
    ensure!(cluster.node(1).log()?.contains("lease grantor"), "the log does not name the task");
    expect_bug_report(cluster.finish().await, RETURN)
}

#[tokio::test]
async fn a_test_that_tolerates_panics_in_sled_fails_on_any_other() -> Result<()> {
    let cluster = crash(InjectedBug::EssentialTaskPanics, "text").await?;
    expect_bug_report(cluster.finish_despite_panics().await, PANIC)
}

#[tokio::test]
async fn a_bug_fails_a_test_that_does_not_finish_its_cluster() -> Result<()> {
    expect_drop_to_fail(crash(InjectedBug::EssentialTaskReturns, "text").await?, RETURN)
}

#[tokio::test]
async fn a_panic_fails_a_test_of_a_lone_node_even_after_a_restart() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let ports = PortBlock::reserve()?;
    let mut node = Node::configure(1, 1, dir.path(), &ports, &["cluster.shards=1"])?;
    node.start()?;
    node.ready(DEADLINE).await?;
    node.inject_bug(InjectedBug::EssentialTaskPanics)?;
    node.wait_for_exit(DEADLINE).await?;
    node.remove_injected_bug()?;
    node.start()?;
    node.ready(DEADLINE).await?;
    expect_drop_to_fail(node, PANIC)
}

#[tokio::test]
async fn a_panic_in_a_connection_closes_only_that_connection_and_is_counted() -> Result<()> {
    let mut cluster = Cluster::start_with(1, &["cluster.shards=1"]).await?;
    let node = cluster.node(1);
    let mut existing = Client::connect(Options::new(node.mqtt(), "existing", Version::V5)).await?;
    existing.subscribe("news", QoS::One).await?;
    ensure!(node.metric("zwerm_panics_total").await? == 0.0);

    node.inject_bug(InjectedBug::ConnectionsPanic)?;
    let mut affected = Connection::open(node.mqtt()).await?;
    // The node may already have closed the connection.
    let _ = affected.send(&Connect::new(Version::V5, "affected").encode()).await;
    let received = affected.until_closed().await?;
    ensure!(received.is_empty(), "the connection received {received:x?}");
    existing.publish("news", b"still connected", QoS::One, false).await?;
    ensure!(existing.next().await?.text() == "still connected");

    node.remove_injected_bug()?;
    let mut later = Client::connect(Options::new(node.mqtt(), "later", Version::V311)).await?;
    later.publish("news", b"accepted", QoS::One, false).await?;
    ensure!(existing.next().await?.text() == "accepted");
    until_ok("the panic to be counted once", DEADLINE, async || {
        let panics = node.metric("zwerm_panics_total").await?;
        ensure!(panics == 1.0, "{panics} panics were counted");
        Ok(())
    })
    .await?;
    ensure!(get(node.http(), "/readyz").await?.status == 200);

    let status = cluster.node_mut(1).terminate(DEADLINE).await?;
    ensure!(status.success(), "the node exited with {status} after SIGTERM");
    expect_bug_report(cluster.finish().await, PANIC)
}
