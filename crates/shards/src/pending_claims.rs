//! Tracks this node's in-flight claims of client IDs. Each of them may already have made this node the owner.
//!
//! A takeover waits for these claims, because the connection to be closed may still be waiting for its reply, and the
//! packets that its client has sent must take effect. Start at [`PendingClaims::begin`].

use std::collections::HashMap;
use std::sync::Arc;

use foldhash::fast::RandomState;
use futures::future::join_all;
use parking_lot::Mutex;
use smallvec::SmallVec;
use smol_str::SmolStr;
use tokio::sync::oneshot;

type Waiters = Vec<oneshot::Sender<()>>;
/// The claims of one client ID, of which there usually is one.
type Claims = SmallVec<(u64, Waiters), 1>;

/// The in-flight claims, by client ID and sequence number. Bounded by the number of concurrent connection attempts.
#[derive(Debug, Default)]
pub(crate) struct PendingClaims(Mutex<ClaimTable>);

#[derive(Debug, Default)]
struct ClaimTable {
    last: u64,
    claims: HashMap<SmolStr, Claims, RandomState>,
}

/// A guard for an in-flight claim and the handling of its reply. Dropping it completes the claim.
#[derive(Debug)]
pub struct ClaimGuard {
    pending: Arc<PendingClaims>,
    client_id: SmolStr,
    number: u64,
}

impl PendingClaims {
    /// Registers a claim that is about to be sent.
    pub(crate) fn begin(self: &Arc<Self>, client_id: &str) -> ClaimGuard {
        let client_id = SmolStr::new(client_id);
        let mut table = self.0.lock();
        table.last += 1;
        let number = table.last;
        table.claims.entry(client_id.clone()).or_default().push((number, Waiters::new()));
        ClaimGuard { pending: Arc::clone(self), client_id, number }
    }

    /// Like [`begin`](Self::begin), but then waits until the earlier claims of the client ID have completed.
    pub(crate) async fn begin_in_order(self: &Arc<Self>, client_id: &str) -> ClaimGuard {
        let guard = self.begin(client_id);
        // The previous claim may give up while it still waits for its own turn.
        while let Some(previous) = self.watch_previous(&guard) {
            let _ = previous.await;
        }
        guard
    }

    /// Returns a channel that closes when the last claim before `claim` completes, if one is in flight.
    fn watch_previous(&self, claim: &ClaimGuard) -> Option<oneshot::Receiver<()>> {
        let mut table = self.0.lock();
        let claims = table.claims.get_mut(&claim.client_id)?;
        let (_, waiting) = claims.iter_mut().rfind(|(number, _)| *number < claim.number)?;
        let (sender, completed) = oneshot::channel();
        waiting.push(sender);
        Some(completed)
    }

    /// Waits until the claims that are currently in flight for `client_id` have completed.
    pub(crate) async fn wait_completed(&self, client_id: &str) {
        let wait = |(_, waiting): &mut (u64, Waiters)| {
            let (sender, over) = oneshot::channel();
            waiting.push(sender);
            over
        };
        let over: Vec<_> = self
            .0
            .lock()
            .claims
            .get_mut(client_id)
            .map_or_else(Vec::new, |claims| claims.iter_mut().map(wait).collect());
        // Nothing is ever sent. Dropping the sender is the signal.
        join_all(over).await;
    }
}

impl ClaimGuard {
    /// Returns whether a takeover is waiting for this claim. If so, the connection's input still takes effect, although
    /// it is superseded from the start.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        let table = self.pending.0.lock();
        let claims = table.claims.get(&self.client_id).into_iter().flatten();
        let mut waiting =
            claims.filter(|(number, _)| *number == self.number).flat_map(|(_, waiting)| waiting);
        waiting.any(|sender| !sender.is_closed())
    }
}

impl Drop for ClaimGuard {
    fn drop(&mut self) {
        let mut table = self.pending.0.lock();
        if let Some(claims) = table.claims.get_mut(&self.client_id) {
            claims.retain(|(number, _)| *number != self.number);
            if claims.is_empty() {
                table.claims.remove(&self.client_id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn waiter_waits_only_for_earlier_claims() {
        let pending = Arc::new(PendingClaims::default());
        let first = pending.begin("c");
        let second = pending.begin("c");
        assert!(!first.is_awaited());
        let mut over = Box::pin(pending.wait_completed("c"));
        assert!(over.as_mut().now_or_never().is_none());
        assert!(first.is_awaited() && second.is_awaited());
        let later = pending.begin("c");
        assert!(!later.is_awaited());
        drop(first);
        assert!(over.as_mut().now_or_never().is_none());
        drop(second);
        assert!(over.now_or_never().is_some(), "the waiter must not wait for a later claim");
        drop(later);
        assert!(pending.0.lock().claims.is_empty());
    }

    #[test]
    fn dropped_waiter_is_not_counted() {
        let pending = Arc::new(PendingClaims::default());
        let claim = pending.begin("c");
        let mut over = Box::pin(pending.wait_completed("c"));
        assert!(over.as_mut().now_or_never().is_none() && claim.is_awaited());
        drop(over);
        assert!(!claim.is_awaited());
    }

    #[tokio::test]
    async fn attempts_for_one_client_id_take_turns() {
        let attempts = Arc::<PendingClaims>::default();
        let first = attempts.begin_in_order("a").await;
        let [mut second, mut third] = ["a"; 2].map(|id| Box::pin(attempts.begin_in_order(id)));
        assert!(futures::poll!(&mut second).is_pending() && futures::poll!(&mut third).is_pending());
        attempts.begin_in_order("b").await;
        drop(first);
        let second = second.await;
        assert!(futures::poll!(&mut third).is_pending());
        drop(second);
        third.await;
    }

    #[tokio::test]
    async fn attempt_that_gives_up_does_not_let_the_next_one_overtake() {
        let attempts = Arc::<PendingClaims>::default();
        let first = attempts.begin_in_order("a").await;
        let [mut second, mut third] = ["a"; 2].map(|id| Box::pin(attempts.begin_in_order(id)));
        assert!(futures::poll!(&mut second).is_pending() && futures::poll!(&mut third).is_pending());
        drop(second);
        assert!(futures::poll!(&mut third).is_pending());
        drop(first);
        third.await;
    }
}
