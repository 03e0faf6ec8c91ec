//! One table of destination faults, which runs against every type of connector (P16).
//!
//! To add a type, implement [`Destination`] and call [`run`]. [`trial`] has what is expected after each fault.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bridge;
mod postgres;
mod pubsub;
mod republish;
mod trial;
mod webhook;

use std::time::Instant;

use anyhow::{Result, ensure};
use serde_json::Value;

use self::trial::Trial;
use crate::connectors::harness::{ConnectorCluster, Relay};

/// The filter that the connector must subscribe to.
pub(crate) const FILTER: &str = "faults/#";
/// The topic of all messages but one.
pub(crate) const GOOD_TOPIC: &str = "faults/good";
/// The topic of the message that [`Fault::RejectsOne`] is about.
pub(crate) const POISON_TOPIC: &str = "faults/poison";
/// The size limit during [`Fault::LimitsSize`]. One payload exceeds it by a fifth, and all others together are far below it.
pub(crate) const SIZE_LIMIT_BYTES: usize = 50_000;

/// What goes wrong. The table injects the first four itself, through [`Destination::relay`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Every connection is closed at once.
    Unreachable,
    /// Messages are lost in flight, and then the connection is closed.
    LosesRequests,
    /// Messages arrive, but the connection is closed before they are acknowledged.
    LosesReplies,
    /// The connection stays open and silent forever, while a new one would work.
    Hangs,
    /// The topic, URL or partition of every message is missing or forbidden.
    DeniesAll,
    /// The contents of every message are rejected.
    RejectsAll,
    /// The message on [`POISON_TOPIC`] is rejected. Its JSON payload has the key `poison` instead of `good`.
    RejectsOne,
    /// A message above [`SIZE_LIMIT_BYTES`] is rejected.
    LimitsSize,
}

const FAULTS: [Fault; 8] = [
    Fault::Unreachable,
    Fault::LosesRequests,
    Fault::LosesReplies,
    Fault::Hangs,
    Fault::DeniesAll,
    Fault::RejectsAll,
    Fault::RejectsOne,
    Fault::LimitsSize,
];

/// A system that one type of connector delivers to.
pub(crate) trait Destination {
    /// The reason of the dead letter after [`Fault::RejectsOne`].
    const REJECTION_REASON: &str;
    /// The reason of the dead letter after [`Fault::LimitsSize`].
    const SIZE_REASON: &str = "too_large";

    /// Returns whether the system can have this fault.
    fn can_have(&self, _fault: Fault) -> bool {
        true
    }

    /// Returns the definition without `name` and `where`. It may depend on the fault, for example to shorten a timeout.
    /// The settings for `None` are applied before a dead letter is retried.
    fn settings(&self, fault: Option<Fault>) -> String;

    /// Returns the relay that the connector connects through, if it uses a network.
    fn relay(&self) -> Option<&Relay>;

    /// Replaces the current fault, and returns when that is in effect. The faults of the network count as `None`.
    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()>;

    /// Returns all payloads that have arrived so far, with duplicates. Those of one topic are in their order of arrival.
    async fn stored(&mut self) -> Result<Vec<String>>;
}

/// Tries each fault with a new connector, and reports all that fail.
pub(crate) async fn run(cluster: &ConnectorCluster, destination: &mut impl Destination) -> Result<()> {
    let mut failures = Vec::new();
    for fault in FAULTS {
        if !destination.can_have(fault) {
            continue;
        }
        let started = Instant::now();
        let trial = Trial::start(cluster, destination, fault).await?;
        let path = format!("/connectors/{}", trial.name);
        if let Err(error) = trial.run().await {
            failures.push(format!("{fault:?}: {error:#}"));
            destination.set_fault(None).await?;
            destination.relay().inspect(|relay| relay.restore());
        }
        cluster.call::<Value>("DELETE", &path, "").await?;
        println!("{fault:?} took {:.1?}", started.elapsed());
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}
