//! The alarms about nodes that are suspended, or that keep being suspended or paused.
//!
//! A suspension is too short for most monitoring systems to see, so `node_unstable` outlasts its cause.

use std::time::Duration;

use zwerm_api_types::{Alarm, NodeRow};

use super::kinds::{NODE_SUSPENDED, NODE_UNSTABLE};

/// Two interruptions within this time make a node unstable, for the same time after the second.
const UNSTABLE_MS: u64 = 15 * 60_000;

/// A pause of this node's process.
#[derive(Debug, Clone, Copy)]
pub struct PastPause {
    /// When it ended, in cluster time.
    pub ended_ms: u64,
    /// How long it lasted.
    pub length: Duration,
}

fn is_unstable(previous_ms: u64, last_ms: u64, now_ms: u64) -> bool {
    last_ms.saturating_sub(previous_ms) < UNSTABLE_MS && now_ms.saturating_sub(last_ms) < UNSTABLE_MS
}

pub(super) fn suspended(node: &NodeRow) -> Option<Alarm> {
    let suspension = node.last_suspension.as_ref().filter(|_| node.suspended)?;
    let message = format!("{} is suspended because {}.", node.name, suspension.cause());
    Some(NODE_SUSPENDED.raise(Some(&node.name), suspension.since_ms, message))
}

pub(super) fn often_suspended(node: &NodeRow, now_ms: u64) -> Option<Alarm> {
    let last = node.last_suspension.as_ref()?;
    is_unstable(last.previous_ms?, last.since_ms, now_ms).then(|| {
        let message = format!("{} was suspended repeatedly, last because {}.", node.name, last.cause());
        NODE_UNSTABLE.raise(Some(&node.name), last.since_ms, message)
    })
}

/// Only the node itself can tell a pause from a network fault. `pauses` are sorted, oldest first.
pub(super) fn often_paused(name: &str, pauses: &[PastPause], now_ms: u64) -> Option<Alarm> {
    let [previous, last] = pauses.last_chunk()?;
    is_unstable(previous.ended_ms, last.ended_ms, now_ms).then(|| {
        let seconds = last.length.as_secs_f64();
        let message = format!("The process of {name} was paused repeatedly, last for {seconds:.1} s.");
        NODE_UNSTABLE.raise(Some(name), last.ended_ms, message)
    })
}
