//! Formats connectors and the results of their tests for a terminal. Errors and topics come from other systems, so
//! everything is escaped.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use zwerm_api_types::{
    ConnectorDefinition, ConnectorRow, ConnectorState, ConnectorTest, ConnectorWorker, StreamLimit,
    StreamStatus,
};
use zwerm_terminal::{count, one_line, size};

use super::super::listing::table;
use super::super::values::{between, cell, fields, label, or_dash, time};

/// Formats one row for each connector.
pub(super) fn list(connectors: &[ConnectorRow]) -> String {
    let row = |connector: &ConnectorRow| {
        let sum = |of: fn(&ConnectorWorker) -> u64| connector.workers.iter().map(of).sum::<u64>().to_string();
        let nodes: BTreeSet<_> = connector.workers.iter().map(|worker| worker.node.name.as_str()).collect();
        let dead_letters = (connector.dead_letters > 0).then(|| count(connector.dead_letters, "dead letter"));
        vec![
            cell(&connector.name),
            cell(&connector.type_name),
            label(&connector.state),
            or_dash(Some(Vec::from_iter(nodes).join(","))),
            connector.lag_messages.to_string(),
            sum(|worker| worker.delivered),
            sum(|worker| worker.received),
            sum(|worker| worker.skipped.values().sum()),
            or_dash(problem(connector).or(dead_letters.as_ref())),
        ]
    };
    let headings = &[
        "<CONNECTOR",
        "<TYPE",
        "<STATE",
        "<NODE",
        ">LAG",
        ">DELIVERED",
        ">RECEIVED",
        ">SKIPPED",
        "<PROBLEM",
    ];
    table(headings, connectors.iter().map(row))
}

/// Returns why a connector is not delivering.
fn problem(connector: &ConnectorRow) -> Option<&String> {
    match connector.state {
        ConnectorState::Paused => connector.paused_reason.as_ref(),
        ConnectorState::Unplaced => connector.missing_files.first().map(|file| &file.problem),
        ConnectorState::Retrying | ConnectorState::Failing => {
            let affected = connector.workers.iter().filter(|worker| worker.state == connector.state);
            let errors = affected.flat_map(|worker| &worker.recent_errors);
            errors.max_by_key(|error| error.at_ms).map(|error| &error.message)
        }
        ConnectorState::Idle | ConnectorState::Running | ConnectorState::Starting => None,
    }
}

/// Formats everything that is known about a connector.
pub(super) fn describe(connector: &ConnectorRow, now_ms: u64) -> String {
    let ConnectorRow { name, type_name, state, definition, changed_ms, workers, missing_files, .. } =
        connector;
    let mut summary = vec![("Connector", name.clone()), ("Type", type_name.clone()), ("State", label(state))];
    summary.extend(problem(connector).map(|problem| ("Reason", problem.clone())));
    if let Some(stream) = &connector.stream {
        summary.extend(describe_stream(stream, workers, now_ms));
    } else {
        summary.push(("Lag", count(connector.lag_messages, "message")));
        summary.push(("Dead letters", connector.dead_letters.to_string()));
    }
    if connector.not_queued > 0 {
        summary
            .push(("Dropped", format!("{} before the queue", count(connector.not_queued, "QoS 0 message"))));
    }
    summary.push(("Changed", format!("{} ({} ago)", time(*changed_ms), between(*changed_ms, now_ms))));
    let mut text = fields(&summary);
    text += &section("Settings", &lines(settings(definition)));
    text += &section(
        "Missing files",
        &lines(missing_files.iter().map(|file| format!("{}: {}", file.node.name, file.problem))),
    );
    let readers = connector.stream_readers.iter().map(|reader| {
        let (lag, age) = (reader.lag_messages.to_string(), between(0, reader.lag_ms));
        vec![cell(&reader.client_id), cell(&reader.node.name), lag, age, cell(&reader.filter)]
    });
    text += &section("Readers", &table(&["<CLIENT", "<NODE", ">LAG", ">BEHIND", "<FILTER"], readers));
    for worker in workers.iter().filter(|_| connector.stream.is_none()) {
        text += &section(&format!("Worker {}", worker.index), &describe_worker(worker, now_ms));
    }
    let retained =
        workers.iter().flat_map(|worker| worker.retained_problem.iter().chain(&worker.retained_conflicts));
    text += &section("Retained messages that are not synchronized", &lines(retained.cloned()));
    let mut errors: Vec<_> = workers.iter().flat_map(|worker| &worker.recent_errors).collect();
    errors.sort_by_key(|error| Reverse(error.at_ms));
    text += &section(
        "Recent errors",
        &lines(errors.iter().map(|error| format!("{}  {}", time(error.at_ms), error.message))),
    );
    let mut skipped: Vec<_> = workers.iter().flat_map(|worker| &worker.recent_skipped).collect();
    skipped.sort_by_key(|message| Reverse(message.at_ms));
    let rows = skipped.iter().map(|message| {
        vec![time(message.at_ms), cell(&message.topic), cell(&message.reason), one_line(&message.detail)]
    });
    text + &section("Recently skipped messages", &table(&["<TIME", "<TOPIC", "<REASON", "<DETAIL"], rows))
}

fn describe_stream(
    stream: &StreamStatus,
    workers: &[ConnectorWorker],
    now_ms: u64,
) -> Vec<(&'static str, String)> {
    let StreamStatus { usage, max_age_ms, max_messages, max_bytes, limited_by } = *stream;
    let oldest = usage.oldest_ms.map(|at_ms| format!("{} ({} ago)", time(at_ms), between(at_ms, now_ms)));
    let mut fields = vec![
        ("Messages", format!("{} of {max_messages}", usage.messages)),
        ("Size", format!("{} of {}", size(usage.bytes), size(max_bytes))),
        ("Oldest", format!("{}, kept for {}", or_dash(oldest), between(0, max_age_ms))),
        ("Limited by", limited_by.map_or("nothing at the moment", StreamLimit::name).to_owned()),
    ];
    let lost = workers.iter().filter_map(|worker| worker.dropped).max().filter(|lost| *lost > 0);
    fields.extend(
        lost.map(|lost| ("Lost", format!("{}, above max_bytes or to a full disk", count(lost, "message")))),
    );
    fields
}

fn describe_worker(worker: &ConnectorWorker, now_ms: u64) -> String {
    let counters = |counters: &BTreeMap<String, u64>| {
        let parts: Vec<_> = counters.iter().map(|(name, number)| format!("{number} {name}")).collect();
        if parts.is_empty() { "0".to_owned() } else { parts.join(", ") }
    };
    fields(&[
        ("Node", worker.node.name.clone()),
        ("Client ID", worker.client_id.clone()),
        ("State", format!("{} for {}", label(&worker.state), between(worker.since_ms, now_ms))),
        ("Remote", or_dash(worker.remote.as_ref())),
        (
            "Queue",
            format!("{}, {:.0}% full", count(worker.lag_messages, "message"), worker.queue_usage * 100.0),
        ),
        ("Delivered", worker.delivered.to_string()),
        ("Unconfirmed", worker.unconfirmed.to_string()),
        ("Received", worker.received.to_string()),
        ("Filtered", worker.filtered.to_string()),
        ("Skipped", counters(&worker.skipped)),
        ("Dropped", or_dash(worker.dropped.map(|dropped| dropped.to_string()))),
        ("Events", counters(&worker.events)),
    ])
}

/// Formats the steps of a test, and its result last.
pub(super) fn test(ConnectorTest { node, steps, warnings, error }: &ConnectorTest) -> String {
    let result = match error {
        None => format!("the test passed on {}", node.name),
        Some(error) => format!("the test failed on {}: {error}", node.name),
    };
    let steps = steps.iter().map(|step| format!("ok: {step}"));
    lines(steps.chain(warnings.iter().map(|warning| format!("warning: {warning}"))).chain([result]))
}

/// Returns one line of TOML for each setting except the name.
pub(super) fn settings(definition: &ConnectorDefinition) -> Vec<String> {
    definition.0.iter().filter(|(key, _)| *key != "name").map(assignment).collect()
}

fn assignment((key, value): (&String, &Value)) -> String {
    let is_bare =
        !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    format!(
        "{} = {}",
        if is_bare { key.clone() } else { Value::from(key.as_str()).to_string() },
        inline(value)
    )
}

/// Unlike the TOML serializer, it never spreads a string over several lines. JSON's scalars are valid TOML.
fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(inline).collect::<Vec<_>>().join(", ")),
        Value::Object(members) => {
            format!("{{ {} }}", members.iter().map(assignment).collect::<Vec<_>>().join(", "))
        }
        scalar => scalar.to_string(),
    }
}

fn lines(lines: impl IntoIterator<Item = String>) -> String {
    lines.into_iter().map(|line| one_line(&line) + "\n").collect()
}

/// Indents text under a heading, or returns nothing if there is no text.
fn section(heading: &str, body: &str) -> String {
    let body: String = body.lines().map(|line| format!("  {line}\n")).collect();
    if body.is_empty() { body } else { format!("\n{heading}\n{body}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::super::values::tests::{HOSTILE, NOW, response};
    use super::*;

    fn node() -> Value {
        json!({"id": "00000000000000a1", "name": "node-1"})
    }

    fn failing() -> ConnectorRow {
        response(json!({
            "name": "history", "type": "postgres", "state": "failing", "changed_ms": NOW - 75_000, "lag_messages": 1200,
            "definition": {"name": "history", "from": ["plant/#"], "columns": {"a b": {"template": "{topic}\n"}}},
            "missing_files": [{"node": node(), "problem": "cannot read db"}], "missing": [], "dead_letters": 0, "not_queued": 0,
            "workers": [{
                "connector": "history", "index": 0, "client_id": "$connector/history", "node": node(), "state": "failing",
                "since_ms": NOW - 5_000, "remote": HOSTILE, "lag_messages": 1200, "queue_usage": 0.12, "delivered": 70,
                "filtered": 3, "received": 0, "skipped": {"not_json": 2, "too_large": 1}, "events": {},
                "unconfirmed": 0, "retained_conflicts": [],
                "recent_errors": [{"at_ms": NOW, "message": format!("denied: {HOSTILE}")}, {"at_ms": 0, "message": "timed out"}],
                "recent_skipped": [{"at_ms": NOW, "topic": HOSTILE, "reason": "not_json", "detail": "a\nb"}],
            }],
        }))
    }

    #[test]
    fn the_list_shows_the_newest_error_of_a_failing_connector() {
        let running =
            ConnectorRow { name: "recovered".to_owned(), state: ConnectorState::Running, ..failing() };
        insta::assert_snapshot!(list(&[failing(), running]));
    }

    #[test]
    fn a_description_escapes_remote_text() {
        insta::assert_snapshot!(describe(&failing(), NOW));
    }

    #[test]
    fn a_test_ends_with_its_result() {
        let result = response(
            json!({"node": node(), "steps": ["Connected."], "warnings": ["Risky."], "error": "a\u{1b}"}),
        );
        assert_eq!(test(&result), "ok: Connected.\nwarning: Risky.\nthe test failed on node-1: a\\u{1b}\n");
    }
}
