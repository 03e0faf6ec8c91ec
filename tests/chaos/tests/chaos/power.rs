//! Tests that acknowledged messages survive power cuts on a real file system, and that the check detects a node that
//! does not sync.

use anyhow::{Result, ensure};

use crate::program::{Run, command, run};

/// The texts that report lost data. The last one is in the log of a node that finds its storage damaged, which a failed
/// run prints. The others come from the checks in `power/load.rs`.
const LOSS_REPORTS: [&str; 6] = [
    "the session was lost",
    "is missing before",
    "is missing at the end",
    "retained messages are missing",
    "but the last acknowledged one was",
    "storage is damaged",
];

#[tokio::test]
async fn acknowledged_messages_survive_power_cuts() -> Result<()> {
    run(command("--seed 1 --power-cuts 4"), Run::ensure_passed).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn acknowledged_messages_survive_many_power_cuts() -> Result<()> {
    run(command("--seed 2 --power-cuts 25"), Run::ensure_passed).await
}

#[tokio::test]
async fn data_loss_without_fsync_is_detected() -> Result<()> {
    run(command("--seed 1 --power-cuts 6 --unsynced"), |run| {
        run.ensure_failed()?;
        ensure!(!run.stderr.contains("panicked"), "the node panicked");
        ensure!(
            LOSS_REPORTS.iter().any(|report| run.stdout.contains(report) || run.stderr.contains(report)),
            "the run failed without reporting data loss or damage"
        );
        Ok(())
    })
    .await
}
