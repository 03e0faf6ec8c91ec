//! `zwerm ctl retained import`: publishes the messages of a file that `retained_export.rs` has written.
//!
//! A file that is cut or in another format is not imported at all. A message that cannot be published is reported, and does not
//! hold back the others. Start at [`import`].

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use serde::Deserialize;
use serde_json::json;
use zwerm_api_types::{NewMessage, Properties, Published};
use zwerm_credentials::text;
use zwerm_terminal::{count, note, one_line, print, print_json};
use zwerm_wire::TopicName;

use super::bulk::{Confirmation, ask};
use super::retained_export::{MAX_TEXT_BYTES, Progress};
use super::target::{NodeClient, Rejected, Target};
use super::values::now_ms;

pub(super) const IMPORT: &str = "\
Examples:
  zwerm ctl retained import plant.jsonl          check the file, and ask before publishing its messages
  zwerm ctl retained import plant.jsonl --yes

The messages replace the retained values of their topics, and current subscribers receive them. Those that have expired
are skipped. A message that cannot be published is reported, and the exit code is then 1, but the others are imported.
An import that fails can be repeated.";

/// The limits of a batch, which one message can exceed.
const BATCH_BYTES: usize = 1024 * 1024;
const BATCH_MESSAGES: usize = 500;
/// The longest text with all its bytes escaped, and its properties. That also fits the largest payload in Base64.
const MAX_LINE_BYTES: u64 = 7 * MAX_TEXT_BYTES as u64;
/// How many failed lines are reported one by one.
const MAX_REPORTED_LINES: u64 = 100;
/// The length of a reported cause in characters. A cause can quote a payload.
const MAX_CAUSE_CHARS: usize = 300;

#[derive(Debug, Args)]
pub(super) struct ImportArguments {
    /// File that `zwerm ctl retained export` has written
    file: PathBuf,
    #[command(flatten)]
    confirmation: Confirmation,
    #[command(flatten)]
    target: Target,
}

/// What an import reads of a line.
#[derive(Deserialize)]
struct Line {
    topic: String,
    qos: u8,
    expires_ms: Option<u64>,
    #[serde(default)]
    properties: Properties,
    payload: LinePayload,
}

#[derive(Deserialize)]
#[serde(expecting = "an object with `text` or `base64`")]
struct LinePayload {
    text: Option<String>,
    base64: Option<String>,
    #[serde(default)]
    truncated: bool,
}

impl Line {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let line = serde_json::from_str(text).map_err(|error| anyhow!(shorten(&error.to_string())));
        line.context("expected a JSON object as `zwerm ctl retained export` writes it")
    }

    /// Returns the message, or `None` if it has expired.
    fn into_message(self, now_ms: u64) -> anyhow::Result<Option<NewMessage>> {
        let Self { topic, qos, expires_ms, properties, payload } = self;
        TopicName::new(topic.as_str()).context("invalid topic")?;
        ensure!(!topic.starts_with("$delayed/"), "invalid topic: a retained message has no delay");
        ensure!(qos <= 2, "invalid qos: expected 0, 1 or 2");
        ensure!(!payload.truncated, "the payload is truncated");
        let bytes = match (payload.text, payload.base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(base64)) => STANDARD.decode(base64).context("invalid `base64`")?,
            _ => return Err(anyhow!("the payload needs either `text` or `base64`")),
        };
        ensure!(!bytes.is_empty(), "the payload is empty, which would delete the retained message");
        if expires_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return Ok(None);
        }
        let seconds_until = |at_ms: u64| u32::try_from((at_ms - now_ms).div_ceil(1_000)).unwrap_or(u32::MAX);
        Ok(Some(NewMessage {
            topic,
            payload: None,
            payload_base64: Some(STANDARD.encode(bytes)),
            qos,
            retain: true,
            expiry_s: expires_ms.map(seconds_until),
            properties: Some(properties),
        }))
    }
}

/// Cuts the middle out of a long cause, and escapes it for a terminal.
fn shorten(cause: &str) -> String {
    let head = cause.char_indices().nth(MAX_CAUSE_CHARS / 2).map(|(index, _)| index);
    let tail = cause.char_indices().nth_back(MAX_CAUSE_CHARS / 2).map(|(index, _)| index);
    match head.zip(tail) {
        Some((head, tail)) if head < tail => one_line(&format!("{}…{}", &cause[..head], &cause[tail..])),
        _ => one_line(cause),
    }
}

/// Returns each line that is not blank, with its number.
fn lines(file: &Path) -> anyhow::Result<impl Iterator<Item = anyhow::Result<(u64, Line)>>> {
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
            Ok(line) => match text::read(line).as_deref().map(str::trim_ascii) {
                None => Err(anyhow!("invalid UTF-8; save the file as UTF-8")),
                Some("") => return None,
                Some(text) => Line::parse(text),
            },
            Err(error) => Err(anyhow!("{error}")),
        };
        Some(parsed.map(|line| (number, line)).with_context(|| format!("{name}, line {number}")))
    }))
}

/// What has become of the lines of a file, or would.
struct Tally<'a> {
    file: &'a Path,
    published: u64,
    expired: u64,
    failed: u64,
}

impl Tally<'_> {
    fn fail(&mut self, number: u64, cause: &str) {
        self.failed += 1;
        if self.failed <= MAX_REPORTED_LINES {
            note(&format!("{}, line {number}: {}", self.file.display(), shorten(cause)));
        }
    }

    fn describe(&self, verb: &str) -> String {
        let expired = self.expired;
        let skipped = if expired > 0 { format!("; {expired} more have expired") } else { String::new() };
        format!("{verb} {}{skipped}\n", count(self.published, "retained message"))
    }
}

pub(super) async fn import(
    ImportArguments { file, confirmation, target }: ImportArguments,
) -> anyhow::Result<()> {
    let mut tally = Tally { file: &file, published: 0, expired: 0, failed: 0 };
    for line in lines(&file)? {
        let (number, line) = line.context("nothing was imported")?;
        match line.into_message(now_ms()) {
            Ok(Some(_)) => tally.published += 1,
            Ok(None) => tally.expired += 1,
            Err(error) => tally.fail(number, &format!("{error:#}")),
        }
    }
    let plan = tally.describe("this would publish");
    if !confirmation.dry_run && tally.published > 0 {
        let (node, _) = target.any().await?;
        if !confirmation.yes {
            ask(&plan)?;
        }
        (tally.published, tally.expired) = (0, 0);
        let outcome = publish_all(&node, &mut tally).await;
        outcome.with_context(|| format!("stopped after {}", count(tally.published, "retained message")))?;
    }
    let Tally { published, expired, failed, .. } = tally;
    if target.json {
        let confirmed = !confirmation.dry_run;
        print_json(&json!({"count": published, "expired": expired, "failed": failed, "confirmed": confirmed}))
    } else {
        print(&if confirmation.dry_run { plan } else { tally.describe("imported") })
    }
    // A closed output is no error, so it must not hide this one.
    .or_else(|error| if failed == 0 { Err(error) } else { Ok(()) })?;
    ensure!(failed == 0, "{} cannot be imported", count(failed, "line"));
    Ok(())
}

/// Messages with the numbers of their lines.
type Batch = [(u64, NewMessage)];

async fn publish_all(node: &NodeClient, tally: &mut Tally<'_>) -> anyhow::Result<()> {
    let mut progress = Progress::new("imported");
    let mut batch = Vec::new();
    let mut bytes = 0;
    for line in lines(tally.file)? {
        let (number, line) = line?;
        // The check before the import has reported an invalid one.
        let Ok(message) = line.into_message(now_ms()) else { continue };
        let Some(message) = message else {
            tally.expired += 1;
            continue;
        };
        let size = serde_json::to_vec(&message)?.len();
        if batch.len() == BATCH_MESSAGES || bytes + size > BATCH_BYTES {
            publish(node, &std::mem::take(&mut batch), tally).await?;
            bytes = 0;
            progress.report(tally.published);
        }
        batch.push((number, message));
        bytes += size;
    }
    publish(node, &batch, tally).await
}

/// Publishes a batch. A node rejects all of it if one message is invalid, so it is then halved until that one is alone.
async fn publish(node: &NodeClient, batch: &Batch, tally: &mut Tally<'_>) -> anyhow::Result<()> {
    let Some((first_number, first)) = batch.first() else { return Ok(()) };
    let messages: Vec<_> = batch.iter().map(|(_, message)| message).collect();
    let is_large = first.payload_base64.as_ref().is_some_and(|payload| payload.len() > BATCH_BYTES);
    match node.change::<Published>("/api/v1/publish", &messages).await {
        Ok(Published { results }) => {
            for ((number, _), result) in batch.iter().zip(results) {
                if result.accepted {
                    tally.published += 1;
                } else {
                    tally.fail(*number, &format!("the message was rejected: {}", result.reason));
                }
            }
        }
        Err(error) if is_invalid(&error) && batch.len() > 1 => {
            let (front, back) = batch.split_at(batch.len() / 2);
            Box::pin(publish(node, front, tally)).await?;
            Box::pin(publish(node, back, tally)).await?;
        }
        Err(error) if is_invalid(&error) => tally.fail(*first_number, &format!("{error:#}")),
        // A node may close the connection on a request that is too large, before its response can be read.
        Err(error) if is_large => {
            tally.fail(*first_number, &format!("{error:#}; the message may exceed mqtt.max_packet_size"));
        }
        Err(error) => {
            return Err(error.context(format!("failed to publish the messages from {:?} on", first.topic)));
        }
    }
    Ok(())
}

fn is_invalid(error: &anyhow::Error) -> bool {
    error.downcast_ref().is_some_and(Rejected::is_about_body)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(changes: &serde_json::Value) -> anyhow::Result<Option<NewMessage>> {
        let mut line = json!({"topic": "a", "qos": 1, "payload": {"text": "on"}});
        line.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        Line::parse(&line.to_string())?.into_message(10_000)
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

    #[test]
    fn a_byte_order_mark_is_ignored_and_another_encoding_is_an_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let line =
            |topic: &[u8]| [br#"{"qos":0,"payload":{"text":"on"},"topic":""#, topic, b"\"}\r\n"].concat();
        let contents = [b"\xef\xbb\xbf".to_vec(), line("büro".as_bytes()), line(b"b\xfcro")].concat();
        std::fs::write(&file, contents).unwrap();
        let mut lines = lines(file.path()).unwrap();
        assert_eq!(lines.next().unwrap().unwrap().1.topic, "büro");
        let error = format!("{:#}", lines.next().unwrap().err().unwrap());
        assert!(error.ends_with("line 2: invalid UTF-8; save the file as UTF-8"), "{error}");
    }

    #[test]
    fn an_error_does_not_quote_a_whole_payload() {
        let error = format!("{:#}", parsed(&json!({"payload": "ü".repeat(10_000)})).unwrap_err());
        assert!(error.chars().count() < 400 && error.contains("`text` or `base64`"), "{error}");
    }
}
