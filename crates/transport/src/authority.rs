//! Decides whether a configured certificate may vouch for others.
//!
//! webpki treats every trust anchor as an authority. The key of a self-signed server or device could then sign for any name.

use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// Without basic constraints, the key usage decides. Old authorities have neither extension, but unlike a server they name no host.
pub(crate) fn is_authority(certificate: &X509Certificate<'_>) -> bool {
    match (certificate.basic_constraints(), certificate.key_usage()) {
        (Ok(Some(constraints)), _) => constraints.value.ca,
        (Ok(None), Ok(Some(usage))) => usage.value.key_cert_sign(),
        (Ok(None), Ok(None)) => matches!(certificate.subject_alternative_name(), Ok(None)),
        _ => false,
    }
}

/// Describes the certificates of `client_ca` that are no authorities, if there are any. A file of device certificates can have
/// thousands, so only the first is named.
pub(crate) fn warning(certificates: &[CertificateDer<'_>]) -> Option<String> {
    let parsed = certificates.iter().filter_map(|der| X509Certificate::from_der(der).ok());
    let mut others =
        parsed.map(|(_, certificate)| certificate).filter(|certificate| !is_authority(certificate));
    let subject = others.next()?.subject().to_string();
    let more = match others.count() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    Some(format!(
        "the certificate {subject:?}{more} is not a CA, so it admits only its own holder, and clients that it has issued are \
         rejected; to admit them, issue it again with CA:TRUE and the same key and name"
    ))
}

/// Returns the authorities among some certificates.
pub(crate) fn authorities<'a>(
    certificates: &[CertificateDer<'a>],
) -> impl Iterator<Item = CertificateDer<'a>> {
    let may_sign = |der: &&CertificateDer<'_>| {
        X509Certificate::from_der(der).is_ok_and(|(_, parsed)| is_authority(&parsed))
    };
    certificates.iter().filter(may_sign).cloned()
}
