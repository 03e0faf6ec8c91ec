//! Reads the password hashes in the databases of EMQX and mosquitto-go-auth, whose parameters are partly in the
//! configuration. Start at [`HashFormat::credential`].

use crate::credential::{check_len, decode_base64};
use crate::imported::{ImportedHash, hexadecimal};
use crate::{Credential, CredentialError, HashFunction, ITERATIONS, Mechanism, SALT_BYTES};

/// The shortest key in a `PBKDF2$…` string, which does not state its length. A truncated key would accept other passwords.
const MIN_KEY_BYTES: usize = 16;

/// How a password is hashed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HashAlgorithm {
    /// The stored text names its own scheme.
    Auto,
    /// The password and the salt are stored as they are.
    Plain,
    /// One digest of the password and the salt, in hexadecimal.
    Digest(HashFunction),
    /// A PBKDF2 key in hexadecimal.
    Pbkdf2,
    /// A bcrypt string.
    Bcrypt,
}

/// Where the salt is added to the password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaltPosition {
    /// Before it.
    Prefix,
    /// After it.
    Suffix,
    /// The salt is ignored.
    Disable,
}

/// How the salt in a `PBKDF2$…` or `$pbkdf2-…` string is written, which the string does not reveal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SaltEncoding {
    /// In base64.
    Base64,
    /// As literal text.
    Utf8,
}

/// The settings that give a stored hash its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HashFormat {
    /// The algorithm.
    pub algorithm: HashAlgorithm,
    /// The position of the salt for digests and plain passwords.
    pub salt_position: SaltPosition,
    /// The encoding of the salt in those strings of mosquitto-go-auth.
    pub salt_encoding: SaltEncoding,
    /// The hash function for [`HashAlgorithm::Pbkdf2`].
    pub pbkdf2_mac: HashFunction,
    /// Its iteration count.
    pub pbkdf2_iterations: u32,
    /// Its key length in bytes, or `None` for the length of the digest.
    pub pbkdf2_length: Option<u32>,
}

impl Default for HashFormat {
    fn default() -> Self {
        Self {
            algorithm: HashAlgorithm::Auto,
            salt_position: SaltPosition::Prefix,
            salt_encoding: SaltEncoding::Base64,
            pbkdf2_mac: HashFunction::Sha256,
            pbkdf2_iterations: 4_096,
            pbkdf2_length: None,
        }
    }
}

impl HashFormat {
    /// Reads EMQX's `password_hash_algorithm`, whose keys `setting` looks up. Returns `None` if a value is unsupported.
    pub fn from_emqx<'a>(setting: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let salt_position = match setting("salt_position").unwrap_or("prefix") {
            "prefix" => SaltPosition::Prefix,
            "suffix" => SaltPosition::Suffix,
            "disable" => SaltPosition::Disable,
            _ => return None,
        };
        let with = |algorithm| Self { algorithm, salt_position, ..Self::default() };
        Some(match setting("name").unwrap_or("sha256") {
            "plain" => with(HashAlgorithm::Plain),
            "bcrypt" => with(HashAlgorithm::Bcrypt),
            "pbkdf2" => Self {
                pbkdf2_mac: HashFunction::from_name(setting("mac_fun")?)?,
                pbkdf2_iterations: setting("iterations")?.parse().ok()?,
                pbkdf2_length: setting("dk_length").map(str::parse).transpose().ok()?,
                ..with(HashAlgorithm::Pbkdf2)
            },
            name => with(HashAlgorithm::Digest(HashFunction::from_name(name)?)),
        })
    }

    /// Returns a credential for checking passwords, without deriving a key. Use [`import`](Self::import) to store one.
    ///
    /// # Errors
    /// The stored value does not have this format.
    pub fn credential(&self, stored: &str, salt: &str) -> Result<Credential, CredentialError> {
        // A `char(n)` column is padded with spaces.
        let hash = stored.trim_end();
        let digest = |function, hash| {
            let salt = if self.salt_position == SaltPosition::Disable { "" } else { salt };
            ImportedHash::digest(function, self.salt_position != SaltPosition::Suffix, salt, hash)
        };
        let imported = match self.algorithm {
            HashAlgorithm::Auto => match hash.strip_prefix("PBKDF2$") {
                Some(rest) => self.go_auth(rest),
                None if self.salt_encoding == SaltEncoding::Utf8 && hash.starts_with("$pbkdf2-") => {
                    ImportedHash::parse_with_literal_salt(hash)
                }
                None => return hash.parse(),
            },
            HashAlgorithm::Bcrypt if hash.starts_with("$2") => return hash.parse(),
            HashAlgorithm::Bcrypt => Err(CredentialError::Format),
            // Comparing digests takes the same time for every length.
            HashAlgorithm::Plain => {
                digest(HashFunction::Sha256, HashFunction::Sha256.hash(stored.as_bytes()))
            }
            HashAlgorithm::Digest(function) => digest(function, hexadecimal(hash)?),
            HashAlgorithm::Pbkdf2 => {
                let length =
                    self.pbkdf2_length.map_or_else(|| self.pbkdf2_mac.hash_bytes(), |length| length as usize);
                let key = check_len(hexadecimal(hash)?, length..=length)?;
                ImportedHash::pbkdf2(self.pbkdf2_mac, self.pbkdf2_iterations, salt.into(), key)
            }
        };
        imported.map(Credential::from_imported)
    }

    /// Returns a credential for a policy or a users file, which supports SCRAM if possible. A plain password is hashed
    /// with `new_salt`.
    ///
    /// # Errors
    /// The stored value does not have this format. MD5 and SHA-1 digests are a [`CredentialError::Format`].
    pub fn import(
        &self,
        stored: &str,
        salt: &str,
        new_salt: [u8; SALT_BYTES],
    ) -> Result<Credential, CredentialError> {
        let scram = |mechanism| {
            Credential::from_salted(mechanism, self.pbkdf2_iterations, salt.as_bytes(), &hexadecimal(stored)?)
        };
        let unchanged = || self.credential(stored, salt)?.to_string().parse();
        match (self.algorithm, self.pbkdf2_mac) {
            (HashAlgorithm::Plain, _) => {
                let password = match self.salt_position {
                    SaltPosition::Prefix => stored.strip_prefix(salt),
                    SaltPosition::Suffix => stored.strip_suffix(salt),
                    SaltPosition::Disable => None,
                };
                Credential::derive(Mechanism::Sha256, password.unwrap_or(stored), &new_salt, ITERATIONS)
            }
            (HashAlgorithm::Pbkdf2, HashFunction::Sha256) => {
                scram(Mechanism::Sha256).or_else(|_| unchanged())
            }
            (HashAlgorithm::Pbkdf2, HashFunction::Sha512) => {
                scram(Mechanism::Sha512).or_else(|_| unchanged())
            }
            _ => unchanged(),
        }
    }

    /// Parses `<function>$<iterations>$<salt>$<key>`.
    fn go_auth(&self, text: &str) -> Result<ImportedHash, CredentialError> {
        let (rest, key) = text.rsplit_once('$').ok_or(CredentialError::Format)?;
        let [function, iterations, salt] = rest.splitn(3, '$').collect::<Vec<_>>()[..] else {
            return Err(CredentialError::Format);
        };
        let salt = match self.salt_encoding {
            SaltEncoding::Base64 => decode_base64(salt)?,
            SaltEncoding::Utf8 => salt.into(),
        };
        let function = HashFunction::from_name(function).ok_or(CredentialError::Format)?;
        ImportedHash::pbkdf2(
            function,
            iterations.parse().unwrap_or(0),
            salt,
            check_len(decode_base64(key)?, MIN_KEY_BYTES..=usize::MAX)?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_vector_accepts_only_its_password() {
        let rows: Vec<_> = include_str!("../tests/hashes.tsv").lines().skip(1).collect();
        assert_eq!(rows.len(), 29);
        for row in rows {
            let [kind, options, password, stored] = row.split('\t').collect::<Vec<_>>()[..] else {
                panic!("{row}")
            };
            let option =
                |name: &str| options.split(' ').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='));
            let format = match (kind, option("salt_encoding")) {
                ("emqx", _) => HashFormat::from_emqx(option).unwrap(),
                (_, Some("utf-8")) => {
                    HashFormat { salt_encoding: SaltEncoding::Utf8, ..HashFormat::default() }
                }
                _ => HashFormat::default(),
            };
            let salt = option("salt").unwrap_or_default();
            let imported = format.import(stored, salt, [7; SALT_BYTES]);
            assert_eq!(imported.is_err(), matches!(option("name"), Some("md5" | "sha")), "{row}");
            let wrong: String = "X".chars().chain(password.chars().skip(1)).collect();
            for credential in imported.into_iter().chain([format.credential(stored, salt).unwrap()]) {
                assert!(credential.verify(password.as_bytes()), "{row}");
                assert!(!credential.verify(wrong.as_bytes()), "{row}");
            }
        }
    }

    #[test]
    fn malformed_and_excessive_hashes_are_rejected() {
        for stored in [
            "",
            "a plain password",
            "PBKDF2$sha256$1000$AAAA$",
            "PBKDF2$sha256$1000$AAAA$AAAA",
            "PBKDF2$sha256$0$AAAA$AAAAAAAAAAAAAAAAAAAAAAAA",
            "PBKDF2$sha256$4000000000$AAAA$AAAAAAAAAAAAAAAAAAAAAAAA",
            "PBKDF2$md4$1000$AAAA$AAAA",
            "$pbkdf2-sha512$i=1000,l=32$AAAA$AAAA",
        ] {
            assert!(HashFormat::default().credential(stored, "").is_err(), "{stored}");
        }
        for algorithm in
            [HashAlgorithm::Pbkdf2, HashAlgorithm::Bcrypt, HashAlgorithm::Digest(HashFunction::Md5)]
        {
            assert!(HashFormat { algorithm, ..HashFormat::default() }.credential("ab", "").is_err());
        }
    }
}
