//! Runs the `zwerm-chaos` program.

use std::process::{ExitStatus, Stdio};

use anyhow::{Result, ensure};
use tokio::process::Command;

/// The exit code of `zwerm-chaos` on a host that lacks a prerequisite.
const MISSING_PREREQUISITE: i32 = 77;

/// The result of a run.
pub(crate) struct Run {
    status: ExitStatus,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Run {
    /// Checks that the run passed.
    pub(crate) fn ensure_passed(&self) -> Result<()> {
        ensure!(self.status.success(), "the run ended with {}: {}", self.status, self.stderr);
        Ok(())
    }

    /// Checks that the run reported a failure, and neither passed nor crashed.
    pub(crate) fn ensure_failed(&self) -> Result<()> {
        ensure!(self.status.code() == Some(1), "expected the run to fail, but it ended with {}", self.status);
        Ok(())
    }
}

/// Returns the command for a run with these arguments, which are separated by spaces.
pub(crate) fn command(arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_zwerm-chaos"));
    command.arg("--no-build").args(arguments.split_whitespace()).stdin(Stdio::null()).kill_on_drop(true);
    command
}

/// Runs the command and checks its result. Skips the test if the host lacks a prerequisite.
///
/// The files that the run leaves behind are deleted, unless the check fails.
pub(crate) async fn run(mut command: Command, check: impl FnOnce(&Run) -> Result<()>) -> Result<()> {
    let mut dir = tempfile::tempdir()?;
    if command.as_std().get_envs().all(|(name, _)| name != "TMPDIR") {
        command.env("TMPDIR", dir.path());
    }
    let output = command.output().await?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    println!("{stdout}{stderr}");
    if output.status.code() == Some(MISSING_PREREQUISITE) {
        return zwerm_harness::skip(stderr.trim());
    }
    check(&Run { status: output.status, stdout, stderr }).inspect_err(|_| dir.disable_cleanup(true))
}

#[tokio::test]
async fn a_missing_program_is_not_reported_as_success() -> Result<()> {
    let empty = tempfile::tempdir()?;
    let output = command("").env("PATH", empty.path()).output().await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(MISSING_PREREQUISITE), "{}: {stderr}", output.status);
    ensure!(stderr.contains("`unshare` is not installed"), "{stderr}");
    Ok(())
}

#[tokio::test]
async fn a_failed_setup_is_not_reported_as_a_missing_prerequisite() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut command = command("--power-cuts 1");
    command.env("TMPDIR", dir.path().join("missing"));
    run(command, Run::ensure_failed).await
}

#[tokio::test]
async fn a_run_without_any_fault_fails() -> Result<()> {
    run(command("--seconds 0 --followers 0 --browsers 0 --residents 0"), |run| {
        run.ensure_failed()?;
        ensure!(run.stderr.contains("no fault was injected"), "the run failed for another reason");
        Ok(())
    })
    .await
}
