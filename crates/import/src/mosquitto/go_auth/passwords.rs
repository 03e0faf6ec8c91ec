//! Reads the password file of the plugin's `files` backend. Start at [`read_all`].

use std::collections::BTreeMap;
use std::path::Path;

use zwerm_credentials::{Credential, HashFormat, SaltEncoding};

use super::options::Options;
use crate::draft::is_valid_name;
use crate::mosquitto::text::read;
use crate::report::{ImportError, Report, Severity};

/// Returns the credential of each user by name, and reports the users that are left out.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn read_all(
    file: &Path,
    options: Options<'_>,
    report: &mut Report,
) -> Result<BTreeMap<String, Credential>, ImportError> {
    let mut users = BTreeMap::new();
    for line in read(file)? {
        let Some((name, hash)) = line.text.split_once(':').filter(|_| !line.text.starts_with('#')) else {
            continue;
        };
        // The last line of a user decides, even if no password matches it.
        users.remove(name);
        if let Some(credential) = credential(hash, options).filter(|_| line.is_utf8 && is_valid_name(name)) {
            users.insert(name.to_owned(), credential);
        } else {
            let explanation = "The name is invalid, or the password hash is not valid for the plugin's hasher. This user is not imported.";
            report.note(Severity::Attention, &line.location, format!("user {name}"), explanation);
        }
    }
    Ok(users)
}

fn credential(hash: &str, options: Options<'_>) -> Option<Credential> {
    let is_expected = match options.hashing("files", "hasher") {
        Some("bcrypt") => hash.starts_with("$2"),
        Some("argon2id") => hash.starts_with("$argon2id$"),
        _ => hash.starts_with("PBKDF2$") || hash.starts_with("$pbkdf2-"),
    };
    let salt_encoding = match options.hashing("files", "hasher_salt_encoding") {
        Some("utf-8") => SaltEncoding::Utf8,
        _ => SaltEncoding::Base64,
    };
    HashFormat { salt_encoding, ..HashFormat::default() }
        .import(hash, "", rand::random())
        .ok()
        .filter(|_| is_expected)
}
