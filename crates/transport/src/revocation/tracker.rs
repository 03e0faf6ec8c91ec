//! Tracks the certificates of open connections, and closes those that a new list revokes.
//!
//! Revocation cancels the token that also stops a connection at shutdown, so connections wait for nothing extra. Start at
//! [`Tracker::track`].

use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::CrlRejection;
use super::checker::{Chain, Checker};

/// A client certificate that is checked against every new revocation list, for as long as a clone of this value exists.
#[derive(Debug, Clone)]
pub struct TrackedCertificate(Arc<Entry>);

#[derive(Debug)]
struct Entry {
    chain: Chain,
    stop: CancellationToken,
    revocation: OnceLock<Box<CrlRejection>>,
}

impl TrackedCertificate {
    /// Returns the details if the certificate has been revoked since its handshake.
    #[must_use]
    pub fn revocation(&self) -> Option<&CrlRejection> {
        self.0.revocation.get().map(Box::as_ref)
    }

    /// Returns the token that is cancelled on revocation and at shutdown, even if the connection has closed by then.
    #[must_use]
    pub fn stop(&self) -> &CancellationToken {
        &self.0.stop
    }

    pub(crate) fn chain(&self) -> &Chain {
        &self.0.chain
    }
}

impl PartialEq for TrackedCertificate {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for TrackedCertificate {}

/// The client certificates that are in use on one listener.
#[derive(Debug, Default)]
pub(crate) struct Tracker(Mutex<Vec<Weak<Entry>>>);

impl Tracker {
    /// Starts to track a chain. The caller checks it afterwards, so that a concurrent reload cannot miss it.
    pub(crate) fn track(&self, chain: Chain, stop: CancellationToken) -> TrackedCertificate {
        let entry = Arc::new(Entry { chain, stop, revocation: OnceLock::new() });
        let mut entries = self.0.lock();
        // This takes amortized constant time, and bounds the length by twice the peak number of connections.
        if entries.len() == entries.capacity() {
            entries.retain(|entry| entry.strong_count() > 0);
            let open = entries.len();
            entries.reserve_exact(open);
        }
        entries.push(Arc::downgrade(&entry));
        TrackedCertificate(entry)
    }

    /// Stops the connections whose certificates are revoked, and returns their number.
    pub(crate) fn close_revoked(&self, checker: &Checker) -> u64 {
        let entries = self.0.lock().clone();
        let mut closed = 0;
        for entry in entries.iter().filter_map(Weak::upgrade) {
            if let Err(rejection) = checker.check_not_revoked(&entry.chain)
                && entry.revocation.set(Box::new(rejection)).is_ok()
            {
                entry.stop.cancel();
                closed += 1;
            }
        }
        closed
    }
}
