//! Runs the `zwerm ctl` binary against one node of a cluster.

use std::process::Output;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::process::Command;

use crate::{Cluster, DEADLINE, zwerm_binary};

/// Runs `zwerm ctl` against a node, and returns its output whether or not it succeeds.
///
/// # Errors
/// Fails if the command cannot be started or does not exit in time.
pub async fn ctl(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Output> {
    let http = format!("http://{}", cluster.node(node).http());
    let mut command = Command::new(zwerm_binary()?);
    command.arg("ctl").args(arguments).args(["--http", &http]).kill_on_drop(true);
    tokio::time::timeout(2 * DEADLINE, command.output()).await?.context("zwerm ctl")
}

/// Runs a command that must succeed, and returns its JSON output.
///
/// # Errors
/// Fails if the command fails or its output is not JSON.
pub async fn ctl_json(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<Value> {
    let output = ctl(cluster, node, &[arguments, &["--json"]].concat()).await?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Runs a command that must fail, and returns its standard error.
///
/// # Errors
/// Fails unless the command exits with code 1.
pub async fn ctl_fails(cluster: &Cluster, node: usize, arguments: &[&str]) -> Result<String> {
    let output = ctl(cluster, node, arguments).await?;
    ensure!(output.status.code() == Some(1), "{arguments:?} exited with {}", output.status);
    Ok(String::from_utf8_lossy(&output.stderr).into_owned())
}
