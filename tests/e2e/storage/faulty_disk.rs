//! Makes the disk of a node hang or fill up, by preloading `faulty_disk.c`. Start at `FaultyDisk::attach`.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::process::Command;
use zwerm_harness::Node;

pub(super) const NOT_LINUX: &str = "injecting disk faults needs LD_PRELOAD";

/// Switches the faults of one node's disk.
pub(super) struct FaultyDisk(TempDir);

impl FaultyDisk {
    /// Applies to the next start of `node`. The node gets one runtime thread, so one call that blocks it stops the probes.
    pub(super) async fn attach(node: &mut Node) -> Result<Self> {
        let dir = TempDir::with_prefix("zwerm-disk-")?;
        let source = dir.path().join("faulty_disk.c");
        let library = dir.path().join("faulty_disk.so");
        fs::write(&source, include_str!("faulty_disk.c"))?;
        let mut compiler = Command::new("cc");
        compiler.args(["-std=gnu23", "-Wall", "-Wextra", "-Werror"]);
        compiler.args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).arg("-ldl");
        ensure!(compiler.status().await.context("running cc")?.success(), "failed to compile the library");
        let disk = Self(dir);
        node.set_launcher(&[
            "env",
            "TOKIO_WORKER_THREADS=1",
            &format!("LD_PRELOAD={}", library.display()),
            &format!("DISK_HUNG={}", disk.switch("hung").display()),
            &format!("DISK_FULL={}", disk.switch("full").display()),
        ]);
        Ok(disk)
    }

    fn switch(&self, fault: &str) -> PathBuf {
        self.0.path().join(fault)
    }

    pub(super) fn inject(&self, fault: &str) -> Result<()> {
        Ok(fs::write(self.switch(fault), "")?)
    }

    pub(super) fn repair(&self, fault: &str) -> Result<()> {
        Ok(fs::remove_file(self.switch(fault))?)
    }
}
