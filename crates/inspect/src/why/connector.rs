//! The checks for the session of a connector, which has no connection, user or ACL, and subscribes by its definition.

use zwerm_api_types::{Cause, ClientDetail, ConnectorRow, ConnectorState};
use zwerm_wire::TopicFilter;

use super::facts::{Facts, Party, Session};
use super::finding::{Finding, Weight};
use super::wording::{count, list, quote};

/// Describes the state of the connector that a party belongs to. `weight` is that of a connector that does not work.
pub(super) fn state(party: &Party, weight: Weight) -> Finding {
    let Some(connector) = &party.connector else {
        let summary =
            format!("The client ID {} is reserved for a connector that does not exist.", quote(&party.id));
        return Finding::new(Weight::Blocking, Cause::NoSession, summary)
            .remedy("Check the name with `zwerm ctl connector list`.");
    };
    let name = &connector.name;
    let (state, command) = match connector.state {
        ConnectorState::Paused if connector.stream.is_some() => {
            return Finding::fine(format!(
                "The stream {name} is paused, so it stores messages but removes none by age."
            ));
        }
        ConnectorState::Running => return Finding::fine(format!("The connector {name} is running.")),
        ConnectorState::Idle => {
            return Finding::fine(format!("The connector {name} connects when enough messages are waiting."));
        }
        ConnectorState::Starting => ("is starting", "show"),
        ConnectorState::Retrying => ("cannot reach its remote system", "show"),
        ConnectorState::Failing => ("is failing", "show"),
        ConnectorState::Unplaced => ("has no node that can run it", "show"),
        ConnectorState::Paused => ("is paused", "resume"),
    };
    Finding::new(
        weight,
        Cause::Offline,
        format!("The connector {name} {state}, and moves no messages for now."),
    )
    .remedy(format!("Run `zwerm ctl connector {command} {name}`."))
}

/// The check `session`.
pub(super) fn session(facts: &Facts) -> Vec<Finding> {
    let party = &facts.subscriber;
    let mut findings = vec![state(party, Weight::Stalled)];
    let Some(ConnectorRow { name, .. }) = &party.connector else { return findings };
    let id = facts.quoted_client();
    match party.session {
        Session::Present(_) => {}
        Session::Absent => findings.push(
            Finding::new(Weight::Blocking, Cause::NoSession, format!("{id} has no session, so no messages are kept for it."))
                .remedy(format!(
                    "A connector creates its sessions when it first runs. `zwerm ctl connector show {name}` lists them."
                )),
        ),
        Session::Unknown => {
            let summary = format!("The session of {id} could not be read, because its shard did not respond.");
            findings.push(Finding::new(Weight::Unknown, None, summary));
        }
    }
    findings
}

/// The check `subscription`, which includes the conditions of the definition.
pub(super) fn subscription(facts: &Facts, connector: &ConnectorRow, detail: &ClientDetail) -> Finding {
    let name = &connector.name;
    let topic = facts.quoted_topic();
    let filters: Vec<_> =
        detail.subscriptions.iter().filter_map(|one| TopicFilter::new(one.filter.as_str()).ok()).collect();
    let Some(filter) = filters.iter().find(|filter| filter.matches(&facts.topic)) else {
        let shown: Vec<_> = filters.iter().map(|filter| quote(filter.parts().filter)).collect();
        let finding = Finding::new(
            Weight::Blocking,
            Cause::NoMatchingFilter,
            format!("No filter of the connector {name} matches {topic}."),
        );
        let detail = if shown.is_empty() {
            "The connector subscribes to no local topic.".to_owned()
        } else {
            format!("No filter matches. The connector subscribes to {}.", list(&shown))
        };
        return finding.detail(detail).remedy(
            "Add a filter to `from`, or to `out` for a bridge, and run `zwerm ctl connector apply`.",
        );
    };
    let sharing =
        if filter.is_shared() { " Each message goes to one of the connector's workers." } else { "" };
    let matches = format!("The filter {} matches.{sharing}", quote(filter.parts().filter));
    let conditions = connector.definition.0.get("where").and_then(|conditions| conditions.as_array());
    if conditions.is_none_or(Vec::is_empty) {
        return Finding::fine(matches);
    }
    let summary =
        format!("The connector {name} delivers only the messages that meet its `where` conditions.");
    Finding::new(Weight::Possible, None, summary.clone())
        .detail(format!("{matches} {summary}"))
        .remedy(format!("Compare the message with the conditions in `zwerm ctl connector show {name}`."))
}

/// The check `queue`.
pub(super) fn queue(facts: &Facts, connector: &ConnectorRow, detail: &ClientDetail) -> Finding {
    let Some((ahead, _)) = &facts.backlog.first else {
        return super::backlog::not_found(facts, &detail.client);
    };
    let summary = format!(
        "A message to {} is still queued for the connector {}, behind {}.",
        facts.quoted_topic(),
        connector.name,
        count(*ahead, "other message")
    );
    Finding::new(Weight::Delayed, Cause::Queued, summary)
}

/// Reports a message with the topic that the connector has skipped recently.
pub(super) fn skipped(facts: &Facts, connector: &ConnectorRow) -> Option<Finding> {
    let recent = connector.workers.iter().flat_map(|worker| &worker.recent_skipped);
    let last = recent.filter(|skipped| skipped.topic == *facts.topic).max_by_key(|skipped| skipped.at_ms)?;
    let name = &connector.name;
    let summary = format!(
        "The connector {name} skipped a message to {} {}: {}.",
        facts.quoted_topic(),
        facts.ago(last.at_ms),
        quote(&last.detail)
    );
    facts.is_recent(last.at_ms).then(|| {
        Finding::new(Weight::Lost, None, summary).remedy(format!(
            "`zwerm ctl connector show {name}` lists the skipped messages with their reasons."
        ))
    })
}
