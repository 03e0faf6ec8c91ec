//! `zwerm ctl trace`: prints what happens to the messages of a client, a topic or an address on all nodes.
//!
//! Start at [`run`].

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum};
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;
use zwerm_api_types::{
    ClientEvent, MissingReason, Page, TraceItem, TraceQuery, TraceRecord, TraceStep, WhyQuery,
};
use zwerm_terminal::{count, escape_json, note, output_closed, print_part, size};

use super::listing::{GrowingTable, report_missing};
use super::target::{NodeClient, Target, client_path, with_query};
use super::values::{cell, label, or_dash, payload_line, seconds_up_to, time};
use super::{client_text, why};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl trace client pump-7                  show past events, then everything that pump-7 sends and receives
  zwerm ctl trace client pump-7 --topic plant/4/setpoint
  zwerm ctl trace topic 'plant/+/alarm' --for 1h follow these messages from the publisher to each subscriber
  zwerm ctl trace address 10.0.4.0/24 --payload none
  zwerm ctl trace topic '#' --json > trace.jsonl write one JSON object per line

A trace covers all nodes and never delays a message: records that exceed --max-rate, or that are not read in time, are
skipped and counted. The records of one message have the same value in the MESSAGE column. Ctrl-C ends the trace.";

/// A node sends an item every few seconds even if nothing happens, so a longer silence means that it is gone.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Show a client's past events, and then trace its connections and messages
    #[command(after_help = EXAMPLES)]
    Client {
        /// Client ID, which does not have to be connected yet
        #[arg(value_name = "ID")]
        client_id: String,
        /// Trace only this topic or filter; for a topic, first explain whether the client receives it
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        options: Options,
    },
    /// Trace the messages that match a topic filter
    #[command(after_help = EXAMPLES)]
    Topic {
        /// Topic filter, which can contain the wildcards + and #
        filter: String,
        #[command(flatten)]
        options: Options,
    },
    /// Trace the clients that connect from an IP address or network
    #[command(after_help = EXAMPLES)]
    Address {
        /// IP address or CIDR range
        address: String,
        #[command(flatten)]
        options: Options,
    },
}

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Duration of the trace, at most 1h
    #[arg(long = "for", value_name = "TIME", default_value = "5m", value_parser = seconds_up_to::<3600>)]
    for_s: u32,
    /// How much of each payload to include
    #[arg(long, value_name = "PART", default_value = "start")]
    payload: PayloadPart,
    /// Most records per second, up to 10000 [default: 1000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    max_rate: Option<u32>,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PayloadPart {
    /// The first 256 bytes
    Start,
    /// Nothing; payloads do not leave the nodes
    None,
}

pub(super) async fn run(command: Command) -> anyhow::Result<()> {
    let (client, topic, address, options) = match command {
        Command::Client { client_id, topic, options } => (Some(client_id), topic, None, options),
        Command::Topic { filter, options } => (None, Some(filter), None, options),
        Command::Address { address, options } => (None, None, Some(address), options),
    };
    let Options { for_s, payload, max_rate, target } = options;
    let seconds = Some(for_s);
    let payload = Some(payload == PayloadPart::Start);
    let query = TraceQuery { client, topic, address, seconds, payload, max_rate, ..TraceQuery::default() };
    // The nodes end the trace when its connection closes.
    tokio::select! {
        biased;
        interrupted = tokio::signal::ctrl_c() => Ok(interrupted?),
        () = output_closed() => Ok(()),
        result = follow(&target, &query) => result,
    }
}

async fn follow(target: &Target, query: &TraceQuery) -> anyhow::Result<()> {
    let (node, _) = target.any().await?;
    // The trace starts before the past is read, so that no event falls between the two.
    let mut lines = node.lines(&with_query("/api/v1/trace", query)?, STALL_TIMEOUT).await?;
    if let Some(client_id) = &query.client {
        print_past(&node, client_id, query.topic.as_deref(), target.json).await?;
    }
    let mut records = record_table();
    let interrupted = || format!("the trace through {} ({}) was interrupted", node.name, node.address);
    while let Some(line) = lines.next().await.with_context(interrupted)? {
        let raw: Value = serde_json::from_slice(&line).with_context(interrupted)?;
        // A newer node may send items that this version does not know.
        let item: Option<TraceItem> = serde::Deserialize::deserialize(&raw).ok();
        match &item {
            Some(TraceItem::Idle) => {}
            Some(TraceItem::Record(record)) if !target.json => print_part(records.extend([row(record)]))?,
            None if !target.json => note(&raw.to_string()),
            _ if target.json => print_line(&raw)?,
            _ => {}
        }
        item.iter().for_each(report_progress);
        if item == Some(TraceItem::Ended) {
            return Ok(());
        }
    }
    bail!("{}: the node is shutting down, or the token is no longer valid", interrupted())
}

/// An item of the JSON output that precedes those of the trace.
#[derive(Serialize)]
struct PastItem<T> {
    r#type: &'static str,
    #[serde(flatten)]
    item: T,
}

/// Prints the past events of a client, and whether it receives `topic` unless that is a filter.
async fn print_past(
    node: &NodeClient,
    client_id: &str,
    topic: Option<&str>,
    json: bool,
) -> anyhow::Result<()> {
    let mut events: Page<ClientEvent> = node.inspect(&client_path(client_id, "/events")?).await?;
    // The first item of the trace names the nodes that are down.
    events.missing.retain(|node| node.reason != MissingReason::Down);
    report_missing(&events.missing);
    if json {
        events.items.iter().try_for_each(|item| print_line(&PastItem { r#type: "event", item }))?;
    } else if events.items.is_empty() {
        print_part("No past events.\n\n")?;
    } else {
        print_part(format!("Past events:\n{}\n", client_text::events(&events.items)))?;
    }
    let Some(topic) = topic.filter(|topic| !topic.contains(['+', '#'])) else { return Ok(()) };
    let item = why::fetch(node, client_id, &WhyQuery { topic: topic.to_owned(), publisher: None }).await?;
    if json {
        print_line(&PastItem { r#type: "explanation", item })
    } else {
        print_part(why::describe(&item) + "\n")
    }
}

fn print_line(item: &impl Serialize) -> anyhow::Result<()> {
    print_part(escape_json(&serde_json::to_string(item)?) + "\n")
}

/// Reports the items that concern the trace itself on standard error.
fn report_progress(item: &TraceItem) {
    match item {
        TraceItem::Started { nodes, missing, ends_ms } => {
            report_missing(missing);
            note(&format!("tracing on {} until {}; press Ctrl-C to stop", nodes.join(", "), time(*ends_ms)));
        }
        TraceItem::Skipped { node, count: skipped } => {
            note(&format!(
                "{node} skipped {}; narrow the trace, or raise --max-rate",
                count(*skipped, "record")
            ));
        }
        TraceItem::Lost(node) => report_missing(std::slice::from_ref(node)),
        TraceItem::Ended => note("the trace has reached its time limit, which --for sets"),
        TraceItem::Record(_) | TraceItem::Idle => {}
    }
}

/// Creates the table of records, with room for the usual values so that its columns rarely move.
fn record_table() -> GrowingTable {
    const HEADINGS: &[&str] = &["<TIME (UTC)", "<NODE", "<STEP", "<CLIENT", "<MESSAGE", "<TOPIC", "<DETAIL"];
    GrowingTable::with_widths(HEADINGS, &[0, 0, "acknowledged".len(), 12, 8, 16])
}

fn row(record: &TraceRecord) -> Vec<String> {
    let at = i64::try_from(record.at_us).ok().and_then(|us| Timestamp::from_microsecond(us).ok());
    let message = record.message.as_ref();
    let mut details: Vec<String> = record.detail.iter().map(|detail| cell(detail)).collect();
    details.extend(record.packet_id.map(|id| format!("packet {id}")));
    // These steps always follow one that has shown the message.
    let is_repetition =
        matches!(record.step, TraceStep::Forwarded | TraceStep::Arrived | TraceStep::Acknowledged);
    if let Some(message) = message.filter(|_| !is_repetition) {
        if matches!(record.step, TraceStep::Published | TraceStep::Rejected) {
            details.push(format!("QoS {}{}", message.qos, if message.retain { ", retain" } else { "" }));
        } else if !message.publisher.is_empty() {
            details.push(format!("from {}", cell(&message.publisher)));
        }
        let payload = message.payload.as_ref().map(|payload| format!(": {}", payload_line(payload)));
        details.push(size(message.size) + &payload.unwrap_or_default());
    }
    vec![
        or_dash(at.map(|at| at.strftime("%H:%M:%S%.6f").to_string())),
        cell(&record.node),
        label(&record.step),
        or_dash(record.client.as_ref()),
        or_dash(message.map(|message| message.id.chars().take(8).collect::<String>())),
        or_dash(message.map(|message| &message.topic)),
        details.join(", "),
    ]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    #[test]
    fn each_record_is_one_line() {
        let message = json!({
            "id": "0123456789abcdef", "publisher": HOSTILE, "topic": HOSTILE, "qos": 1, "retain": true, "size": 300,
            "payload": {"text": format!("{HOSTILE}\n"), "truncated": true},
        });
        let at_us = NOW * 1000 + 1200;
        let records: Vec<TraceRecord> = response(json!([
            {"at_us": at_us, "node": "node-1", "step": "published", "client": HOSTILE, "message": message},
            {"at_us": at_us, "node": "node-1", "step": "forwarded", "detail": "to node-2", "message": message},
            {"at_us": at_us, "node": "node-2", "step": "sent", "client": "hmi", "packet_id": 3, "message": message},
            {"at_us": at_us, "node": "node-2", "step": "acknowledged", "client": "hmi", "packet_id": 3, "message": message},
            {"at_us": at_us, "node": "node-2", "step": "disconnected", "client": "hmi", "detail": HOSTILE},
        ]));
        let mut table = record_table();
        insta::assert_snapshot!(records.iter().map(|record| table.extend([row(record)])).collect::<String>());
    }
}
