//! `zwerm ctl delayed`: lists and cancels delayed messages.

use clap::{Args, Subcommand};
use zwerm_api_types::{DelayedMessage, DelayedQuery};
use zwerm_terminal::size;

use super::bulk::{Bulk, Confirmation, Verb};
use super::listing::{Limit, Listing};
use super::target::{Target, with_query};
use super::values::{cell, now_ms, or_dash, payload_line, remaining};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl delayed list                         list the messages that are not due yet
  zwerm ctl delayed cancel 'valve/+/close'       count the matching messages, and ask before cancelling them";

const LIST: &str = "\
Examples:
  zwerm ctl delayed list                         list all delayed messages, the earliest first
  zwerm ctl delayed list 'valve/#' --limit 20

Topics and filters are written without the prefix $delayed/SECONDS/.";

const CANCEL: &str = "\
Examples:
  zwerm ctl delayed cancel valve/4/close         count the messages for this topic, and ask before cancelling them
  zwerm ctl delayed cancel --id 1798278233668-3-17 --yes

A message that has become due meanwhile is published, and is not counted.";

const HEADINGS: &[&str] = &["<ID", ">DUE IN", "<TOPIC", ">QOS", ">SIZE", "<PUBLISHER", "<PAYLOAD"];

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the delayed messages that are not published yet
    #[command(after_help = LIST)]
    List(ListArguments),
    /// Cancel one delayed message, or all that match a filter
    #[command(after_help = CANCEL)]
    Cancel(CancelArguments),
}

#[derive(Debug, Args)]
pub(super) struct ListArguments {
    /// Topic filter, which can contain the wildcards + and #
    filter: Option<String>,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct CancelArguments {
    /// Topic name, or a filter with the wildcards + and #
    #[arg(required_unless_present = "id")]
    filter: Option<String>,
    /// Cancel only the message with this ID from the list
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::List(ListArguments { filter, limit, target }) => {
            let if_empty =
                if filter.is_some() { "no delayed message matches" } else { "there are no delayed messages" };
            let path = with_query("/api/v1/delayed", &DelayedQuery { filter, ..DelayedQuery::default() })?;
            let (node, _) = target.any().await?;
            Listing { path, limit, json: target.json, headings: HEADINGS, if_empty }.print(&node, row).await
        }
        Command::Cancel(CancelArguments { filter, id, confirmation, target }) => {
            let query = DelayedQuery { filter, id, ..DelayedQuery::default() };
            let path = with_query("/api/v1/bulk/delayed/cancel", &query)?;
            Bulk { path, verb: Verb::CANCEL, noun: "delayed message" }.run(&target, confirmation).await
        }
    }
}

fn row(message: &DelayedMessage) -> Vec<String> {
    vec![
        cell(&message.id),
        remaining(Some(message.due_ms), now_ms()),
        cell(&message.topic),
        message.qos.to_string(),
        size(message.size),
        or_dash(Some(&message.publisher)),
        payload_line(&message.payload),
    ]
}
