//! The types of connectors that this build supports.

use serde_json::{Map, Value};
use zwerm_broker::is_stream_filter;
use zwerm_connector::{ConnectorType, Definition, Invalid};

use crate::{republish, stream};

const TYPES: &[ConnectorType] = &[
    zwerm_connector_mqtt::TYPE,
    zwerm_connector_webhook::TYPE,
    #[cfg(feature = "postgres")]
    zwerm_connector_postgres::TYPE,
    #[cfg(feature = "kafka")]
    zwerm_connector_kafka::TYPE,
    republish::TYPE,
    stream::TYPE,
];

/// Validates a definition of any type, without any I/O.
///
/// # Errors
/// Fails with the first setting that is wrong.
pub fn parse(document: &Map<String, Value>) -> Result<Definition, Invalid> {
    stream::check_keys(document)?;
    let definition = Definition::parse(document, TYPES)?;
    if definition.filters().iter().any(|filter| is_stream_filter(&filter.0)) {
        let key = if definition.common.from.iter().any(|filter| is_stream_filter(&filter.0)) {
            "from"
        } else {
            "out"
        };
        let problem =
            "a connector cannot subscribe to a stream; use `zwerm ctl connector replay --to-connector`";
        return Err(Invalid::new(key, problem));
    }
    Ok(definition)
}

/// Validates a stored definition, which another version or build may have written.
pub(crate) fn parse_stored(document: &str) -> Result<Definition, Invalid> {
    parse(&serde_json::from_str(document).map_err(|error| Invalid::new("", error.to_string()))?)
}
