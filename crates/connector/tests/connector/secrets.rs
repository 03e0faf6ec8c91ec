//! Reading files from the secrets directory, and from nowhere else.

use std::fs;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;

use tempfile::TempDir;
use zwerm_connector::{FailureKind, SecretFile, Secrets};

use crate::samples::file;

/// Returns a temporary directory, its subdirectory `secrets`, and a reader for that.
fn directory() -> (TempDir, PathBuf, Secrets) {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().join("secrets");
    fs::create_dir(&path).unwrap();
    let secrets = Secrets::new(&path);
    (root, path, secrets)
}

async fn text(secrets: &Secrets, path: &str) -> Result<String, String> {
    let text = secrets.read(&file(path)).await.and_then(|secret| secret.text().map(str::to_owned));
    text.inspect_err(|failure| assert_eq!(failure.kind, FailureKind::Configuration))
        .map_err(|failure| failure.message)
}

#[tokio::test]
async fn a_kubernetes_secret_is_read_through_its_links_before_and_after_a_rotation() {
    let (_root, path, secrets) = directory();
    symlink("..data/password", path.join("password")).unwrap();
    for version in ["..2026_01", "..2026_02"] {
        fs::create_dir(path.join(version)).unwrap();
        fs::write(path.join(version).join("password"), version).unwrap();
        symlink(version, path.join("..data_tmp")).unwrap();
        fs::rename(path.join("..data_tmp"), path.join("..data")).unwrap();
        assert_eq!(text(&secrets, "password").await.unwrap(), version);
    }
}

#[tokio::test]
async fn the_directory_may_be_a_link_and_paths_may_be_absolute() {
    let (root, path, _) = directory();
    fs::write(path.join("db"), "hunter2").unwrap();
    let link = root.path().join("link");
    symlink(&path, &link).unwrap();
    for name in [PathBuf::from("db"), "./db".into(), path.join("db"), link.join("db")] {
        assert_eq!(text(&Secrets::new(&link), name.to_str().unwrap()).await.unwrap(), "hunter2");
    }
}

#[tokio::test]
async fn a_file_outside_the_directory_looks_like_a_missing_one() {
    let (root, path, secrets) = directory();
    // Its name starts with that of the secrets directory.
    let outside = root.path().join("secrets-2");
    fs::create_dir(&outside).unwrap();
    fs::write(outside.join("key"), "hunter2").unwrap();
    symlink(outside.join("key"), path.join("absolute")).unwrap();
    symlink("../secrets-2", path.join("relative")).unwrap();
    symlink("loop", path.join("loop")).unwrap();
    let missing = text(&secrets, "missing").await.unwrap_err();
    assert!(missing.contains("no such file inside connectors.secrets_dir"), "{missing}");
    for name in ["absolute", "relative/key", "loop", outside.join("key").to_str().unwrap()] {
        assert_eq!(text(&secrets, name).await, Err(missing.replacen("missing", name, 1)));
    }
}

#[tokio::test]
async fn only_regular_files_of_limited_size_are_read() {
    let (root, path, secrets) = directory();
    fs::write(path.join("largest"), vec![b'a'; 1 << 20]).unwrap();
    fs::write(path.join("larger"), vec![b'a'; (1 << 20) + 1]).unwrap();
    let _socket = UnixListener::bind(path.join("socket")).unwrap();
    assert_eq!(text(&secrets, "largest").await.unwrap().len(), 1 << 20);
    for name in ["larger", "socket", "."] {
        assert!(
            text(&secrets, name).await.unwrap_err().ends_with("not a regular file of at most 1 MiB"),
            "{name}"
        );
    }
    let absent = text(&Secrets::new(&root.path().join("absent")), "db").await.unwrap_err();
    assert!(absent.contains("is not accessible"), "{absent}");
}

#[tokio::test]
async fn text_loses_only_what_editors_add_and_debug_hides_it() {
    let (_root, path, secrets) = directory();
    let table: [(&[u8], _); 6] = [
        (b"\xff\xfep\0\xe4\0\r\0\n\0", Some("pä")),
        (b"p\xe4", None),
        (b"\xef\xbb\xbf a b \r\n", Some(" a b ")),
        (b"a\nb\n\n", Some("a\nb")),
        (b"\n", None),
        (b"\xff", None),
    ];
    for (bytes, expected) in table {
        fs::write(path.join("db"), bytes).unwrap();
        assert_eq!(text(&secrets, "db").await.ok().as_deref(), expected);
        let secret = secrets.read(&file("db")).await.unwrap();
        assert_eq!(secret.bytes(), bytes);
        assert_eq!(format!("{secret:?}"), "Secret { file: SecretFile(\"db\"), .. }");
    }
}

#[test]
fn a_path_cannot_climb_or_be_a_key_itself() {
    for path in ["", "..", "../a", "a/../../b", "a\nb", "-----BEGIN PRIVATE KEY----- MIG"] {
        assert!(SecretFile::try_from(path.to_owned()).is_err(), "{path}");
    }
}
