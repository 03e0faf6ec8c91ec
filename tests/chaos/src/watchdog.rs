//! Waits for nodes, and fails as soon as one of them panics, exits unexpectedly or hangs.
//!
//! A wait has no deadline, because a slow host needs longer for everything. It fails when no node has reached a new
//! milestone for `STALL_LIMIT`. There are only finitely many milestones, so a node that is busy without getting anywhere
//! counts as hanging too. Start at `wait_until`.

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};
use zwerm_harness::{Client, Options, QoS, Version};

use crate::node::Node;

/// How long the nodes may make no progress at all.
pub(crate) const STALL_LIMIT: Duration = Duration::from_secs(60);
/// The interval at which nodes are polled.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which milestones are collected.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout for one attempt to publish through a node.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of bytes that the storage check at startup reads from one milestone to the next.
const SCRUB_STEP_BYTES: u64 = 64 << 10;

/// Checks that no node has panicked or exited unexpectedly.
///
/// # Errors
/// One has.
pub(crate) fn check(nodes: &mut [Node]) -> Result<()> {
    nodes.iter_mut().try_for_each(Node::check)
}

/// Checks the nodes until `deadline`.
///
/// # Errors
/// A node panics or exits unexpectedly.
pub(crate) async fn watch_until(nodes: &mut [Node], deadline: Instant) -> Result<()> {
    loop {
        check(nodes)?;
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Ok(());
        }
        sleep(POLL_INTERVAL.min(remaining)).await;
    }
}

/// Repeats `attempt` until it succeeds, for as long as the nodes make progress.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs. The error for a hang includes `goal` and that of the last attempt.
pub(crate) async fn wait_until<T>(
    nodes: &mut [Node],
    goal: &str,
    mut attempt: impl AsyncFnMut(&[Node]) -> Result<T>,
) -> Result<T> {
    let limit = nodes.iter().map(Node::stall_limit).min().unwrap_or(STALL_LIMIT);
    let mut reached = HashSet::new();
    let mut last_progress = Instant::now();
    let mut last_sample = Instant::now();
    loop {
        let begin = Instant::now();
        let result = attempt(nodes).await;
        check(nodes)?;
        let error = match result {
            Ok(value) => return Ok(value),
            Err(error) => error,
        };
        if last_sample.elapsed() >= SAMPLE_INTERVAL {
            let before = reached.len();
            for node in running(nodes) {
                let milestones = node.status().await.map(|status| milestones(&status)).unwrap_or_default();
                reached.extend(milestones.into_iter().map(|milestone| (node.side(), milestone)));
            }
            last_sample = Instant::now();
            if reached.len() > before {
                last_progress = last_sample;
            }
        }
        // Only an attempt that began after the limit counts, in case this process was the one that did not run.
        if begin.saturating_duration_since(last_progress) > limit {
            bail!("a node hangs: no progress for {} s while waiting for {goal}: {error:#}", limit.as_secs());
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until all running nodes are ready.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs.
pub(crate) async fn wait_ready(nodes: &mut [Node]) -> Result<()> {
    wait_until(nodes, "all nodes to be ready", async |nodes| {
        for node in running(nodes) {
            ensure_ready(node).await?;
        }
        Ok(())
    })
    .await
}

/// Waits until all running nodes are ready and acknowledge a message. Call it before a fault, because a fault that
/// restarts a node would hide a hang, and at the end of a run.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs.
pub(crate) async fn wait_serving(nodes: &mut [Node]) -> Result<()> {
    wait_until(nodes, "all nodes to serve clients", async |nodes| {
        for node in running(nodes) {
            ensure_ready(node).await?;
            let published = async { timeout(PUBLISH_TIMEOUT, publish(node)).await? };
            published.await.with_context(|| format!("{} does not acknowledge a message", node.name()))?;
        }
        Ok(())
    })
    .await
}

/// Waits until the node at `index`, which was asked to stop, has exited with code 0.
///
/// # Errors
/// A node panics, exits unexpectedly or hangs.
pub(crate) async fn wait_for_exit(nodes: &mut [Node], index: usize) -> Result<()> {
    wait_until(nodes, "a node to exit", async |nodes| {
        let node = nodes.get(index).context("no such node")?;
        ensure!(!node.is_running(), "{} is still running", node.name());
        Ok(())
    })
    .await
}

/// Checks the nodes for the last time, and prints their logs if the run has failed.
///
/// # Errors
/// The run or the check has failed.
pub(crate) fn conclude<T>(nodes: &mut [Node], result: Result<T>) -> Result<T> {
    let result = match (check(nodes), result) {
        (Err(cause), Err(error)) if cause.to_string() != error.root_cause().to_string() => {
            Err(cause.context(format!("{error:#}")))
        }
        (Err(error), Ok(_)) => Err(error),
        (_, result) => result,
    };
    if result.is_err() {
        show_logs(nodes);
    }
    result
}

/// Prints the last lines of every node's log.
pub(crate) fn show_logs(nodes: &[Node]) {
    for node in nodes {
        println!("--- end of the log of {}\n{}", node.name(), node.log_tail());
    }
}

/// Checks that `/readyz` responds with 200.
///
/// # Errors
/// It does not. The error includes the node's reasons.
pub(crate) async fn ensure_ready(node: &Node) -> Result<()> {
    let response = node.get("/readyz").await?;
    ensure!(response.status == 200, "{} is not ready: {}", node.name(), response.body);
    Ok(())
}

fn running(nodes: &[Node]) -> impl Iterator<Item = &Node> {
    nodes.iter().filter(|node| node.is_running())
}

async fn publish(node: &Node) -> Result<()> {
    let id = format!("watchdog-{}", node.name());
    let mut client = Client::connect(Options::new(node.mqtt(), &id, Version::V5)).await?;
    client.publish("watchdog", b"", QoS::One, false).await?;
    client.close().await
}

/// Describes how far a node has come in starting, catching up, rebalancing or leaving. It omits terms, log indexes and
/// node IDs, because they keep changing in a cluster that is stuck.
fn milestones(status: &Value) -> Vec<String> {
    let list = |pointer| status.pointer(pointer).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let mut milestones = vec![
        format!("{} reasons not to be ready", list("/readiness/reasons").len()),
        format!("{} members", list("/nodes").len()),
        format!("{} groups", list("/groups").len()),
    ];
    for group in list("/groups") {
        let voters = group["voters"].as_array().map_or(0, Vec::len);
        let has_leader = !group["leader"].is_null();
        milestones.push(format!("{} {} of {voters}, leader: {has_leader}", group["group"], group["state"]));
    }
    // The node is ready after a limited number of bytes, and the rest of the pass is no progress toward anything.
    let is_verifying =
        |reason: &Value| reason.as_str().is_some_and(|text| text.contains("verifying its storage"));
    if list("/readiness/reasons").iter().any(is_verifying) {
        let bytes = status.pointer("/storage/scrub/bytes").and_then(Value::as_u64);
        milestones.extend(bytes.map(|bytes| format!("scrub step {}", bytes / SCRUB_STEP_BYTES)));
    }
    milestones
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn status(reason: &str, scrubbed: u64, state: &str, index: u64) -> Value {
        json!({
            "readiness": { "reasons": [reason] },
            "groups": [{ "group": "shard-0", "state": state, "term": index, "applied": index, "voters": [index] }],
            "storage": { "scrub": { "bytes": scrubbed } },
        })
    }

    #[test]
    fn verifying_storage_and_changing_roles_are_progress() {
        let verifying = "this node is verifying its storage";
        let before = milestones(&status(verifying, 0, "learner", 1));
        assert_ne!(before, milestones(&status(verifying, 1 << 20, "learner", 1)));
        assert_ne!(before, milestones(&status(verifying, 0, "follower", 1)));
    }

    #[test]
    fn the_activity_of_a_stuck_node_is_not_progress() {
        assert_eq!(
            milestones(&status("attempt 1 failed", 0, "follower", 1)),
            milestones(&status("attempt 2 failed", 1 << 20, "follower", 2))
        );
    }
}
