//! Small tmpfs volumes for the nodes of a cluster, in a mount namespace that ends with the test.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use zwerm_harness::Cluster;

const MOUNT: &str =
    r#"for dir; do mount -t tmpfs -o size=96m none "$dir" || exit; done; echo mounted; exec cat"#;
const FILLER_FILE: &str = "foreign";

/// One volume of 96 MiB for each node. Their contents survive restarts of the nodes.
pub(super) struct Volumes {
    /// This process keeps the namespace alive.
    _holder: Child,
    /// The data directories, as seen from outside the namespace.
    dirs: Vec<PathBuf>,
}

impl Volumes {
    /// Mounts the volumes and has the nodes start in their namespace. Returns `None` without the privilege.
    pub(super) async fn mount(cluster: &mut Cluster) -> Result<Option<Self>> {
        let dirs: Vec<_> = cluster.nodes().iter().map(|node| node.data_dir()).collect();
        dirs.iter().try_for_each(fs::create_dir_all)?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", MOUNT, "sh"]).args(&dirs);
        let Ok(mut holder) = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()
        else {
            return Ok(None);
        };
        let output = holder.stdout.take().context("unshare has no output")?;
        if BufReader::new(output).lines().next_line().await?.is_none() {
            return Ok(None);
        }
        let pid = holder.id().context("unshare has exited")?.to_string();
        for number in 1..=dirs.len() {
            cluster.node_mut(number).set_launcher(&["nsenter", "--mount", "--target", &pid]);
        }
        let dirs = dirs.iter().map(|dir| format!("/proc/{pid}/root{}", dir.display()).into()).collect();
        Ok(Some(Self { _holder: holder, dirs }))
    }

    /// The path of a file in the data directory of a node, counted from 1.
    pub(super) fn path(&self, node: usize, name: &str) -> PathBuf {
        self.dirs[node - 1].join(name)
    }

    /// Takes this many more MiB of a node's volume, or all that is left, as another program would.
    pub(super) fn occupy(&self, node: usize, mebibytes: usize) -> Result<()> {
        let mut file = File::options().create(true).append(true).open(self.path(node, FILLER_FILE))?;
        let block = vec![1; 1 << 20];
        match (0..mebibytes).try_for_each(|_| file.write_all(&block)) {
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
            written => Ok(written?),
        }
    }

    /// Gives back what [`occupy`](Self::occupy) took.
    pub(super) fn vacate(&self, node: usize) -> Result<()> {
        Ok(fs::remove_file(self.path(node, FILLER_FILE))?)
    }
}
