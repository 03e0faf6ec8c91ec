//! Replaces the contents of a file, atomically where possible, and preserves its owner, group, mode and symbolic links
//! to it.
//!
//! Start at [`replace`].

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Seek as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

/// The maximum number of symbolic links to follow, which is the same as in Linux.
const MAX_SYMLINKS: usize = 40;

/// Replaces the contents of `file` with an atomic rename. A file that did not exist is readable only by its owner.
///
/// If a matching replacement cannot be put in place, for example because the file belongs to another user or is
/// bind-mounted into a container, the file is overwritten in place instead.
///
/// # Errors
/// Fails if neither method works. The file then keeps its old contents.
pub(crate) fn replace(file: &Path, content: &[u8]) -> io::Result<()> {
    let file = resolve_symlinks(file)?;
    let mut temporary = file.as_os_str().to_owned();
    temporary.push(".new");
    let temporary = PathBuf::from(temporary);
    let replaced =
        write_with_metadata_of(&file, &temporary, content).and_then(|()| fs::rename(&temporary, &file));
    let Err(error) = replaced else { return Ok(()) };
    // A leftover temporary file would be harmless, except that it contains password hashes.
    let _ = fs::remove_file(&temporary);
    let cannot_replace = matches!(
        error.kind(),
        ErrorKind::PermissionDenied | ErrorKind::ResourceBusy | ErrorKind::ReadOnlyFilesystem
    );
    if cannot_replace && file.exists() { overwrite(&file, content) } else { Err(error) }
}

/// Follows symbolic links and returns the final path, which need not exist.
fn resolve_symlinks(file: &Path) -> io::Result<PathBuf> {
    let mut file = file.to_owned();
    for _ in 0..MAX_SYMLINKS {
        match fs::read_link(&file) {
            // If the target is absolute, `join` replaces the whole path.
            Ok(target) => file = file.parent().unwrap_or(Path::new("")).join(target),
            Err(_) => return Ok(file),
        }
    }
    Err(io::Error::other("too many levels of symbolic links"))
}

/// Writes `content` to the file `new`, with the owner, group and mode of `old`.
fn write_with_metadata_of(old: &Path, new: &Path, content: &[u8]) -> io::Result<()> {
    // An existing file is left over from an interrupted run.
    fs::remove_file(new)
        .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
    let mut new = File::options().write(true).create_new(true).mode(0o600).open(new)?;
    if let Ok(old) = fs::metadata(old) {
        let created = new.metadata()?;
        if (created.uid(), created.gid()) != (old.uid(), old.gid()) {
            fchown(&new, Some(old.uid()), Some(old.gid()))?;
        }
        // Set the mode last, because changing the owner clears the setuid and setgid bits.
        new.set_permissions(Permissions::from_mode(old.mode()))?;
    }
    new.write_all(content)?;
    new.sync_all()
}

/// Overwrites the file in place, and tries to restore the old contents if that fails.
fn overwrite(file: &Path, content: &[u8]) -> io::Result<()> {
    let old = fs::read(file)?;
    let mut file = File::options().write(true).open(file)?;
    let mut write = |content: &[u8]| {
        file.rewind()?;
        file.write_all(content)?;
        file.set_len(content.len() as u64)?;
        file.sync_all()
    };
    write(content).inspect_err(|_| {
        let _ = write(&old);
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn new_file_is_private_and_existing_file_keeps_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        let mode = || fs::metadata(&file).unwrap().mode() & 0o777;
        replace(&file, b"# nobody\n").unwrap();
        assert_eq!(mode(), 0o600);
        fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
        replace(&file, b"# still nobody\n").unwrap();
        assert_eq!(mode(), 0o640);
        assert_eq!(fs::read_to_string(&file).unwrap(), "# still nobody\n");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn symlinks_are_preserved_even_if_dangling() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        let file = dir.path().join("real/users");
        fs::create_dir(dir.path().join("real")).unwrap();
        symlink("real/link", &link).unwrap();
        symlink(&file, dir.path().join("real/link")).unwrap();
        for content in ["one", "another"] {
            replace(&link, content.as_bytes()).unwrap();
            assert!(fs::symlink_metadata(&link).unwrap().is_symlink());
            assert_eq!(fs::read_to_string(&file).unwrap(), content);
        }
        symlink("round", dir.path().join("round")).unwrap();
        assert!(
            replace(&dir.path().join("round"), b"")
                .unwrap_err()
                .to_string()
                .contains("too many levels of symbolic links")
        );
    }

    #[test]
    fn file_that_cannot_be_replaced_is_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        fs::write(&file, "a longer content").unwrap();
        let before = fs::metadata(&file).unwrap().ino();
        overwrite(&file, b"shorter").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "shorter");
        assert_eq!(fs::metadata(&file).unwrap().ino(), before);
    }
}
