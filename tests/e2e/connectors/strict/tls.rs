//! TLS configurations for servers that check client certificates.

use std::sync::Arc;

use anyhow::Result;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientCertVerifierBuilder, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use zwerm_harness::Certificates;

/// Returns a configuration that requires a client certificate.
pub(crate) fn mutual_tls(certificates: &Certificates) -> Result<Arc<ServerConfig>> {
    Ok(Arc::new(configure(certificates, |verifier| verifier)?))
}

/// Returns a configuration that verifies a client certificate if there is one, so that its absence can be recorded.
pub(super) fn optional_mutual_tls(certificates: &Certificates) -> Result<ServerConfig> {
    configure(certificates, ClientCertVerifierBuilder::allow_unauthenticated)
}

fn configure(
    certificates: &Certificates,
    adjust: fn(ClientCertVerifierBuilder) -> ClientCertVerifierBuilder,
) -> Result<ServerConfig> {
    let provider = provider();
    let verifier =
        WebPkiClientVerifier::builder_with_provider(Arc::new(roots(certificates)?), provider.clone());
    let (cert, key) = certificates.server();
    Ok(ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(adjust(verifier).build()?)
        .with_single_cert(vec![CertificateDer::from_pem_file(cert)?], PrivateKeyDer::from_pem_file(key)?)?)
}

/// Returns the cryptography for the servers and their test clients.
#[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Returns the authority of the certificates.
pub(crate) fn roots(certificates: &Certificates) -> Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(certificates.ca())?)?;
    Ok(roots)
}
