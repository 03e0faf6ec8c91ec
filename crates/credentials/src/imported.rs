//! Password hashes imported from other brokers. They are verified but never generated.
//!
//! * `$6$salt$hash`: Mosquitto up to 1.6. SHA-512 of password and salt, in base64. This is not crypt's `$6$`.
//! * `$argon2id$v=19$m=…,t=…,p=…$salt$hash`: Mosquitto 2.1 and later, in base64 without padding.
//! * `$2a$…`, `$2b$…`, `$2y$…`: bcrypt, from EMQX.
//! * `$sha256$prefix$salt$hash`: EMQX. SHA-256 of salt and password, or of password and salt with `suffix`; likewise
//!   for `sha512`. The salt is literal and the hash is hexadecimal.
//! * `$pbkdf2-sha512$i=…,l=…$salt$key`: mosquitto-go-auth, in base64 without padding; likewise for other hash functions.
//!
//! Start at [`ImportedHash::parse`].

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use bcrypt::HashParts;
use subtle::ConstantTimeEq;

use crate::credential::{CredentialError, MAX_SALT, check_len, decode_base64};
use crate::{HashFunction, MAX_ITERATIONS, MIN_ITERATIONS};

/// The maximum memory cost of argon2id, in KiB. Mosquitto uses 46 MiB.
const MAX_ARGON2_MEMORY: u32 = 128 * 1024;
/// The maximum number of argon2id passes.
const MAX_ARGON2_PASSES: u32 = 8;
/// The maximum bcrypt cost. Each step doubles the time, and this one takes about a second.
const MAX_BCRYPT_COST: u32 = 14;
/// The maximum length of a PBKDF2 key in bytes.
const MAX_PBKDF2_KEY: usize = 512;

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
    Digest { function: HashFunction, is_salt_first: bool, salt: Vec<u8>, hash: Vec<u8> },
    Argon2 { params: Params, salt: Vec<u8>, hash: Vec<u8> },
    Bcrypt,
    Pbkdf2 { function: HashFunction, iterations: u32, salt: Vec<u8>, key: Vec<u8> },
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
            "sha256" => ("$sha256$", emqx(HashFunction::Sha256, rest)?),
            "sha512" => ("$sha512$", emqx(HashFunction::Sha512, rest)?),
            _ => return pbkdf2(kind, rest, false),
        };
        Ok(Self { text: text.into(), kind, scheme })
    }

    /// Parses a `$pbkdf2-…` string whose salt is not encoded.
    pub(crate) fn parse_with_literal_salt(text: &str) -> Result<Self, CredentialError> {
        let (kind, rest) = text.trim_start_matches('$').split_once('$').ok_or(CredentialError::Format)?;
        pbkdf2(kind, rest, true)
    }

    /// Creates a salted digest. Its text can be parsed again only for SHA-256 and SHA-512.
    pub(crate) fn digest(
        function: HashFunction,
        is_salt_first: bool,
        salt: &str,
        hash: Vec<u8>,
    ) -> Result<Self, CredentialError> {
        let length = function.hash_bytes();
        let hash = check_len(hash, length..=length)?;
        let position = if is_salt_first { "prefix" } else { "suffix" };
        let mut text = format!("${}${position}${salt}$", function.name());
        let digits = hash.iter().flat_map(|byte| [byte >> 4, byte & 15]);
        text.extend(digits.filter_map(|digit| char::from_digit(digit.into(), 16)));
        let scheme = Scheme::Digest { function, is_salt_first, salt: salt.into(), hash };
        Ok(Self { text: text.into(), kind: function.name(), scheme })
    }

    /// Creates a PBKDF2 hash, whose key need not be as long as the digest.
    pub(crate) fn pbkdf2(
        function: HashFunction,
        iterations: u32,
        salt: Vec<u8>,
        key: Vec<u8>,
    ) -> Result<Self, CredentialError> {
        if !(1..=MAX_ITERATIONS).contains(&iterations) {
            return Err(CredentialError::Iterations { min: 1 });
        }
        let salt = check_len(salt, 0..=MAX_SALT)?;
        let key = check_len(key, 1..=MAX_PBKDF2_KEY)?;
        let encoded = [&salt, &key].map(|bytes| STANDARD_NO_PAD.encode(bytes)).join("$");
        let text = format!("$pbkdf2-{}$i={iterations},l={}${encoded}", function.name(), key.len());
        Ok(Self {
            text: text.into(),
            kind: "$pbkdf2$",
            scheme: Scheme::Pbkdf2 { function, iterations, salt, key },
        })
    }

    /// Returns whether `password` is correct. Its bytes are hashed without normalization.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        match &self.scheme {
            Scheme::Digest { function, is_salt_first, salt, hash } => {
                let parts = if *is_salt_first { [salt, password] } else { [password, salt] };
                function.hash(&parts.concat()).ct_eq(hash).into()
            }
            Scheme::Argon2 { params, salt, hash } => {
                let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params.clone());
                let mut found = vec![0; hash.len()];
                // The parameters were validated, so an error means that allocation failed.
                let is_hashed = argon2.hash_password_into(password, salt, &mut found).is_ok();
                is_hashed && found.ct_eq(hash).into()
            }
            Scheme::Bcrypt => bcrypt::verify(password, &self.text).unwrap_or(false),
            Scheme::Pbkdf2 { function, iterations, salt, key } => {
                function.pbkdf2(password, salt, *iterations, key.len()).ct_eq(key).into()
            }
        }
    }

    /// Returns whether a check is memory-hard.
    pub(crate) fn is_memory_hard(&self) -> bool {
        matches!(self.scheme, Scheme::Argon2 { .. })
    }

    /// Returns whether a check is a single digest, or has few iterations.
    pub(crate) fn is_fast(&self) -> bool {
        matches!(self.scheme, Scheme::Digest { .. } | Scheme::Pbkdf2 { iterations: ..MIN_ITERATIONS, .. })
    }
}

fn old_mosquitto(text: &str) -> Result<Scheme, CredentialError> {
    let (salt, hash) = text.split_once('$').ok_or(CredentialError::Format)?;
    Ok(Scheme::Digest {
        function: HashFunction::Sha512,
        is_salt_first: false,
        salt: check_len(decode_base64(salt)?, 1..=MAX_SALT)?,
        hash: check_len(decode_base64(hash)?, 64..=64)?,
    })
}

fn emqx(function: HashFunction, text: &str) -> Result<Scheme, CredentialError> {
    let (position, rest) = text.split_once('$').ok_or(CredentialError::Format)?;
    let is_salt_first = match position {
        "prefix" => true,
        "suffix" => false,
        _ => return Err(CredentialError::Format),
    };
    // The salt is arbitrary text and may contain `$`.
    let (salt, hash) = rest.rsplit_once('$').ok_or(CredentialError::Format)?;
    let salt = check_len(salt.as_bytes().to_vec(), 0..=MAX_SALT)?;
    let hash = check_len(hexadecimal(hash)?, function.hash_bytes()..=function.hash_bytes())?;
    Ok(Scheme::Digest { function, is_salt_first, salt, hash })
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

fn pbkdf2(kind: &str, text: &str, is_salt_literal: bool) -> Result<ImportedHash, CredentialError> {
    let function =
        kind.strip_prefix("pbkdf2-").and_then(HashFunction::from_name).ok_or(CredentialError::Format)?;
    let (costs, rest) = text.split_once('$').ok_or(CredentialError::Format)?;
    let (salt, key) = rest.rsplit_once('$').ok_or(CredentialError::Format)?;
    let costs = costs.strip_prefix("i=").and_then(|costs| costs.split_once(",l="));
    let (iterations, length) = costs.ok_or(CredentialError::Format)?;
    let length = length.parse().map_err(|_| CredentialError::Format)?;
    let bytes = |text| STANDARD_NO_PAD.decode(text).map_err(|_| CredentialError::Bytes);
    let key = check_len(bytes(key)?, length..=length)?;
    let salt = if is_salt_literal { salt.into() } else { bytes(salt)? };
    ImportedHash::pbkdf2(function, iterations.parse().unwrap_or(0), salt, key)
}

/// Decodes hexadecimal digits in either case.
///
/// # Errors
/// Fails on any other character, and on an odd number of digits.
pub fn hexadecimal(text: &str) -> Result<Vec<u8>, CredentialError> {
    hex::decode(text).map_err(|_| CredentialError::Bytes)
}
