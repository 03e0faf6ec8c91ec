//! The state of the listeners' certificate revocation lists, for metrics and alarms. Start at [`RevocationLists`].

use std::sync::Arc;

use zwerm_transport::{Certificates, CrlStatus};

/// The certificate revocation lists of a gateway's listeners.
#[derive(Debug, Clone, Default)]
pub struct RevocationLists(pub(crate) Vec<Arc<Certificates>>);

impl RevocationLists {
    /// Returns one entry for each listener that has lists. Several entries may have the same path.
    #[must_use]
    pub fn status(&self) -> Vec<CrlStatus> {
        self.0.iter().filter_map(|certificates| certificates.crl_status()).collect()
    }
}
