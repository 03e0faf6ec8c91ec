//! `zwerm ctl retained export` and `import`. The file has one message per line, as `GET /retained/message` returns it.

use std::fs::{self, File, OpenOptions};
use std::io::{BufRead as _, BufReader, BufWriter, Read as _, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use zwerm_api_types::{
    NewMessage, Page, Payload, Properties, Published, RetainedMessage, RetainedMessageQuery, RetainedQuery,
};
use zwerm_terminal::{count, note, print, print_json};
use zwerm_wire::TopicName;

use super::bulk::{Confirmation, PROGRESS_INTERVAL, ask};
use super::target::{NodeClient, Target, with_query};
use super::values::{now_ms, payload_bytes};

pub(super) const EXPORT: &str = "\
Examples:
  zwerm ctl retained export all.jsonl            save all retained messages, except those that start with $
  zwerm ctl retained export plant.jsonl --filter 'plant/#'

Each line of the file is a JSON object with the topic, the QoS, the expiry, the properties and the payload. An existing
file is never replaced, and a failed export leaves none.";

pub(super) const IMPORT: &str = "\
Examples:
  zwerm ctl retained import plant.jsonl          check the file, and ask before publishing its messages
  zwerm ctl retained import plant.jsonl --yes

The messages replace the retained values of their topics, and current subscribers receive them. Those that have expired
are skipped. An import that fails can be repeated.";

/// The size of a request to publish, as JSON. The API accepts 8 MiB.
const MAX_REQUEST_BYTES: usize = 8_000_000;
/// The limits of a batch, which one message can exceed.
const BATCH_BYTES: usize = 1024 * 1024;
const BATCH_MESSAGES: usize = 500;
/// JSON needs up to six bytes for one byte of text.
const MAX_LINE_BYTES: u64 = 6 * MAX_REQUEST_BYTES as u64;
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

#[derive(Debug, Args)]
pub(super) struct ImportArguments {
    /// File that `zwerm ctl retained export` has written
    file: PathBuf,
    #[command(flatten)]
    confirmation: Confirmation,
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
            Ok(text) => (Some(text), None),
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
    ensure!(file.symlink_metadata().is_err(), "{name} exists; remove it, or choose another name");
    let (node, _) = target.any().await?;
    let partial = file.with_added_extension(format!("{}.partial", std::process::id()));
    let out = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial);
    let mut out = BufWriter::new(out.with_context(|| format!("failed to create {name}"))?);
    let written = async {
        let exported = write_messages(&node, filter, &mut out).await?;
        out.into_inner()?.sync_all()?;
        fs::rename(&partial, &file)?;
        File::open(std::path::absolute(&file)?.parent().unwrap_or(&file))?.sync_all()?;
        anyhow::Ok(exported)
    };
    let exported = written.await.inspect_err(|_| drop(fs::remove_file(&partial)));
    let exported = exported.with_context(|| format!("failed to export to {name}"))?;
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

/// What an import reads of a line.
#[derive(Deserialize)]
struct Line {
    topic: String,
    qos: u8,
    expires_ms: Option<u64>,
    #[serde(default)]
    properties: Properties,
    payload: Payload,
}

/// Returns the message of a line with its size as JSON, or `None` if it has expired.
fn parse(line: &[u8], now_ms: u64) -> anyhow::Result<Option<(NewMessage, usize)>> {
    let Line { topic, qos, expires_ms, properties, payload } = serde_json::from_slice(line)
        .context("expected a JSON object as `zwerm ctl retained export` writes it")?;
    TopicName::new(topic.as_str()).context("invalid topic")?;
    ensure!(!topic.starts_with("$delayed/"), "invalid topic: a retained message has no delay");
    ensure!(qos <= 2, "invalid qos: expected 0, 1 or 2");
    ensure!(!payload.truncated, "the payload is truncated");
    ensure!(
        payload.text.is_some() != payload.base64.is_some(),
        "the payload needs either `text` or `base64`"
    );
    let bytes = payload_bytes(&payload)?;
    ensure!(!bytes.is_empty(), "the payload is empty, which would delete the retained message");
    if expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
        return Ok(None);
    }
    let message = NewMessage {
        topic,
        payload: None,
        payload_base64: Some(STANDARD.encode(bytes)),
        qos,
        retain: true,
        expiry_s: expires_ms.map(|at_ms| u32::try_from((at_ms - now_ms).div_ceil(1_000)).unwrap_or(u32::MAX)),
        properties: Some(properties),
    };
    let size = serde_json::to_vec(&message)?.len();
    ensure!(
        size <= MAX_REQUEST_BYTES,
        "the message is too large for the HTTP API; publish it with `zwerm pub`"
    );
    Ok(Some((message, size)))
}

/// Returns the result of [`parse`] for each line that is not blank.
fn messages(
    file: &Path,
) -> anyhow::Result<impl Iterator<Item = anyhow::Result<Option<(NewMessage, usize)>>>> {
    let name = file.display();
    let metadata = file.metadata().with_context(|| format!("failed to read {name}"))?;
    ensure!(
        metadata.is_file(),
        "{name} is not a regular file, which is needed to check it before the import"
    );
    let mut reader = BufReader::new(File::open(file).with_context(|| format!("failed to read {name}"))?);
    let lines = std::iter::from_fn(move || {
        let mut line = Vec::new();
        let read = reader.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line);
        read.map(|count| (count > 0).then_some(line)).transpose()
    });
    Ok(lines.zip(1_u64..).filter_map(move |(line, number)| {
        let parsed = match &line {
            Ok(line) => match line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(line).trim_ascii() {
                [] => return None,
                text => parse(text, now_ms()),
            },
            Err(error) => Err(anyhow::anyhow!("{error}")),
        };
        Some(parsed.with_context(|| format!("{name}, line {number}")))
    }))
}

pub(super) async fn import(
    ImportArguments { file, confirmation, target }: ImportArguments,
) -> anyhow::Result<()> {
    let (mut valid, mut expired) = (0, 0);
    for message in messages(&file)? {
        *(if message.context("nothing was imported")?.is_some() { &mut valid } else { &mut expired }) += 1;
    }
    let report = |verb: &str, imported: u64, expired: u64| {
        let skipped = if expired > 0 { format!("; {expired} more have expired") } else { String::new() };
        format!("{verb} {}{skipped}\n", count(imported, "retained message"))
    };
    let plan = report("this would publish", valid, expired);
    let mut imported = valid;
    if !confirmation.dry_run && valid > 0 {
        let (node, _) = target.any().await?;
        if !confirmation.yes {
            ask(&plan)?;
        }
        imported = 0;
        let outcome = publish_all(&node, &file, &mut imported).await;
        outcome.with_context(|| format!("stopped after {}", count(imported, "retained message")))?;
        expired += valid.saturating_sub(imported);
    }
    if target.json {
        return print_json(
            &json!({"count": imported, "expired": expired, "confirmed": !confirmation.dry_run}),
        );
    }
    print(&if confirmation.dry_run { plan } else { report("imported", imported, expired) })
}

/// `imported` is kept up to date, also if this fails.
async fn publish_all(node: &NodeClient, file: &Path, imported: &mut u64) -> anyhow::Result<()> {
    let mut progress = Progress::new("imported");
    let mut batch = Vec::new();
    let mut bytes = 0;
    for message in messages(file)? {
        let Some((message, size)) = message? else { continue };
        if batch.len() == BATCH_MESSAGES || bytes + size > BATCH_BYTES {
            *imported += publish(node, std::mem::take(&mut batch)).await?;
            bytes = 0;
            progress.report(*imported);
        }
        batch.push(message);
        bytes += size;
    }
    *imported += publish(node, batch).await?;
    Ok(())
}

async fn publish(node: &NodeClient, batch: Vec<NewMessage>) -> anyhow::Result<u64> {
    let Some(first) = batch.first() else { return Ok(0) };
    let published = node.change::<Published>("/api/v1/publish", &batch).await;
    let results = published
        .with_context(|| format!("failed to publish the messages from {:?} on", first.topic))?
        .results;
    if let Some((message, result)) = batch.iter().zip(&results).find(|(_, result)| !result.accepted) {
        bail!("the message to {:?} was rejected: {}", message.topic, result.reason);
    }
    Ok(batch.len() as u64)
}

/// Reports on standard error how far a long run has come.
struct Progress {
    verb: &'static str,
    reported: Instant,
}

impl Progress {
    fn new(verb: &'static str) -> Self {
        Self { verb, reported: Instant::now() }
    }

    fn report(&mut self, messages: u64) {
        if self.reported.elapsed() >= PROGRESS_INTERVAL {
            self.reported = Instant::now();
            note(&format!("{} {} so far", self.verb, count(messages, "retained message")));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(changes: &serde_json::Value) -> anyhow::Result<Option<NewMessage>> {
        let mut line = json!({"topic": "a", "qos": 1, "payload": {"text": "on", "truncated": false}});
        line.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        Ok(parse(line.to_string().as_bytes(), 10_000)?.map(|(message, _)| message))
    }

    #[test]
    fn a_message_keeps_the_time_at_which_it_expires() {
        assert_eq!(parsed(&json!({"expires_ms": 12_500})).unwrap().unwrap().expiry_s, Some(3));
        assert!(parsed(&json!({"expires_ms": 10_000})).unwrap().is_none());
    }

    #[test]
    fn a_line_that_would_lose_data_is_rejected() {
        for (changes, cause) in [
            (json!({"payload": {"text": "o", "truncated": true}}), "truncated"),
            (json!({"payload": {"text": "", "truncated": false}}), "would delete"),
            (json!({"payload": {"truncated": false}}), "either"),
            (json!({"topic": "a/#"}), "invalid topic"),
            (json!({"qos": 3}), "invalid qos"),
        ] {
            let error = parsed(&changes).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
    }
}
