//! Runs the commands of the tutorial as they are written, in a network namespace where its fixed ports are free.

use std::env;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use zwerm_harness::{DEADLINE, check_log_for_panics, skip, zwerm_binary};

const PAGE: &str = include_str!("../../../docs/getting-started/tutorial.md");

/// Returns the `sh` blocks as one script that stops at the first unexpected exit status.
fn script() -> String {
    let blocks = PAGE.split("```").skip(1).step_by(2).filter_map(|block| block.strip_prefix("sh\n"));
    // `set -e` ignores commands that begin with `!`.
    let check =
        |line: &str| if line.starts_with("! ") { format!("{line} || exit 1\n") } else { format!("{line}\n") };
    format!("set -ex\nip link set lo up\n{}", blocks.flat_map(str::lines).map(check).collect::<String>())
}

/// Returns a command that runs a script in new network and PID namespaces, so that no node outlives it.
fn isolated(script: &str) -> Command {
    let mut command = Command::new("unshare");
    if !rustix::process::geteuid().is_root() {
        command.arg("--map-root-user");
    }
    command
        .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash", "-c", script])
        .kill_on_drop(true);
    command
}

#[tokio::test]
async fn the_tutorial_leads_from_one_node_to_a_secured_cluster() -> Result<()> {
    if !isolated("ip link set lo up").output().await.is_ok_and(|output| output.status.success()) {
        return skip("this machine does not allow a network namespace");
    }
    let directory = tempfile::tempdir()?;
    let binary = zwerm_binary()?;
    let installed = binary.parent().context("the binary has no directory")?.to_owned();
    let path = env::join_paths([installed].into_iter().chain(env::split_paths(&env::var("PATH")?)))?;
    let mut command = isolated(&script());
    command.current_dir(directory.path()).env("PATH", path).env("no_proxy", "*");
    let output = tokio::time::timeout(10 * DEADLINE, command.output()).await??;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    let mut logs = (1..=3).map(|node| directory.path().join(format!("zwerm-tutorial/node-{node}.log")));
    let checked = logs.try_for_each(|log| check_log_for_panics(&log));
    ensure!(output.status.success(), "{stdout}\n{stderr}\nthe check of the logs returned {checked:?}");
    checked?;
    let received: Vec<&str> =
        stdout.lines().filter(|line| ["on", "off", "not lost"].contains(line)).collect();
    ensure!(received == ["on", "on", "not lost"], "{stdout}");
    Ok(())
}
