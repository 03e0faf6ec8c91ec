//! Wrappers around the third-party clients mosquitto_pub, mosquitto_sub and mosquitto_rr.
//!
//! They depend on the flags of these programs and on their `-d` output. Start at [`MosquittoSub::start`] and
//! [`mosquitto_pub`].

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::DEADLINE;

/// The output format for messages: a prefix that distinguishes them from debug lines, then topic, retain flag, QoS and
/// payload.
const FORMAT: &str = "GOT %t %r %q %p";

/// A running mosquitto_sub. Dropping it kills the process, which ends its connection without a DISCONNECT.
#[derive(Debug)]
pub struct MosquittoSub {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    /// Messages of a resumed session that arrived before SUBACK.
    early: VecDeque<String>,
}

/// The prefix of a printed message.
const MESSAGE_PREFIX: &str = "GOT ";

impl MosquittoSub {
    /// Subscribes and waits for SUBACK. `version` is `31`, `311` or `5`, and `more` holds additional flags.
    ///
    /// # Errors
    /// Fails if the program is missing or the subscription fails.
    pub async fn start(
        address: SocketAddr,
        version: &str,
        filter: &str,
        qos: u8,
        more: &[&str],
    ) -> Result<Self> {
        let mut command = Command::new("stdbuf"); // or it keeps its lines while standard output is a pipe
        command.args([
            "-oL",
            "mosquitto_sub",
            "-d",
            "-h",
            &address.ip().to_string(),
            "-p",
            &address.port().to_string(),
        ]);
        command.args(["-V", version, "-t", filter, "-q", &qos.to_string(), "-F", FORMAT]).args(more);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child =
            command.spawn().context("failed to start mosquitto_sub: run ./tests/tools/prepare")?;
        let stdout = child.stdout.take().context("no standard output")?;
        let mut started = Self { child, lines: BufReader::new(stdout).lines(), early: VecDeque::new() };
        let granted = started.line_with("Subscribed (mid").await?;
        ensure!(
            granted.trim_end().ends_with(&qos.to_string()),
            "the requested QoS was not granted: {granted}"
        );
        Ok(started)
    }

    /// Returns the next message as `topic retain qos payload`.
    ///
    /// # Errors
    /// Fails if none arrives in time.
    pub async fn next(&mut self) -> Result<String> {
        let line = match self.early.pop_front() {
            Some(line) => line,
            None => self.line_with(MESSAGE_PREFIX).await?,
        };
        Ok(line.trim_start_matches(MESSAGE_PREFIX).to_owned())
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// Fails if the process cannot be killed.
    pub async fn kill(mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }

    async fn line_with(&mut self, mark: &str) -> Result<String> {
        timeout(DEADLINE, async {
            while let Some(line) = self.lines.next_line().await? {
                if line.contains(mark) {
                    return Ok(line);
                }
                if line.starts_with(MESSAGE_PREFIX) {
                    self.early.push_back(line);
                }
            }
            bail!("mosquitto_sub exited before it printed {mark:?}")
        })
        .await
        .with_context(|| format!("mosquitto_sub did not print {mark:?} in time"))?
    }
}

/// Publishes each of `lines` as a message in one run of mosquitto_pub. For QoS 1 and 2, all are acknowledged when this
/// returns.
///
/// # Errors
/// Fails if mosquitto_pub fails.
pub async fn mosquitto_pub(
    address: SocketAddr,
    version: &str,
    topic: &str,
    qos: u8,
    lines: &[String],
    more: &[&str],
) -> Result<()> {
    let mut command = Command::new("mosquitto_pub");
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string(), "-V", version]);
    command.args(["-t", topic, "-q", &qos.to_string(), "-l"]).args(more);
    command.stdin(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn().context("failed to start mosquitto_pub: run ./tests/tools/prepare")?;
    let mut stdin = child.stdin.take().context("no standard input")?;
    stdin.write_all(lines.iter().map(|line| format!("{line}\n")).collect::<String>().as_bytes()).await?;
    drop(stdin);
    let status = timeout(DEADLINE, child.wait()).await.context("mosquitto_pub did not exit in time")??;
    ensure!(status.success(), "mosquitto_pub to {topic} exited with {status}");
    Ok(())
}

/// Sends the request `request` with mosquitto_rr and returns the response.
///
/// # Errors
/// Fails if mosquitto_rr fails or no response arrives.
pub async fn mosquitto_rr(
    address: SocketAddr,
    version: &str,
    topic: &str,
    response_topic: &str,
    request: &str,
    more: &[&str],
) -> Result<String> {
    let mut command = Command::new("mosquitto_rr");
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string(), "-V", version]);
    command.args(["-t", topic, "-e", response_topic, "-m", request, "-q", "1"]).args(more);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(DEADLINE, command.output()).await.context("mosquitto_rr did not exit in time")??;
    ensure!(output.status.success(), "mosquitto_rr exited with {}", output.status);
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}
