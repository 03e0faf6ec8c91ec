//! Client certificate verification: webpki, plus a fallback for X.509 version 1, which webpki does not support.
//!
//! `openssl x509 -req` creates version 1 certificates when no extensions are given, and many devices were set up from
//! guides that do this. Such certificates cannot state their key usage, so they are accepted as end-entity certificates
//! but never as intermediate CAs. Start at [`ClientVerifier`].

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::public_key_to_spki;
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate, X509Version};

/// Verifies client certificates of any X.509 version.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    /// The verifier for everything except version 1. It also determines the certificate request.
    pub(crate) webpki: Arc<dyn ClientCertVerifier>,
    /// The trusted CAs.
    pub(crate) authorities: Vec<CertificateDer<'static>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// Parses the certificate, and returns it if it is X.509 version 1.
fn parse_v1<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(certificate).ok()?;
    (rest.is_empty() && certificate.version() == X509Version::V1).then_some(certificate)
}

/// Returns whether `signature` is valid for `message` under `key` with any of the algorithms.
fn is_valid_signature<'a>(
    key: &SubjectPublicKeyInfo<'_>,
    mut algorithms: impl Iterator<Item = &'a &'static dyn SignatureVerificationAlgorithm>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    let bits = &key.subject_public_key.data;
    algorithms.any(|algorithm| {
        public_key_to_spki(&algorithm.public_key_alg_id(), bits).as_ref() == key.raw
            && algorithm.verify_signature(bits, message, signature).is_ok()
    })
}

impl ClientVerifier {
    fn verify(&self, certificate: &X509Certificate<'_>, now: UnixTime) -> Result<(), CertificateError> {
        let validity = certificate.validity();
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if now < validity.not_before.timestamp() {
            return Err(CertificateError::NotValidYet);
        }
        if now > validity.not_after.timestamp() {
            return Err(CertificateError::Expired);
        }
        let is_signed = self.authorities.iter().any(|authority| self.is_signed_by(certificate, authority));
        if is_signed { Ok(()) } else { Err(CertificateError::UnknownIssuer) }
    }

    /// Returns whether the CA signed the certificate directly. Intermediates are not supported here.
    fn is_signed_by(&self, certificate: &X509Certificate<'_>, authority: &CertificateDer<'_>) -> bool {
        let Ok((_, authority)) = X509Certificate::from_der(authority) else { return false };
        let signature_algorithm = &certificate.signature_algorithm;
        let identifier = signature_algorithm.algorithm.as_bytes();
        // An algorithm identifier starts with its OID. Skip the tag and length bytes.
        let algorithms = self.algorithms.all.iter().filter(|algorithm| {
            algorithm.signature_alg_id().get(2..).is_some_and(|known| known.starts_with(identifier))
        });
        authority.subject().as_raw() == certificate.issuer().as_raw()
            && *signature_algorithm == certificate.tbs_certificate.signature
            // Name constraints are not evaluated here, so a CA that has any is not accepted.
            && matches!(authority.name_constraints(), Ok(None))
            && is_valid_signature(
                authority.public_key(),
                algorithms,
                certificate.tbs_certificate.as_ref(),
                &certificate.signature_value.data,
            )
    }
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
        match parse_v1(end_entity) {
            None => self.webpki.verify_client_cert(end_entity, intermediates, now),
            Some(certificate) => {
                self.verify(&certificate, now)?;
                Ok(ClientCertVerified::assertion())
            }
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = parse_v1(certificate) else {
            return self.webpki.verify_tls12_signature(message, certificate, signed);
        };
        let matching = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
        let algorithms = matching.flat_map(|(_, algorithms)| algorithms.iter());
        if is_valid_signature(old.public_key(), algorithms, message, signed.signature()) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(old) = parse_v1(certificate) else {
            return self.webpki.verify_tls13_signature(message, certificate, signed);
        };
        let key = SubjectPublicKeyInfoDer::from(old.public_key().raw);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
