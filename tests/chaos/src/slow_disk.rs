//! Disks that can be slowed down or hung. A node preloads the library in `slow_disk.c`, which delays its writes and syncs
//! according to a file that both processes share.
//!
//! This needs no privileges and no support from the broker. It does need a C
//! compiler and a dynamically linked binary. Start at `SlowDisk::attach`.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use crate::fault::DiskState;
use crate::network::run;
use crate::node::Node;

/// The C compiler.
pub(crate) const COMPILER: &str = "cc";

/// The size of `struct disk` in the library, and the offset of its field `has_synced`.
const FILE_BYTES: u64 = 12;
const HAS_SYNCED_OFFSET: u64 = 8;

/// The disk of one node.
#[derive(Debug)]
pub(crate) struct SlowDisk {
    shared: File,
}

/// Compiles the library in `dir` and returns its path.
///
/// # Errors
/// The directory cannot be written, or the compiler fails.
pub(crate) async fn compile(dir: &Path) -> Result<PathBuf> {
    let source = dir.join("slow_disk.c");
    let library = dir.join("slow_disk.so");
    fs::write(&source, include_str!("slow_disk.c"))?;
    run(
        COMPILER,
        "-std=gnu23 -Wall -Wextra -Werror -shared -fPIC -O1 -o",
        &[text(&library)?, text(&source)?, "-ldl"],
    )
    .await?;
    Ok(library)
}

impl SlowDisk {
    /// Makes the node preload the compiled library from its next start on.
    ///
    /// # Errors
    /// The shared file cannot be created.
    pub(crate) fn attach(node: &mut Node, library: &Path) -> Result<Self> {
        let path = library.with_file_name(format!("{}.disk", node.name()));
        let shared =
            File::create_new(&path).with_context(|| format!("failed to create {}", path.display()))?;
        shared.set_len(FILE_BYTES)?;
        node.set_variable("LD_PRELOAD", text(library)?);
        node.set_variable("SLOW_DISK_FILE", text(&path)?);
        Ok(Self { shared })
    }

    /// Changes the behavior of the disk.
    ///
    /// # Errors
    /// The node has never synced through the library, so that the change would have no effect.
    pub(crate) fn set(&self, state: DiskState) -> Result<()> {
        let mut has_synced = [0; 4];
        self.shared.read_exact_at(&mut has_synced, HAS_SYNCED_OFFSET)?;
        ensure!(has_synced != [0; 4], "failed to control the disk: use a dynamically linked zwerm binary");
        let fields: [u32; 2] = match state {
            DiskState::Healthy => [0, 0],
            DiskState::Slow(delay_ms) => [delay_ms, 0],
            DiskState::Hung => [0, 1],
        };
        Ok(self.shared.write_all_at(fields.map(u32::to_ne_bytes).as_flattened(), 0)?)
    }
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("the directory path is not valid UTF-8")
}
