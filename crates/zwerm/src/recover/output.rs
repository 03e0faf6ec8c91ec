//! The backup file of a recovery. It gets its name only when it is complete, and it never replaces another file.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};

/// A backup that is being written under a temporary name. Dropping it deletes the temporary file.
pub(super) struct Output {
    file: File,
    partial: PathBuf,
    destination: PathBuf,
}

impl Output {
    /// Creates the temporary file. Only its owner can read it, because it contains messages and password hashes.
    pub(super) fn create(destination: &Path, inputs: &[PathBuf]) -> anyhow::Result<Self> {
        ensure_absent(destination)?;
        let name = destination.display();
        let parent = parent(destination).canonicalize();
        let parent =
            parent.with_context(|| format!("failed to find the directory of {name}; create it first"))?;
        for input in inputs {
            ensure!(
                !input.canonicalize().is_ok_and(|input| parent.starts_with(input)),
                "{name} is inside the data directory {}, which must not be changed; choose another --out",
                input.display()
            );
        }
        let mut partial = destination.as_os_str().to_owned();
        partial.push(".partial");
        let partial = PathBuf::from(partial);
        let file = match File::options().write(true).create_new(true).mode(0o600).open(&partial) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => bail!(
                "{} exists because another recovery is running or was interrupted; delete it, or choose another --out",
                partial.display()
            ),
            created => created.with_context(|| {
                format!("failed to create {}; choose a writable directory for --out", partial.display())
            })?,
        };
        Ok(Self { file, partial, destination: destination.to_owned() })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the temporary name.
    pub(super) fn path(&self) -> &Path {
        &self.partial
    }

    /// Syncs the file and gives it its final name.
    pub(super) fn finish(self) -> anyhow::Result<()> {
        let failed = || format!("failed to write {}", self.destination.display());
        self.file.sync_all().with_context(failed)?;
        // Unlike a rename, a link fails if the name was taken in the meantime. Some file systems have no links.
        if fs::hard_link(&self.partial, &self.destination).is_err() {
            ensure_absent(&self.destination)?;
            fs::rename(&self.partial, &self.destination).with_context(failed)?;
        }
        File::open(parent(&self.destination)).and_then(|directory| directory.sync_all()).with_context(failed)
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        // A file that cannot be deleted is reported by the next recovery.
        let _ = fs::remove_file(&self.partial);
    }
}

fn ensure_absent(path: &Path) -> anyhow::Result<()> {
    ensure!(
        path.symlink_metadata().is_err(),
        "{} already exists; move it away, or choose another --out",
        path.display()
    );
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
