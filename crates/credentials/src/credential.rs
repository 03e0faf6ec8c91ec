//! Password hashes, in the text form used in files and in the cluster's policy.
//!
//! New credentials are `SCRAM-SHA-256$…` or `SCRAM-SHA-512$…` (`keys.rs`). Hashes from other brokers are also accepted
//! (`imported.rs`), so that migrated users keep their passwords. Mosquitto's `$7$` format is converted to a SCRAM
//! credential. Start at [`Credential::derive`] and the `FromStr` implementation.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use base64::Engine;
use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD as BASE64;
use thiserror::Error;

use crate::Mechanism;
use crate::imported::ImportedHash;
use crate::keys::Keys;
use crate::text::prepared;

/// The minimum iteration count for a new credential, and for any credential used in a SCRAM exchange (RFC 7677 section
/// 4).
pub const MIN_ITERATIONS: u32 = 4_096;
/// The maximum iteration count. It bounds the CPU time that one credential can cost on each CONNECT.
pub const MAX_ITERATIONS: u32 = 10_000_000;
/// The iteration count for new credentials. An uncached check takes a few milliseconds.
pub const ITERATIONS: u32 = 15_000;
/// The salt length of new credentials, in bytes.
pub const SALT_BYTES: usize = 16;
/// The maximum accepted salt length in bytes.
pub(crate) const MAX_SALT: usize = 128;
/// The maximum length of an encoded credential in bytes, more than twice that of any valid one.
const MAX_TEXT: usize = 1_024;

/// A stored password hash.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential(StoredHash);

#[derive(Clone, PartialEq, Eq)]
enum StoredHash {
    Keys(Keys),
    Imported(ImportedHash),
}

/// The reason a credential or password is invalid.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum CredentialError {
    /// The format is not recognized.
    #[error(
        "unsupported credential format: expected SCRAM-SHA-256$<iterations>:<salt>$<StoredKey>:<ServerKey> (or \
         SCRAM-SHA-512), or a hash from mosquitto or EMQX: $7$, $6$, $argon2id$, $2b$, $sha256$ or $sha512$"
    )]
    Format,
    /// The iteration count is out of range.
    #[error("iterations must be a number from {min} to {MAX_ITERATIONS}")]
    Iterations {
        /// The minimum allowed in this context.
        min: u32,
    },
    /// A check would take too long or too much memory.
    #[error(
        "hash cost is invalid or too high: the maximum is 128 MiB and 8 passes for argon2id, and a cost of 14 for \
         bcrypt"
    )]
    Cost,
    /// The salt, keys or hash have the wrong encoding or length.
    #[error(
        "salt, keys and hash must be base64 (the hash is hexadecimal in $sha256$ and $sha512$) and have the length \
         that the scheme requires"
    )]
    Bytes,
    /// The password is empty or contains control characters.
    #[error("a password must not be empty or contain control characters")]
    Password,
}

/// Omits keys and hashes, to keep them out of logs.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credential").field(&self.kind()).finish()
    }
}

impl Credential {
    /// Derives a credential from a password. The CPU time is proportional to `iterations`.
    ///
    /// # Errors
    /// [`CredentialError::Password`], or [`CredentialError::Iterations`] if the count is out of range.
    pub fn derive(
        mechanism: Mechanism,
        password: &str,
        salt: &[u8],
        iterations: u32,
    ) -> Result<Self, CredentialError> {
        if !(MIN_ITERATIONS..=MAX_ITERATIONS).contains(&iterations) {
            return Err(CredentialError::Iterations { min: MIN_ITERATIONS });
        }
        let password = prepared(password).ok_or(CredentialError::Password)?;
        Ok(Self(StoredHash::Keys(Keys::derive(mechanism, password.as_bytes(), salt, iterations))))
    }

    /// Creates a credential from SCRAM's SaltedPassword: the PBKDF2 output, which must be as long as the mechanism's
    /// hash.
    ///
    /// # Errors
    /// [`CredentialError::Iterations`] or [`CredentialError::Bytes`].
    pub fn from_salted(
        mechanism: Mechanism,
        iterations: u32,
        salt: &[u8],
        salted: &[u8],
    ) -> Result<Self, CredentialError> {
        let keys = Keys::from_salted(mechanism, salted, salt, iterations);
        let is_valid_len = salted.len() == mechanism.hash_bytes();
        if is_valid_len {
            keys.validate().map(StoredHash::Keys).map(Self)
        } else {
            Err(CredentialError::Bytes)
        }
    }

    /// Creates a credential from the keys of another SCRAM server.
    ///
    /// # Errors
    /// [`CredentialError::Iterations`] or [`CredentialError::Bytes`].
    pub fn from_keys(
        mechanism: Mechanism,
        iterations: u32,
        salt: &[u8],
        stored_key: &[u8],
        server_key: &[u8],
    ) -> Result<Self, CredentialError> {
        let [salt, stored_key, server_key] = [salt, stored_key, server_key].map(<[u8]>::to_vec);
        Keys { mechanism, iterations, salt, stored_key, server_key }
            .validate()
            .map(StoredHash::Keys)
            .map(Self)
    }

    pub(crate) fn from_imported(hash: ImportedHash) -> Self {
        Self(StoredHash::Imported(hash))
    }

    /// Returns whether `password` is correct. This is CPU-intensive; see also [`is_memory_hard`](Self::is_memory_hard).
    #[must_use]
    pub fn verify(&self, password: &[u8]) -> bool {
        match &self.0 {
            _ if password.is_empty() => false,
            StoredHash::Keys(keys) => keys.verify(password),
            StoredHash::Imported(imported) => imported.verify(password),
        }
    }

    /// Returns whether a check is memory-hard (up to 128 MiB), so that only a few may run concurrently.
    #[must_use]
    pub fn is_memory_hard(&self) -> bool {
        matches!(&self.0, StoredHash::Imported(imported) if imported.is_memory_hard())
    }

    /// Returns whether a check is so much faster than for a new credential that an attacker could measure the
    /// difference.
    pub(crate) fn is_fast(&self) -> bool {
        match &self.0 {
            StoredHash::Keys(keys) => keys.iterations < MIN_ITERATIONS,
            StoredHash::Imported(imported) => imported.is_fast(),
        }
    }

    /// Returns the keys for a SCRAM exchange, or `None` if the credential is for another mechanism or only for password
    /// checks.
    pub(crate) fn keys(&self, mechanism: Mechanism) -> Option<&Keys> {
        match &self.0 {
            StoredHash::Keys(keys) if keys.mechanism == mechanism && keys.can_exchange() => Some(keys),
            StoredHash::Keys(_) | StoredHash::Imported(_) => None,
        }
    }

    /// Returns the priority among a user's credentials. The one with the lowest rank is checked.
    pub(crate) fn rank(&self) -> u8 {
        match &self.0 {
            StoredHash::Keys(Keys { mechanism: Mechanism::Sha256, .. }) => 0,
            StoredHash::Keys(Keys { mechanism: Mechanism::Sha512, .. }) => 1,
            StoredHash::Imported(_) => 2,
        }
    }

    /// Returns the name of the hash scheme.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match &self.0 {
            StoredHash::Keys(keys) => keys.mechanism.name(),
            StoredHash::Imported(imported) => imported.kind,
        }
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Keys { mechanism, iterations, salt, stored_key, server_key } = match &self.0 {
            StoredHash::Keys(keys) => keys,
            StoredHash::Imported(imported) => return f.write_str(&imported.text),
        };
        let [salt, stored_key, server_key] =
            [salt, stored_key, server_key].map(|bytes| Base64Display::new(bytes, &BASE64));
        write!(f, "{}${iterations}:{salt}${stored_key}:{server_key}", mechanism.name())
    }
}

impl FromStr for Credential {
    type Err = CredentialError;

    fn from_str(text: &str) -> Result<Self, CredentialError> {
        if text.len() > MAX_TEXT {
            return Err(CredentialError::Bytes);
        }
        if let Some(mosquitto) = text.strip_prefix("$7$") {
            return Ok(Self(StoredHash::Keys(Keys::parse_mosquitto(mosquitto)?)));
        }
        if text.starts_with('$') {
            return Ok(Self(StoredHash::Imported(ImportedHash::parse(text)?)));
        }
        let (name, keys) = text.split_once('$').ok_or(CredentialError::Format)?;
        let mechanism = Mechanism::from_name(name).ok_or(CredentialError::Format)?;
        Ok(Self(StoredHash::Keys(Keys::parse(mechanism, keys)?)))
    }
}

/// Decodes base64.
pub(crate) fn decode_base64(text: &str) -> Result<Vec<u8>, CredentialError> {
    BASE64.decode(text).map_err(|_| CredentialError::Bytes)
}

/// Returns `bytes` if its length is within `length`.
pub(crate) fn check_len(bytes: Vec<u8>, length: RangeInclusive<usize>) -> Result<Vec<u8>, CredentialError> {
    if length.contains(&bytes.len()) { Ok(bytes) } else { Err(CredentialError::Bytes) }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The user of RFC 7677 section 3: password `pencil`.
    const PENCIL: &str = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$\
        WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";

    fn credential(text: &str) -> Credential {
        text.parse().unwrap_or_else(|error| panic!("{text}: {error}"))
    }

    #[test]
    fn a_credential_matches_rfc_7677_and_round_trips_as_text() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        let derived = Credential::derive(Mechanism::Sha256, "pencil", &salt, 4_096).unwrap();
        assert_eq!(derived.to_string(), PENCIL);
        assert_eq!(credential(PENCIL), derived);
        let longer = Credential::derive(Mechanism::Sha512, "pencil", &salt, 4_096).unwrap();
        assert_eq!(credential(&longer.to_string()), longer);
    }

    #[test]
    fn passwords_are_normalized_and_wrong_ones_rejected() {
        // SASLprep: a no-break space is a space, and "ª" is "a" (RFC 4013 section 3).
        let credential = Credential::derive(Mechanism::Sha512, "a b", b"salt", 4_096).unwrap();
        assert!(credential.verify("a\u{a0}b".as_bytes()) && credential.verify("\u{aa} b".as_bytes()));
        let emoji = Credential::derive(Mechanism::Sha256, "p😀ncil", b"salt", 4_096).unwrap();
        assert!(emoji.verify("p😀ncil".as_bytes()) && !emoji.verify("p😁ncil".as_bytes()));
        for wrong in ["a b ", "A b", "", "a\u{7}b"] {
            assert!(!credential.verify(wrong.as_bytes()), "{wrong:?}");
        }
    }

    #[test]
    fn scram_keys_from_other_servers_give_the_same_credential() {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").unwrap();
        for mechanism in Mechanism::ALL {
            let derived = Credential::derive(mechanism, "pencil", &salt, 4_096).unwrap();
            let salted = mechanism.salted(b"pencil", &salt, 4_096);
            let found = Credential::from_salted(mechanism, 4_096, &salt, &salted);
            assert_eq!(found.as_ref(), Ok(&derived));
            let keys = derived.keys(mechanism).unwrap();
            let found = Credential::from_keys(mechanism, 4_096, &salt, &keys.stored_key, &keys.server_key);
            assert_eq!(found, Ok(derived));
            assert_eq!(
                Credential::from_salted(mechanism, 4_096, &salt, &salted[1..]),
                Err(CredentialError::Bytes)
            );
            assert_eq!(Credential::from_salted(mechanism, 4_096, b"", &salted), Err(CredentialError::Bytes));
            assert_eq!(Credential::from_keys(mechanism, 4_096, &salt, b"", b""), Err(CredentialError::Bytes));
            let rounds = Err(CredentialError::Iterations { min: 1 });
            assert_eq!(Credential::from_salted(mechanism, 0, &salt, &salted), rounds);
        }
    }

    /// Hashes and their passwords, generated by Mosquitto 2.0.11 and 1.6, argon2-cffi with the parameters of Mosquitto
    /// 2.1, libxcrypt, and Python's hashlib with EMQX's scheme.
    const IMPORTED: [(&str, &[u8]); 14] = [
        (
            "$7$101$GzkdxU9VIDsPPqeU$\
             iOCJjCXT5JEaC2+1gQfaTCb3dKCTRU9AhjSm9A94wIX4svUTzLqxXsFyNm2R/hAcsvcTnQ4IbB1r3tmT4t/fsQ==",
            b"correct horse",
        ),
        (
            "$7$101$5LbAVfCUzIRlipJj$\
             egYHQfVHw0Lcw9h3F95hTnosrxWcSy8uZBgicVYfCepLeaElDBVcu50Q7MzpbPCv8A2p+kPTDAJJZ1jV10FFpw==",
            b"p:u$m p",
        ),
        (
            "$7$101$OCkeX+rVE6oWMLHz$\
             5HPQHjW714BThtyGMxrTOLzeMx8+P0qJ9MyQlTrImC85/4hW/yETHjcQNVjUoNpFhxOG2+qFOYi1DFObM8NG1Q==",
            "pässwörd".as_bytes(),
        ),
        // SASLprep would change a character of this password to a space.
        (
            "$7$101$MDEyMzQ1Njc4OWFi$\
             sVPtUMSFWkdHe6kt3D+Vt9QjgNxldryKXxGTHuVIGEgdgi8UNVRpmfS8HmfNHDa332ch8IyRdIUZMuulub2Wgw==",
            "a\u{a0}b".as_bytes(),
        ),
        // SASLprep rejects the tab in this password.
        (
            "$7$101$MDEyMzQ1Njc4OWFi$\
             nDzVfjql3cwm5x6+5PVIIxm6dOQRghBk8I6w4nv55Po762iJMmmjYdkZqnxwrYKIQkhocWpSJGPsbob8AwQ43Q==",
            b"a\tb",
        ),
        // SASLprep requires UTF-8, which this password is not.
        (
            "$7$101$MDEyMzQ1Njc4OWFi$\
             F7htRd4KZXCNZnuBfmuUFGI++g/YymaNnLYKTpynVpkWWT6kolbfuY9FM/bFxehxivFynYSlEkaGoTy51FYIGw==",
            b"\xff\xfe",
        ),
        (
            "$6$b0PGg5pUMwlBJqmy$\
             I0YR1o7+ZbNkYS3n9N7JNYcrxixFSC1ausngpT9eMG4MOTWLNdwSRCfCi+P4a0u3i7UZfrUD6sxvY8VpKTbRng==",
            b"correct horse",
        ),
        (
            "$6$hHNXYV4GsNLyHQQB$\
             DiQugB/GZvJVqreHYRwfiML0iMh4nXV/dygTiFnPupzpXcja95qjYS66IevwNOgQr16VUSFmY9dwF0kP2n9ZFg==",
            b"from 1.6",
        ),
        (
            "$argon2id$v=19$m=47104,t=1,p=1$\
             ccPgWHl3mojfTvgTb1bfhzgELpaPxGvDfRFPFJ1H6ap9v0KAFZpdREV+/3o26x2wkH1Uld8b+asoQloZcsJrrw$\
             A56I0sMw9vWXwXAqhoNxBiOC//TnAeKEuZxX/i8/43bJC60PYFYN95ttf3e5qrEZH8eyOOSNsx/BmdAPWEj85Q",
            b"correct horse",
        ),
        ("$2b$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2", b"correct horse"),
        ("$2a$06$m0CrhHm10qJ3lXRY.5zDGO3rS2KdeeWLuGmsfGlMfOxih58VYVfxe", b"a"),
        (
            "$sha256$prefix$c2FsdA$9047be223c122eed3477c833391c340e0df99ab09224b172742bacbe0ce3675f",
            b"correct horse",
        ),
        (
            "$sha256$suffix$s$2$d888ceff8d34eddd2d320e07787a034c948174245644faddb0d7ad10f26b4d30",
            b"correct horse",
        ),
        (
            "$sha512$prefix$c2FsdA$d929cb2427896995712a84165654274146843625c9483b04be7e925f776a1aad\
             a28e50fd80074999c85fb080ae75cfc2dbdba53184fe3a06354aaec158bc4c46",
            b"correct horse",
        ),
    ];

    #[test]
    fn imported_hashes_accept_only_their_passwords() {
        for (text, password) in IMPORTED {
            let credential = credential(text);
            assert!(credential.verify(password), "{text}");
            // The credential survives a round trip through its text form.
            assert!(self::credential(&credential.to_string()) == credential, "{text}");
            let longer = [password, b"r"].concat();
            for wrong in [&b""[..], &longer, &password[1..], b"Correct horse", text.as_bytes()] {
                assert!(!credential.verify(wrong), "{text}: {wrong:?}");
            }
            for mechanism in Mechanism::ALL {
                assert!(credential.keys(mechanism).is_none(), "{text} must not be usable for SCRAM");
            }
        }
    }

    #[test]
    fn a_mosquitto_hash_is_stored_in_a_form_that_cannot_be_used_to_log_in() {
        let mosquitto = credential(IMPORTED[0].0);
        assert_eq!(
            mosquitto.to_string(),
            "SCRAM-SHA-512$101:GzkdxU9VIDsPPqeU$\
             DAhUmurZcWGdFPs3i4waEOmX/hmi0POD5KmJiq0HiuR3TTI5azJVS3QB/NhCAAbO7rFEqvlbWiLkq0F/WKce0w==:\
             Q9CGjcbjjPbMeD0lapaIZqovvz/2M0q0zDCKzciVd76ModRscG9uAjhb5AhijoLoO6QT5raKkhKoNablYMmZtQ=="
        );
        assert!(credential(PENCIL).keys(Mechanism::Sha256).is_some());
        assert!(credential(PENCIL).keys(Mechanism::Sha512).is_none());
    }

    #[test]
    fn invalid_credentials_are_rejected_with_the_specific_error() {
        use CredentialError as E;
        let rounds = || E::Iterations { min: 1 };
        let long = BASE64.encode([0; 129]);
        let hash = BASE64.encode([0; 64]);
        let unpadded = hash.trim_end_matches('=');
        let argon2 = |costs: &str, salt: &str| format!("$argon2id$v=19${costs}${salt}${unpadded}");
        let table = [
            ("", E::Format),
            ("pencil", E::Format),
            ("SCRAM-SHA-1$4096:AA==$AA==:AA==", E::Format),
            ("SCRAM-SHA-256$4096$AA==:AA==", E::Format),
            ("SCRAM-SHA-256$4096:AA==$AA==", E::Format),
            ("SCRAM-SHA-256$0:AA==$AA==:AA==", rounds()),
            ("SCRAM-SHA-256$99999999:AA==$AA==:AA==", rounds()),
            ("SCRAM-SHA-256$many:AA==$AA==:AA==", rounds()),
            ("SCRAM-SHA-256$4096:?$AA==:AA==", E::Bytes),
            ("SCRAM-SHA-256$4096:AA==$AA==:AA==", E::Bytes),
            (&format!("{PENCIL}$x"), E::Bytes),
            (&format!("SCRAM-SHA-256$4096:{}$AA==:AA==", "A".repeat(2_000)), E::Bytes),
            ("$", E::Format),
            ("$1$salt$hash", E::Format),
            ("$7$101$AAAA", E::Format),
            (&format!("$7$101$AAAA${hash}$"), E::Format),
            (&format!("$7$0$AAAA${hash}"), rounds()),
            (&format!("$7$10000001$AAAA${hash}"), rounds()),
            (&format!("$7$-1$AAAA${hash}"), rounds()),
            ("$7$101$AAAA$AAAA", E::Bytes),
            (&format!("$7$101$AA?A${hash}"), E::Bytes),
            (&format!("$7$101${long}${hash}"), E::Bytes),
            ("$6$AAAA", E::Format),
            ("$6$AAAA$AAAA", E::Bytes),
            (&format!("$6$${hash}"), E::Bytes),
            (&format!("$6${long}${hash}"), E::Bytes),
            (&format!("$6$AAAA${hash}$"), E::Bytes),
            (&argon2("m=47104,t=1", "AAAAAAAAAAAA"), E::Format),
            (&argon2("t=1,m=47104,p=1", "AAAAAAAAAAAA"), E::Format),
            (&argon2("m=47104,t=1,p=1,keyid=A", "AAAAAAAAAAAA"), E::Format),
            (&argon2("m=131073,t=1,p=1", "AAAAAAAAAAAA"), E::Cost),
            (&argon2("m=99999999999,t=1,p=1", "AAAAAAAAAAAA"), E::Cost),
            (&argon2("m=47104,t=9,p=1", "AAAAAAAAAAAA"), E::Cost),
            (&argon2("m=47104,t=0,p=1", "AAAAAAAAAAAA"), E::Cost),
            (&argon2("m=47104,t=1,p=4294967295", "AAAAAAAAAAAA"), E::Cost),
            (&argon2("m=47104,t=1,p=1", "AAAA"), E::Bytes),
            (&argon2("m=47104,t=1,p=1", "AAAAAAAAAAA="), E::Bytes),
            ("$argon2id$v=19$m=47104,t=1,p=1$AAAAAAAAAAAA$AAAA", E::Bytes),
            ("$argon2id$v=16$m=47104,t=1,p=1$AAAAAAAAAAAA$AAAA", E::Format),
            ("$argon2i$v=19$m=47104,t=1,p=1$AAAAAAAAAAAA$AAAA", E::Format),
            ("$2b$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy", E::Bytes),
            ("$2b$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lO=2", E::Bytes),
            ("$2b$15$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2", E::Cost),
            ("$2b$99$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2", E::Cost),
            ("$2b$03$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2", E::Cost),
            ("$2x$05$abcdefghijklmnopqrstuuHNbAKRhpaujgo33bRWs.NLUTJO3lOy2", E::Format),
            ("$sha256$prefix$AAAA", E::Format),
            ("$sha256$middle$salt$00", E::Format),
            ("$sha256$prefix$salt$00", E::Bytes),
            (&format!("$sha256$prefix$salt${}", "0".repeat(65)), E::Bytes),
            (&format!("$sha256$prefix$salt${}", "+1".repeat(32)), E::Bytes),
            (&format!("$sha512$prefix$salt${}", "0".repeat(64)), E::Bytes),
            (&format!("$sha256$prefix${}${}", "s".repeat(129), "0".repeat(64)), E::Bytes),
        ];
        for (text, wrong) in table {
            assert_eq!(text.parse::<Credential>(), Err(wrong), "{text}");
        }
    }

    #[test]
    fn a_new_credential_needs_a_password_and_enough_iterations_and_is_redacted() {
        use CredentialError as E;
        assert_eq!(Credential::derive(Mechanism::Sha256, "", b"salt", 4_096), Err(E::Password));
        let few = Credential::derive(Mechanism::Sha256, "p", b"salt", 101);
        assert_eq!(few, Err(E::Iterations { min: MIN_ITERATIONS }));
        for text in [PENCIL, IMPORTED[6].0, IMPORTED[9].0] {
            let shown = format!("{:?}", credential(text));
            assert!(shown.len() < 30, "{shown}");
        }
    }
}
