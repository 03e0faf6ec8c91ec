//! Warns about the messages that a change to a connector would destroy, or move to its dead letters.

use zwerm_api_types::{ConnectorDefinition, ConnectorRow, StreamUsage};
use zwerm_connector_runtime::{parse, stream_settings};
use zwerm_terminal::count;
use zwerm_wire::TopicFilter;

use super::super::values::now_ms;

pub(super) fn of_deleting(row: &ConnectorRow) -> Option<String> {
    let stored = row.stream.map_or(0, |stream| stream.usage.messages);
    let parts =
        [(row.lag_messages, "queued message"), (row.dead_letters, "dead letter"), (stored, "stored message")];
    let lost = parts.into_iter().filter(|(number, _)| *number > 0).map(|(number, noun)| count(number, noun));
    lost.reduce(|all, next| format!("{all} and {next}")).map(|lost| format!("deleting it discards {lost}"))
}

/// The new settings also apply to the messages that are already queued.
pub(super) fn of_changing(row: &ConnectorRow, new: &ConnectorDefinition) -> Vec<String> {
    let queued = count(row.lag_messages, "queued message");
    let mapped = |definition: &ConnectorDefinition| {
        parse(&definition.0)
            .map(|parsed| parsed.endpoint.filters())
            .unwrap_or_default()
            .into_iter()
            .map(|filter| filter.0)
    };
    let kept: Vec<_> = mapped(new).collect();
    let is_covered = |old: &TopicFilter| kept.iter().any(|new| new.covers(old));
    let removed = mapped(&row.definition).filter(|old| !is_covered(old)).map(|old| old.to_string());
    let mut warnings: Vec<_> = removed
        .map(|filter| format!("out no longer has {filter:?}, so up to {queued} become dead letters"))
        .collect();
    if new.0.get("where").is_some_and(|conditions| row.definition.0.get("where") != Some(conditions)) {
        warnings.push(format!("the new conditions in where can discard up to {queued}"));
    }
    warnings.retain(|_| row.lag_messages > 0);
    if let Some(stream) = row.stream
        && let Some(new) = parse(&new.0).ok().as_ref().and_then(stream_settings)
    {
        let StreamUsage { messages, bytes, oldest_ms } = stream.usage;
        let is_too_old = oldest_ms.is_some_and(|at_ms| at_ms + new.max_age_ms < now_ms());
        if new.queue_limit().is_exceeded(messages, bytes)
            || (is_too_old && new.max_age_ms < stream.max_age_ms)
        {
            let excess = messages.saturating_sub(new.max_messages);
            let at_least = if excess > 0 { format!(", at least {excess} of them") } else { String::new() };
            warnings.push(format!(
                "the new limits remove the oldest of its {}{at_least}",
                count(messages, "stored message")
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::super::values::tests::response;
    use super::*;

    fn bridge(filter: &str) -> Value {
        json!({ "name": "b", "type": "mqtt", "address": "mqtt://127.0.0.1", "out": [{ "filter": filter }] })
    }

    fn row(lag: u64, dead_letters: u64) -> ConnectorRow {
        response(json!({
            "name": "b", "type": "mqtt", "state": "retrying", "definition": bridge("plant/#"), "changed_ms": 0,
            "lag_messages": lag, "dead_letters": dead_letters, "not_queued": 0, "workers": [],
            "missing_files": [], "missing": [],
        }))
    }

    #[test]
    fn only_a_change_that_endangers_messages_has_a_warning() {
        let warnings = |lag, definition| of_changing(&row(lag, 0), &response(definition));
        assert_eq!(
            warnings(5, bridge("plnt/#")),
            ["out no longer has \"plant/#\", so up to 5 queued messages become dead letters"]
        );
        assert!(warnings(0, bridge("plnt/#")).is_empty() && warnings(5, bridge("#")).is_empty());
        assert!(warnings(5, bridge("+/#")).is_empty() && warnings(5, bridge("plant/+")).len() == 1);
        let mut selective = bridge("plant/#");
        selective["where"] = json!([{ "field": "user", "exists": true }]);
        assert_eq!(
            warnings(5, selective),
            ["the new conditions in where can discard up to 5 queued messages"]
        );
        assert_eq!(of_deleting(&row(0, 0)), None);
        assert_eq!(
            of_deleting(&row(2, 1)).unwrap(),
            "deleting it discards 2 queued messages and 1 dead letter"
        );
    }
}
