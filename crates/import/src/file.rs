//! Reads the old broker's files, as bytes or as text.
//!
//! Start at [`load`].

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use thiserror::Error;

use super::report::{ImportError, Location};

/// A syntax error and its line, counted from 1.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{problem}")]
pub(super) struct TextError {
    pub(super) line: usize,
    pub(super) problem: String,
}

/// The maximum file size. For comparison, 100,000 users take 15 MiB.
const MAX_BYTES: u64 = 256 << 20;

/// Reads a whole file.
///
/// # Errors
/// Fails if it is unreadable or too large.
pub(super) fn load(file: &Path) -> Result<Vec<u8>, ImportError> {
    let size = fs::metadata(file).map_err(|error| unreadable(file, &error))?.len();
    if size > MAX_BYTES {
        return Err(
            Location::from_file(file).error("is larger than 256 MiB; check that it is the right file")
        );
    }
    fs::read(file).map_err(|error| unreadable(file, &error))
}

/// Reads a whole file as text, in any encoding that editors commonly save.
///
/// # Errors
/// Fails if it is unreadable, too large or not text.
pub(super) fn load_text(file: &Path) -> Result<String, ImportError> {
    let text = zwerm_credentials::text::read(&load(file)?).filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| Location::from_file(file).error("is not UTF-8 text; save it as UTF-8"))?;
    // Convert classic Mac line endings. Otherwise a comment would extend to the end of the file.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// Builds the error for a file that cannot be read.
pub(super) fn unreadable(file: &Path, error: &io::Error) -> ImportError {
    let hint = match error.kind() {
        ErrorKind::PermissionDenied => "; run the import as root or as the old broker's user",
        _ => "",
    };
    Location::from_file(file).error(format!("cannot be read: {error}{hint}"))
}
