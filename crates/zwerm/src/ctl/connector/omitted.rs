//! The settings that `add-stream --replace` omits. They return to their defaults, unless that would remove stored messages.
//!
//! Scripts use the command, so it must neither ask nor fail. Start at [`keep_needed_limits`].

use zwerm_api_types::{ConnectorDefinition, ConnectorRow, StreamLimit};
use zwerm_connector_runtime::{parse, stream_settings};
use zwerm_terminal::one_line;

use super::requests::Connectors;

/// Adds the old limits that the stored messages need to a new definition, and describes what is kept and what is reset.
pub(super) async fn keep_needed_limits(
    connectors: &Connectors,
    old: &ConnectorRow,
    new: &mut ConnectorDefinition,
) -> Vec<String> {
    let needed = needed_limits(connectors, old, new).await;
    let mut notes = Vec::new();
    for (key, value) in &old.definition.0 {
        if new.0.contains_key(key) {
            continue;
        }
        let setting = one_line(&format!("{key} = {value}"));
        if needed.iter().any(|limit| limit.name() == key) {
            new.0.insert(key.clone(), value.clone());
            notes.push(format!(
                "kept {setting}, because its default could remove stored messages; set it to change it"
            ));
        } else {
            notes.push(format!(
                "reset {setting} to its default, because it was omitted; --update keeps such settings"
            ));
        }
    }
    notes
}

/// Returns the limits with which the new definition would remove messages, or may as far as the cluster can tell.
async fn needed_limits(
    connectors: &Connectors,
    old: &ConnectorRow,
    new: &ConnectorDefinition,
) -> Vec<StreamLimit> {
    let parsed = parse(&new.0).ok();
    let Some((old_limits, new)) = old.stream.zip(parsed.as_ref().and_then(stream_settings)) else {
        return Vec::new();
    };
    let exceeds = |used, limit| used > limit || !old.missing.is_empty();
    let mut needed = Vec::new();
    if new.max_messages < old_limits.max_messages && exceeds(old_limits.usage.messages, new.max_messages) {
        needed.push(StreamLimit::Messages);
    }
    if new.max_bytes < old_limits.max_bytes && exceeds(old_limits.usage.bytes, new.max_bytes) {
        needed.push(StreamLimit::Bytes);
    }
    // The status of a stream lacks its oldest time while its worker moves, and this machine's clock may differ from the cluster's.
    if new.max_age_ms < old_limits.max_age_ms
        && connectors.has_older_message(&old.name, new.max_age_ms / 1_000).await.unwrap_or(true)
    {
        needed.push(StreamLimit::Age);
    }
    needed
}
