//! All guarantees hold while a cluster of real processes suffers faults, scales out and scales in.

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;

use crate::program::{command, run};

/// The number of kinds of faults in a default run, and with `--gray`.
const ALL_KINDS: usize = 13;
const GRAY_KINDS: usize = 16;
const STORAGE_FAULTS: &str = "--only corrupt --only roll-back --only disk-full";

/// Checks that all guarantees hold in a run with at least this many faults and kinds of faults.
async fn guarantees_hold(arguments: &str, faults: u64, kinds: usize) -> Result<()> {
    let dir = TempDir::with_prefix("zwerm-chaos-test-")?;
    let json = dir.path().join("result.json");
    let mut command = command(arguments);
    command.args(["--pace", "100", "--followers", "12", "--json"]).arg(&json);
    run(command, |run| {
        run.ensure_passed()?;
        let result =
            serde_json::from_slice(&std::fs::read(&json).context("failed to read the result file")?)?;
        for violation in ["lost", "duplicated", "wills", "double_owners", "other"] {
            ensure!(number(&result, &format!("/total/broken/{violation}"))? == 0, "{violation}");
        }
        ensure!(number(&result, "/total/acknowledged")? > 1_000, "too few messages to prove anything");
        ensure!(number(&result, "/wills")? > 10, "too few wills to prove anything");
        ensure!(number(&result, "/forbidden")? > 0, "no topic was ever denied");
        ensure!(number(&result, "/total/times")? >= faults, "too few faults were injected");
        let rows = result["rows"].as_array().context("the result has no rows")?;
        ensure!(rows.len() >= kinds, "only {} kinds of faults were injected", rows.len());
        Ok(())
    })
    .await
}

fn number(result: &Value, pointer: &str) -> Result<u64> {
    result
        .pointer(pointer)
        .and_then(Value::as_u64)
        .with_context(|| format!("the result has no number at {pointer}"))
}

#[tokio::test]
async fn guarantees_hold_under_every_kind_of_fault() -> Result<()> {
    guarantees_hold("--seed 1 --seconds 0 --every 7 --all-kinds --residents 0", 14, ALL_KINDS).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn guarantees_hold_under_longer_faults_of_every_kind() -> Result<()> {
    guarantees_hold("--seed 1 --seconds 0 --every 15 --all-kinds", 14, ALL_KINDS).await
}

#[tokio::test]
// In CI, `storage::damage`, `storage::disk_space` and the simulated rollbacks cover these faults.
#[ignore = "slow: ./tests/run --full"]
async fn guarantees_hold_with_corrupted_rolled_back_and_full_disks() -> Result<()> {
    guarantees_hold(
        &format!("--seed 1 --seconds 25 --every 7 --all-kinds --residents 0 {STORAGE_FAULTS}"),
        3,
        3,
    )
    .await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn guarantees_hold_under_repeated_storage_faults() -> Result<()> {
    guarantees_hold(&format!("--seed 1 --seconds 80 --every 12 --faults 6 {STORAGE_FAULTS}"), 6, 3).await
}

/// Every fault is shorter than the failure timeout, so only a flapping one may disconnect a client.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn the_cluster_stays_available_under_short_gray_faults() -> Result<()> {
    let arguments = "--seed 1 --seconds 0 --every 7 --gray --all-kinds --longest 8 --check-availability";
    guarantees_hold(arguments, 16, GRAY_KINDS).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn the_cluster_stays_available_under_gray_faults_of_up_to_a_minute() -> Result<()> {
    let kinds = "--only hung-disk --only hung-disks --only cut-one-way --only flap-pause";
    let arguments = format!("--seed 1 --seconds 0 {kinds} --all-kinds --longest 60 --check-availability");
    guarantees_hold(&arguments, 4, 4).await
}

/// The cluster scales from one node to three, restarts a node, scales to five, partitions two nodes, loses a disk and
/// scales in to three. After each membership change the shards and their leaders must be balanced.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn guarantees_hold_while_the_cluster_grows_loses_a_disk_and_shrinks() -> Result<()> {
    guarantees_hold("--seed 1 --plan life --every 6 --cut 15", 6, 5).await
}
