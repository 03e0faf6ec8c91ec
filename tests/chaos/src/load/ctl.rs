//! Builds `zwerm ctl` commands that may change the cluster.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Stdio;

use tokio::process::Command;

/// The paths needed to run `zwerm ctl`.
#[derive(Debug, Clone)]
pub(crate) struct CtlConfig {
    /// The `zwerm` binary.
    pub(crate) binary: PathBuf,
    /// The file with the API token that all nodes require.
    pub(crate) token: PathBuf,
    /// The file to which the policy is written.
    pub(crate) policy: PathBuf,
}

impl CtlConfig {
    /// Returns a command for the node at `http`, without input or output.
    pub(crate) fn command(
        &self,
        arguments: impl IntoIterator<Item: AsRef<OsStr>>,
        http: SocketAddr,
    ) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("ctl").args(arguments).arg("--token-file").arg(&self.token);
        command.args(["--http", &format!("http://{http}")]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        command
    }
}
