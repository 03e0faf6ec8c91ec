//! Validates the settings of a PostgreSQL sink.
//!
//! Start at [`Settings::parse`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use zwerm_connector::{BatchLimits, Common, Invalid, SecretFile, TlsFiles, TlsMode, parse_settings};

use crate::columns::{Layout, Mapping};
use crate::url::Url;

const DEFAULT_TABLE: &str = "mqtt_messages";
const DEFAULT_BATCH: usize = 1_000;
/// A larger batch would never fill, because a worker has at most 4,096 unacknowledged messages.
const MAX_BATCH: usize = 4_000;
const MAX_BATCH_BYTES: usize = 4 << 20;
const DEFAULT_LINGER_MS: u64 = 100;
const MAX_LINGER_MS: u64 = 60_000;
/// PostgreSQL silently shortens longer names.
const MAX_NAME_BYTES: usize = 63;

/// The settings as they are written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    url: String,
    password_file: Option<SecretFile>,
    tls: Option<bool>,
    tls_mode: Option<TlsMode>,
    ca: Option<SecretFile>,
    cert: Option<SecretFile>,
    key: Option<SecretFile>,
    table: Option<String>,
    columns: Option<BTreeMap<String, Mapping>>,
    idempotency_key: Option<Vec<String>>,
    batch: Option<usize>,
    linger_ms: Option<u64>,
}

/// Valid settings.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The servers, the user and the database, without a password.
    pub(crate) url: Url,
    pub(crate) password_file: Option<SecretFile>,
    /// The TLS settings, or `None` if TLS is off.
    pub(crate) tls: Option<TlsFiles>,
    /// The name of the table, quoted for SQL.
    pub(crate) table: String,
    pub(crate) layout: Layout,
    /// The columns that identify a message. If there are none, duplicates are stored.
    pub(crate) idempotency_key: BTreeSet<String>,
    pub(crate) limits: BatchLimits,
}

impl Settings {
    pub(crate) fn parse(common: &Common, settings: Map<String, Value>) -> Result<Self, Invalid> {
        let written: Written = parse_settings(settings)?;
        common.require_from()?;
        let has_tls = written.tls != Some(false);
        let url = Url::parse(&written.url, has_tls, true).map_err(|problem| Invalid::new("url", problem))?;
        let files = TlsFiles::new(written.ca, written.cert, written.key)?
            .with_mode(written.tls_mode.or(url.tls_mode))?;
        let tls = match written.tls {
            Some(false) if files.files().is_empty() => None,
            Some(false) => return Err(Invalid::new("tls", "ca, cert and key need TLS; remove tls = false")),
            _ => Some(files),
        };
        let layout = layout(written.columns)?;
        Ok(Self {
            url,
            password_file: written.password_file,
            tls,
            table: table(written.table.as_deref().unwrap_or(DEFAULT_TABLE))?,
            idempotency_key: idempotency_key(written.idempotency_key, &layout)?,
            layout,
            limits: limits(written.batch, written.linger_ms)?,
        })
    }
}

fn is_name(name: &str) -> bool {
    (1..=MAX_NAME_BYTES).contains(&name.len()) && !name.contains(char::is_control)
}

/// Returns a string constant, whose meaning does not depend on `standard_conforming_strings`.
pub(crate) fn literal(text: &str) -> String {
    format!("E'{}'", text.replace('\\', "\\\\").replace('\'', "''"))
}

/// Quotes a name for SQL.
pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes names for SQL, and separates them with commas.
pub(crate) fn quote_all<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    names.into_iter().map(|name| quote(name)).collect::<Vec<_>>().join(", ")
}

fn table(name: &str) -> Result<String, Invalid> {
    let parts: Vec<_> = name.split('.').collect();
    if name.contains(['{', '}']) {
        return Err(Invalid::new(
            "table",
            "a table name cannot be a template; define one connector per table",
        ));
    }
    if parts.len() > 2 || !parts.iter().all(|part| is_name(part)) || name.contains('"') {
        let problem =
            format!("expected TABLE or SCHEMA.TABLE without quotes, each of 1 to {MAX_NAME_BYTES} bytes");
        return Err(Invalid::new("table", problem));
    }
    Ok(parts.into_iter().map(quote).collect::<Vec<_>>().join("."))
}

fn layout(columns: Option<BTreeMap<String, Mapping>>) -> Result<Layout, Invalid> {
    let Some(columns) = columns else { return Ok(Layout::default_table()) };
    if columns.is_empty() {
        return Err(Invalid::new(
            "columns",
            "list at least one column, or omit this to use the default table",
        ));
    }
    if !columns.keys().all(|name| is_name(name)) {
        let problem = format!("expected names of 1 to {MAX_NAME_BYTES} bytes, without control characters");
        return Err(Invalid::new("columns", problem));
    }
    Ok(Layout::custom(columns))
}

fn idempotency_key(written: Option<Vec<String>>, layout: &Layout) -> Result<BTreeSet<String>, Invalid> {
    let problem = if written.is_some() {
        "expected only columns that the connector fills; add the others to columns"
    } else {
        "there is no column id; add id = { field = \"id\" } to columns, name the columns that identify a \
         message, or set idempotency_key = [] to accept duplicates"
    };
    let key = written.unwrap_or_else(|| vec!["id".to_owned()]);
    if !key.iter().all(|name| layout.contains(name)) {
        return Err(Invalid::new("idempotency_key", problem));
    }
    Ok(key.into_iter().collect())
}

fn limits(batch: Option<usize>, linger_ms: Option<u64>) -> Result<BatchLimits, Invalid> {
    let messages = batch.unwrap_or(DEFAULT_BATCH);
    let linger_ms = linger_ms.unwrap_or(DEFAULT_LINGER_MS);
    if !(1..=MAX_BATCH).contains(&messages) {
        return Err(Invalid::new("batch", format!("expected a number from 1 to {MAX_BATCH}")));
    }
    if linger_ms > MAX_LINGER_MS {
        return Err(Invalid::new("linger_ms", format!("expected a number from 0 to {MAX_LINGER_MS}")));
    }
    Ok(BatchLimits { messages, bytes: MAX_BATCH_BYTES, linger: Duration::from_millis(linger_ms) })
}
