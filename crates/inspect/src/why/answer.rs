//! Runs the checks, and chooses the answer among their findings. Start at [`explain`].

use std::cmp::Reverse;
use std::collections::BTreeSet;

use zwerm_access::ClientKind;
use zwerm_api_types::{Check, CheckResult, Explanation};

use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::argument;
use super::{
    absence, authorization, availability, backlog, connector, control_character, drops, mount_point,
    publishers, session, stream, subscription,
};

/// Turns the facts into an explanation.
pub(super) fn explain(facts: &Facts) -> Explanation {
    let findings = run_checks(facts);
    let problems =
        findings.iter().map(|(_, finding)| finding).filter(|finding| finding.weight > Weight::Fine);
    let heaviest = problems.min_by_key(|finding| Reverse(finding.weight));
    let cause = heaviest.and_then(|finding| finding.cause);
    let answer = answer(facts, heaviest);
    let mut checks: Vec<Check> =
        findings.into_iter().map(|(name, finding)| finding.into_check(name)).collect();
    // Two checks can suggest the same remedy, which is shown only once.
    let mut remedies = BTreeSet::new();
    for check in &mut checks {
        check.remedy.take_if(|remedy| !remedies.insert(remedy.clone()));
    }
    Explanation {
        client_id: facts.subscriber.id.clone(),
        topic: facts.topic.to_string(),
        result: checks.iter().map(|check| check.result).max().unwrap_or(CheckResult::Ok),
        cause,
        answer,
        checks,
        missing: facts.missing.clone(),
    }
}

/// Returns the findings with the name of their check. Checks that need a session are omitted if there is none.
fn run_checks(facts: &Facts) -> Vec<(&'static str, Finding)> {
    let is_connector = facts.subscriber.kind() == ClientKind::Connector;
    let checks = if is_connector { connector_checks(facts) } else { client_checks(facts) };
    checks
        .into_iter()
        .flat_map(|(name, found)| found.into_iter().map(move |finding| (name, finding)))
        .collect()
}

fn client_checks(facts: &Facts) -> Vec<(&'static str, Vec<Finding>)> {
    let detail = facts.subscriber.detail();
    let reachable = detail.filter(|_| !mount_point::excludes_topic(facts));
    let reader = stream::reader(facts);
    let live = reachable.filter(|_| reader.is_empty());
    let mut drops = detail.map(|detail| drops::check(facts, detail)).unwrap_or_default();
    let mut queue = Vec::from_iter(detail.map(|detail| backlog::check(facts, &detail.client)));
    // These checks see neither what a reader has missed, nor what it has yet to read.
    for findings in [&mut drops, &mut queue] {
        findings.retain(|finding| reader.is_empty() || finding.weight > Weight::Fine);
    }
    // A stream keeps the messages of an absent reader, which cannot have a persistent session.
    let absence = detail.filter(|_| reader.is_empty()).map(|detail| absence::check(facts, detail));
    // A client that a stream has rejected often leaves, and the rejection explains more than its missing session.
    let (before_session, after_session) =
        if detail.is_none() { (reader, Vec::new()) } else { (Vec::new(), reader) };
    vec![
        ("subscription", before_session),
        ("mount_point", mount_point::check(facts)),
        ("topics", Vec::from_iter(control_character::check(facts))),
        ("session", session::check(facts)),
        ("session", absence.unwrap_or_default()),
        ("subscription", after_session),
        ("subscription", Vec::from_iter(live.map(|detail| subscription::check(facts, detail)))),
        (
            "subscription",
            Vec::from_iter(detail.and_then(|detail| subscription::without_retained(facts, detail))),
        ),
        (
            "authorization",
            Vec::from_iter(reachable.map(|detail| authorization::check(facts, &detail.client))),
        ),
        ("nodes", availability::check(facts)),
        ("publisher", publishers::check(facts)),
        ("queue", queue),
        ("drops", drops),
    ]
}

fn connector_checks(facts: &Facts) -> Vec<(&'static str, Vec<Finding>)> {
    let known = facts.subscriber.connector.as_ref().zip(facts.subscriber.detail());
    let queue = known.map(|(row, detail)| match row.stream {
        Some(_) => stream::contents(facts, row),
        None => vec![connector::queue(facts, row, detail)],
    });
    let losses = known.filter(|(row, _)| row.stream.is_none()).map(|(row, detail)| {
        let mut findings = drops::check(facts, detail);
        let skipped = connector::skipped(facts, row);
        findings.retain(|finding| skipped.is_none() || finding.weight > Weight::Fine);
        findings.extend(skipped);
        findings
    });
    vec![
        ("mount_point", mount_point::check(facts)),
        ("session", connector::session(facts)),
        (
            "subscription",
            Vec::from_iter(known.map(|(row, detail)| connector::subscription(facts, row, detail))),
        ),
        ("nodes", availability::check(facts)),
        ("publisher", publishers::check(facts)),
        ("queue", queue.unwrap_or_default()),
        ("drops", losses.unwrap_or_default()),
    ]
}

fn answer(facts: &Facts, heaviest: Option<&Finding>) -> String {
    let client = facts.quoted_client();
    let topic = facts.quoted_topic();
    match heaviest {
        None => format!(
            "Nothing prevents {client} from receiving {topic} now. To follow the next message, run `zwerm ctl \
             trace topic {}`.",
            argument(&facts.topic, "TOPIC")
        ),
        Some(Finding { weight: Weight::Background, summary, .. }) => {
            format!("No problem was found with {client} or its subscription to {topic}. However, {summary}")
        }
        Some(finding) => finding.summary.clone(),
    }
}
