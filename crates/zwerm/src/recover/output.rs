//! Checks where the backup file of a recovery may be written.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::new_file::{NewFile, ensure_absent, parent, partial_path};

/// Creates the backup file, unless it would change one of the data directories, or an interrupted recovery's file.
pub(super) fn create(destination: &Path, inputs: &[PathBuf]) -> anyhow::Result<NewFile> {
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
    let partial = partial_path(destination);
    ensure!(
        partial.symlink_metadata().is_err(),
        "{} exists because another recovery is running or was interrupted; delete it, or choose another --out",
        partial.display()
    );
    NewFile::create(destination)
}
