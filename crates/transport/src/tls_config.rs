//! The TLS settings of a listener. Start at [`TlsConfig`].

use std::path::PathBuf;

/// The TLS settings of a listener. The files are reloaded when they change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfig {
    /// The PEM file with the certificate, followed by its intermediate chain.
    pub cert: PathBuf,
    /// The PEM file with the private key.
    pub key: PathBuf,
    /// The minimum TLS version.
    pub min_version: TlsVersion,
    /// The mutual TLS settings, or `None` if no client certificate is requested.
    pub client: Option<ClientCertificates>,
}

/// The settings for client certificates (mutual TLS).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificates {
    /// The PEM file with the trusted CAs.
    pub ca: PathBuf,
    /// Whether clients without a certificate are rejected.
    pub required: bool,
    /// Whether to use the common name, or else the first subject alternative name, as the user name.
    pub as_username: bool,
    /// The certificate revocation lists, or `None` if revocation is not checked.
    pub crl: Option<CrlConfig>,
}

/// The settings for certificate revocation lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CrlConfig {
    /// The PEM or DER file with the lists.
    pub file: PathBuf,
    /// Whether an expired list rejects all new clients of its CA, and not only the revoked ones.
    pub reject_expired: bool,
}

/// A version of TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TlsVersion {
    /// RFC 5246.
    V1_2,
    /// RFC 8446.
    V1_3,
}
