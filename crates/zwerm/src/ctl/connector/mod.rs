//! `zwerm ctl connector`: defines, inspects, pauses and tests connectors, and reads streams.
//!
//! `file` validates a file of definitions, `apply` makes the cluster match it, `requests` calls the API, and `text`
//! formats the responses. Start at [`run`].

mod apply;
mod dead_letters;
mod file;
#[cfg(test)]
mod file_tests;
mod losses;
mod omitted;
mod replay;
mod requests;
mod streams;
mod text;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use serde_json::json;
use zwerm_api_types::{ConnectorChange, ConnectorOutcome, ConnectorTestRequest};
use zwerm_terminal::{count, note, one_line, print, print_json};

use self::file::Source;
use self::requests::Connectors;
use super::listing::report_missing;
use super::target::Target;
use super::values::now_ms;
use crate::exit::{Denied, Undecided};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl connector check connectors.toml      validate a file, without a cluster
  zwerm ctl connector apply connectors.toml --dry-run
                                                 show what would change
  zwerm ctl connector apply connectors.toml      create and update the connectors in the file
  zwerm ctl connector list                       show the state and the lag of each connector
  zwerm ctl connector show history               show the settings, counters and recent errors
  zwerm ctl connector test history --create-table
  zwerm ctl connector pause history              stop delivering, but keep queuing
  zwerm ctl connector resume history
  zwerm ctl connector delete history             delete the connector and its queue
  zwerm ctl connector add-stream orders 'shop/#' keep the history of these topics
  zwerm ctl connector messages orders --from -1h list the last hour of a stream

A file with an invalid connector changes nothing. `check` and `test` exit with 1 if the file is invalid or the test
fails, and with 2 if they have no result. The file format is described in docs/reference/connectors.md.";

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the connectors with their state and lag
    #[command(after_help = EXAMPLES)]
    List(Target),
    /// Show the settings, workers and recent errors of a connector
    #[command(after_help = EXAMPLES)]
    Show(Named),
    /// Create and update connectors from a file, and print the differences
    #[command(after_help = EXAMPLES)]
    Apply(apply::Arguments),
    /// Validate a file of connectors, without contacting a cluster
    #[command(after_help = EXAMPLES)]
    Check(CheckArguments),
    /// Delete a connector with its queue and its dead letters
    #[command(after_help = EXAMPLES)]
    Delete(Named),
    /// Stop delivering, or stop the aging of a stream; messages are still queued
    #[command(after_help = EXAMPLES)]
    Pause(Named),
    /// Deliver again, starting with the queued messages
    #[command(after_help = EXAMPLES)]
    Resume(Named),
    /// Check a connector against the remote system with one message
    #[command(after_help = EXAMPLES)]
    Test(TestArguments),
    /// List, retry or drop the messages that a connector could not deliver
    #[command(subcommand, after_help = dead_letters::EXAMPLES)]
    DeadLetters(dead_letters::Command),
    /// Move the oldest queued message to the dead letters
    #[command(after_help = dead_letters::EXAMPLES)]
    Skip(dead_letters::SkipArguments),
    /// Create a stream, which keeps the messages of some topics for reading and replaying
    #[command(after_help = streams::EXAMPLES)]
    AddStream(streams::AddArguments),
    /// List the messages of a stream, oldest first by default; --json has the whole payloads
    #[command(after_help = streams::EXAMPLES)]
    Messages(streams::MessagesArguments),
    /// Copy messages from a stream into a persistent session or a connector
    #[command(after_help = streams::EXAMPLES)]
    Replay(replay::Arguments),
    /// Delete all messages of a stream
    #[command(after_help = streams::EXAMPLES)]
    Purge(streams::PurgeArguments),
}

#[derive(Debug, Args)]
pub(super) struct Named {
    /// Name of the connector
    name: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct CheckArguments {
    /// TOML file with a table for each connector, or - for standard input
    file: PathBuf,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct TestArguments {
    /// Create the default PostgreSQL table if it does not exist
    #[arg(long)]
    create_table: bool,
    /// Topic of the message [default: one that matches the connector's first filter]
    #[arg(long)]
    topic: Option<String>,
    /// Payload of the message [default: {"test":true}]
    #[arg(long, value_name = "TEXT", allow_negative_numbers = true)]
    payload: Option<String>,
    #[command(flatten)]
    connector: Named,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::List(target) => list(&target).await,
        Command::Show(Named { name, target }) => {
            let connector = Connectors::at(&target).await?.get(&name).await?;
            report_missing(&connector.missing);
            if target.json { print_json(&connector) } else { print(&text::describe(&connector, now_ms())) }
        }
        Command::Apply(arguments) => apply::run(arguments).await,
        Command::Check(CheckArguments { file, json }) => check(&file, json),
        Command::Delete(Named { name, target }) => {
            let connectors = Connectors::at(&target).await?;
            // If the connector cannot be described, deleting it reports why.
            let losses = connectors.get(&name).await.ok().and_then(|row| losses::of_deleting(&row));
            losses.iter().for_each(|warning| note(&format!("warning: {warning}")));
            let mut change = connectors.delete(&name).await?;
            change.warnings.extend(losses.filter(|_| target.json));
            print_change(&change, &target, ["deleted, with its queue", "already deleted"])
        }
        Command::Pause(Named { name, target }) => {
            let change = Connectors::at(&target).await?.set_paused(&name, true).await?;
            print_change(&change, &target, ["paused; messages are still queued", "already paused"])
        }
        Command::Resume(Named { name, target }) => {
            let change = Connectors::at(&target).await?.set_paused(&name, false).await?;
            print_change(&change, &target, ["resumed", "not paused"])
        }
        Command::Test(arguments) => test(arguments).await,
        Command::DeadLetters(command) => dead_letters::run(command).await,
        Command::Skip(arguments) => dead_letters::skip(arguments).await,
        Command::AddStream(arguments) => streams::add(arguments).await,
        Command::Messages(arguments) => streams::messages(arguments).await,
        Command::Replay(arguments) => replay::run(arguments).await,
        Command::Purge(arguments) => streams::purge(arguments).await,
    }
}

async fn list(target: &Target) -> anyhow::Result<()> {
    let page = Connectors::at(target).await?.list().await?;
    report_missing(&page.missing);
    if target.json {
        return print_json(&page.items);
    }
    if page.items.is_empty() {
        note("there are no connectors; `zwerm ctl connector apply` creates them");
    }
    print(&text::list(&page.items))
}

fn check(file: &Path, json: bool) -> anyhow::Result<()> {
    let source = Source::read(file).context(Undecided)?;
    let entries = source.validate_or_report(json)?.unwrap_or_default();
    if json {
        let names: Vec<_> = entries.iter().map(|entry| &entry.name).collect();
        return print_json(&json!({ "connectors": names, "problems": [] }));
    }
    print(&format!(
        "{} is valid: it defines {}\n",
        one_line(&source.name),
        count(entries.len() as u64, "connector")
    ))
}

fn print_change(
    change: &ConnectorChange,
    target: &Target,
    [changed, unchanged]: [&str; 2],
) -> anyhow::Result<()> {
    if target.json {
        return print_json(change);
    }
    change.warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    let outcome = if change.outcome == ConnectorOutcome::Unchanged { unchanged } else { changed };
    print(&format!("connector {}: {outcome}\n", one_line(&change.name)))
}

async fn test(arguments: TestArguments) -> anyhow::Result<()> {
    let TestArguments { create_table, topic, payload, connector: Named { name, target } } = arguments;
    let request = ConnectorTestRequest { create_table, topic, payload };
    let connectors = Connectors::at(&target).await.context(Undecided)?;
    let result = connectors.test(&name, &request).await.context(Undecided)?;
    if target.json { print_json(&result) } else { print(&text::test(&result)) }?;
    ensure!(result.error.is_none(), Denied);
    Ok(())
}
