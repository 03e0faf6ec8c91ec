//! The user whose persistent sessions have a queue that is small enough to overflow. Start at `create_user`.

use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use tokio::io::AsyncWriteExt as _;

use crate::load::CtlConfig;
use crate::node::Node;
use crate::watchdog;

pub(crate) const USER: &str = "small-queue";
pub(crate) const PASSWORD: &str = "overflows-often";
/// The number of messages that the queue holds.
pub(crate) const LIMIT: usize = 20;

/// Creates the user, and a role of the same name with the limit.
///
/// # Errors
/// The cluster keeps rejecting a change, or a node panics, exits or hangs.
pub(crate) async fn create_user(nodes: &mut [Node], ctl: &CtlConfig) -> Result<()> {
    let role = format!("role set {USER} --max-queued-messages {LIMIT}");
    let user = format!("user add {USER} --role {USER}");
    for arguments in [role, user] {
        let attempt = async |nodes: &[Node]| run(ctl, nodes.first().context("no node")?, &arguments).await;
        watchdog::wait_until(nodes, &format!("`zwerm ctl {arguments}`"), attempt).await?;
    }
    Ok(())
}

/// Runs `zwerm ctl` with the password on its standard input.
async fn run(ctl: &CtlConfig, node: &Node, arguments: &str) -> Result<()> {
    let mut command = ctl.command(arguments.split(' '), node.http());
    let mut child = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    // A command that needs no password may have exited already.
    let _ = stdin.write_all(format!("{PASSWORD}\n").as_bytes()).await;
    drop(stdin);
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
