//! A file of JWT verification keys, with hot reload. Start at [`KeyFile::load`].

use std::io;
use std::path::{Path, PathBuf};

use thiserror::Error;
use tracing::warn;
use zwerm_credentials::token::{Keys, KeysError};
use zwerm_transport::{FileStamp, Reloadable, file_stamp};

use super::current::CurrentKeys;

/// The reason why a key file is unusable.
#[derive(Debug, Error)]
pub enum KeyFileError {
    /// The file cannot be read.
    #[error("{}: cannot be read: {source}", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// The error from the operating system.
        source: io::Error,
    },
    /// The contents are invalid.
    #[error("{} {problem}", file.display())]
    Unusable {
        /// The file.
        file: PathBuf,
        /// The reason why they are invalid.
        problem: KeysError,
    },
}

/// The keys from one file.
#[derive(Debug)]
pub struct KeyFile {
    file: PathBuf,
    /// Whether the file holds an HMAC secret instead of public keys.
    is_secret: bool,
    current: CurrentKeys,
    /// The state of the file before the initial load, for change detection.
    loaded: FileStamp,
}

impl KeyFile {
    /// Reads public keys (JWKS or PEM), or a secret.
    ///
    /// # Errors
    /// Fails if the file cannot be read or used. An empty JWKS is accepted, so that a node still restarts after its last key was
    /// withdrawn.
    pub fn load(file: &Path, is_secret: bool) -> Result<Self, KeyFileError> {
        let loaded = file_stamp(file);
        let current = CurrentKeys::new(read(file, is_secret, |keys| keys)?);
        if let Some(problem) = current.problem() {
            warn!("{} {problem}", file.display());
        }
        Ok(Self { file: file.to_owned(), is_secret, current, loaded })
    }

    pub(super) fn current(&self) -> &CurrentKeys {
        &self.current
    }
}

/// Reads and parses the file, and passes the result to `accept`.
fn read<T>(
    file: &Path,
    is_secret: bool,
    accept: impl FnOnce(Result<Keys, KeysError>) -> Result<T, KeysError>,
) -> Result<T, KeyFileError> {
    let bytes =
        std::fs::read(file).map_err(|source| KeyFileError::Unreadable { file: file.to_owned(), source })?;
    let keys = if is_secret { Keys::secret(&bytes) } else { Keys::read(&bytes) };
    accept(keys).map_err(|problem| KeyFileError::Unusable { file: file.to_owned(), problem })
}

impl Reloadable for KeyFile {
    fn name(&self) -> &Path {
        &self.file
    }

    fn initial_stamps(&self) -> Vec<FileStamp> {
        vec![self.loaded]
    }

    fn reload(&self) -> Result<(), String> {
        read(&self.file, self.is_secret, |keys| self.current.replace(keys)).map_err(|error| {
            format!("failed to reload JWT keys; the previous ones remain active: {error}")
        })?;
        self.current.problem().map_or(Ok(()), |problem| Err(format!("{} {problem}", self.file.display())))
    }
}
