//! `zwerm recover`: writes a backup from the data directories of stopped nodes.
//!
//! The recovery itself is in [`zwerm_cluster::recover`]. This module checks the arguments, writes the file safely, and prints
//! the progress and the report.

mod directory;
mod output;
mod progress;
mod report;

use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use clap::Args;
use zwerm_cluster::inspect;
use zwerm_cluster::recover::{RecoverError, Report, Source, recover};
use zwerm_terminal::{print, print_json};

use self::directory::StoppedNode;
use self::progress::ProgressLog;
use crate::archive;
use crate::new_file::NewFile;

const EXAMPLES: &str = "\
Examples:
  zwerm recover /var/lib/zwerm --out cluster.zwermbak            from the only surviving node
  zwerm recover node-1 node-2 node-3 --out cluster.zwermbak      from the best copy of each shard
  zwerm recover /var/lib/zwerm/damaged --out old.zwermbak --json

Use this command when a cluster has permanently lost its quorum, or when the storage of a single node is damaged. Pass every
data directory that still exists, including damaged ones. The directories are never changed and may be mounted read-only.

Exit code 0 means that the backup was written and verified, even if data is missing from it, so read the report. Then create a
new cluster with `zwerm restore FILE --data-dir DIR`.";

/// Arguments of `zwerm recover`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Arguments {
    /// Data directories of stopped nodes of one cluster
    #[arg(value_name = "DATA_DIR", required = true)]
    directories: Vec<PathBuf>,
    /// Path of the backup file to create; it must not exist yet
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// Writes the backup and prints the report.
///
/// # Errors
/// Fails if a directory is in use or belongs to another cluster, if nothing can be recovered, or if the file cannot be written.
pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let Arguments { directories, out, json } = arguments;
    let nodes = directories.iter().map(|directory| StoppedNode::lock(directory));
    let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    let sources: Vec<Source> = nodes.iter().map(|node| node.source.clone()).collect();
    let output = output::create(out, directories)?;
    let mut progress = ProgressLog::new();
    let report = write(&sources, &output, out, &mut progress)?;
    let written = progress.while_reading(archive::open(output.path())?);
    let summary = inspect(written).with_context(|| {
        format!("failed to verify {}; write the backup to another disk", output.path().display())
    })?;
    output.finish()?;
    if *json {
        print_json(&report::to_json(out, &summary, &report))
    } else {
        print(&report::to_text(out, &summary, &report))
    }
}

fn write(
    sources: &[Source],
    output: &NewFile,
    out: &Path,
    progress: &mut ProgressLog,
) -> anyhow::Result<Report> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now_ms = u64::try_from(now.as_millis()).unwrap_or(u64::MAX);
    let mut file = BufWriter::new(output.file());
    let version = env!("CARGO_PKG_VERSION");
    let recovered = recover(sources, version, now_ms, &mut file, &mut |step| progress.update(step));
    match recovered.and_then(|report| Ok(file.flush().map(|()| report)?)) {
        Err(RecoverError::Write(error)) if error.raw_os_error().is_some() => {
            anyhow::bail!("failed to write {}: {error}; choose a disk with enough free space", out.display())
        }
        result => Ok(result?),
    }
}
