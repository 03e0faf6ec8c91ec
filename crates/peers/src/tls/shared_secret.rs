//! Shared-secret authentication: derives a CA key from the cluster secret, with which each node signs its own
//! certificate.
//!
//! This is necessary because rustls does not support pre-shared keys. Only the secret is stored on disk. It must be
//! random: anyone who connects receives a certificate signed with the derived key, and can run an offline brute-force
//! attack against it. Start at [`load`].

use std::path::Path;

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ED25519, date_time_ymd,
};
use ring::hkdf;
use rustls::RootCertStore;
use rustls::pki_types::PrivatePkcs8KeyDer;

use super::config::PeerTlsConfig;
use super::{PeerName, TlsError, TlsProblem};

/// The configuration key.
const CONFIG_KEY: &str = "cluster.secret_file";

/// The minimum length of a secret. A shorter one could be guessed.
const MIN_SECRET_LEN: usize = 32;

/// The name in every node's certificate. Only the secret distinguishes nodes from outsiders.
const NODE_NAME: &str = "node.zwerm.internal";

/// The PKCS #8 prefix of a 32-byte Ed25519 key (RFC 8410, section 7).
const ED25519_PKCS8: [u8; 16] =
    [0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22, 0x04, 0x20];

type Authority = CertifiedIssuer<'static, KeyPair>;

/// Reads the secret, or two during a rotation, and builds the TLS configuration.
pub(super) fn load(file: &Path) -> Result<PeerTlsConfig, TlsError> {
    let text = std::fs::read_to_string(file).map_err(TlsError::for_file(CONFIG_KEY, file))?;
    from_secrets(&text).map_err(TlsError::for_file(CONFIG_KEY, file))
}

/// Builds the TLS configuration. The first secret signs this node's certificate, and both are trusted.
fn from_secrets(text: &str) -> Result<PeerTlsConfig, TlsProblem> {
    let (first, second) = parse_secrets(text).map_err(TlsProblem::Secret)?;
    let own = derive_ca(first)?;
    let mut roots = RootCertStore::empty();
    roots.add(own.der().clone())?;
    if let Some(second) = second {
        roots.add(derive_ca(second)?.der().clone())?;
    }
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let mut params = with_subject_and_validity(CertificateParams::new([NODE_NAME.to_owned()])?, "zwerm node");
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let chain = vec![params.signed_by(&key, &own)?.der().clone()];
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    PeerTlsConfig::new(chain, key.into(), roots, vec![PeerName::exactly(NODE_NAME)])
}

fn parse_secrets(text: &str) -> Result<(&str, Option<&str>), &'static str> {
    let mut lines = text.trim_end().lines();
    let first = lines.next().unwrap_or_default();
    let second = lines.next();
    if lines.next().is_some() {
        return Err("has more than two lines");
    }
    for secret in [first].into_iter().chain(second) {
        if secret.len() < MIN_SECRET_LEN {
            return Err("has a secret that is too short");
        }
        if !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err("has a secret with a space or a character that is not printable ASCII");
        }
    }
    Ok((first, second))
}

/// Derives the CA from a secret. It is the same on every node, except for any randomness in the signature.
fn derive_ca(secret: &str) -> Result<Authority, TlsProblem> {
    let mut pkcs8 = [0; ED25519_PKCS8.len() + 32];
    let (head, seed) = pkcs8.split_at_mut(ED25519_PKCS8.len());
    head.copy_from_slice(&ED25519_PKCS8);
    hkdf::Salt::new(hkdf::HKDF_SHA256, b"zwerm cluster authority 1")
        .extract(secret.as_bytes())
        .expand(&[b"ed25519"], hkdf::HKDF_SHA256)
        .and_then(|okm| okm.fill(seed))
        .map_err(|ring::error::Unspecified| rcgen::Error::RingUnspecified)?;
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8.as_slice().into(), &PKCS_ED25519)?;
    let mut params = with_subject_and_validity(CertificateParams::default(), "zwerm cluster");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    Ok(Authority::self_signed(params, key)?)
}

/// Sets the subject and a validity of a century, so that nothing expires and clock skew is harmless.
fn with_subject_and_validity(mut params: CertificateParams, name: &str) -> CertificateParams {
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2120, 1, 1));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn file_must_contain_one_or_two_valid_secrets() {
        let other = GOOD.to_uppercase();
        assert_eq!(parse_secrets(GOOD), Ok((GOOD, None)));
        assert_eq!(parse_secrets(&format!("{GOOD}\r\n{other}\r\n\n")), Ok((GOOD, Some(&*other))));
        let problem = |text: &str| parse_secrets(text).unwrap_err();
        assert_eq!(problem(""), "has a secret that is too short");
        assert_eq!(problem(&GOOD[1..]), "has a secret that is too short");
        assert_eq!(problem(&format!("{GOOD}\n\n{GOOD}\n")), "has more than two lines");
        for wrong in [format!("{GOOD} x"), format!("\u{feff}{GOOD}"), format!("{GOOD}ä")] {
            assert!(problem(&wrong).starts_with("has a secret with a space"), "{wrong}");
        }
    }

    #[test]
    fn key_derivation_is_stable() {
        // Nodes of all versions must derive the same key.
        let key = derive_ca(GOOD).unwrap().key().public_key_raw().to_vec();
        assert_eq!(hex::encode(key), "095eb149c95714dd0831e55b9907c62edc1f91ee01da877ca4e65ce1076392ea");
    }
}
