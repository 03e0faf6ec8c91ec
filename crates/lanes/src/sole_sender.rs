//! The proof that only this node can have sent a QoS 2 outbox message to a member of a shared subscription (P2).
//!
//! A copy that never left its lane may go to another member when its destination dies. But every leader of the shard
//! sends its own copy, and a leader may not know that it was replaced. A copy therefore counts as unsent only if this node
//! recorded the pick, and still led the shard in the same term after the entry's removal was committed. No other node can
//! then have read the pick as the leader. Without that proof, the copy counts as possibly sent. Start at [`SoleSender::new`].

use std::sync::{Arc, OnceLock};

use zwerm_sabotage::inject_bug;

/// Whether this node is the only sender of a message. It travels with the copies.
#[derive(Debug, Clone)]
pub struct SoleSender(Arc<OnceLock<bool>>);

/// The side of the shard's leader. Dropping it means that another node may have sent the message.
#[derive(Debug)]
pub struct SoleSenderProof(Arc<OnceLock<bool>>);

impl SoleSender {
    /// Creates an open question, and the means to answer it.
    #[must_use]
    pub fn new() -> (Self, SoleSenderProof) {
        let verdict = Arc::default();
        (Self(Arc::clone(&verdict)), SoleSenderProof(verdict))
    }

    /// Returns the answer, or `None` while the entry is in the outbox.
    pub(crate) fn verdict(&self) -> Option<bool> {
        inject_bug!(ProveSoleSender, return Some(true));
        self.0.get().copied()
    }
}

impl SoleSenderProof {
    /// Returns whether a copy still exists, so that the answer matters.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Declares that no other node has sent the message, or ever will.
    pub fn prove(self) {
        self.0.get_or_init(|| true);
    }
}

impl Drop for SoleSenderProof {
    fn drop(&mut self) {
        self.0.get_or_init(|| false);
    }
}
