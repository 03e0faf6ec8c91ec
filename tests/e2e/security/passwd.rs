//! The behavior of `zwerm passwd` that only root can test.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

use anyhow::Result;
use zwerm_harness::cli::add_user;
use zwerm_harness::skip;

#[tokio::test]
async fn owner_is_preserved_when_root_replaces_a_file() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("users");
    fs::write(&file, "")?;
    if let Err(error) = chown(&file, Some(65_534), Some(65_533)) {
        return skip(&format!("only root can change the owner of a file: {error}"));
    }
    fs::set_permissions(&file, Permissions::from_mode(0o640))?;
    add_user(&file, "anna", "pencil").await?;
    assert!(fs::read_to_string(&file)?.contains("anna"));
    let now = fs::metadata(&file)?;
    assert_eq!((now.uid(), now.gid(), now.mode() & 0o777), (65_534, 65_533, 0o640));
    Ok(())
}
