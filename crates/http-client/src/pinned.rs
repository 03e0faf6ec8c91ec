//! TLS that trusts one known certificate instead of an authority, for a node that this process has started.
//!
//! That node's certificate is usually not valid for its loopback address. Start at [`pinned_client`].

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use reqwest::Client;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use zwerm_transport::certificates;

use super::client::client_with;

/// Creates a client that accepts only the first certificate in `file`, which the key `setting` names.
#[expect(deprecated, reason = "ring is the only TLS provider; it lacks post-quantum key exchange")]
pub(super) fn pinned_client(setting: &'static str, file: &Path) -> anyhow::Result<Client> {
    let certificate = certificates(setting, file)?.into_iter().next();
    let certificate = certificate.with_context(|| format!("{} contains no certificate", file.display()))?;
    let provider = ring::default_provider();
    let verifier = Pinned { certificate, algorithms: provider.signature_verification_algorithms };
    let tls = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_safe_default_protocol_versions()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    client_with(tls)
}

/// Accepts a server that presents this certificate and proves that it has its key.
#[derive(Debug)]
struct Pinned {
    certificate: CertificateDer<'static>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if *presented == self.certificate {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
