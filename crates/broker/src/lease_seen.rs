//! The proof that this node has held its lease, without which no message may be authorized or routed (P4, P11).

use zwerm_cluster::Lease;

use crate::delivery::Mailbox;

/// Shows that this node was serving a connection at some moment. It covers the packets that had been read by then, so it
/// must be dropped before the next read. Only [`Attachment::check_lease`](crate::Attachment::check_lease) returns one.
#[derive(Debug)]
pub struct LeaseSeen(());

impl LeaseSeen {
    /// Returns the proof if this node holds its lease as the incarnation that owns the client, and the connection with
    /// this mailbox is not fenced.
    pub(crate) fn check(lease: &Lease, incarnation: u64, mailbox: &Mailbox) -> Option<Self> {
        let has_lease = lease.is_valid();
        let is_serving = !mailbox.check_fence(has_lease) && has_lease && lease.routing() == Some(incarnation);
        is_serving.then_some(Self(()))
    }
}
