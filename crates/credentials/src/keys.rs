//! SCRAM server keys. They suffice to verify a password and to authenticate the server, but not to log in.
//!
//! The text form is PostgreSQL's: `SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey>`, in base64 (RFC 5803 has
//! the same fields). Start at [`Keys::derive`].

use std::fmt;

use subtle::ConstantTimeEq;

use crate::credential::{CredentialError, MAX_SALT, check_len, decode_base64};
use crate::text::prepared;
use crate::{MAX_ITERATIONS, MIN_ITERATIONS, Mechanism};

/// The values that a SCRAM server stores for a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Keys {
    pub(crate) mechanism: Mechanism,
    pub(crate) iterations: u32,
    pub(crate) salt: Vec<u8>,
    pub(crate) stored_key: Vec<u8>,
    pub(crate) server_key: Vec<u8>,
}

/// Omits the keys, to keep them out of logs.
impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mechanism, iterations, .. } = self;
        f.debug_struct("Keys")
            .field("mechanism", mechanism)
            .field("iterations", iterations)
            .finish_non_exhaustive()
    }
}

impl Keys {
    /// Derives the keys from a password that the caller has normalized.
    pub(crate) fn derive(mechanism: Mechanism, password: &[u8], salt: &[u8], iterations: u32) -> Self {
        Self::from_salted(mechanism, &mechanism.salted(password, salt, iterations), salt, iterations)
    }

    /// Derives the keys from SCRAM's SaltedPassword, which is not stored because it suffices to log in.
    pub(crate) fn from_salted(mechanism: Mechanism, salted: &[u8], salt: &[u8], iterations: u32) -> Self {
        let client_key = mechanism.hmac(salted, b"Client Key");
        Self {
            mechanism,
            iterations,
            salt: salt.to_vec(),
            stored_key: mechanism.hash(&client_key),
            server_key: mechanism.hmac(salted, b"Server Key"),
        }
    }

    /// Validates the iteration count and the lengths of the salt and keys.
    pub(crate) fn validate(self) -> Result<Self, CredentialError> {
        let length = self.mechanism.hash_bytes();
        if !(1..=MAX_ITERATIONS).contains(&self.iterations) {
            return Err(CredentialError::Iterations { min: 1 });
        }
        let is_valid = (1..=MAX_SALT).contains(&self.salt.len())
            && [&self.stored_key, &self.server_key].iter().all(|key| key.len() == length);
        if is_valid { Ok(self) } else { Err(CredentialError::Bytes) }
    }

    /// Returns whether `password` is correct. Other brokers hash the raw bytes, so those are also tried if SASLprep
    /// changes or rejects them.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        let prepared = std::str::from_utf8(password).ok().and_then(prepared);
        let prepared = prepared.as_deref().map(str::as_bytes);
        prepared.is_some_and(|prepared| self.verify_bytes(prepared))
            || (prepared != Some(password) && self.verify_bytes(password))
    }

    fn verify_bytes(&self, password: &[u8]) -> bool {
        let found = Self::derive(self.mechanism, password, &self.salt, self.iterations);
        found.stored_key.ct_eq(&self.stored_key).into()
    }

    /// Returns whether the keys may be used in a SCRAM exchange (RFC 7677 section 4). With fewer iterations an
    /// eavesdropper could brute-force the password.
    pub(crate) fn can_exchange(&self) -> bool {
        self.iterations >= MIN_ITERATIONS
    }

    /// Parses the text after the mechanism name.
    pub(crate) fn parse(mechanism: Mechanism, text: &str) -> Result<Self, CredentialError> {
        let (params, keys) = text.split_once('$').ok_or(CredentialError::Format)?;
        let (iterations, salt) = params.split_once(':').ok_or(CredentialError::Format)?;
        let (stored_key, server_key) = keys.split_once(':').ok_or(CredentialError::Format)?;
        Self {
            mechanism,
            iterations: number(iterations)?,
            salt: decode_base64(salt)?,
            stored_key: decode_base64(stored_key)?,
            server_key: decode_base64(server_key)?,
        }
        .validate()
    }

    /// Parses the text after `$7$` in a Mosquitto password file: iterations, salt and the PBKDF2 output, which is the
    /// SaltedPassword of SCRAM-SHA-512.
    pub(crate) fn parse_mosquitto(text: &str) -> Result<Self, CredentialError> {
        let mut parts = text.split('$');
        let (Some(iterations), Some(salt), Some(salted), None) =
            (parts.next(), parts.next(), parts.next(), parts.next())
        else {
            return Err(CredentialError::Format);
        };
        let salted = check_len(decode_base64(salted)?, 64..=64)?;
        Self::from_salted(Mechanism::Sha512, &salted, &decode_base64(salt)?, number(iterations)?).validate()
    }
}

fn number(iterations: &str) -> Result<u32, CredentialError> {
    iterations.parse().map_err(|_| CredentialError::Iterations { min: 1 })
}
