//! Runs commands of the `zwerm` binary that need no particular node. For `zwerm ctl`, see [`ctl`](crate::ctl).

use std::path::Path;
use std::process::{Output, Stdio};

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::time::timeout;

use crate::{DEADLINE, find_panic, zwerm_binary};

/// Runs a command, and returns its output whether or not it succeeds.
///
/// # Errors
/// Fails if the command cannot be started, does not exit in time, or panics.
pub async fn zwerm(arguments: &[&str]) -> Result<Output> {
    zwerm_with(arguments, "").await
}

/// Runs a command with `input` on its standard input.
///
/// # Errors
/// Fails like [`zwerm`].
pub async fn zwerm_with(arguments: &[&str], input: &str) -> Result<Output> {
    let mut command = Command::new(zwerm_binary()?);
    command.args(arguments).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().context("starting zwerm")?;
    child.stdin.take().context("no standard input")?.write_all(input.as_bytes()).await?;
    let output = timeout(4 * DEADLINE, child.wait_with_output())
        .await
        .with_context(|| format!("zwerm {arguments:?} did not exit in time"))??;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(find_panic(&stderr).is_none(), "zwerm {arguments:?} panicked: {stderr}");
    Ok(output)
}

/// Runs a command that must succeed, and returns its JSON output.
///
/// # Errors
/// Fails if the command fails or its output is not JSON.
pub async fn zwerm_json(arguments: &[&str]) -> Result<Value> {
    let output = zwerm(&[arguments, &["--json"]].concat()).await?;
    ensure!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// Adds a user to a users file with `zwerm passwd`.
///
/// # Errors
/// Fails if the command fails.
pub async fn add_user(file: &Path, name: &str, password: &str) -> Result<()> {
    let file = file.to_str().context("non-UTF-8 path")?;
    let output = zwerm_with(&["passwd", file, name], &format!("{password}\n")).await?;
    ensure!(output.status.success(), "zwerm passwd: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
