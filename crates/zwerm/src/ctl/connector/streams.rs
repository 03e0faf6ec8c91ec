//! `zwerm ctl connector add-stream`, `messages` and `purge`.

use anyhow::{bail, ensure};
use clap::Args;
use serde_json::{Map, json};
use zwerm_api_types::{ConnectorDefinition, ConnectorOutcome, StreamMessage, StreamQuery};
use zwerm_connector_runtime::client_id;

use super::super::bulk::{Bulk, Confirmation, Verb};
use super::super::listing::{Limit, Listing};
use super::super::target::{client_path, with_query};
use super::super::values::{cell, payload_line};
use super::requests::{Connectors, path};
use super::{Named, losses, omitted, print_change};

pub(super) const EXAMPLES: &str = "\
Examples:
  zwerm ctl connector add-stream orders 'shop/+/order' --max-age 1d --reader analyst
  zwerm ctl connector add-stream orders --max-age 30d --update
                                                 change one setting, and keep the others
  zwerm ctl connector messages orders --from -1h --topic 'shop/7/#'
  zwerm ctl connector messages orders --from 2026-05-01T22:00:00Z --until 2026-05-02T06:00:00Z --json
  zwerm ctl connector replay orders --from -1d --to-client telegraf-1
  zwerm ctl connector replay orders --from earliest --to-connector warehouse --dry-run
  zwerm ctl connector purge orders               delete all messages, and keep the stream
  zwerm sub -u ann -q 1 -t '$SYS/stream/orders/-15m/shop/#'
                                                 read the last 15 minutes over MQTT, and then new messages

START is `earliest`, an age such as -15m, a time such as 2026-05-01T12:00:00Z, or a message ID. --from begins after an ID,
and --until ends with it. See docs/guides/streams.md.";

/// The number of bytes that the table shows of each payload.
const SHOWN_PAYLOAD_BYTES: u32 = 160;

#[derive(Debug, Args)]
pub(crate) struct AddArguments {
    #[command(flatten)]
    stream: Named,
    /// Topic filters whose messages are kept
    #[arg(required_unless_present = "update", value_name = "FILTER")]
    from: Vec<String>,
    /// Remove messages of this age [default: 7d]
    #[arg(long, value_name = "DURATION")]
    max_age: Option<String>,
    /// Keep at most this many messages [default: 1000000]
    #[arg(long, value_name = "N")]
    max_messages: Option<u64>,
    /// Keep at most this much data [default: 256MiB]
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Role whose clients may read the stream over MQTT; repeat it for more, or give '' for none [default: none]
    #[arg(long = "reader", value_name = "ROLE")]
    readers: Vec<String>,
    /// Replace all settings of an existing stream, except an omitted limit whose default would remove stored messages
    #[arg(long)]
    replace: bool,
    /// Change only the given settings of an existing stream; FILTER and --reader each replace their whole list
    #[arg(long, conflicts_with = "replace")]
    update: bool,
}

#[derive(Debug, Args)]
pub(crate) struct MessagesArguments {
    /// Where to begin
    #[arg(long, value_name = "START", default_value = "earliest", allow_hyphen_values = true)]
    from: String,
    #[command(flatten)]
    selection: Selection,
    /// List the newest message first
    #[arg(long)]
    newest_first: bool,
    #[command(flatten)]
    limit: Limit,
    #[command(flatten)]
    stream: Named,
}

/// The options that a listing and a replay share.
#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Where to end [default: at the newest message]
    #[arg(long, value_name = "START", allow_hyphen_values = true)]
    pub(super) until: Option<String>,
    /// Select only the messages whose topic matches this filter
    #[arg(long, value_name = "FILTER")]
    pub(super) topic: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeArguments {
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    stream: Named,
}

pub(super) async fn add(arguments: AddArguments) -> anyhow::Result<()> {
    let AddArguments {
        stream: Named { name, target },
        from,
        max_age,
        max_messages,
        max_bytes,
        readers,
        replace,
        update,
    } = arguments;
    let from = Some(from).filter(|from| !from.is_empty());
    let readers = Some(readers).filter(|readers| !readers.is_empty());
    let readers = readers.map(|roles| roles.into_iter().filter(|role| !role.is_empty()).collect::<Vec<_>>());
    let settings = [
        ("name", json!(name)),
        ("type", json!("stream")),
        ("from", json!(from)),
        ("max_age", json!(max_age)),
        ("max_messages", json!(max_messages)),
        ("max_bytes", json!(max_bytes)),
        ("readers", json!(readers)),
    ];
    let given = settings.into_iter().filter(|(_, value)| !value.is_null());
    let mut definition =
        ConnectorDefinition(given.map(|(key, value)| (key.to_owned(), value)).collect::<Map<_, _>>());
    if !update {
        zwerm_connector_runtime::parse(&definition.0)?;
    }
    let connectors = Connectors::at(&target).await?;
    let old = connectors.list().await?.items.into_iter().find(|old| old.name == name);
    let mut notes = Vec::new();
    match old.as_ref().filter(|old| old.definition != definition) {
        Some(old) if update => {
            ensure!(old.stream.is_some(), "the connector {name} is not a stream; choose another name");
            let given = std::mem::replace(&mut definition, old.definition.clone());
            definition.0.extend(given.0);
        }
        Some(old) if replace => notes = omitted::keep_needed_limits(&connectors, old, &mut definition).await,
        Some(_) => bail!(
            "the connector {name} exists with other settings; see `zwerm ctl connector show {name}`, and add --replace to \
             replace all of them, or --update to change only the given ones"
        ),
        None => ensure!(
            !update || old.is_some(),
            "there is no stream {name} to update; omit --update to create it"
        ),
    }
    let mut change = connectors.put(&name, &definition).await?;
    change.warnings.extend(notes);
    let changed = old.iter().filter(|old| old.definition != definition);
    change.warnings.extend(changed.flat_map(|old| losses::of_changing(old, &definition)));
    let outcome = if change.outcome == ConnectorOutcome::Created { "new stream" } else { "changed" };
    print_change(&change, &target, [outcome, "unchanged"])
}

pub(super) async fn messages(arguments: MessagesArguments) -> anyhow::Result<()> {
    let MessagesArguments {
        from,
        selection: Selection { until, topic },
        newest_first,
        limit,
        stream: Named { name, target },
    } = arguments;
    let payload_bytes = Some(if target.json { u32::MAX } else { SHOWN_PAYLOAD_BYTES });
    let newest_first = Some(newest_first);
    let query =
        StreamQuery { from: Some(from), until, topic, newest_first, payload_bytes, ..StreamQuery::default() };
    let listing = Listing {
        path: with_query(&path(&name, "/messages")?, &query)?,
        limit,
        json: target.json,
        headings: &["<TIME", "<ID", "<TOPIC", "<PAYLOAD"],
        if_empty: &format!(
            "the stream {name} has no such messages; `zwerm ctl connector show {name}` says what it keeps"
        ),
    };
    listing.print(&target.any().await?.0, row).await
}

fn row(message: &StreamMessage) -> Vec<String> {
    let time = zwerm_state_machine::format_time(message.received_ms);
    vec![time, cell(&message.id), cell(&message.topic), cell(&payload_line(&message.payload))]
}

pub(super) async fn purge(
    PurgeArguments { confirmation, stream: Named { name, target } }: PurgeArguments,
) -> anyhow::Result<()> {
    let is_stream = Connectors::at(&target).await?.get(&name).await?.stream.is_some();
    ensure!(is_stream, "the connector {name} is not a stream, so its queue cannot be purged");
    let path = client_path(&client_id(&name, 0), "/queue/purge")?;
    Bulk { path, verb: Verb::DELETE, noun: "message" }.run(&target, confirmation).await
}
