//! `damage.toml`: the record that a node must not use its data directory again, and how the damaged data is set aside.
//!
//! Damage that a running node finds is written here, because the next start might not find it again. Once the cluster has
//! admitted a successor, the record names its ID, and each start continues from wherever the last one was interrupted. It is
//! deleted when the successor has joined.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use zwerm_store::{DATABASE_DIR, WATERMARK_FILE};

use crate::identity::{IDENTITY_FILE, replace_durably};

const RECORD_FILE: &str = "damage.toml";
/// The directory that holds the data from before the last rebuild.
const DAMAGED_COPY_DIR: &str = "damaged";

/// The reason a node does not trust its data directory, and the progress of its rebuild.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Damage {
    /// A description of the damage.
    pub(crate) cause: String,
    /// The data may be the only copy of acknowledged messages, so it is never discarded automatically.
    #[serde(default)]
    pub(crate) diverged: bool,
    /// The addresses of the other members. The configuration of the first node of a cluster often names none.
    #[serde(default)]
    pub(crate) peers: Vec<String>,
    /// Set once the cluster has agreed to the rebuild.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) successor: Option<Successor>,
}

/// The node that continues in this directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Successor {
    /// Its ID, as 16 hexadecimal digits.
    pub(crate) id: String,
    /// The cluster that has admitted it.
    pub(crate) cluster_id: String,
}

impl Successor {
    pub(crate) fn new(id: u64, cluster_id: String) -> Self {
        Self { id: format!("{id:016x}"), cluster_id }
    }
}

impl Damage {
    /// Reads the record of a data directory. A record that is itself unreadable still counts.
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        let path = dir.join(RECORD_FILE);
        if !path.exists() {
            return None;
        }
        let parsed = fs::read_to_string(&path).ok().and_then(|text| toml::from_str(&text).ok());
        Some(parsed.unwrap_or_else(|| Self {
            cause: format!("{} is unreadable", path.display()),
            ..Self::default()
        }))
    }

    /// Writes the record durably.
    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        zwerm_store::Ballast::new(dir).retry(|| replace_durably(&dir.join(RECORD_FILE), &text))
    }

    /// Deletes the record, if there is one.
    pub(crate) fn clear(dir: &Path) -> io::Result<()> {
        ignore_missing(fs::remove_file(dir.join(RECORD_FILE)))
    }
}

/// Returns the directory with the data from before the last rebuild. It may be deleted at any time.
pub(crate) fn damaged_copy(dir: &Path) -> PathBuf {
    dir.join(DAMAGED_COPY_DIR)
}

/// Moves the database into [`damaged_copy`], in place of an earlier copy. It can be repeated after an interruption.
pub(crate) fn set_aside(dir: &Path) -> io::Result<()> {
    let database = dir.join(DATABASE_DIR);
    let copy = damaged_copy(dir);
    if database.exists() {
        ignore_missing(fs::remove_dir_all(&copy))?;
        fs::create_dir(&copy)?;
        if let Err(error) = fs::copy(dir.join(IDENTITY_FILE), copy.join(IDENTITY_FILE)) {
            tracing::debug!(%error, "the damaged copy has no identity file");
        }
        fs::rename(&database, copy.join(DATABASE_DIR))?;
        fs::File::open(&copy)?.sync_all()?;
    }
    ignore_missing(fs::remove_file(dir.join(WATERMARK_FILE)))?;
    fs::File::open(dir)?.sync_all()
}

fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_read_back_and_an_unreadable_one_still_counts() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Damage::read(dir.path()), None);
        let successor = Some(Successor::new(7, "c".into()));
        let damage =
            Damage { cause: "a \"file\"".into(), diverged: false, peers: vec!["a:1".into()], successor };
        damage.write(dir.path()).unwrap();
        assert_eq!(Damage::read(dir.path()), Some(damage));
        fs::write(dir.path().join(RECORD_FILE), [0xff]).unwrap();
        let unreadable = Damage::read(dir.path()).unwrap();
        assert!(unreadable.cause.ends_with("damage.toml is unreadable") && unreadable.successor.is_none());
    }

    #[test]
    fn setting_aside_keeps_the_latest_copy_also_when_it_is_repeated() {
        let dir = tempfile::tempdir().unwrap();
        for content in ["first", "second"] {
            fs::create_dir(dir.path().join("db")).unwrap();
            fs::write(dir.path().join("db/db"), content).unwrap();
            set_aside(dir.path()).unwrap();
            set_aside(dir.path()).unwrap();
            assert_eq!(fs::read_to_string(dir.path().join("damaged/db/db")).unwrap(), content);
            assert!(!dir.path().join("db").exists());
        }
    }
}
