//! `zwerm ctl backup`: downloads a backup of the cluster from a node, or verifies an existing backup file.
//!
//! The download is written to `FILE.partial`, and gets its name only after it is synced and verified. Start at [`run`].

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use zwerm_cluster::Summary;
use zwerm_http_client::Download;
use zwerm_terminal::{print, print_json};

use super::target::{NodeClient, Target};
use crate::archive::{check, to_json, to_text};
use crate::new_file::{NewFile, ensure_absent};

const BACKUP: &str = "\
Examples:
  zwerm ctl backup cluster.zwermbak              use the first `zwerm up` node that responds
  zwerm ctl backup /backup/$(date +%F).zwermbak --http http://10.0.0.1:8080 --token-file /etc/zwerm/token
  zwerm ctl backup verify cluster.zwermbak       check the file's integrity and summarize its contents

The file is a consistent snapshot of all cluster data: persistent sessions with their queues, in-flight QoS 2
messages, retained and delayed messages, and wills. It includes everything acknowledged before the backup.
Publishing continues, but all shards pause briefly. While the backup runs, nodes keep data on disk that is
acknowledged in the meantime. The file is verified before it gets its final name. User files, certificates and
configuration files are not included. `zwerm restore` creates a new cluster from it.";

const VERIFY: &str = "\
Examples:
  zwerm ctl backup verify cluster.zwermbak
  zwerm ctl backup verify cluster.zwermbak --json | jq .sessions

Works offline. Verifies every checksum, decodes every state, and checks that every referenced message is present.";

/// The stall timeout of the download. It is long because the node must first quiesce all shards and wait for other
/// nodes.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);
/// The interval between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Arguments of `zwerm ctl backup`.
#[derive(Debug, Args)]
#[command(after_help = BACKUP, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    verify: Option<Command>,
    /// Path of the backup file to create; it must not exist yet
    #[arg(required = true)]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Verify a backup and summarize its contents
    #[command(after_help = VERIFY)]
    Verify(VerifyArguments),
}

#[derive(Debug, Args)]
struct VerifyArguments {
    /// Path of the backup file
    file: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let Arguments { verify, file, target } = arguments;
    match (verify, file) {
        (Some(Command::Verify(VerifyArguments { file, json })), _) => verify_file(&file, json),
        (None, Some(file)) => take_backup(&target, &file).await,
        // Unreachable, because clap requires either the subcommand or the file.
        (None, None) => bail!("specify a file"),
    }
}

/// Verifies a backup file and prints its summary.
fn verify_file(file: &Path, json: bool) -> anyhow::Result<()> {
    show(file, &check(file)?, json)
}

fn show(file: &Path, summary: &Summary, json: bool) -> anyhow::Result<()> {
    if json { print_json(&to_json(file, summary)) } else { print(&to_text(file, summary)) }
}

async fn take_backup(target: &Target, file: &Path) -> anyhow::Result<()> {
    ensure_absent(file)?;
    let (node, _) = target.any().await?;
    let backup = NewFile::create(file)?;
    download(&node, backup.file(), target.json).await?;
    let summary = check(backup.path()).context("the downloaded backup failed verification")?;
    backup.finish()?;
    show(file, &summary, target.json)
}

/// Downloads the backup from a node.
async fn download(node: &NodeClient, mut file: &File, quiet: bool) -> anyhow::Result<()> {
    let mut bytes = 0_u64;
    let started = Instant::now();
    let mut last_report = started;
    let write = |chunk: bytes::Bytes| {
        file.write_all(&chunk)?;
        bytes += chunk.len() as u64;
        if last_report.elapsed() >= PROGRESS_INTERVAL && !quiet {
            last_report = Instant::now();
            // A failure to show progress must not fail the backup.
            let _ = writeln!(io::stderr(), "{} MiB after {} s", bytes >> 20, started.elapsed().as_secs());
        }
        Ok(())
    };
    let path = "/api/v1/cluster/backup";
    match node.address.download(path, node.token.as_deref(), STALL_TIMEOUT, write).await? {
        Download::Complete => Ok(file.sync_all()?),
        Download::Rejected(code, answer) => Err(node.response_error(code, &answer)),
    }
}
