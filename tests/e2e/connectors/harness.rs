//! The fixtures for all connector types: a cluster, a link that can be cut, and numbered messages.
//!
//! Start at [`ConnectorCluster::start`].

mod cluster;
mod counters;
mod numbered;
mod observer;
mod publish;
mod relay;
mod slow_link;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use zwerm_harness::repository;

pub(crate) use cluster::ConnectorCluster;
pub(crate) use counters::Counters;
pub(crate) use numbered::{Publisher, Sequence, Subscriber, number_of, numbered_payload};
pub(crate) use observer::Observer;
pub(crate) use publish::{publish_and_wait, publish_each};
pub(crate) use relay::{Direction, Relay};
pub(crate) use slow_link::{SlowLink, Speed};

/// The timeout for anything that involves a connector. It is longer than the longest delay between two retries.
pub(crate) const CONNECTOR_DEADLINE: Duration = Duration::from_secs(180);

/// Returns the path of something that `tests/external/brokers/prepare` installs, relative to `tests/.tools/brokers`.
pub(crate) fn installed_broker(name: &str) -> Result<PathBuf> {
    let path = repository().join("tests/.tools/brokers").join(name);
    ensure!(path.exists(), "{} is missing: run ./tests/external/brokers/prepare", path.display());
    Ok(path)
}
