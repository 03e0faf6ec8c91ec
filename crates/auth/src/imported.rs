//! Password hashes imported from other brokers. They are verified but never generated.
//!
//! * `$6$salt$hash`: Mosquitto up to 1.6. SHA-512 of password and salt, in base64. This is not crypt's `$6$`.
//! * `$argon2id$v=19$m=…,t=…,p=…$salt$hash`: Mosquitto 2.1 and later, in base64 without padding.
//! * `$2a$…`, `$2b$…`, `$2y$…`: bcrypt, from EMQX.
//! * `$sha256$prefix$salt$hash`: EMQX. SHA-256 of salt and password, or of password and salt with `suffix`; likewise
//!   for `sha512`. The salt is literal and the hash is hexadecimal.
//!
//! Start at [`ImportedHash::parse`].

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bcrypt::HashParts;
use subtle::ConstantTimeEq;

use crate::Mechanism;
use crate::credential::{CredentialError, MAX_SALT, check_len, decode_base64};

/// The maximum memory cost of argon2id, in KiB. Mosquitto uses 46 MiB.
const MAX_ARGON2_MEMORY: u32 = 128 * 1024;
/// The maximum number of argon2id passes.
const MAX_ARGON2_PASSES: u32 = 8;
/// The maximum bcrypt cost. Each step doubles the time, and this one takes about a second.
const MAX_BCRYPT_COST: u32 = 14;

/// An imported hash and its parameters.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ImportedHash {
    /// The original text.
    pub(crate) text: Box<str>,
    /// The prefix that identifies the scheme.
    pub(crate) kind: &'static str,
    scheme: Scheme,
}

#[derive(Clone, PartialEq, Eq)]
enum Scheme {
    Digest { mechanism: Mechanism, is_salt_first: bool, salt: Vec<u8>, hash: Vec<u8> },
    Argon2 { params: Params, salt: Vec<u8>, hash: Vec<u8> },
    Bcrypt,
}

impl ImportedHash {
    /// Parses any of the supported formats.
    pub(crate) fn parse(text: &str) -> Result<Self, CredentialError> {
        let (kind, rest) =
            text.strip_prefix('$').and_then(|text| text.split_once('$')).ok_or(CredentialError::Format)?;
        let (kind, scheme) = match kind {
            "6" => ("$6$", old_mosquitto(rest)?),
            "argon2id" => ("$argon2id$", argon2id(rest)?),
            "2a" | "2b" | "2y" => ("$2b$", bcrypt(text)?),
            "sha256" => ("$sha256$", emqx(Mechanism::Sha256, rest)?),
            "sha512" => ("$sha512$", emqx(Mechanism::Sha512, rest)?),
            _ => return Err(CredentialError::Format),
        };
        Ok(Self { text: text.into(), kind, scheme })
    }

    /// Returns whether `password` is correct. Its bytes are hashed without normalization.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        match &self.scheme {
            Scheme::Digest { mechanism, is_salt_first, salt, hash } => {
                let parts = if *is_salt_first { [salt, password] } else { [password, salt] };
                mechanism.hash(&parts.concat()).ct_eq(hash).into()
            }
            Scheme::Argon2 { params, salt, hash } => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                let mut found = vec![0; hash.len()];
                // The parameters were validated, so an error means that allocation failed.
                let is_hashed = argon2.hash_password_into(password, salt, &mut found).is_ok();
                is_hashed && found.ct_eq(hash).into()
            }
            Scheme::Bcrypt => bcrypt::verify(password, &self.text).unwrap_or(false),
        }
    }

    /// Returns whether a check is memory-hard.
    pub(crate) fn is_memory_hard(&self) -> bool {
        matches!(self.scheme, Scheme::Argon2 { .. })
    }

    /// Returns whether a check is a single fast digest.
    pub(crate) fn is_fast(&self) -> bool {
        matches!(self.scheme, Scheme::Digest { .. })
    }
}

fn old_mosquitto(text: &str) -> Result<Scheme, CredentialError> {
    let (salt, hash) = text.split_once('$').ok_or(CredentialError::Format)?;
    Ok(Scheme::Digest {
        mechanism: Mechanism::Sha512,
        is_salt_first: false,
        salt: check_len(decode_base64(salt)?, 1..=MAX_SALT)?,
        hash: check_len(decode_base64(hash)?, 64..=64)?,
    })
}

fn emqx(mechanism: Mechanism, text: &str) -> Result<Scheme, CredentialError> {
    let (position, rest) = text.split_once('$').ok_or(CredentialError::Format)?;
    let is_salt_first = match position {
        "prefix" => true,
        "suffix" => false,
        _ => return Err(CredentialError::Format),
    };
    // The salt is arbitrary text and may contain `$`.
    let (salt, hash) = rest.rsplit_once('$').ok_or(CredentialError::Format)?;
    let salt = check_len(salt.as_bytes().to_vec(), 0..=MAX_SALT)?;
    let hash = check_len(hexadecimal(hash)?, mechanism.hash_bytes()..=mechanism.hash_bytes())?;
    Ok(Scheme::Digest { mechanism, is_salt_first, salt, hash })
}

fn argon2id(text: &str) -> Result<Scheme, CredentialError> {
    let mut parts = text.split('$');
    let (Some("v=19"), Some(costs), Some(salt), Some(hash), None) =
        (parts.next(), parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(CredentialError::Format);
    };
    let mut costs = costs.split(',');
    let mut cost = |key| -> Result<u32, CredentialError> {
        let number = costs.next().and_then(|cost| cost.strip_prefix(key)).ok_or(CredentialError::Format)?;
        number.parse().map_err(|_| CredentialError::Cost)
    };
    let memory = cost("m=")?;
    let passes = cost("t=")?;
    let lanes = cost("p=")?;
    if costs.next().is_some() {
        return Err(CredentialError::Format);
    }
    if memory > MAX_ARGON2_MEMORY || passes > MAX_ARGON2_PASSES || lanes > memory {
        return Err(CredentialError::Cost);
    }
    let bytes = |text| STANDARD_NO_PAD.decode(text).map_err(|_| CredentialError::Bytes);
    // Argon2 requires a salt of at least 8 bytes.
    let salt = check_len(bytes(salt)?, 8..=MAX_SALT)?;
    let hash = check_len(bytes(hash)?, 16..=128)?;
    let params = Params::new(memory, passes, lanes, Some(hash.len())).map_err(|_| CredentialError::Cost)?;
    Ok(Scheme::Argon2 { params, salt, hash })
}

fn bcrypt(text: &str) -> Result<Scheme, CredentialError> {
    let parts: HashParts = text.parse().map_err(|_| CredentialError::Bytes)?;
    if (4..=MAX_BCRYPT_COST).contains(&parts.get_cost()) {
        Ok(Scheme::Bcrypt)
    } else {
        Err(CredentialError::Cost)
    }
}

fn hexadecimal(text: &str) -> Result<Vec<u8>, CredentialError> {
    let digit = |digit: u8| char::from(digit).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    let (pairs, rest) = text.as_bytes().as_chunks::<2>();
    let bytes = pairs.iter().map(|&[high, low]| Some(digit(high)? << 4 | digit(low)?)).collect::<Option<_>>();
    bytes.filter(|_| rest.is_empty()).ok_or(CredentialError::Bytes)
}
