//! Imports the hashes in mosquitto's `password_file`, so that all users keep their passwords.
//!
//! Start at [`read_all`].

use std::collections::BTreeMap;
use std::path::Path;

use zwerm_credentials::Credential;

use super::super::draft::is_valid_name;
use super::super::report::{ImportError, Location, Report, Severity};
use super::text::{read, trimmed};

/// Returns the credential of each user by name, and reports the users that are left out.
///
/// # Errors
/// Fails if the file cannot be read.
pub(super) fn read_all(
    file: &Path,
    report: &mut Report,
) -> Result<BTreeMap<String, Credential>, ImportError> {
    let mut users: BTreeMap<String, (Location, Credential)> = BTreeMap::new();
    for line in read(file)? {
        let text = line.text.trim_start_matches(':');
        let Some((name, rest)) = text.split_once(':').filter(|_| !text.starts_with('#')) else { continue };
        let name = trimmed(name);
        let hash = trimmed(rest.split(':').next().unwrap_or_default());
        let found = if !line.is_utf8 {
            Err("The name is not valid UTF-8, so no client could log in with it.".to_owned())
        } else if !is_valid_name(name) {
            Err("A name must be 1 to 256 bytes long and contain no control characters.".to_owned())
        } else {
            credential(hash)
        };
        match found {
            Ok(credential) => {
                if let Some((before, _)) = users.insert(name.to_owned(), (line.location, credential)) {
                    let explanation = "A later line with the same name overrides this one.";
                    report.note(Severity::Ignored, &before, format!("user {name}"), explanation);
                }
            }
            Err(reason) => {
                let explanation = format!("{reason} This user is not imported.");
                report.note(Severity::Attention, &line.location, format!("user {name}"), explanation);
            }
        }
    }
    Ok(users.into_iter().map(|(name, (_, credential))| (name, credential)).collect())
}

/// Converts a mosquitto password hash to a credential, or returns the reason why it is invalid.
pub(super) fn credential(hash: &str) -> Result<Credential, String> {
    if !hash.starts_with('$') {
        return Err(
            "The password is stored in plaintext, which mosquitto does not accept either. Hash it with \
             `mosquitto_passwd -U` and import again."
                .to_owned(),
        );
    }
    hash.parse()
        .map_err(|error| format!("The password hash is invalid, so the password must be reset: {error}."))
}
