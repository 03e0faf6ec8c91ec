//! Trusts the system's CAs in addition to configured ones, for `--tls-use-os-certs`.
//!
//! The two sets stay separate, because [`Trust`] applies stricter rules to the system's CAs.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use zwerm_transport::Trust;

/// Accepts a server that either set of CAs accepts.
#[derive(Debug)]
pub(super) struct EitherTrust {
    pub(super) configured: Trust,
    pub(super) system: Trust,
}

impl ServerCertVerifier for EitherTrust {
    fn verify_server_cert(
        &self,
        server: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let verify = |trust: &Trust| trust.verify_server_cert(server, intermediates, host, ocsp, now);
        verify(&self.system).or_else(|_| verify(&self.configured))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls12_signature(message, server, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        server: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.configured.verify_tls13_signature(message, server, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.configured.supported_verify_schemes()
    }
}
