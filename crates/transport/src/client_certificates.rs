//! Client certificate verification: webpki, a fallback for X.509 version 1, and revocation lists.
//!
//! Start at [`ClientVerifier`].

use std::iter::once;
use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::revocation::{Checker, CrlRejection};
use crate::version1;

/// Verifies client certificates of any X.509 version.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    /// The verifier for a certificate that is itself configured. It also determines the certificate request.
    pub(crate) webpki: Arc<dyn ClientCertVerifier>,
    /// The verifier for all others except version 1, unless no configured certificate is an authority.
    pub(crate) issued: Option<Arc<dyn ClientCertVerifier>>,
    /// The configured certificates.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
    pub(crate) crl: Option<Arc<Checker>>,
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.webpki.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.webpki.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = match version1::parse(end_entity) {
            None => {
                let is_configured = self.authorities.iter().any(|known| known == end_entity);
                let verifier = if is_configured { Some(&self.webpki) } else { self.issued.as_ref() };
                verifier.ok_or(CertificateError::UnknownIssuer)?.verify_client_cert(
                    end_entity,
                    intermediates,
                    now,
                )?
            }
            Some(certificate) => {
                version1::verify(&certificate, &self.authorities, &self.algorithms, now)?;
                ClientCertVerified::assertion()
            }
        };
        if let Some(crl) = &self.crl {
            let chain = crl.chain(once(end_entity).chain(intermediates));
            chain.and_then(|chain| crl.check(&chain, now)).map_err(CrlRejection::raise)?;
        }
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        version1::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
