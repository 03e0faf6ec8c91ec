//! `zwerm ctl log-level`: shows or changes the log level of running nodes.

use anyhow::ensure;
use clap::Args;
use zwerm_api_types::{LogLevelChange, MissingReason, NodeLogLevel, Page};
use zwerm_terminal::{print, print_json};

use super::listing::{report_missing, table};
use super::target::Target;
use super::values::cell;

const EXAMPLES: &str = "\
Examples:
  zwerm ctl log-level                            show the level of each node
  zwerm ctl log-level debug                      change it on all nodes
  zwerm ctl log-level info,zwerm_gateway=debug --node node-2

A node returns to its configured log.level when it restarts or receives SIGHUP.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Arguments {
    /// New level: error, warn, info, debug, trace, or a filter as in log.level
    level: Option<String>,
    /// Change only the node with this name or ID
    #[arg(long, value_name = "NAME", requires = "level")]
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(Arguments { level, node, target }: Arguments) -> anyhow::Result<()> {
    const PATH: &str = "/api/v1/log-level";
    let (client, _) = target.any().await?;
    let is_change = level.is_some();
    let levels: Page<NodeLogLevel> = match level {
        Some(level) => client.change(PATH, &LogLevelChange { level, node }).await?,
        None => client.inspect(PATH).await?,
    };
    if target.json {
        print_json(&levels.items)?;
    } else {
        print(&table(
            &["<NODE", "<LEVEL"],
            levels.items.iter().map(|row| vec![cell(&row.node), cell(&row.level)]),
        ))?;
    }
    report_missing(&levels.missing);
    let is_complete =
        !levels.items.is_empty() && levels.missing.iter().all(|node| node.reason == MissingReason::Down);
    ensure!(is_complete || !is_change, "the level was not changed on every node");
    Ok(())
}
