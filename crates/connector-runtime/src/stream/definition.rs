//! Validates the settings of a stream. Start at [`parse`].

use std::any::Any;
use std::future::{pending, ready};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Map, Value};
use zwerm_connector::{
    Common, ConnectorType, Context, Definition, Endpoint, Failure, Invalid, Link, SecretFile, Test,
    TestReport, parse_settings,
};
use zwerm_state_machine::records::StreamSettings;
use zwerm_units::{parse_duration, parse_size};

pub(crate) const TYPE: ConnectorType = ConnectorType { name: "stream", parse };

const DEFAULT_MAX_AGE_S: u64 = 7 * 86_400;
const DEFAULT_MAX_MESSAGES: u64 = 1_000_000;
const DEFAULT_MAX_BYTES: u64 = 256 << 20;
/// The largest limit. JSON represents no larger integers exactly.
const MAX_LIMIT: u64 = 1 << 53;

/// The keys of the other types that have no meaning here, with the reason.
const REJECTED_KEYS: [(&str, &str); 3] = [
    (
        "where",
        "a stream keeps every message of its topics; to select some, put a republish connector before it",
    ),
    ("workers", "a stream has one order, and therefore one queue; remove this setting"),
    ("on_rejected", "a stream delivers nothing that could be rejected; remove this setting"),
];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Settings {
    max_age: Option<Value>,
    max_messages: Option<Value>,
    max_bytes: Option<Value>,
    #[serde(default)]
    readers: Vec<String>,
}

/// The endpoint of a stream, which has no remote side.
#[derive(Debug)]
struct Stream(StreamSettings);

/// Rejects the common settings that a stream does not have, even if they have their default value.
pub(crate) fn check_keys(document: &Map<String, Value>) -> Result<(), Invalid> {
    let is_stream = document.get("type").is_some_and(|name| name == TYPE.name);
    let rejected = REJECTED_KEYS.iter().find(|(key, _)| is_stream && document.contains_key(*key));
    rejected.map_or(Ok(()), |(key, problem)| Err(Invalid::new(*key, *problem)))
}

/// Returns the settings of a connector that is a stream.
#[must_use]
pub fn stream_settings(definition: &Definition) -> Option<&StreamSettings> {
    (&*definition.endpoint as &dyn Any).downcast_ref::<Stream>().map(|Stream(settings)| settings)
}

fn parse(common: &Common, settings: Map<String, Value>) -> Result<Arc<dyn Endpoint>, Invalid> {
    if common.from.is_empty() {
        return Err(Invalid::new("from", "list the topics to keep, such as from = [\"plant/#\"]"));
    }
    if common.from.iter().any(|filter| filter.0.levels().next() == Some("$SYS")) {
        return Err(Invalid::new(
            "from",
            "$SYS values are not queued, so a stream cannot keep them; use the metrics",
        ));
    }
    let Settings { max_age, max_messages, max_bytes, readers } = parse_settings(settings)?;
    let limit = |key, parsed: Option<u64>, expected| {
        let problem = || Invalid::new(key, format!("expected {expected}"));
        parsed.filter(|limit| (1..=MAX_LIMIT).contains(limit)).ok_or_else(problem)
    };
    let max_age_s = max_age.map_or(Some(DEFAULT_MAX_AGE_S), |age| parse_duration(age.as_str()?));
    let max_age_ms = max_age_s.and_then(|seconds| seconds.checked_mul(1_000));
    let max_messages = max_messages.map_or(Some(DEFAULT_MAX_MESSAGES), |count| count.as_u64());
    let max_bytes = max_bytes
        .map_or(Some(DEFAULT_MAX_BYTES), |size| size.as_u64().or_else(|| parse_size(size.as_str()?)));
    Ok(Arc::new(Stream(StreamSettings {
        max_age_ms: limit(
            "max_age",
            max_age_ms,
            "a duration of at least a second, such as \"90s\", \"1h30m\" or \"7d\"",
        )?,
        max_messages: limit("max_messages", max_messages, "a whole number above 0")?,
        max_bytes: limit(
            "max_bytes",
            max_bytes,
            "a size above 0 in a unit up to GiB, such as \"256MiB\" or \"1GB\"",
        )?,
        readers,
    })))
}

impl Endpoint for Stream {
    fn files(&self) -> Vec<SecretFile> {
        Vec::new()
    }

    /// The worker of a stream opens no link.
    fn run<'a>(&'a self, _: &'a Context, _: Link) -> BoxFuture<'a, Failure> {
        pending().boxed()
    }

    fn test<'a>(&'a self, _: &'a Context, _: Test) -> BoxFuture<'a, Result<TestReport, Failure>> {
        let step = "The definition is valid. A stream has no remote system, and the message was not stored.";
        ready(Ok(TestReport { steps: vec![step.to_owned()], warnings: Vec::new() })).boxed()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn parsed(settings: &Value) -> Result<StreamSettings, String> {
        let mut document =
            json!({ "name": "s", "type": "stream", "from": ["a/#"] }).as_object().unwrap().clone();
        document.extend(settings.as_object().unwrap().clone());
        let definition = crate::parse(&document).map_err(|invalid| invalid.path)?;
        Ok(stream_settings(&definition).unwrap().clone())
    }

    #[test]
    fn the_limits_have_defaults_and_units() {
        let limits = |settings| parsed(&settings).map(|it| [it.max_age_ms, it.max_messages, it.max_bytes]);
        assert_eq!(limits(json!({})), Ok([604_800_000, 1_000_000, 268_435_456]));
        assert_eq!(
            limits(json!({ "max_age": "1h30m", "max_messages": 5, "max_bytes": "1kB" })),
            Ok([5_400_000, 5, 1_000])
        );
    }

    #[test]
    fn a_setting_that_would_be_ignored_or_guessed_is_rejected() {
        for (key, value) in [
            ("max_age", json!(3600)),
            ("max_age", json!("3600")),
            ("max_age", json!("0s")),
            ("max_messages", json!(0)),
            ("max_messages", json!(-1)),
            ("max_bytes", json!("0")),
            ("max_bytes", json!("unlimited")),
            ("where", json!([])),
            ("workers", json!(1)),
            ("on_rejected", json!("skip")),
            ("from", json!([])),
            ("from", json!(["$SYS/#"])),
            ("readers", json!("analyst")),
        ] {
            assert_eq!(parsed(&json!({ key: value })).unwrap_err(), key, "{value}");
        }
    }

    #[test]
    fn no_connector_subscribes_to_a_stream() {
        let document =
            json!({ "name": "r", "type": "republish", "from": ["$SYS/stream/s/-1h/#"], "topic": "t" });
        assert_eq!(crate::parse(document.as_object().unwrap()).unwrap_err().path, "from");
    }
}
