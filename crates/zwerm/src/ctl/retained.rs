//! `zwerm ctl retained`: lists, reads and deletes retained messages. Start at [`run`].

use std::io::{self, IsTerminal as _};

use clap::{Args, Subcommand};
use zwerm_api_types::{DeletedRetained, RetainedMessage, RetainedQuery, RetainedRow, TopicQuery};
use zwerm_terminal::{one_line, print, print_json, print_part, size};

use super::bulk::{Bulk, Confirmation, Verb};
use super::listing::{Limit, Listing};
use super::retained_export::{self, ExportArguments, read_whole};
use super::retained_import::{self, ImportArguments};
use super::target::{Target, with_query};
use super::values::{
    age, between, cell, fields, now_ms, or_dash, payload_bytes, payload_line, remaining, time,
};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl retained list 'plant/#'              list the retained topics below plant
  zwerm ctl retained get plant/4/state           show one retained message
  zwerm ctl retained delete plant/4/state        delete it
  zwerm ctl retained export all.jsonl            save all retained messages to a file
  zwerm ctl retained import all.jsonl            publish them again";

const LIST: &str = "\
Examples:
  zwerm ctl retained list                        list all retained topics, except those that start with $
  zwerm ctl retained list 'plant/+/state' --limit 20
  zwerm ctl retained list --json | jq 'map(.size) | add'";

const GET: &str = "\
Examples:
  zwerm ctl retained get plant/4/state           show the message with its properties
  zwerm ctl retained get firmware/pump > pump.bin
  zwerm ctl retained get plant/4/state --json | jq .properties

On a terminal, control characters are escaped and a binary payload is shown in hexadecimal. If the output is redirected,
it is exactly the bytes of the payload.";

const DELETE: &str = "\
Examples:
  zwerm ctl retained delete plant/4/state
  zwerm ctl retained delete 'plant/4/#'          count the matching messages, and ask before deleting them

The command publishes an empty retained message to each topic, which its current subscribers receive.";

const HEADINGS: &[&str] = &["<TOPIC", ">SIZE", ">QOS", ">AGE", ">EXPIRES IN", "<PUBLISHER"];

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// List the topics that have a retained message
    #[command(after_help = LIST)]
    List(ListArguments),
    /// Print a retained message
    #[command(after_help = GET)]
    Get(OneTopic),
    /// Delete a retained message, or all that match a filter
    #[command(after_help = DELETE)]
    Delete(DeleteArguments),
    /// Save retained messages to a file, with their payloads and properties
    #[command(after_help = retained_export::EXPORT)]
    Export(ExportArguments),
    /// Publish the retained messages of an exported file
    #[command(after_help = retained_import::IMPORT)]
    Import(ImportArguments),
}

#[derive(Debug, Args)]
pub(super) struct ListArguments {
    /// Topic filter, which can contain the wildcards + and #
    #[arg(default_value = "#")]
    filter: String,
    /// Only topics that contain this text, ignoring case
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct OneTopic {
    /// Topic name, without wildcards
    topic: String,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArguments {
    /// Topic name, or a filter with the wildcards + and #
    topic: String,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::List(ListArguments { filter, contains, limit, target }) => {
            let if_empty = &format!("no retained message matches \"{filter}\"");
            let query = RetainedQuery { filter: Some(filter), contains, ..RetainedQuery::default() };
            let path = with_query("/api/v1/retained", &query)?;
            let (node, _) = target.any().await?;
            let listing = Listing { path, limit, json: target.json, headings: HEADINGS, if_empty };
            listing.print(&node, |message| row(message, now_ms())).await
        }
        Command::Get(OneTopic { topic, target }) => {
            let (node, _) = target.any().await?;
            let message: RetainedMessage = node.inspect(&message_path(topic.clone())?).await?;
            if target.json {
                return print_json(&message);
            }
            if io::stdout().is_terminal() {
                return print(&describe(&message, now_ms()));
            }
            let message = if message.payload.truncated { read_whole(&node, &topic).await? } else { message };
            print_part(payload_bytes(&message.payload)?)
        }
        Command::Export(arguments) => retained_export::export(arguments).await,
        Command::Import(arguments) => retained_import::import(arguments).await,
        Command::Delete(DeleteArguments { topic, confirmation, target }) => {
            if topic.contains(['+', '#']) || confirmation.dry_run {
                let path = with_query("/api/v1/bulk/retained/delete", &[("filter", topic)])?;
                return Bulk { path, verb: Verb::DELETE, noun: "retained message" }
                    .run(&target, confirmation)
                    .await;
            }
            let (node, _) = target.any().await?;
            let deleted: DeletedRetained = node.delete(&message_path(topic)?).await?;
            if target.json {
                return print_json(&deleted);
            }
            print(&format!("deleted the retained message of \"{}\"\n", one_line(&deleted.topic)))
        }
    }
}

fn message_path(topic: String) -> anyhow::Result<String> {
    with_query("/api/v1/retained/message", &TopicQuery { topic })
}

fn row(message: &RetainedRow, now_ms: u64) -> Vec<String> {
    vec![
        cell(&message.topic),
        size(message.size),
        message.qos.to_string(),
        age(message.received_ms, now_ms),
        remaining(message.expires_ms, now_ms),
        or_dash(Some(&message.publisher)),
    ]
}

/// Describes a message for a terminal. The line breaks of a text payload are kept.
fn describe(RetainedMessage { summary, properties, payload, .. }: &RetainedMessage, now_ms: u64) -> String {
    let optional = [
        ("Topic", Some(summary.topic.clone())),
        ("Publisher", Some(summary.publisher.clone()).filter(|publisher| !publisher.is_empty())),
        ("Received", summary.received_ms.map(|at| format!("{} ({} ago)", time(at), between(at, now_ms)))),
        ("Expires", summary.expires_ms.map(|at| format!("{} (in {})", time(at), between(now_ms, at)))),
        ("QoS", Some(summary.qos.to_string())),
        ("Size", Some(size(summary.size))),
        ("Content type", properties.content_type.clone()),
        ("Response topic", properties.response_topic.clone()),
        (
            "Correlation data",
            properties.correlation_data_base64.as_ref().map(|data| format!("{data} (Base64)")),
        ),
    ];
    let mut lines: Vec<_> = optional.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    let user_properties = properties.user_properties.iter();
    lines.extend(
        user_properties.map(|property| ("User property", format!("{}: {}", property.name, property.value))),
    );
    let body = match &payload.text {
        Some(text) => {
            let text = text.split_terminator('\n').map(one_line).collect::<Vec<_>>().join("\n");
            text + if payload.truncated { "…" } else { "" }
        }
        None => payload_line(payload),
    };
    format!("{}\n{body}\n", fields(&lines))
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;
    use serde_json::json;

    use super::super::listing::table;
    use super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    fn message() -> RetainedMessage {
        response(json!({
            "topic": HOSTILE, "qos": 1, "size": 1500, "publisher": HOSTILE, "received_ms": NOW - 3_700_000,
            "expires_ms": NOW + 30_000, "payload": {"text": format!("{{\n  {HOSTILE}\r\n}}\n"), "truncated": false},
            "properties": {"content_type": HOSTILE, "user_properties": [{"name": HOSTILE, "value": HOSTILE}]},
            "properties_truncated": false,
        }))
    }

    #[test]
    fn the_list_shows_size_and_age() {
        let undated = response(json!({"topic": "plant/4", "qos": 0, "size": 2, "publisher": "plc"}));
        assert_snapshot!(table(HEADINGS, [row(&message().summary, NOW), row(&undated, NOW)]));
    }

    #[test]
    fn a_terminal_gets_the_properties_and_the_escaped_payload() {
        assert_snapshot!(describe(&message(), NOW));
    }
}
