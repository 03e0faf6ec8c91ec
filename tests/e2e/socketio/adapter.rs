//! Runs the tests of the Socket.IO adapter for Node.js, which start their own nodes.

use anyhow::{Result, ensure};
use tokio::process::Command;
use zwerm_harness::{repository, zwerm_binary};

#[tokio::test]
async fn the_packed_adapter_connects_two_servers_and_survives_node_failures() -> Result<()> {
    let mut command = Command::new(repository().join("deploy/npm/socket.io-adapter/test/run"));
    let status = command.env("ZWERM_BIN", zwerm_binary()?).kill_on_drop(true).status().await?;
    ensure!(status.success(), "the adapter's tests exited with {status}");
    Ok(())
}
