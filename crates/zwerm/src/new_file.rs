//! Writes a file that gets its name only when it is complete, and never replaces another one.
//!
//! Start at [`NewFile::create`].

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

/// A file that is being written under a temporary name. Dropping it deletes that name.
pub(crate) struct NewFile {
    file: File,
    partial: PathBuf,
    destination: PathBuf,
}

impl NewFile {
    /// Creates the temporary file. Only its owner can read it, because it contains messages, and perhaps password hashes.
    pub(crate) fn create(destination: &Path) -> anyhow::Result<Self> {
        ensure_absent(destination)?;
        let partial = partial_path(destination);
        // A leftover file may be readable by others, or be a link, so it is replaced. If that fails, so does the next step.
        let _ = fs::remove_file(&partial);
        let created = File::options().write(true).create_new(true).mode(0o600).open(&partial);
        let file = created.with_context(|| {
            format!("cannot write {}; choose a directory that exists and is writable", partial.display())
        })?;
        Ok(Self { file, partial, destination: destination.to_owned() })
    }

    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Returns the temporary name.
    pub(crate) fn path(&self) -> &Path {
        &self.partial
    }

    /// Syncs the file and gives it its final name.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
        let failed = || format!("failed to write {}", self.destination.display());
        self.file.sync_all().with_context(failed)?;
        ensure!(
            self.has_its_name(),
            "{} was removed, perhaps by another command with the same destination; choose another name",
            self.partial.display()
        );
        // Unlike a rename, a link fails if the name was taken in the meantime. Some file systems have no links.
        if fs::hard_link(&self.partial, &self.destination).is_err() {
            ensure_absent(&self.destination)?;
            fs::rename(&self.partial, &self.destination).with_context(failed)?;
        }
        File::open(parent(&self.destination)).and_then(|directory| directory.sync_all()).with_context(failed)
    }

    /// Returns whether the temporary name still refers to this file, which another command would take for a leftover.
    fn has_its_name(&self) -> bool {
        let inode = |metadata: fs::Metadata| metadata.ino();
        self.partial.symlink_metadata().map(inode).ok() == self.file.metadata().map(inode).ok()
    }
}

impl Drop for NewFile {
    fn drop(&mut self) {
        if self.has_its_name() {
            let _ = fs::remove_file(&self.partial);
        }
    }
}

/// Returns the temporary name of a file.
pub(crate) fn partial_path(destination: &Path) -> PathBuf {
    let mut partial = destination.as_os_str().to_owned();
    partial.push(".partial");
    partial.into()
}

/// Fails if the name is taken, even by a dangling link.
pub(crate) fn ensure_absent(path: &Path) -> anyhow::Result<()> {
    let name = path.display();
    ensure!(path.symlink_metadata().is_err(), "{name} already exists; move it away, or choose another name");
    Ok(())
}

/// Returns the directory of a file.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn a_leftover_partial_file_does_not_pass_on_its_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let leftover = dir.path().join("backup.partial");
        fs::write(&leftover, "old").unwrap();
        fs::set_permissions(&leftover, fs::Permissions::from_mode(0o644)).unwrap();
        let _new = NewFile::create(&dir.path().join("backup")).unwrap();
        let metadata = fs::metadata(&leftover).unwrap();
        assert_eq!((metadata.permissions().mode() & 0o777, metadata.len()), (0o600, 0));
    }

    #[test]
    fn a_file_that_appears_meanwhile_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let destination = dir.path().join("backup");
        let new = NewFile::create(&destination).unwrap();
        fs::write(&destination, "other").unwrap();
        assert!(new.finish().unwrap_err().to_string().contains("already exists"));
        assert_eq!(fs::read_to_string(&destination).unwrap(), "other");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn of_two_commands_with_one_destination_the_first_fails() {
        let dir = tempfile::tempdir().unwrap();
        let destination = dir.path().join("backup");
        let [first, second] = [(); 2].map(|()| NewFile::create(&destination).unwrap());
        assert!(first.finish().unwrap_err().to_string().contains("another command"));
        second.file().write_all(b"second").unwrap();
        second.finish().unwrap();
        assert_eq!(fs::read_to_string(&destination).unwrap(), "second");
    }
}
