//! Mutual TLS between nodes. It wraps any [`Dial`] and any [`Incoming`], so it is transparent to gRPC, Raft and the
//! simulation.
//!
//! Both sides authenticate, with certificates that are derived from a shared secret or loaded from files. A peer that
//! fails only sees its connection closed. Authenticated peers are fully trusted, as Raft requires. Start at
//! [`PeerTls::load`].

mod accept;
mod certificates;
mod config;
mod dial;
mod error;
mod failures;
mod shared_secret;
#[cfg(test)]
mod tests;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;

pub use accept::tls_incoming;
pub use dial::TlsDial;
pub use error::{TlsError, TlsProblem};
pub use zwerm_access::PeerName;

use config::PeerTlsConfig;
use failures::HandshakeFailures;

#[cfg(doc)]
use crate::{Dial, Incoming};

/// The handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// The credentials with which nodes authenticate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PeerCredentials {
    /// A file with the shared secret. A secret on a second line is also accepted, for rotation.
    Secret(PathBuf),
    /// PEM files.
    Certificates {
        /// The node's certificate and its intermediate chain.
        cert: PathBuf,
        /// Its private key.
        key: PathBuf,
        /// The CA certificates that sign all node certificates.
        ca: PathBuf,
        /// The allowed names. A node's certificate must have one of them, because the CA may also sign for others.
        names: Vec<PeerName>,
    },
}

impl PeerCredentials {
    /// Returns the files that the credentials are read from.
    #[must_use]
    pub fn files(&self) -> Vec<&Path> {
        match self {
            Self::Secret(file) => vec![file],
            Self::Certificates { cert, key, ca, .. } => vec![cert, key, ca],
        }
    }

    fn read(&self) -> Result<PeerTlsConfig, TlsError> {
        match self {
            Self::Secret(file) => shared_secret::load(file),
            Self::Certificates { cert, key, ca, names } => certificates::load(cert, key, ca, names),
        }
    }
}

/// Whether plaintext connections to and from peers are allowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PlaintextPolicy {
    /// Plaintext is rejected.
    Rejected,
    /// Plaintext is accepted, for migrating a cluster to or from TLS. Anyone who can reach the port is trusted as a
    /// node.
    Accepted,
}

/// The TLS configuration for connections between nodes.
#[derive(Debug)]
pub struct PeerTls {
    credentials: PeerCredentials,
    plaintext: PlaintextPolicy,
    config: ArcSwap<PeerTlsConfig>,
    failures: HandshakeFailures,
}

impl PeerTls {
    /// Loads the credentials.
    ///
    /// # Errors
    /// Fails if one of the files cannot be used.
    pub fn load(credentials: PeerCredentials, plaintext: PlaintextPolicy) -> Result<Arc<Self>, TlsError> {
        let config = ArcSwap::from_pointee(credentials.read()?);
        Ok(Arc::new(Self { credentials, plaintext, config, failures: HandshakeFailures::default() }))
    }

    /// Returns the configured credentials.
    #[must_use]
    pub fn credentials(&self) -> &PeerCredentials {
        &self.credentials
    }

    /// Reloads the credentials for new connections. Open connections are not affected.
    ///
    /// # Errors
    /// Fails if one of the files cannot be used. The previous credentials then stay active.
    pub fn reload(&self) -> Result<(), TlsError> {
        self.config.store(Arc::new(self.credentials.read()?));
        Ok(())
    }

    /// Returns a human-readable description of each peer that recently failed to authenticate.
    #[must_use]
    pub fn problems(&self) -> Vec<String> {
        self.failures.problems()
    }

    /// Returns the number of failed handshakes by reason.
    pub fn failure_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.failures.counts()
    }
}
