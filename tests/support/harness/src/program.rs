//! Runs a third-party client program that reports its checks as JSON lines.
//!
//! Start at [`Program::start`].

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::check_log_for_panics;

/// The maximum time between two lines of output.
const OUTPUT_TIMEOUT: Duration = Duration::from_secs(120);

/// The result of one check.
#[derive(Debug, Clone, Deserialize)]
pub struct Check {
    /// The name of the check.
    pub name: String,
    /// Whether it passed.
    pub ok: bool,
    /// The reason for a failure, or a measured value.
    #[serde(default)]
    pub detail: String,
}

/// One line of a program's output.
#[derive(Debug, Clone, Deserialize)]
#[serde(untagged)]
pub enum OutputLine {
    /// The result of a check.
    Check(Check),
    /// A milestone or a measurement.
    Event {
        /// The name of the event.
        event: String,
        /// The duration in seconds, for a measurement.
        seconds: Option<f64>,
        /// The node number, counted from 1, for a request to kill or start a node.
        node: Option<usize>,
    },
}

/// A running program. Dropping it kills the process, and prints its standard error.
#[derive(Debug)]
pub struct Program {
    child: Child,
    stdin: ChildStdin,
    lines: Lines<BufReader<ChildStdout>>,
    checks: Vec<Check>,
    /// This includes the logs of any nodes that the program starts without redirecting their output.
    stderr: NamedTempFile,
}

impl Program {
    /// Starts `interpreter script --endpoints ... arguments`.
    ///
    /// # Errors
    /// Fails if the program cannot be started.
    pub fn start(
        interpreter: &Path,
        script: &Path,
        endpoints: &[SocketAddr],
        arguments: &[&str],
    ) -> Result<Self> {
        let endpoints: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
        let mut command = Command::new(interpreter);
        command.arg(script).arg("--endpoints").arg(endpoints.join(",")).args(arguments);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        let stderr = NamedTempFile::with_prefix("zwerm-stderr-")?;
        command.stderr(File::options().append(true).open(&stderr)?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn().with_context(|| format!("starting {}", script.display()))?;
        let stdin = child.stdin.take().context("no standard input")?;
        let stdout = child.stdout.take().context("no standard output")?;
        Ok(Self { child, stdin, lines: BufReader::new(stdout).lines(), checks: Vec::new(), stderr })
    }

    /// Returns the next line, or `None` at the end of the output. Checks are also recorded for [`Program::finish`].
    ///
    /// # Errors
    /// Fails if a line is invalid, or none arrives for two minutes.
    pub async fn next(&mut self) -> Result<Option<OutputLine>> {
        let line = timeout(OUTPUT_TIMEOUT, self.lines.next_line())
            .await
            .context("timed out waiting for output from the program")??;
        let Some(text) = line else { return Ok(None) };
        let line: OutputLine =
            serde_json::from_str(&text).with_context(|| format!("invalid output line: {text}"))?;
        if let OutputLine::Check(check) = &line {
            if !check.ok {
                println!("FAILED {}: {}", check.name, check.detail);
            }
            self.checks.push(check.clone());
        }
        Ok(Some(line))
    }

    /// Writes one line to the program's standard input.
    ///
    /// # Errors
    /// Fails if the program has exited.
    pub async fn send_line(&mut self, text: &str) -> Result<()> {
        self.stdin.write_all(format!("{text}\n").as_bytes()).await?;
        Ok(self.stdin.flush().await?)
    }

    /// Reads the remaining output, and returns all checks if every one passed.
    ///
    /// # Errors
    /// Fails if any check failed, and names all that did. Also fails if the program exited with an error or made no
    /// checks, or if its standard error reports a panic.
    pub async fn finish(mut self) -> Result<Vec<Check>> {
        while self.next().await?.is_some() {}
        let status = self.child.wait().await?;
        check_log_for_panics(self.stderr.path())?;
        let failed: Vec<String> = self
            .checks
            .iter()
            .filter(|check| !check.ok)
            .map(|check| format!("  {}: {}", check.name, check.detail))
            .collect();
        if !failed.is_empty() {
            bail!("{} of {} checks failed:\n{}", failed.len(), self.checks.len(), failed.join("\n"));
        }
        ensure!(status.success(), "the program exited with {status}");
        ensure!(!self.checks.is_empty(), "the program ran no checks");
        Ok(std::mem::take(&mut self.checks))
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        eprint!("{}", String::from_utf8_lossy(&fs::read(&self.stderr).unwrap_or_default()));
    }
}
