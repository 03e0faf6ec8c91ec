//! `zwerm ctl connector dead-letters` and `skip`. Start at [`run`].

use std::io::IsTerminal as _;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use zwerm_api_types::{DeadLetterQuery, DeadLetterRange, Page, QueueAction, QueuedMessage, SkipRequest};
use zwerm_terminal::{count, one_line, print, print_json, print_part};

use super::super::listing::{Limit, Listing};
use super::super::target::with_query;
use super::super::values::{cell, or_dash, payload_bytes, payload_line, time};
use super::Named;
use super::requests::{Connectors, path};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl connector dead-letters list history --payload
  zwerm ctl connector dead-letters show history 7 > payload.bin
  zwerm ctl connector dead-letters retry history --all
  zwerm ctl connector dead-letters retry history --reason invalid_value --topic 'plant/+/temp'
  zwerm ctl connector dead-letters retry history 7
                                                 retry the dead letter at position 7
  zwerm ctl connector dead-letters drop history 1-500
  zwerm ctl connector skip history               make the oldest queued message a dead letter

A retried message goes to the end of the queue, and keeps its ID and its time of arrival.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the dead letters with their reasons, oldest first
    #[command(after_help = EXAMPLES)]
    List(ListArguments),
    /// Print the whole payload of a dead letter
    #[command(after_help = EXAMPLES)]
    Show(ShowArguments),
    /// Move dead letters back into the queue
    #[command(after_help = EXAMPLES)]
    Retry(Selected),
    /// Delete dead letters
    #[command(after_help = EXAMPLES)]
    Drop(Selected),
}

#[derive(Debug, Args)]
struct Conditions {
    /// Select only the dead letters with this reason, as `list` shows it
    #[arg(long)]
    reason: Option<String>,
    /// Select only the dead letters whose topic matches this filter
    #[arg(long, value_name = "FILTER")]
    topic: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowArguments {
    #[command(flatten)]
    connector: Named,
    /// Position of the dead letter
    position: u64,
}

#[derive(Debug, Args)]
pub(crate) struct ListArguments {
    /// Show the beginning of each payload (4 KiB with --json)
    #[arg(long)]
    payload: bool,
    #[command(flatten)]
    conditions: Conditions,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    connector: Named,
}

#[derive(Debug, Args)]
pub(crate) struct Selected {
    #[command(flatten)]
    connector: Named,
    /// Position of a dead letter, or a range such as 1-500
    #[arg(value_parser = parse_range, required_unless_present_any = ["all", "reason", "topic"])]
    positions: Option<DeadLetterRange>,
    /// Select all dead letters
    #[arg(long, conflicts_with = "positions")]
    all: bool,
    #[command(flatten)]
    conditions: Conditions,
}

impl Selected {
    async fn act(self, action: fn(DeadLetterRange) -> QueueAction) -> anyhow::Result<()> {
        let Conditions { reason, topic } = self.conditions;
        act(self.connector, action(DeadLetterRange { reason, topic, ..self.positions.unwrap_or_default() }))
            .await
    }
}

#[derive(Debug, Args)]
pub(crate) struct SkipArguments {
    /// Number of the worker, as in `zwerm ctl connector show`
    #[arg(long, value_name = "N", default_value_t = 0)]
    worker: u32,
    #[command(flatten)]
    connector: Named,
}

fn parse_range(text: &str) -> Result<DeadLetterRange, &'static str> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first), Ok(last)) if first <= last => {
            Ok(DeadLetterRange { first: Some(first), last: Some(last), ..DeadLetterRange::default() })
        }
        _ => Err("expected a position such as 7, or a range such as 1-500"),
    }
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::List(arguments) => list(arguments).await,
        Command::Show(arguments) => show(arguments).await,
        Command::Retry(selected) => selected.act(QueueAction::Retry).await,
        Command::Drop(selected) => selected.act(QueueAction::Drop).await,
    }
}

pub(super) async fn skip(SkipArguments { worker, connector }: SkipArguments) -> anyhow::Result<()> {
    act(connector, QueueAction::Skip(SkipRequest { worker })).await
}

async fn act(Named { name, target }: Named, action: QueueAction) -> anyhow::Result<()> {
    let affected = Connectors::at(&target).await?.act_on_queue(&name, &action).await?;
    if target.json {
        return print_json(&affected);
    }
    let outcome = match action {
        QueueAction::Retry(_) => format!("queued {} again", count(affected.messages, "dead letter")),
        QueueAction::Drop(_) => format!("deleted {}", count(affected.messages, "dead letter")),
        QueueAction::Skip(_) => format!("moved {} to the dead letters", count(affected.messages, "message")),
    };
    print(&format!("connector {name}: {outcome}\n"))
}

async fn show(
    ShowArguments { connector: Named { name, target }, position }: ShowArguments,
) -> anyhow::Result<()> {
    let query = DeadLetterQuery { position: Some(position), ..DeadLetterQuery::default() };
    let path = with_query(&path(&name, "/dead-letters")?, &query)?;
    let page: Page<QueuedMessage> = target.any().await?.0.inspect(&path).await?;
    let letter = page.items.first().with_context(|| {
        format!("there is no dead letter at position {position}; see `zwerm ctl connector dead-letters list {name}`")
    })?;
    if target.json {
        return print_json(letter);
    }
    let payload = letter.payload.as_ref().context("the node returned no payload")?;
    if std::io::stdout().is_terminal() {
        return print(&format!(
            "{}\n",
            one_line(payload.text.as_ref().or(payload.base64.as_ref()).map_or("", String::as_str))
        ));
    }
    print_part(payload_bytes(payload)?)
}

async fn list(arguments: ListArguments) -> anyhow::Result<()> {
    const HEADINGS: &[&str] = &[">POSITION", "<TIME", "<TOPIC", "<REASON", "<DETAIL", "<PAYLOAD"];
    let ListArguments {
        payload,
        conditions: Conditions { reason, topic },
        limit,
        connector: Named { name, target },
    } = arguments;
    let kind = if reason.is_some() || topic.is_some() { "such " } else { "" };
    let query =
        DeadLetterQuery { reason, topic, payload: payload.then_some(true), ..DeadLetterQuery::default() };
    let listing = Listing {
        path: with_query(&path(&name, "/dead-letters")?, &query)?,
        limit,
        json: target.json,
        headings: if payload { HEADINGS } else { &HEADINGS[..5] },
        if_empty: &format!("the connector {name} has no {kind}dead letters"),
    };
    listing.print(&target.any().await?.0, row).await
}

fn row(message: &QueuedMessage) -> Vec<String> {
    let letter = message.dead_letter.as_ref();
    let mut cells = vec![
        message.position.to_string(),
        or_dash(letter.map(|letter| time(letter.at_ms))),
        cell(&message.topic),
        or_dash(letter.map(|letter| &letter.reason)),
        letter.map(|letter| one_line(&letter.detail)).unwrap_or_default(),
    ];
    cells.extend(message.payload.as_ref().map(|payload| cell(&payload_line(payload))));
    cells
}
