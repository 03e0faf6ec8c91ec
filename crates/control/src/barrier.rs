//! A cluster-wide barrier: waits until every node that is up has applied everything of the control group that this node
//! has (P4).
//!
//! The leader of the control group tracks this (`heartbeat_table.rs`). The node tells it on the lease stream which index
//! it waits for, and the leader announces its progress there. An announcement states a fact about committed entries, so
//! it is valid whichever leader sent it, and after a change of leader the node just asks again.
//!
//! Start at [`Barrier::passed`].

use std::sync::Arc;

use tokio::sync::watch;
use zwerm_sabotage::inject_bug;

use crate::view::ControlView;

/// A handle for waiting on the barrier. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Barrier {
    control: Arc<ControlView>,
    /// The highest index that a caller has waited for.
    awaited: watch::Sender<u64>,
    /// The index that all nodes are known to have applied.
    applied: watch::Sender<u64>,
}

impl Barrier {
    /// Creates the handle.
    #[must_use]
    pub fn new(control: Arc<ControlView>) -> Self {
        let (awaited, applied) = Default::default();
        Self { control, awaited, applied }
    }

    /// Waits until every node that is up has applied everything that was visible on this node before the call. Cancel
    /// safe.
    ///
    /// If this node shuts down first, it returns `false` or never completes.
    pub async fn passed(&self) -> bool {
        inject_bug!(RouteBarrier, return true);
        let index = self.control.latest_index();
        if *self.applied.borrow() < index {
            raise(&self.awaited, index);
        }
        self.applied.subscribe().wait_for(|applied| *applied >= index).await.is_ok()
    }

    /// Watches the highest index that a caller has waited for.
    pub(crate) fn watch_awaited(&self) -> watch::Receiver<u64> {
        self.awaited.subscribe()
    }

    /// Records that every node that is up has applied the control group up to `index`.
    pub(crate) fn record_applied(&self, index: u64) {
        raise(&self.applied, index);
    }
}

/// Raises a watched index, and wakes nobody if it is already as high.
fn raise(watched: &watch::Sender<u64>, index: u64) {
    watched.send_if_modified(|known| {
        let before = *known;
        *known = before.max(index);
        before < index
    });
}
