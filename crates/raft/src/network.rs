//! The transport for Raft RPCs: the [`Network`] trait, which the cluster implements. The feature `test-doubles` adds
//! `MemoryNetwork`, an in-memory implementation.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::{GroupId, NodeId};

#[cfg(any(test, feature = "test-doubles"))]
mod memory;

#[cfg(any(test, feature = "test-doubles"))]
pub use memory::MemoryNetwork;

/// The throughput in bytes per second below which a call is repeated. A retry only adds to the load of a slow link, so this is a last
/// resort. The transport fails a call much earlier if its connection makes no progress.
const MIN_BYTES_PER_SECOND: f64 = 64.0 * 1024.0;

/// Returns the extra timeout for a call or proposal of this size. Without it, a large request could time out and be
/// resent forever.
#[must_use]
pub fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs_f64(bytes as f64 / MIN_BYTES_PER_SECOND)
}

/// Carries one request to a peer's [`Host::handle`](crate::Host::handle), and its reply back.
///
/// A request is at most about [`Config::max_request_bytes`](crate::Config::max_request_bytes), or one log entry if that
/// is larger. Calls may be reordered. The caller enforces its own timeout by dropping the future.
pub trait Network: Send + Sync + 'static {
    /// Sends `request` to `group` on node `target`.
    fn call(
        &self,
        target: NodeId,
        group: GroupId,
        request: Bytes,
    ) -> BoxFuture<'_, Result<Bytes, NetworkError>>;
}

/// A call without a reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NetworkError {
    /// There is no connection to the node now: the caller backs off.
    #[error("node unreachable: {0}")]
    Unreachable(String),
    /// The request may have arrived, but no reply came: the caller retries.
    #[error("call failed: {0}")]
    Failed(String),
}
