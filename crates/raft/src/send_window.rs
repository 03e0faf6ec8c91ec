//! Bounds the bytes of large appends that all groups together have in flight to one node.
//!
//! An append waits here before it is encoded and before its timeout begins. It therefore takes no memory for copies, and does not
//! time out merely because other groups share its link. Start at [`SendWindows::admit`].

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::NodeId;

/// The size in bytes up to which an append never waits. A group has only one in flight.
pub(crate) const MAX_SMALL_BYTES: usize = 64 << 10;
/// The number of full requests in a window.
const REQUESTS: usize = 4;

/// The windows of a host.
#[derive(Debug)]
pub(crate) struct SendWindows {
    bytes: u32,
    by_node: Mutex<BTreeMap<NodeId, Arc<Semaphore>>>,
}

impl SendWindows {
    pub(crate) fn new(max_request_bytes: usize) -> Self {
        Self {
            bytes: u32::try_from(REQUESTS * max_request_bytes).unwrap_or(u32::MAX),
            by_node: Mutex::default(),
        }
    }

    /// Waits for room, in the order of arrival. An append that exceeds the window takes all of it. Cancel safe.
    pub(crate) async fn admit(&self, target: NodeId, bytes: usize) -> Option<OwnedSemaphorePermit> {
        if bytes <= MAX_SMALL_BYTES {
            return None;
        }
        let new = || Arc::new(Semaphore::new(self.bytes as usize));
        let window = Arc::clone(self.by_node.lock().entry(target).or_insert_with(new));
        window.acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX).min(self.bytes)).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_large_append_delays_only_large_ones_to_the_same_node() {
        let windows = SendWindows::new(1 << 20);
        let first = windows.admit(1, 8 << 20).now_or_never().unwrap();
        assert!(windows.admit(1, 100_000).now_or_never().is_none());
        assert!(windows.admit(1, 1_000).now_or_never().is_some());
        assert!(windows.admit(2, 8 << 20).now_or_never().is_some());
        drop(first);
        assert!(windows.admit(1, 8 << 20).now_or_never().is_some());
    }
}
