//! Verification of X.509 version 1 certificates, which webpki does not support.
//!
//! `openssl x509 -req` creates them when no extensions are given, and many devices and servers were set up from guides that
//! do this. They cannot state their key usage, so they are accepted as end-entity certificates but never as intermediate
//! CAs. Start at [`verify`].

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime};
use rustls::sign::public_key_to_spki;
use rustls::{CertificateError, DigitallySignedStruct, Error};
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo, X509Certificate, X509Version};

use crate::authority::is_authority;

/// Parses the certificate, and returns it if it is X.509 version 1.
pub(crate) fn parse<'a>(certificate: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    let (rest, certificate) = X509Certificate::from_der(certificate).ok()?;
    (rest.is_empty() && certificate.version() == X509Version::V1).then_some(certificate)
}

/// Returns whether `signature` is valid for `message` under `key` with any of the algorithms.
pub(crate) fn is_valid_signature<'a>(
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

/// Checks that a certificate is within its validity period.
pub(crate) fn check_validity(
    certificate: &X509Certificate<'_>,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let validity = certificate.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < validity.not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > validity.not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    Ok(())
}

/// Checks that a certificate is valid, and that one of the authorities has signed it.
pub(crate) fn verify(
    certificate: &X509Certificate<'_>,
    authorities: &[CertificateDer<'_>],
    supported: &WebPkiSupportedAlgorithms,
    now: UnixTime,
) -> Result<(), CertificateError> {
    check_validity(certificate, now)?;
    let is_signed = authorities.iter().any(|authority| is_signed_by(certificate, authority, supported));
    if is_signed { Ok(()) } else { Err(CertificateError::UnknownIssuer) }
}

/// Returns whether the CA signed the certificate directly. Intermediates are not supported here.
fn is_signed_by(
    certificate: &X509Certificate<'_>,
    authority: &CertificateDer<'_>,
    supported: &WebPkiSupportedAlgorithms,
) -> bool {
    let Ok((_, authority)) = X509Certificate::from_der(authority) else { return false };
    let signature_algorithm = &certificate.signature_algorithm;
    let identifier = signature_algorithm.algorithm.as_bytes();
    // An algorithm identifier starts with its OID. Skip the tag and length bytes.
    let algorithms = supported.all.iter().filter(|algorithm| {
        algorithm.signature_alg_id().get(2..).is_some_and(|known| known.starts_with(identifier))
    });
    is_authority(&authority)
            && authority.subject().as_raw() == certificate.issuer().as_raw()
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

/// Verifies a TLS 1.2 handshake signature with a certificate of any version.
pub(crate) fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(old) = parse(certificate) else {
        return crypto::verify_tls12_signature(message, certificate, signed, supported);
    };
    let matching = supported.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
    let algorithms = matching.flat_map(|(_, algorithms)| algorithms.iter());
    if is_valid_signature(old.public_key(), algorithms, message, signed.signature()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(CertificateError::BadSignature.into())
}

/// Verifies a TLS 1.3 handshake signature with a certificate of any version.
pub(crate) fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    supported: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let Some(old) = parse(certificate) else {
        return crypto::verify_tls13_signature(message, certificate, signed, supported);
    };
    let key = SubjectPublicKeyInfoDer::from(old.public_key().raw);
    crypto::verify_tls13_signature_with_raw_key(message, &key, signed, supported)
}
