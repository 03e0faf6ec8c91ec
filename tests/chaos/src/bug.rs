//! The bugs that `--inject` simulates in a node, to prove that a run fails on them.
//!
//! The panics need the `zwerm` binary that `./tests/run` builds, which watches a file for instructions. Start at `inject`.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use zwerm_harness::Signal;

use crate::node::Node;

/// The stall limit after an injected hang. That hang never ends, so waiting longer would prove nothing more.
const HANG_STALL_LIMIT: Duration = Duration::from_secs(1);

/// A misbehavior that no run may tolerate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Bug {
    /// Every new MQTT connection panics, and the node keeps running.
    ConnectionPanic,
    /// An essential task panics.
    TaskPanic,
    /// The node exits with code 0 although no fault has stopped it.
    Exit,
    /// The node stops responding.
    Hang,
}

/// Injects the bug, if there is one, into the first of the nodes, which must be running.
///
/// # Errors
/// The node cannot be signaled, or its directory cannot be written.
pub(crate) fn inject(nodes: &mut [Node], bug: Option<Bug>) -> Result<()> {
    let Some(bug) = bug else { return Ok(()) };
    let node = nodes.first_mut().context("there are no nodes")?;
    match bug {
        Bug::ConnectionPanic => fs::write(node.bug_path(), "panic connection")?,
        Bug::TaskPanic => fs::write(node.bug_path(), "panic lease grantor")?,
        Bug::Exit => node.signal(Signal::TERM)?,
        Bug::Hang => {
            node.signal(Signal::STOP)?;
            node.set_stall_limit(HANG_STALL_LIMIT);
        }
    }
    println!("injected {bug:?} into {}", node.name());
    Ok(())
}
