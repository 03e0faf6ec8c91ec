//! The supervisor for the processes of a local cluster: reports their events and stops them together.
//!
//! One loop owns the state, and each process has a task that sends events to it. Start at [`run`].

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::bail;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zwerm_terminal::TerminationSignals;

use super::endpoints;
use super::plan::NodePlan;
use super::process::{Event, Process, last_line};

/// The capacity of the event channel. When it is full the senders wait, which loses nothing.
const EVENT_CAPACITY: usize = 64;
/// The time after which a shutdown that has not finished is explained to the user.
const SLOW_SHUTDOWN: Duration = Duration::from_secs(5);

/// Starts the nodes and waits until all have exited. `is_whole_cluster` is `true` if they make up the entire cluster.
pub(super) async fn run(data: &Path, nodes: &[NodePlan], is_whole_cluster: bool) -> anyhow::Result<()> {
    let mut signals = TerminationSignals::listen()?;
    let (sender, mut events) = mpsc::channel(EVENT_CAPACITY);
    let stop = CancellationToken::new();
    let kill = CancellationToken::new();
    let mut tasks = JoinSet::new();
    let mut cluster = Cluster::new(data, nodes, is_whole_cluster);
    for node in nodes {
        match Process::spawn(node.clone()) {
            Ok(process) => {
                tasks.spawn(process.watch(sender.clone(), stop.clone(), kill.clone()));
            }
            Err(error) => {
                cluster.record_start_failure(node.number, &format!("{error:#}"));
                stop.cancel();
                break;
            }
        }
    }
    drop(sender);
    let mut has_printed_endpoints = !is_whole_cluster;
    let mut has_explained_delay = false;
    let slow_shutdown = async {
        stop.cancelled().await;
        tokio::time::sleep(SLOW_SHUTDOWN).await;
    };
    tokio::pin!(slow_shutdown);
    loop {
        tokio::select! {
            () = &mut slow_shutdown, if !has_explained_delay => {
                has_explained_delay = true;
                print_line(
                    "still stopping: a node waits while a running node depends on it, such as one that `zwerm up --node` \
                     started; stop that too, or press Ctrl-C again to stop at once",
                );
            }
            event = events.recv() => match event {
                Some(event) => cluster.handle_event(event),
                None => break,
            },
            name = signals.next() => {
                if stop.is_cancelled() {
                    print_line(&format!("{name} again: killing all nodes"));
                    kill.cancel();
                } else {
                    print_line(&format!("{name}: stopping {}", if is_whole_cluster { "all nodes" } else { "the node" }));
                }
                cluster.stop_requested = true;
                stop.cancel();
            }
        }
        if cluster.failure.is_some() {
            stop.cancel();
        }
        if !has_printed_endpoints && let Some(node) = cluster.first_ready_node().cloned() {
            has_printed_endpoints = true;
            // The request for the login link must not delay the handling of signals.
            let stop = stop.clone();
            tasks.spawn(async move {
                let lines = stop.run_until_cancelled(endpoints::describe(&node)).await;
                lines.iter().flatten().for_each(|line| print_line(line));
            });
        }
    }
    while tasks.join_next().await.is_some() {}
    cluster.result()
}

/// The supervisor's view of the nodes.
struct Cluster<'a> {
    data: &'a Path,
    nodes: BTreeMap<u16, &'a NodePlan>,
    running: BTreeSet<u16>,
    ready: BTreeSet<u16>,
    /// Whether all running nodes have been ready once. After that, the exit of one node no longer stops the others.
    started: bool,
    is_whole_cluster: bool,
    stop_requested: bool,
    failure: Option<String>,
}

impl<'a> Cluster<'a> {
    fn new(data: &'a Path, nodes: &'a [NodePlan], is_whole_cluster: bool) -> Self {
        let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (node.number, node)).collect();
        Self {
            data,
            running: nodes.keys().copied().collect(),
            nodes,
            ready: BTreeSet::new(),
            started: false,
            is_whole_cluster,
            stop_requested: false,
            failure: None,
        }
    }

    fn handle_event(&mut self, event: Event) {
        match event {
            Event::Ready { number, pid } => {
                if let Some(node) = self.nodes.get(&number) {
                    print_line(&format!(
                        "node {number} ready: mqtt {}, http {}, pid {pid}",
                        node.mqtt, node.http
                    ));
                }
                self.ready.insert(number);
            }
            Event::Waiting { number, reasons } => {
                print_line(&format!("node {number} is still starting: {reasons}"));
            }
            Event::Exited { number, pid, status, requested } => {
                self.running.remove(&number);
                if requested {
                    print_line(&format!("node {number} stopped"));
                } else {
                    self.handle_exit(number, pid, status);
                }
            }
        }
        if !self.started
            && !self.running.is_empty()
            && self.running.is_subset(&self.ready)
            && !self.stop_requested
        {
            self.started = true;
            if self.is_whole_cluster {
                print_line("cluster ready");
            }
        }
    }

    /// Returns the first running node, once the cluster is ready.
    fn first_ready_node(&self) -> Option<&NodePlan> {
        self.nodes.get(self.running.first().filter(|_| self.started)?).copied()
    }

    /// Handles the unexpected exit of a process.
    fn handle_exit(&mut self, number: u16, pid: u32, how: io::Result<ExitStatus>) {
        let killed = how.as_ref().ok().and_then(ExitStatus::signal);
        let how = match (killed, how) {
            (Some(signal), _) => format!("was killed by signal {signal}"),
            (None, Ok(status)) => format!("exited with code {}", status.code().unwrap_or_default()),
            (None, Err(error)) => format!("has an unknown exit status: {error}"),
        };
        let reason = match killed {
            Some(_) => String::new(),
            None => self.nodes.get(&number).and_then(|node| last_line(&node.log_file())).unwrap_or_default(),
        };
        if killed.is_none() && !self.started {
            return self.record_start_failure(number, if reason.is_empty() { &how } else { &reason });
        }
        let gap = if reason.is_empty() { "" } else { ": " };
        print_line(&format!(
            "node {number} (pid {pid}) {how}{gap}{reason}; start it again with: zwerm up --node {number} --data {}",
            self.data.display()
        ));
    }

    /// Records that a node failed during startup, which makes the supervisor stop the others.
    fn record_start_failure(&mut self, number: u16, reason: &str) {
        let log =
            self.nodes.get(&number).map(|node| node.log_file().display().to_string()).unwrap_or_default();
        self.failure.get_or_insert(format!("node {number} failed to start: {reason} (log: {log})"));
    }

    fn result(self) -> anyhow::Result<()> {
        if let Some(failure) = self.failure {
            bail!(failure);
        }
        if !self.stop_requested {
            let what = if self.is_whole_cluster { "all nodes have exited" } else { "the node has exited" };
            bail!("{what}; resume with: zwerm up --data {}", self.data.display());
        }
        Ok(())
    }
}

/// Prints and flushes one line. Errors are ignored, because a closed standard output must not stop the cluster.
fn print_line(line: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{line}").and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::super::plan::{Plan, PlanOptions};
    use super::*;

    fn two_nodes(data: &Path) -> Vec<NodePlan> {
        Plan::new(PlanOptions { nodes: Some(2), ..PlanOptions::default() }).unwrap().all(data).collect()
    }

    fn ready(number: u16) -> Event {
        Event::Ready { number, pid: 1 }
    }

    /// `status` is in the format of `waitpid`: a signal number, or an exit code times 256.
    fn ended(number: u16, status: i32, requested: bool) -> Event {
        Event::Exited { number, pid: 1, status: Ok(ExitStatus::from_raw(status)), requested }
    }

    #[test]
    fn startup_failure_reports_the_last_log_line() {
        let data = tempfile::tempdir().unwrap();
        let nodes = two_nodes(data.path());
        std::fs::create_dir_all(&nodes[1].dir).unwrap();
        std::fs::write(nodes[1].log_file(), "zwerm: no space left\n").unwrap();
        let mut cluster = Cluster::new(data.path(), &nodes, true);
        cluster.handle_event(ready(1));
        cluster.handle_event(ended(2, 256, false));
        let failure = cluster.failure.clone().unwrap();
        assert!(failure.starts_with("node 2 failed to start: no space left (log: "), "{failure}");
        cluster.handle_event(ended(1, 15, true));
        assert_eq!(cluster.result().unwrap_err().to_string(), failure);
    }

    #[test]
    fn a_killed_node_stays_down_and_the_others_go_on() {
        let data = tempfile::tempdir().unwrap();
        let nodes = two_nodes(data.path());
        let mut cluster = Cluster::new(data.path(), &nodes, true);
        cluster.handle_event(ready(1));
        assert!(!cluster.started);
        cluster.handle_event(ready(2));
        assert!(cluster.started);
        cluster.handle_event(ended(1, 9, false));
        assert_eq!((cluster.failure.clone(), cluster.running.len()), (None, 1));
        cluster.stop_requested = true;
        cluster.handle_event(ended(2, 0, true));
        cluster.result().unwrap();
    }

    #[test]
    fn a_node_killed_during_the_start_does_not_keep_the_others_from_being_ready() {
        let data = tempfile::tempdir().unwrap();
        let nodes = two_nodes(data.path());
        let mut cluster = Cluster::new(data.path(), &nodes, true);
        cluster.handle_event(ended(1, 9, false));
        assert!(!cluster.started);
        cluster.handle_event(ready(2));
        assert!(cluster.started && cluster.failure.is_none());
    }

    #[test]
    fn unexpected_exit_of_all_nodes_is_a_failure() {
        let data = tempfile::tempdir().unwrap();
        let nodes = two_nodes(data.path());
        let mut cluster = Cluster::new(data.path(), &nodes, true);
        for number in [1, 2] {
            cluster.handle_event(ready(number));
        }
        for number in [1, 2] {
            cluster.handle_event(ended(number, 9, false));
        }
        let error = cluster.result().unwrap_err().to_string();
        assert!(error.starts_with("all nodes have exited; resume with: zwerm up --data "), "{error}");
    }
}
