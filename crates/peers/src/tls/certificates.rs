//! Loads externally issued certificates, such as those of cert-manager, from PEM files. Start at [`load`].

use std::path::Path;

use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::config::PeerTlsConfig;
use super::{PeerName, TlsError, TlsProblem};

pub(super) fn load(
    cert: &Path,
    key: &Path,
    ca: &Path,
    names: &[PeerName],
) -> Result<PeerTlsConfig, TlsError> {
    let chain = read_certificates("cluster.cert", cert)?;
    let mut roots = RootCertStore::empty();
    for authority in read_certificates("cluster.ca", ca)? {
        roots.add(authority).map_err(TlsError::for_file("cluster.ca", ca))?;
    }
    let read = PrivateKeyDer::from_pem_file(key);
    let read =
        read.map_err(|source| TlsProblem::Pem { expected: "private key without a passphrase", source });
    let key = read.map_err(TlsError::for_file("cluster.key", key))?;
    PeerTlsConfig::new(chain, key, roots, names.to_vec()).map_err(TlsError::for_file("cluster.cert", cert))
}

/// Reads the certificates in a PEM file, which must contain at least one.
fn read_certificates(key: &'static str, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let unreadable = |source| TlsProblem::Pem { expected: "certificate", source };
    let read = CertificateDer::pem_file_iter(file).and_then(Iterator::collect);
    let read: Vec<_> = read.map_err(unreadable).map_err(TlsError::for_file(key, file))?;
    if read.is_empty() {
        return Err(TlsError::for_file(key, file)(unreadable(rustls::pki_types::pem::Error::NoItemsFound)));
    }
    Ok(read)
}
