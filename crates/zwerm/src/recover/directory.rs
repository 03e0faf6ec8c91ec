//! Checks that a directory belongs to a stopped node, and keeps that node from starting during the recovery.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::Path;

use anyhow::{Context as _, bail};
use zwerm_cluster::recover::Source;
use zwerm_server::identity::{CLUSTER_FILE, IDENTITY_FILE, LOCK_FILE};
use zwerm_store::DATABASE_DIR;

/// A data directory that no node can use while this value exists.
pub(super) struct StoppedNode {
    pub(super) source: Source,
    _locks: Vec<File>,
}

impl StoppedNode {
    /// Takes shared locks, which need no write access. The lock file and the identity file are both optional.
    pub(super) fn lock(directory: &Path) -> anyhow::Result<Self> {
        let name = directory.display();
        let database = directory.join(DATABASE_DIR);
        fs::read_dir(directory).with_context(|| format!("failed to open the data directory {name}"))?;
        if directory.join(CLUSTER_FILE).exists() {
            let node = directory.join("node-1");
            bail!(
                "{name} contains a cluster created by `zwerm up`; give the directories of its nodes, such as {}",
                node.display()
            );
        }
        if !database.is_dir() && !directory.join(IDENTITY_FILE).exists() {
            bail!(
                "{name} is not a data directory: it contains neither {DATABASE_DIR}/ nor {IDENTITY_FILE}; give the node's node.data_dir"
            );
        }
        // sled locks its data file, which reveals a running node even if its lock file was deleted.
        let mut locks = Vec::new();
        for path in [directory.join(LOCK_FILE), database.join("db")] {
            let file = match File::open(&path) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                opened => opened.with_context(|| {
                    format!("failed to open {}; run this command as the user that owns it", path.display())
                })?,
            };
            match file.try_lock_shared() {
                Ok(()) => locks.push(file),
                Err(TryLockError::WouldBlock) => bail!(
                    "{name} is in use by a running node; stop the node, or use `zwerm ctl backup` if its cluster still works"
                ),
                Err(TryLockError::Error(error)) => bail!(
                    "failed to lock {}: {error}; copy the directory to a file system that supports locks",
                    path.display()
                ),
            }
        }
        let source = Source { directory: directory.to_owned(), database, cluster_id: cluster_id(directory) };
        Ok(Self { source, _locks: locks })
    }
}

/// Reads the cluster ID from the identity file, unless that file is missing or damaged.
fn cluster_id(directory: &Path) -> Option<String> {
    let identity: toml::Table = fs::read_to_string(directory.join(IDENTITY_FILE)).ok()?.parse().ok()?;
    let id = identity.get("cluster_id")?.as_str()?;
    id.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| id.to_owned())
}
