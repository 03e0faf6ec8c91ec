//! Validates the settings of a Kafka sink.
//!
//! Start at [`Settings::parse`].

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Map, Value};
use zwerm_connector::{
    BatchLimits, Common, Invalid, SecretFile, Template, TlsFiles, TlsMode, parse_settings,
};

/// A larger batch would never fill, because a worker has at most 4,096 unacknowledged messages.
const MAX_BATCH: usize = 4_000;
const MAX_BROKERS: usize = 16;
const MAX_TOPIC_BYTES: usize = 249;
/// Kafka's default limit, `message.max.bytes`, applies to a whole batch of one partition, and is a little above 1 MiB.
const MAX_BATCH_BYTES: usize = 1_000_000;
/// The highest value of `max_record_bytes`.
pub(crate) const MAX_RECORD_BYTES: usize = 64 << 20;
/// What [`is_topic_name`] accepts.
pub(crate) const TOPIC_RULE: &str = "1 to 249 letters, digits, periods, underscores and hyphens";

/// The settings as they are written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    brokers: Vec<String>,
    topic: Template,
    key: Option<Template>,
    tls: Option<bool>,
    tls_mode: Option<TlsMode>,
    ca: Option<SecretFile>,
    cert: Option<SecretFile>,
    /// The private key, which other types call `key`.
    cert_key: Option<SecretFile>,
    sasl: Option<Mechanism>,
    user: Option<String>,
    password_file: Option<SecretFile>,
    batch: Option<usize>,
    linger_ms: Option<usize>,
    max_record_bytes: Option<usize>,
    compression: Option<Compression>,
}

/// How batches are compressed.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Compression {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Compression> for krafka::Compression {
    fn from(compression: Compression) -> Self {
        match compression {
            Compression::None => Self::None,
            Compression::Gzip => Self::Gzip,
            Compression::Snappy => Self::Snappy,
            Compression::Lz4 => Self::Lz4,
            Compression::Zstd => Self::Zstd,
        }
    }
}

/// A SASL mechanism.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) enum Mechanism {
    #[serde(rename = "plain", alias = "PLAIN")]
    Plain,
    #[serde(rename = "scram-sha-256", alias = "SCRAM-SHA-256")]
    ScramSha256,
    #[serde(rename = "scram-sha-512", alias = "SCRAM-SHA-512")]
    ScramSha512,
}

/// How to authenticate.
#[derive(Debug)]
pub(crate) struct Sasl {
    pub(crate) mechanism: Mechanism,
    pub(crate) user: String,
    pub(crate) password_file: SecretFile,
}

/// Valid settings.
#[derive(Debug)]
pub(crate) struct Settings {
    /// The bootstrap brokers, each as `HOST:PORT`. There is at least one.
    pub(crate) brokers: Vec<String>,
    pub(crate) topic: Template,
    /// The key of a record, or `None` if records have no key.
    pub(crate) key: Option<Template>,
    /// The TLS settings, or `None` if TLS is off.
    pub(crate) tls: Option<TlsFiles>,
    pub(crate) sasl: Option<Sasl>,
    pub(crate) limits: BatchLimits,
    pub(crate) compression: Compression,
    /// A broker closes the connection on a request above 100 MiB instead of rejecting it, so this is always less.
    pub(crate) max_record_bytes: usize,
}

impl Settings {
    pub(crate) fn parse(common: &Common, settings: Map<String, Value>) -> Result<Self, Invalid> {
        let written: Written = parse_settings(settings)?;
        common.require_from()?;
        let tls = written.tls()?;
        check_brokers(&written.brokers, tls.is_some())?;
        if !is_topic_name(&written.topic.example("x")) {
            return Err(Invalid::new("topic", format!("expected {TOPIC_RULE}, or placeholders")));
        }
        let linger_ms = number("linger_ms", written.linger_ms.unwrap_or(10), 0..=60_000)?;
        let limits = BatchLimits {
            messages: number("batch", written.batch.unwrap_or(1_000), 1..=MAX_BATCH)?,
            bytes: MAX_BATCH_BYTES,
            linger: Duration::from_millis(linger_ms as u64),
        };
        let max_record_bytes = written.max_record_bytes.unwrap_or(1 << 20);
        let sasl = written.sasl()?;
        let key = match written.key {
            Some(key) => key,
            None => {
                "{client}".to_owned().try_into().map_err(|problem: String| Invalid::new("key", problem))?
            }
        };
        Ok(Self {
            brokers: written.brokers,
            topic: written.topic,
            key: Some(key).filter(|key| !key.example("x").is_empty()),
            tls,
            sasl,
            limits,
            compression: written.compression.unwrap_or(Compression::None),
            max_record_bytes: number("max_record_bytes", max_record_bytes, 1_024..=MAX_RECORD_BYTES)?,
        })
    }
}

impl Written {
    fn tls(&self) -> Result<Option<TlsFiles>, Invalid> {
        if self.cert.is_some() != self.cert_key.is_some() {
            let path = if self.cert.is_some() { "cert" } else { "cert_key" };
            return Err(Invalid::new(path, "set both cert and cert_key, which is its private key"));
        }
        let files = TlsFiles::new(self.ca.clone(), self.cert.clone(), self.cert_key.clone())?
            .with_mode(self.tls_mode)?;
        match self.tls {
            Some(false) if files.files().is_empty() => Ok(None),
            Some(false) => Err(Invalid::new("tls", "ca, cert and cert_key need TLS; remove tls = false")),
            _ => Ok(Some(files)),
        }
    }

    fn sasl(&self) -> Result<Option<Sasl>, Invalid> {
        let is_valid = |user: &String| !user.is_empty() && !user.contains(char::is_control);
        match (self.sasl, self.user.clone(), self.password_file.clone()) {
            (None, None, None) => Ok(None),
            (None, ..) => Err(Invalid::new(
                "sasl",
                "user and password_file need a mechanism; set sasl to \"plain\", \"scram-sha-256\" or \
                 \"scram-sha-512\"",
            )),
            (Some(_), _, None) => {
                Err(Invalid::new("password_file", "SASL needs a password; set password_file"))
            }
            (Some(mechanism), Some(user), Some(password_file)) if is_valid(&user) => {
                Ok(Some(Sasl { mechanism, user, password_file }))
            }
            (Some(_), ..) => Err(Invalid::new("user", "SASL needs a user name without control characters")),
        }
    }
}

fn number(path: &str, value: usize, range: RangeInclusive<usize>) -> Result<usize, Invalid> {
    let problem = || format!("expected a number from {} to {}", range.start(), range.end());
    if range.contains(&value) { Ok(value) } else { Err(Invalid::new(path, problem())) }
}

fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

/// Returns whether Kafka allows a topic to have this name.
pub(crate) fn is_topic_name(name: &str) -> bool {
    (1..=MAX_TOPIC_BYTES).contains(&name.len())
        && name.bytes().all(is_name_byte)
        && !matches!(name, "." | "..")
}

fn check_brokers(brokers: &[String], has_tls: bool) -> Result<(), Invalid> {
    if !(1..=MAX_BROKERS).contains(&brokers.len()) {
        let problem = format!("expected 1 to {MAX_BROKERS} addresses, such as [\"kafka.example:9093\"]");
        return Err(Invalid::new("brokers", problem));
    }
    for (index, broker) in brokers.iter().enumerate() {
        let (host, port) = broker.rsplit_once(':').unwrap_or_default();
        let is_ipv6 = broker.parse::<std::net::SocketAddrV6>().is_ok();
        let is_host = is_ipv6 || !host.is_empty() && host.bytes().all(is_name_byte);
        let problem = if !is_host || port.parse::<std::num::NonZeroU16>().is_err() {
            "expected HOST:PORT, without a scheme or credentials"
        } else if is_ipv6 && has_tls {
            "an IPv6 address cannot be used with TLS; use the broker's host name"
        } else {
            continue;
        };
        return Err(Invalid::new(format!("brokers[{index}]"), problem));
    }
    Ok(())
}
