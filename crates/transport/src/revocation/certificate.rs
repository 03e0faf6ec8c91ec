//! The parts of a certificate by which revocation lists identify it. Start at [`Certificate`].

use std::fmt;

use rustls::pki_types::CertificateDer;
use x509_parser::objects::oid_registry;
use x509_parser::prelude::{FromDer as _, X509Certificate, X509Name};

use super::CrlRejection;
use crate::cryptography::provider;
use crate::version1::is_valid_signature;

/// The certificate of a client or a CA, of any X.509 version.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Certificate {
    pub(super) subject: String,
    pub(super) issuer: String,
    pub(super) serial: Serial,
    der: Box<[u8]>,
}

impl Certificate {
    pub(super) fn parse_all<'a>(
        certificates: impl IntoIterator<Item = &'a CertificateDer<'a>>,
    ) -> Result<Box<[Self]>, CrlRejection> {
        certificates.into_iter().map(|der| Self::parse(der).ok_or(CrlRejection::Malformed)).collect()
    }

    fn parse(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        Some(Self {
            subject: name_text(parsed.subject()),
            issuer: name_text(parsed.issuer()),
            serial: Serial::new(parsed.raw_serial()),
            der: der.into(),
        })
    }

    pub(super) fn public_key(&self) -> Option<&[u8]> {
        Some(X509Certificate::from_der(&self.der).ok()?.1.tbs_certificate.subject_pki.raw)
    }

    /// Returns whether the signature was made with this certificate's key.
    pub(super) fn has_signed(&self, message: &[u8], signature: &[u8]) -> bool {
        let algorithms = provider().signature_verification_algorithms.all.iter();
        X509Certificate::from_der(&self.der)
            .is_ok_and(|(_, own)| is_valid_signature(own.public_key(), algorithms, message, signature))
    }

    /// Returns whether it is self-signed. Its own signature is not enough to tell, because old roots use SHA-1.
    pub(super) fn is_root(&self, authorities: &[Self]) -> bool {
        let is_issuer = |other: &Self| other.subject == self.issuer && other.has_issued(self);
        self.subject == self.issuer
            && (self.has_issued(self) || (authorities.contains(self) && !authorities.iter().any(is_issuer)))
    }

    pub(super) fn has_issued(&self, other: &Self) -> bool {
        X509Certificate::from_der(&other.der).is_ok_and(|(_, other)| {
            self.has_signed(other.tbs_certificate.as_ref(), &other.signature_value.data)
        })
    }
}

/// Returns a distinguished name as text. Names are compared in this form, because some CAs use one ASN.1 string type in
/// their certificates and another in their lists.
pub(super) fn name_text(name: &X509Name<'_>) -> String {
    name.to_string_with_registry(oid_registry()).unwrap_or_else(|_| name.as_raw().escape_ascii().to_string())
}

/// A serial number without leading zeros. It is displayed as `openssl x509 -serial` does.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(super) struct Serial(Box<[u8]>);

impl Serial {
    pub(super) fn new(mut bytes: &[u8]) -> Self {
        while let [0, rest @ ..] = bytes
            && !rest.is_empty()
        {
            bytes = rest;
        }
        Self(bytes.into())
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode_upper(&self.0))
    }
}
