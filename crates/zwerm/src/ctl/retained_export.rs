//! `zwerm ctl retained export`. The file has one message per line, as `GET /retained/message` returns it.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde_json::json;
use tokio::time::Instant;
use zwerm_api_types::{Page, Payload, RetainedMessage, RetainedMessageQuery, RetainedQuery};
use zwerm_terminal::{count, note, print, print_json};

use super::bulk::PROGRESS_INTERVAL;
use super::target::{NodeClient, Target, with_query};
use super::values::payload_bytes;
use crate::new_file::{NewFile, ensure_absent};

pub(super) const EXPORT: &str = "\
Examples:
  zwerm ctl retained export all.jsonl            save all retained messages, except those that start with $
  zwerm ctl retained export plant.jsonl --filter 'plant/#'

Each line of the file is a JSON object with the topic, the QoS, the expiry, the properties and the payload. An existing
file is never replaced, and it has the suffix .partial until it is complete.";

/// Longer text is written in Base64, because JSON needs up to six bytes for one byte of text.
pub(super) const MAX_TEXT_BYTES: usize = 64 << 20;
/// How often a large message is read again because it was replaced meanwhile.
const MAX_READS: usize = 5;

#[derive(Debug, Args)]
pub(super) struct ExportArguments {
    /// File to create
    file: PathBuf,
    /// Topic filter, which can contain the wildcards + and #
    #[arg(long, default_value = "#")]
    filter: String,
    #[command(flatten)]
    target: Target,
}

/// Reads a retained message with its whole payload, in parts if it is large.
pub(super) async fn read_whole(node: &NodeClient, topic: &str) -> anyhow::Result<RetainedMessage> {
    let read = async |offset: Option<u32>| {
        let query = RetainedMessageQuery { topic: topic.to_owned(), offset };
        node.inspect::<RetainedMessage>(&with_query("/api/v1/retained/message", &query)?).await
    };
    'again: for _ in 0..MAX_READS {
        let first = read(None).await?;
        let mut bytes = payload_bytes(&first.payload)?;
        while (bytes.len() as u64) < first.summary.size {
            let part = read(Some(u32::try_from(bytes.len())?)).await?;
            let more = payload_bytes(&part.payload)?;
            if part.summary != first.summary || more.is_empty() {
                continue 'again;
            }
            bytes.extend(more);
        }
        let (text, base64) = match String::from_utf8(bytes) {
            Ok(text) if text.len() <= MAX_TEXT_BYTES => (Some(text), None),
            Ok(text) => (None, Some(STANDARD.encode(text))),
            Err(binary) => (None, Some(STANDARD.encode(binary.as_bytes()))),
        };
        return Ok(RetainedMessage { payload: Payload { text, base64, truncated: false }, ..first });
    }
    bail!(
        "the retained message of {topic:?} is replaced faster than it can be read; read it with `zwerm sub`"
    )
}

pub(super) async fn export(ExportArguments { file, filter, target }: ExportArguments) -> anyhow::Result<()> {
    let name = file.display();
    ensure!(file != Path::new("-"), "cannot export to standard output; name a file");
    ensure_absent(&file)?;
    let (node, _) = target.any().await?;
    let new = NewFile::create(&file)?;
    let mut out = BufWriter::new(new.file());
    let written = write_messages(&node, filter, &mut out).await;
    let exported = written.with_context(|| format!("failed to export to {name}"))?;
    out.into_inner()
        .map_err(|error| error.into_error())
        .with_context(|| format!("failed to write {name}"))?;
    new.finish()?;
    if target.json {
        return print_json(&json!({"exported": exported}));
    }
    print(&format!("exported {} to {name}\n", count(exported, "retained message")))
}

async fn write_messages(node: &NodeClient, filter: String, out: &mut impl Write) -> anyhow::Result<u64> {
    let mut query = RetainedQuery { filter: Some(filter), limit: Some(1_000), ..RetainedQuery::default() };
    let mut exported = 0;
    let mut progress = Progress::new("exported");
    loop {
        let page: Page<RetainedMessage> =
            node.inspect(&with_query("/api/v1/retained/messages", &query)?).await?;
        if let Some(missing) = page.missing.first() {
            bail!("the export would be incomplete: {}", missing.message);
        }
        for mut message in page.items {
            if message.payload.truncated || message.properties_truncated {
                message = read_whole(node, &message.summary.topic).await?;
            }
            let topic = &message.summary.topic;
            ensure!(
                !message.properties_truncated,
                "the user properties of {topic:?} are too large for the HTTP API"
            );
            serde_json::to_writer(&mut *out, &message)?;
            out.write_all(b"\n")?;
            exported += 1;
        }
        query.after = page.next;
        if query.after.is_none() {
            return Ok(exported);
        }
        progress.report(exported);
    }
}

/// Reports on standard error how far a long run has come.
pub(super) struct Progress {
    verb: &'static str,
    reported: Instant,
}

impl Progress {
    pub(super) fn new(verb: &'static str) -> Self {
        Self { verb, reported: Instant::now() }
    }

    pub(super) fn report(&mut self, messages: u64) {
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            note(&format!("{} {} so far", self.verb, count(messages, "retained message")));
        }
    }
}
