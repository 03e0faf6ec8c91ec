//! Parses the keys that verify JWTs: a JWKS (RFC 7517), PEM public keys or certificates, or an HMAC secret.
//!
//! Start at [`Keys::read`] and [`Keys::secret`].

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde_json::Value;
use thiserror::Error;
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, X509Certificate};
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use super::algorithm::{Algorithm, Material};

/// The maximum number of keys in a set.
pub const MAX_KEYS: usize = 100;
/// The minimum length of a secret in bytes. Anyone with a token can brute-force a short secret offline.
pub const MIN_SECRET: usize = 32;

/// The reason keys could not be parsed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum KeysError {
    /// The input is not text, or looks like neither a JWKS nor PEM.
    #[error("is neither a JWKS (JSON with \"keys\") nor PEM")]
    UnknownFormat,
    /// The input looks like JSON but is not a valid JWKS.
    #[error("is not a valid JWKS: {0}")]
    Json(String),
    /// A PEM section is invalid or unsupported.
    #[error("has an invalid or unsupported PEM section {0}: expected PUBLIC KEY or CERTIFICATE")]
    Section(String),
    /// It is well-formed and has entries, but none of them can verify tokens.
    #[error(
        "has no key that can verify tokens: expected RSA with at least 2048 bits, EC on P-256 or P-384, or Ed25519"
    )]
    NoUsableKey,
    /// More than [`MAX_KEYS`].
    #[error("has more than {MAX_KEYS} keys")]
    TooMany,
    /// Shorter than [`MIN_SECRET`], or not one line.
    #[error(
        "is not a valid secret: expected one line of at least {MIN_SECRET} characters; generate one with `head -c 32 \
         /dev/urandom | base64`"
    )]
    Secret,
}

/// A set of keys for verifying tokens.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Keys(pub(super) Vec<Key>);

/// One key.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Key {
    /// The key ID. A key without one is tried for any token.
    pub(super) id: Option<String>,
    /// The only algorithm that the key may be used with, if it is restricted.
    pub(super) algorithm: Option<Algorithm>,
    pub(super) material: Material,
    /// Identifies the material, also to other nodes.
    pub(super) fingerprint: String,
}

impl Key {
    fn new(id: Option<String>, algorithm: Option<Algorithm>, material: Material) -> Self {
        Self { id, algorithm, fingerprint: URL_SAFE_NO_PAD.encode(material.digest()), material }
    }
}

impl fmt::Debug for Key {
    /// Omits the key material, which may be secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Key")
            .field("id", &self.id)
            .field("algorithm", &self.algorithm)
            .finish_non_exhaustive()
    }
}

impl Keys {
    /// Reads public keys: a JWKS, or PEM with public keys or certificates. An empty JWKS is valid. Entries that are unknown,
    /// malformed, symmetric or meant for encryption are ignored (RFC 7517 section 5).
    ///
    /// # Errors
    /// See [`KeysError`].
    pub fn read(bytes: &[u8]) -> Result<Self, KeysError> {
        let text = crate::text::read(bytes).ok_or(KeysError::UnknownFormat)?;
        let mut keys = match text.trim_start() {
            text if text.starts_with('{') => {
                let set: RawJwks =
                    serde_json::from_str(text).map_err(|error| KeysError::Json(error.to_string()))?;
                if set.keys.is_empty() {
                    return Ok(Self::default());
                }
                set.keys.iter().filter_map(|entry| RawJwk::deserialize(entry).ok()?.key()).collect()
            }
            text if text.contains("-----BEGIN ") => from_pem(text)?,
            _ => return Err(KeysError::UnknownFormat),
        };
        // Some providers shuffle their keys, which is not a change.
        keys.sort_by(|one, other| (&one.fingerprint, &one.id).cmp(&(&other.fingerprint, &other.id)));
        match keys.len() {
            0 => Err(KeysError::NoUsableKey),
            1..=MAX_KEYS => Ok(Self(keys)),
            _ => Err(KeysError::TooMany),
        }
    }

    /// Reads an HMAC secret: a single line, without trailing whitespace. If the line ends in spaces, the secret with those spaces
    /// is accepted too, because the issuer may be using the line as it is.
    ///
    /// # Errors
    /// [`KeysError::Secret`]
    pub fn secret(bytes: &[u8]) -> Result<Self, KeysError> {
        let text = crate::text::read(bytes).ok_or(KeysError::Secret)?;
        let mut secrets = vec![text.trim_end(), text.trim_end_matches(['\r', '\n'])];
        secrets.dedup();
        secrets.retain(|secret| secret.len() >= MIN_SECRET && !secret.contains(char::is_control));
        if secrets.first() != Some(&text.trim_end()) {
            return Err(KeysError::Secret);
        }
        let key = |secret: &str| Key::new(None, None, Material::Secret(secret.as_bytes().to_vec()));
        Ok(Self(secrets.into_iter().map(key).collect()))
    }

    /// Whether there is no key, so that no token can be verified.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether the key with this fingerprint ([`Login::key`](super::Login::key)) is among them.
    #[must_use]
    pub fn contains(&self, fingerprint: &str) -> bool {
        self.0.iter().any(|key| key.fingerprint == fingerprint)
    }

    /// Returns the candidate keys for a token. If the token has no key ID, these are all keys that support its
    /// algorithm.
    pub(super) fn candidates(&self, id: Option<&str>, algorithm: Algorithm) -> impl Iterator<Item = &Key> {
        self.0.iter().filter(move |key| {
            let id_matches = key.id.is_none() || id.is_none() || key.id.as_deref() == id;
            id_matches
                && key.algorithm.is_none_or(|only| only == algorithm)
                && key.material.supports(algorithm)
        })
    }
}

#[derive(Deserialize)]
struct RawJwks {
    keys: Vec<Value>,
}

/// The fields read from a JWK. All but `kty` are optional, because they depend on the key type.
#[derive(Deserialize)]
struct RawJwk {
    kty: String,
    kid: Option<String>,
    #[serde(rename = "use")]
    usage: Option<String>,
    alg: Option<String>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl RawJwk {
    /// Converts the JWK. Returns `None` if it is malformed, of an unsupported type, or not for signatures.
    fn key(self) -> Option<Key> {
        if self.usage.as_deref().is_some_and(|usage| usage != "sig") {
            return None;
        }
        let algorithm = match self.alg.as_deref() {
            Some(name) => Some(Algorithm::from_name(name)?),
            None => None,
        };
        let bytes =
            |text: &Option<String>| URL_SAFE_NO_PAD.decode(text.as_deref()?.trim_end_matches('=')).ok();
        let point = |size: usize| {
            let x = bytes(&self.x)?;
            let y = bytes(&self.y)?;
            (x.len() == size && y.len() == size).then(|| [&[4], x.as_slice(), y.as_slice()].concat())
        };
        let material = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => rsa(&bytes(&self.n)?, &bytes(&self.e)?)?,
            ("EC", Some("P-256")) => Material::P256(point(32)?),
            ("EC", Some("P-384")) => Material::P384(point(48)?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes(&self.x).filter(|key| key.len() == 32)?),
            _ => return None,
        };
        Some(Key::new(self.kid, algorithm, material))
    }
}

/// Builds an RSA key, rejecting moduli below 2048 bits as insecure.
fn rsa(modulus: &[u8], exponent: &[u8]) -> Option<Material> {
    const MIN_MODULUS_BYTES: usize = 2048 / 8;
    let bare = |number: &[u8]| {
        let zeros = number.iter().take_while(|byte| **byte == 0).count();
        number.get(zeros..).unwrap_or_default().to_vec()
    };
    let modulus = bare(modulus);
    let exponent = bare(exponent);
    (modulus.len() >= MIN_MODULUS_BYTES && !exponent.is_empty())
        .then_some(Material::Rsa { modulus, exponent })
}

fn from_pem(text: &str) -> Result<Vec<Key>, KeysError> {
    let mut keys = Vec::new();
    for section in Pem::iter_from_buffer(text.as_bytes()) {
        let Pem { label, contents } = section.map_err(|error| KeysError::Section(error.to_string()))?;
        let material = match label.as_str() {
            "PUBLIC KEY" => SubjectPublicKeyInfo::from_der(&contents).ok().map(|(_, key)| material(&key)),
            "CERTIFICATE" => X509Certificate::from_der(&contents)
                .ok()
                .map(|(_, certificate)| material(certificate.public_key())),
            _ => None,
        };
        let material = material.ok_or_else(|| KeysError::Section(label.escape_debug().take(40).collect()))?;
        keys.extend(material.map(|material| Key::new(None, None, material)));
    }
    Ok(keys)
}

fn material(key: &SubjectPublicKeyInfo<'_>) -> Option<Material> {
    const ED25519: &str = "1.3.101.112";
    const P256: &str = "1.2.840.10045.3.1.7";
    const P384: &str = "1.3.132.0.34";
    match key.parsed().ok()? {
        PublicKey::RSA(key) => rsa(key.modulus, key.exponent),
        PublicKey::EC(point) => {
            let curve = key.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string();
            match curve.as_str() {
                P256 => Some(Material::P256(point.data().to_vec())),
                P384 => Some(Material::P384(point.data().to_vec())),
                _ => None,
            }
        }
        PublicKey::Unknown(key_bytes) if key.algorithm.algorithm.to_id_string() == ED25519 => {
            Some(Material::Ed25519(key_bytes.to_vec()))
        }
        _ => None,
    }
}
