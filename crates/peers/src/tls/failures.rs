//! Tracks failed handshakes: counts by reason, and the peers that failed recently.
//!
//! Unauthenticated clients can add entries, so the table is bounded and each problem is logged at most once every ten
//! minutes. Start at [`FailureReason::from_error`].

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::{AlertDescription, CertificateError, Error};
use tokio::time::Instant;

use super::PeerCredentials;

/// The maximum number of peers that are tracked individually.
const MAX_TRACKED_PEERS: usize = 64;
/// How long a failure is reported. Nodes retry every few seconds, so a peer with no failure for this long has stopped
/// or been fixed.
const REPORT_WINDOW: Duration = Duration::from_secs(30);
/// The interval for logging the same problem again.
const LOG_INTERVAL: Duration = Duration::from_secs(600);

/// Why a handshake failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureReason {
    /// The peer does not use TLS.
    Plaintext,
    /// One side does not trust the certificate of the other.
    Untrusted,
    /// The certificate has none of the allowed node names.
    Name,
    /// One side presented no certificate.
    NoCertificate,
    /// The handshake timed out.
    Timeout,
    /// The connection broke, or the peer sent invalid data.
    Broken,
}

impl FailureReason {
    const ALL: [(Self, &'static str); 6] = [
        (Self::Plaintext, "plain"),
        (Self::Untrusted, "untrusted"),
        (Self::Name, "name"),
        (Self::NoCertificate, "no_certificate"),
        (Self::Timeout, "timeout"),
        (Self::Broken, "broken"),
    ];

    /// Classifies a handshake error.
    pub(super) fn from_error(error: &io::Error) -> Self {
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
        match tls_error {
            _ if error.kind() == io::ErrorKind::TimedOut => Self::Timeout,
            Some(Error::InvalidMessage(_)) => Self::Plaintext,
            Some(Error::NoCertificatesPresented) => Self::NoCertificate,
            Some(Error::InvalidCertificate(CertificateError::NotValidForName)) => Self::Name,
            Some(Error::InvalidCertificate(_)) => Self::Untrusted,
            // These alerts mean that the peer rejected our certificate. rustls sends the first two for a bad signature
            // and an unknown CA.
            Some(Error::AlertReceived(
                AlertDescription::DecryptError
                | AlertDescription::UnknownCA
                | AlertDescription::BadCertificate
                | AlertDescription::CertificateUnknown
                | AlertDescription::CertificateExpired
                | AlertDescription::UnsupportedCertificate
                | AlertDescription::AccessDenied,
            )) => Self::Untrusted,
            Some(Error::AlertReceived(AlertDescription::CertificateRequired)) => Self::NoCertificate,
            _ => Self::Broken,
        }
    }

    /// Describes the problem as text that follows the peer's name. Returns `None` if there is nothing for an operator
    /// to fix.
    fn problem(self, credentials: &PeerCredentials, error: &io::Error) -> Option<String> {
        let is_secret = matches!(credentials, PeerCredentials::Secret(_));
        match self {
            Self::Plaintext => {
                Some("does not use TLS: it has neither cluster.secret_file nor cluster.cert".to_owned())
            }
            Self::Untrusted if is_secret => Some("has a different secret in cluster.secret_file".to_owned()),
            Self::Untrusted => Some(format!("and this node do not trust each other's certificates: {error}")),
            Self::Name => Some("has a certificate with none of the names in cluster.peer_names".to_owned()),
            Self::NoCertificate => Some("presented no certificate".to_owned()),
            Self::Timeout | Self::Broken => None,
        }
    }
}

/// A peer that failed to authenticate.
#[derive(Debug)]
struct FailedPeer {
    problem: String,
    last: Instant,
    logged_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct HandshakeFailures {
    counts: [AtomicU64; FailureReason::ALL.len()],
    known: Mutex<BTreeMap<String, FailedPeer>>,
}

impl HandshakeFailures {
    /// Counts a failed handshake with `peer`, and records and logs the problem if an operator can fix it.
    pub(super) fn record(
        &self,
        peer: &str,
        reason: FailureReason,
        credentials: &PeerCredentials,
        error: &io::Error,
    ) {
        if let Some(count) = self.counts.get(reason as usize) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let Some(problem) = reason.problem(credentials, error) else {
            tracing::debug!(who = peer, %error, "TLS handshake with a peer failed");
            return;
        };
        let now = Instant::now();
        let mut known = self.known.lock();
        known.retain(|_, failed| failed.last + LOG_INTERVAL > now);
        let logged_at = match known.get(peer) {
            Some(before) if before.problem == problem && before.logged_at + LOG_INTERVAL > now => {
                before.logged_at
            }
            None if known.len() >= MAX_TRACKED_PEERS => return,
            _ => {
                tracing::error!("{peer} {problem}");
                now
            }
        };
        known.insert(peer.to_owned(), FailedPeer { problem, last: now, logged_at });
    }

    /// Clears the record of a peer that has authenticated.
    pub(super) fn clear(&self, peer: &str) {
        self.known.lock().remove(peer);
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let known = self.known.lock();
        let now = Instant::now();
        let recent = known.iter().filter(|(_, failed)| failed.last + REPORT_WINDOW > now);
        recent.map(|(peer, failed)| format!("{peer} {}", failed.problem)).collect()
    }

    pub(super) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.counts.iter().map(|count| count.load(Ordering::Relaxed));
        FailureReason::ALL.iter().map(|(_, name)| *name).zip(counts)
    }
}
