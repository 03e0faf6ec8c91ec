//! Runs another broker on loopback, with its own directory and ports.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};
use tokio::time::timeout;
use zwerm_harness::{PortBlock, Signal, send_signal, until};

use crate::connectors::harness::CONNECTOR_DEADLINE;

/// The number of lines of the broker's log that a failed test prints.
const LOG_TAIL_LINES: usize = 30;

/// The commands that run a broker.
pub(crate) struct Launch {
    pub(super) broker: Command,
    /// A service that the broker needs, and that keeps running while the broker restarts.
    pub(super) companion: Option<Command>,
}

/// Another broker, which listens on the first port of its block. Dropping it kills its processes.
pub(crate) struct Remote {
    command: Command,
    process: Child,
    _companion: Option<Child>,
    ports: PortBlock,
    directory: TempDir,
}

impl Remote {
    /// Starts a broker and waits until it listens. `configure` writes its files.
    pub(crate) async fn start(configure: impl FnOnce(&Path, &PortBlock) -> Result<Launch>) -> Result<Self> {
        let directory = TempDir::with_prefix("zwerm-remote-")?;
        let ports = PortBlock::reserve()?;
        let Launch { broker: mut command, companion } = configure(directory.path(), &ports)?;
        let companion = companion.map(|mut command| spawn(&mut command, directory.path())).transpose()?;
        let process = spawn(&mut command, directory.path())?;
        let mut remote = Self { command, process, _companion: companion, ports, directory };
        remote.wait_until_listening().await?;
        Ok(remote)
    }

    pub(crate) fn address(&self) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.ports.port(0)))
    }

    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        send_signal(self.process.id().context("the broker is not running")?, signal)
    }

    /// Sends a signal, and waits until the broker has exited.
    pub(super) async fn stop(&mut self, signal: Signal) -> Result<()> {
        self.signal(signal)?;
        timeout(CONNECTOR_DEADLINE, self.process.wait()).await.context("the broker did not exit")??;
        Ok(())
    }

    /// Starts the broker again, with the data that it has stored.
    pub(super) async fn start_again(&mut self) -> Result<()> {
        self.process = spawn(&mut self.command, self.directory.path())?;
        self.wait_until_listening().await
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("output.log")).unwrap_or_default()
    }

    pub(super) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        format!("--- the other broker, end of log:\n{tail}")
    }

    async fn wait_until_listening(&mut self) -> Result<()> {
        let address = self.address();
        let outcome = until("the other broker", CONNECTOR_DEADLINE, async || match self.process.try_wait() {
            Ok(None) => TcpStream::connect(address).await.ok().map(|_| true),
            _ => Some(false),
        })
        .await;
        ensure!(matches!(outcome, Ok((true, _))), "the other broker did not start\n{}", self.log_tail());
        Ok(())
    }
}

fn spawn(command: &mut Command, directory: &Path) -> Result<Child> {
    let log = File::options().create(true).append(true).open(directory.join("output.log"))?;
    command.current_dir(directory).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    let program = command.as_std().get_program().to_owned();
    command.kill_on_drop(true).spawn().with_context(|| format!("starting {}", program.display()))
}
