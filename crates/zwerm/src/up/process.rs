//! Manages one node's child process: spawns it, waits for readiness, and stops it.
//!
//! Its output goes to a file instead of a pipe, so it never blocks on a reader and survives if the supervisor is
//! killed. It runs in its own process group, so Ctrl-C reaches only the supervisor, which then stops the nodes
//! gracefully. Start at [`Process::spawn`].

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::Sender;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use zwerm_api_types::Readiness;
use zwerm_server::identity::PID_FILE;

use super::endpoints;
use super::plan::NodePlan;

/// The interval for polling a starting node for readiness.
const READY_POLL_INTERVAL: Duration = Duration::from_millis(150);
/// The timeout for one readiness request.
const READY_REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between reports that a node is still starting.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a graceful shutdown may take before the process is killed. It covers `node.shutdown_grace` and the steps
/// after the drain.
const STOP_TIMEOUT: Duration = Duration::from_secs(40);

/// An event in the life of a node. The order is `Waiting` any number of times, `Ready` at most once, and then `Exited`.
#[derive(Debug)]
pub(super) enum Event {
    /// The node accepts clients.
    Ready { number: u16, pid: u32 },
    /// The node is not ready yet, for these reasons.
    Waiting { number: u16, reasons: String },
    /// The process has exited. `requested` is `true` if the supervisor stopped it.
    Exited { number: u16, pid: u32, status: io::Result<ExitStatus>, requested: bool },
}

/// A running node.
#[derive(Debug)]
pub(super) struct Process {
    node: NodePlan,
    child: Child,
    pid: u32,
}

impl Process {
    /// Starts the node with the current executable.
    pub(super) fn spawn(node: NodePlan) -> anyhow::Result<Self> {
        let program = std::env::current_exe().context("failed to locate the zwerm binary")?;
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(node.log_file())
            .with_context(|| format!("cannot open {}", node.log_file().display()))?;
        // Override the path of the secret, like that of the data directory, because both may have moved since the
        // configuration was written.
        let secret = node.secret_file().map(|file| format!("cluster.secret_file={}", file.display()));
        let child = Command::new(program)
            .arg("serve")
            .arg("--config")
            .arg(node.config_file())
            .arg("--data-dir")
            .arg(&node.dir)
            .args(secret.iter().flat_map(|secret| ["--set", secret.as_str()]))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start node {}", node.number))?;
        let pid = child.id().context("the child process has no PID")?;
        Ok(Self { node, child, pid })
    }

    /// Sends events until the process exits. `stop` shuts it down gracefully, and `kill` cuts that shutdown short.
    pub(super) async fn watch(
        mut self,
        events: Sender<Event>,
        stop: CancellationToken,
        kill: CancellationToken,
    ) {
        let number = self.node.number;
        let mut requested = false;
        // Waiting for a child or a token is cancel-safe, and the readiness poll keeps no state.
        let status = tokio::select! {
            status = self.child.wait() => status,
            () = stop.cancelled() => { requested = true; terminate(&mut self.child, &kill).await }
            () = wait_until_ready(&self.node, self.pid, &events) => tokio::select! {
                status = self.child.wait() => status,
                () = stop.cancelled() => { requested = true; terminate(&mut self.child, &kill).await }
            },
        };
        self.remove_pid_file();
        // The receiver is dropped only when the whole program exits.
        let _ = events.send(Event::Exited { number, pid: self.pid, status, requested }).await;
    }

    /// Removes the PID file that a killed node leaves behind, so that no one signals a PID that has been reused.
    fn remove_pid_file(&self) {
        let path = self.node.dir.join(PID_FILE);
        let recorded = fs::read_to_string(&path).ok().and_then(|text| text.trim().parse().ok());
        if recorded == Some(self.pid) {
            let _ = fs::remove_file(&path);
        }
    }
}

/// Polls the node until it is ready, and reports its progress to `events`.
async fn wait_until_ready(node: &NodePlan, pid: u32, events: &Sender<Event>) {
    let mut next_report = Instant::now() + PROGRESS_INTERVAL;
    loop {
        let reasons = match ready(node).await {
            Ok(readiness) if readiness.ready => break,
            Ok(readiness) => readiness.reasons.join(", "),
            Err(problem) => problem,
        };
        if Instant::now() >= next_report {
            next_report += PROGRESS_INTERVAL;
            let _ = events.send(Event::Waiting { number: node.number, reasons }).await;
        }
        sleep(READY_POLL_INTERVAL).await;
    }
    let _ = events.send(Event::Ready { number: node.number, pid }).await;
}

async fn ready(node: &NodePlan) -> Result<Readiness, String> {
    let address = endpoints::http_address(node).map_err(|error| format!("{error:#}"))?;
    let (_, body) =
        address.get("/readyz", None, READY_REQUEST_TIMEOUT).await.map_err(|error| format!("{error:#}"))?;
    serde_json::from_slice(&body)
        .map_err(|_| format!("invalid readiness response from {address}: it may not be a zwerm node"))
}

/// Sends SIGTERM, followed by SIGKILL if the process does not exit in time or `kill` is cancelled.
async fn terminate(child: &mut Child, kill: &CancellationToken) -> io::Result<ExitStatus> {
    // `id` returns `None` once the child has been reaped, so this never signals a reused PID.
    if let Some(pid) = child.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::TERM);
    }
    tokio::select! {
        waited = timeout(STOP_TIMEOUT, child.wait()) => if let Ok(status) = waited { return status },
        () = kill.cancelled() => {}
    }
    child.start_kill()?;
    child.wait().await
}

/// Returns the last non-empty line of a log file, for the error message about a failed node.
pub(super) fn last_line(path: &Path) -> Option<String> {
    const TAIL: u64 = 8 << 10;
    let mut file = File::open(path).ok()?;
    let length = file.metadata().ok()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL))).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    let line = tail.lines().rev().map(str::trim).find(|line| !line.is_empty())?;
    Some(line.strip_prefix("zwerm: ").unwrap_or(line).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_line_says_why_a_node_failed() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("zwerm.log");
        assert_eq!(last_line(&log), None);
        fs::write(&log, format!("{}\nzwerm: cannot listen on 127.0.0.1:1883\n\n", "x".repeat(20_000)))
            .unwrap();
        assert_eq!(last_line(&log).as_deref(), Some("cannot listen on 127.0.0.1:1883"));
    }

    #[tokio::test]
    async fn a_process_that_ignores_sigterm_is_killed_on_demand() {
        let mut child = Command::new("sh")
            .args(["-c", "trap '' TERM; echo; while :; do sleep 1; done"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        // The child writes only after it has installed its trap.
        let mut out = child.stdout.take().unwrap();
        tokio::io::AsyncReadExt::read_u8(&mut out).await.unwrap();
        let kill = CancellationToken::new();
        kill.cancel();
        let status = terminate(&mut child, &kill).await.unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(9));
    }

    #[tokio::test]
    async fn process_exits_on_sigterm() {
        let mut child = Command::new("sleep").arg("60").spawn().unwrap();
        let status = terminate(&mut child, &CancellationToken::new()).await.unwrap();
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(15));
    }
}
