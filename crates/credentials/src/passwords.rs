//! Password verification with a cache of successful checks, and SCRAM key lookup.
//!
//! Both resist user enumeration: for an unknown user, a check takes as long as for a real one, and the SCRAM challenge
//! looks the same. Users with argon2id or bcrypt hashes, which are slower than new credentials, can still be detected
//! by timing. Start at [`PasswordVerifier::attempt`].

use std::collections::BTreeSet;
use std::fmt;

use parking_lot::Mutex;
use sha2::{Digest, Sha256};

use crate::keys::Keys;
use crate::{Credential, ITERATIONS, Mechanism, SALT_BYTES};

/// A random secret that is private to this process.
pub type Secret = [u8; 32];

/// The maximum number of cached checks (about 5 MB), which exceeds the maximum number of users.
const MAX_CACHED_CHECKS: usize = 1 << 17;

/// A password verifier, which can be shared between user lists.
pub struct PasswordVerifier {
    secret: Secret,
    /// The keyed hashes of successful attempts, which skip key derivation next time. Each covers the name, credential
    /// and password, so an entry survives changes to other users and stops matching when its credential is replaced.
    verified: Mutex<BTreeSet<[u8; 32]>>,
}

impl fmt::Debug for PasswordVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Passwords").finish_non_exhaustive()
    }
}

/// A login attempt: the presented password and the credential to check it against.
pub struct LoginAttempt {
    /// `None` if the user is unknown or has no password.
    credential: Option<Credential>,
    password: Vec<u8>,
    cache_key: [u8; 32],
}

impl fmt::Debug for LoginAttempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Claim").field("credential", &self.credential).finish_non_exhaustive()
    }
}

/// Returns the one of a user's credentials against which a password is checked.
fn preferred(credentials: &[Credential]) -> Option<&Credential> {
    credentials.iter().min_by_key(|credential| credential.rank())
}

impl PasswordVerifier {
    /// Creates a verifier with an empty cache.
    #[must_use]
    pub fn new(secret: Secret) -> Self {
        Self { secret, verified: Mutex::default() }
    }

    /// Returns whether a check against a user's credentials is memory-hard (up to 128 MiB), so that only a few may run
    /// concurrently.
    #[must_use]
    pub fn is_memory_hard(credentials: &[Credential]) -> bool {
        preferred(credentials).is_some_and(Credential::is_memory_hard)
    }

    /// Prepares a password check. `credentials` are the user's stored hashes, and are empty for an unknown user. They
    /// are assumed to be for the same password, so only one is checked, preferably a SCRAM credential.
    #[must_use]
    pub fn attempt(&self, name: &str, credentials: &[Credential], password: &[u8]) -> LoginAttempt {
        let credential = preferred(credentials).cloned();
        let text = credential.as_ref().map(Credential::to_string).unwrap_or_default();
        let cache_key = self.keyed_hash(&[name.as_bytes(), text.as_bytes(), password]);
        LoginAttempt { credential, password: password.to_vec(), cache_key }
    }

    /// Returns whether the same attempt has succeeded before. This is a fast cache lookup.
    #[must_use]
    pub fn is_cached(&self, attempt: &LoginAttempt) -> bool {
        attempt.credential.is_some() && self.verified.lock().contains(&attempt.cache_key)
    }

    /// Returns whether the password is correct. Key derivation takes milliseconds, so call this only where blocking is
    /// allowed.
    #[must_use]
    pub fn verify(&self, attempt: &LoginAttempt) -> bool {
        let credential = attempt.credential.as_ref();
        let is_valid = credential.is_some_and(|credential| credential.verify(&attempt.password));
        if is_valid {
            self.cache_success(attempt.cache_key);
        } else if credential.is_none_or(Credential::is_fast) {
            drop(Mechanism::Sha256.salted(&attempt.password, &attempt.cache_key, ITERATIONS));
        }
        is_valid
    }

    fn cache_success(&self, cache_key: [u8; 32]) {
        let mut verified = self.verified.lock();
        verified.insert(cache_key);
        if verified.len() > MAX_CACHED_CHECKS {
            // The entries are hashes, so removing the first one evicts an arbitrary entry.
            verified.pop_first();
        }
    }

    /// Returns the keys for a SCRAM exchange. If no credential is usable for `mechanism`, returns fake keys that are
    /// stable for this name and match no password.
    #[must_use]
    pub fn keys(&self, name: &str, credentials: &[Credential], mechanism: Mechanism) -> Keys {
        let known = credentials.iter().find_map(|credential| credential.keys(mechanism));
        known.cloned().unwrap_or_else(|| {
            let hash = |label: &[u8]| self.keyed_hash(&[label, name.as_bytes()]);
            Keys {
                mechanism,
                iterations: ITERATIONS,
                salt: hash(b"salt").into_iter().take(SALT_BYTES).collect(),
                stored_key: mechanism.hash(&hash(b"stored key")),
                server_key: mechanism.hash(&hash(b"server key")),
            }
        })
    }

    /// Computes a hash keyed with the process secret. The parts are length-prefixed to keep them unambiguous.
    fn keyed_hash(&self, parts: &[&[u8]]) -> [u8; 32] {
        let text: Vec<u8> =
            parts.iter().flat_map(|part| [&part.len().to_le_bytes(), *part].concat()).collect();
        Sha256::digest(Mechanism::Sha256.hmac(&self.secret, &text)).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Users;

    fn credential(mechanism: Mechanism, password: &str) -> Credential {
        Credential::derive(mechanism, password, b"some salt", 4_096).unwrap()
    }

    #[test]
    fn a_correct_password_is_cached_until_its_credential_changes() {
        let passwords = PasswordVerifier::new([7; 32]);
        let pencil = [credential(Mechanism::Sha256, "pencil")];
        let attempt = |name, credentials: &[Credential], password: &str| {
            passwords.attempt(name, credentials, password.as_bytes())
        };
        assert!(!passwords.is_cached(&attempt("anna", &pencil, "pencil")));
        assert!(passwords.verify(&attempt("anna", &pencil, "pencil")));
        // The same credential, as if the list had been reloaded.
        let again = [pencil[0].to_string().parse().unwrap()];
        assert!(passwords.is_cached(&attempt("anna", &again, "pencil")));

        let pen = [credential(Mechanism::Sha256, "pen")];
        for (name, credentials, password) in [
            ("anna", &pencil[..], "pen"),
            ("anna", &pencil, ""),
            ("anna", &pen, "pencil"),
            ("anna", &[], "pencil"),
        ] {
            let attempt = attempt(name, credentials, password);
            assert!(!passwords.is_cached(&attempt) && !passwords.verify(&attempt), "{name} {password}");
            assert!(!passwords.is_cached(&attempt));
        }
        assert!(!passwords.is_cached(&attempt("ben", &pencil, "pencil")));
        // Moving the boundary between name and password must not hit the cache.
        assert!(!passwords.is_cached(&attempt("ann", &pencil, "apencil")));
    }

    #[test]
    fn a_scram_credential_is_preferred_to_a_memory_hard_one() {
        let passwords = PasswordVerifier::new([7; 32]);
        let argon2: Credential =
            "$argon2id$v=19$m=64,t=1,p=1$AAAAAAAAAAAAAAAA$AAAAAAAAAAAAAAAAAAAAAAAA".parse().unwrap();
        assert!(PasswordVerifier::is_memory_hard(std::slice::from_ref(&argon2)));
        let both = [argon2, credential(Mechanism::Sha512, "pencil")];
        let attempt = passwords.attempt("anna", &both, b"pencil");
        assert!(!PasswordVerifier::is_memory_hard(&both) && passwords.verify(&attempt));
    }

    #[test]
    fn the_cache_is_bounded() {
        let passwords = PasswordVerifier::new([7; 32]);
        let cache_key = |number: usize| passwords.keyed_hash(&[&number.to_le_bytes()]);
        for number in 0..=MAX_CACHED_CHECKS {
            passwords.cache_success(cache_key(number));
        }
        assert_eq!(passwords.verified.lock().len(), MAX_CACHED_CHECKS);
    }

    #[test]
    fn fake_keys_are_stable_and_look_like_real_ones() {
        let passwords = PasswordVerifier::new([7; 32]);
        let quick = "$7$101$AAAA$".to_owned() + &"A".repeat(86) + "==";
        let users =
            Users::parse(&format!("old:{quick}\nanna:{}", credential(Mechanism::Sha256, "p"))).unwrap();
        let keys =
            |name, mechanism| passwords.keys(name, users.credentials(name).unwrap_or_default(), mechanism);
        assert_eq!(keys("anna", Mechanism::Sha256).salt, b"some salt");
        for (name, mechanism) in [
            ("nobody", Mechanism::Sha256),
            ("nobody", Mechanism::Sha512),
            ("anna", Mechanism::Sha512),
            ("old", Mechanism::Sha512),
        ] {
            let decoy = keys(name, mechanism);
            assert_eq!((decoy.salt.len(), decoy.iterations), (SALT_BYTES, ITERATIONS), "{name}");
            assert!(decoy == keys(name, mechanism) && decoy.salt != keys("other", mechanism).salt);
            assert_eq!(decoy.stored_key.len(), mechanism.hash_bytes());
        }
    }
}
