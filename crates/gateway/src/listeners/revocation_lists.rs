//! The state of the listeners' certificate revocation lists, for metrics and alarms. Start at [`RevocationLists`].

use std::sync::Arc;

use parking_lot::Mutex;
use zwerm_transport::{Certificates, CrlStatus, CrlVersion};

/// The certificate revocation lists of a gateway's listeners.
#[derive(Debug, Clone, Default)]
pub struct RevocationLists {
    pub(crate) listeners: Vec<Arc<Certificates>>,
    /// The result of the last comparison with other nodes.
    behind: Arc<Mutex<Option<String>>>,
}

impl RevocationLists {
    /// Returns one entry for each listener that has lists. Several entries may have the same path.
    #[must_use]
    pub fn status(&self) -> Vec<CrlStatus> {
        self.listeners.iter().filter_map(|certificates| certificates.crl_status()).collect()
    }

    /// Compares the lists with those that the nodes have, which are given by node and issuer.
    pub fn compare<'a>(&self, others: impl Iterator<Item = (&'a str, &'a str, CrlVersion)>) {
        let files = self.status();
        let mut newer = others.filter_map(|(node, issuer, version)| {
            let file =
                files.iter().find(|file| file.versions.get(issuer).is_some_and(|own| *own < version))?;
            Some(format!("the list of {issuer:?} in {} is older than that on {node}", file.path.display()))
        });
        *self.behind.lock() = newer.next();
    }

    /// Describes a list that is older than one that this node had before, or that a node has now.
    #[must_use]
    pub fn outdated(&self) -> Option<String> {
        let replaced = self.status().into_iter().find_map(|file| {
            Some(format!(
                "the list of {:?} in {} was replaced by an older one",
                file.rolled_back?,
                file.path.display()
            ))
        });
        replaced.or_else(|| self.behind.lock().clone())
    }
}
