//! What the tests of all connector types share: a cluster, a link that can be cut, and numbered messages.
//!
//! Start at [`ConnectorCluster::start`].

mod cluster;
mod numbered;
mod relay;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

pub use cluster::ConnectorCluster;
pub use numbered::{Publisher, Sequence, Subscriber, number_of, numbered_payload};
pub use relay::Relay;

/// The timeout for anything that involves a connector. It is longer than the longest delay between two retries.
pub const PATIENCE: Duration = Duration::from_secs(180);

/// Returns the path of something that `tests/external/brokers/prepare` installs, relative to `tests/.tools/peers`.
pub fn installed_peer(name: &str) -> Result<PathBuf> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(".tools/peers").join(name);
    ensure!(path.exists(), "{} is missing: run ./tests/external/brokers/prepare", path.display());
    Ok(path)
}
