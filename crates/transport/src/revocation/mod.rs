//! Certificate revocation lists (RFC 5280 section 5) for client certificates.
//!
//! webpki's own support is not used. It rejects the version 1 lists that `openssl ca` writes, reads only the first list of
//! an issuer, and sees neither version 1 certificates, resumed sessions nor open connections.
//!
//! `file` reads the lists, `checker` applies them to a certificate chain, and `tracker` applies new lists to open
//! connections. Start at [`Checker`].

mod certificate;
mod checker;
mod file;
mod rejection;
mod tracker;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub(crate) use checker::Checker;
pub use file::CrlProblem;
pub use rejection::CrlRejection;
pub use tracker::TrackedCertificate;
pub(crate) use tracker::Tracker;

/// How recent the lists of an issuer are. Newer ones sort last.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CrlVersion {
    /// The Unix time at which the newest was issued.
    pub this_update_s: u64,
    /// The number of revoked certificates, which orders the lists of one second.
    pub revoked: usize,
}

/// The state of a file with certificate revocation lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrlStatus {
    /// The path of the file.
    pub path: PathBuf,
    /// The Unix time at which the list that expires first was issued.
    pub this_update_s: u64,
    /// The Unix time at which that list expires, if it does. A list that a newer one supersedes does not count.
    pub next_update_s: Option<u64>,
    /// The number of revoked certificates in all lists.
    pub revoked: usize,
    /// The version of the lists of each issuer.
    pub versions: BTreeMap<String, CrlVersion>,
    /// An issuer whose lists are older than some that the file has had since the node started.
    pub rolled_back: Option<String>,
    /// Whether an expired list rejects all new clients of its CA.
    pub rejects_when_expired: bool,
    /// The reason why the last reload failed. The other fields then describe the previous lists, which remain active.
    pub load_error: Option<String>,
    /// The number of handshakes that the lists have rejected, and of connections that they have closed.
    pub rejected_total: u64,
}
