//! A users file, which is reloaded when it changes.
//!
//! `zwerm_credentials` parses it. Start at [`UserFile::load`].

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use thiserror::Error;
use tokio::sync::watch;
use zwerm_broker::{Fingerprint, LocalUsers};
use zwerm_credentials::{Credential, Users, UsersError, prepared_name};
use zwerm_transport::{FileStamp, Reloadable, file_stamp};

/// How long a changed file must stay the same before it is used. A file that is rewritten in place is valid but incomplete for a
/// moment, and the users that are missing then would be disconnected.
const STABLE_INTERVAL: Duration = Duration::from_millis(100);

/// How often a changed file is read again before it is used as it is.
const MAX_REREADS: usize = 10;

/// An unusable users file.
#[derive(Debug, Error)]
#[error("{}: {problem}", file.display())]
pub struct UserFileError {
    /// The file.
    pub file: PathBuf,
    /// The reason why it is unusable.
    pub problem: UserFileProblem,
}

/// The reason why a users file is unusable.
#[derive(Debug, Error)]
pub enum UserFileProblem {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    /// A line is invalid.
    #[error("{0}")]
    Line(UsersError),
}

/// A users file with hot reload.
#[derive(Debug)]
pub struct UserFile {
    file: PathBuf,
    pub(crate) current: ArcSwap<Users>,
    /// The state of the file before the initial load, for change detection.
    loaded: FileStamp,
    /// Signals that `current` has other users or credentials.
    pub(crate) changed: watch::Sender<()>,
}

impl UserFile {
    /// Loads the file.
    ///
    /// # Errors
    /// Fails if it cannot be read or a line is invalid.
    pub fn load(file: &Path) -> Result<Self, UserFileError> {
        let loaded = file_stamp(file);
        let current = ArcSwap::from_pointee(read(file)?);
        Ok(Self { file: file.to_owned(), current, loaded, changed: watch::Sender::default() })
    }

    /// Reads the file until two reads agree. It blocks the thread.
    #[allow(clippy::disallowed_methods, reason = "files are reloaded on a thread for blocking work")]
    fn read_stable(&self) -> Result<Users, UserFileError> {
        let mut users = read(&self.file)?;
        for _ in 0..MAX_REREADS {
            std::thread::sleep(STABLE_INTERVAL);
            if std::mem::replace(&mut users, read(&self.file)?) == users {
                break;
            }
        }
        Ok(users)
    }
}

impl LocalUsers for UserFile {
    fn fingerprint(&self, name: &str) -> Option<Fingerprint> {
        self.current.load().credentials(&prepared_name(name)?).map(fingerprint)
    }
}

/// Returns the fingerprint of a user's lines in the file.
pub(crate) fn fingerprint(credentials: &[Credential]) -> Fingerprint {
    Fingerprint::from_credentials(credentials.iter().map(ToString::to_string))
}

fn read(file: &Path) -> Result<Users, UserFileError> {
    let to_error = |problem| UserFileError { file: file.to_owned(), problem };
    let text = std::fs::read(file).map_err(|error| to_error(UserFileProblem::Unreadable(error)))?;
    Users::read(&text).map_err(|error| to_error(UserFileProblem::Line(error)))
}

impl Reloadable for UserFile {
    fn name(&self) -> &Path {
        &self.file
    }

    fn initial_stamps(&self) -> Vec<FileStamp> {
        vec![self.loaded]
    }

    fn reload(&self) -> Result<(), String> {
        let users = self.read_stable().map_err(|error| {
            format!(
                "failed to reload the users file; the previous version remains active, so users deleted since then \
                 can still connect: {error}"
            )
        })?;
        if users != **self.current.load() {
            self.current.store(Arc::new(users));
            self.changed.send_replace(());
        }
        Ok(())
    }
}
