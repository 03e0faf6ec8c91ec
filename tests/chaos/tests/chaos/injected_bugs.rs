//! Every mode of `zwerm-chaos` fails if a node panics, exits or hangs, and names the cause.

use anyhow::{Result, ensure};

use crate::program::{command, run};

/// A run that kills and restarts nodes, which must not hide the bug.
const FAULTS: &str = "--seconds 0 --every 2 --faults 3 --only kill --followers 0 --browsers 0 --residents 0";
const POWER_CUTS: &str = "--power-cuts 2";
const PODS: &str = "--pods";

const CONNECTION_PANIC: [&str; 2] = ["panicked at", "an injected bug in the connection"];
const TASK_PANIC: [&str; 2] = ["panicked at", "an injected bug in the lease grantor"];

async fn fails(mode: &str, bug: &str, expected: &[&str]) -> Result<()> {
    run(command(&format!("--seed 1 {mode} --inject {bug}")), |run| {
        run.ensure_failed()?;
        ensure!(run.stdout.lines().any(|line| line.starts_with("injected ")), "the bug was not injected");
        for text in expected {
            ensure!(run.stderr.contains(text), "the error does not contain {text:?}: {}", run.stderr);
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_panic_in_a_connection_fails_the_run() -> Result<()> {
    fails(FAULTS, "connection-panic", &CONNECTION_PANIC).await
}

#[tokio::test]
async fn a_panic_in_an_essential_task_fails_the_run() -> Result<()> {
    fails(FAULTS, "task-panic", &TASK_PANIC).await
}

#[tokio::test]
async fn an_unexpected_exit_fails_the_run() -> Result<()> {
    fails(FAULTS, "exit", &["node-1 exited unexpectedly"]).await
}

#[tokio::test]
async fn a_hang_fails_the_run() -> Result<()> {
    fails(FAULTS, "hang", &["a node hangs", "node-1 does not respond"]).await
}

#[tokio::test]
async fn a_panic_fails_the_power_cuts() -> Result<()> {
    fails(POWER_CUTS, "connection-panic", &CONNECTION_PANIC).await
}

#[tokio::test]
async fn a_hang_fails_the_power_cuts() -> Result<()> {
    fails(POWER_CUTS, "hang", &["a node hangs", "node-1 does not respond"]).await
}

#[tokio::test]
async fn a_panic_fails_the_pods() -> Result<()> {
    fails(PODS, "connection-panic", &CONNECTION_PANIC).await
}

#[tokio::test]
async fn a_hang_fails_the_pods() -> Result<()> {
    fails(PODS, "hang", &["a node hangs", "zwerm-0 does not respond"]).await
}
