//! The checks `nodes` and `publisher`: whether the message may never have been published.

use zwerm_api_types::{Cause, ClientRow, MissingReason, connector_of};
use zwerm_broker::reserved;

use super::facts::{Facts, Party, Session};
use super::finding::{Finding, Weight};
use super::wording::{list, quote};
use super::{authorization, connector, session};

const RESTORE_THE_NODE: &str = "Start the node, or repair its network; `zwerm status` shows its state. Give publishers \
    the addresses of several nodes, or of a load balancer, so that they reconnect to another one.";

pub(super) fn check_nodes(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(outage) = outage(facts) {
        let summary = format!(
            "{outage}, and publishers that were connected there publish nothing until they reconnect."
        );
        // If the publisher is named, its own check decides whether the outage is the cause.
        let cause = facts.publisher.is_none().then_some(Cause::NodeDown);
        findings.push(Finding::new(Weight::Background, cause, summary).remedy(RESTORE_THE_NODE));
    }
    let silent = facts.missing.iter().filter(|missing| missing.reason != MissingReason::Down);
    let (names, messages): (Vec<String>, Vec<&str>) =
        silent.map(|missing| (missing.name.clone(), missing.message.as_str())).unzip();
    if !names.is_empty() {
        let summary = format!("{} did not provide data, so a cause may have been missed.", list(&names));
        let finding = Finding::new(Weight::Background, None, summary).detail(messages.join(" "));
        findings.push(finding.remedy("Ask again in a few seconds. If nothing changes, run `zwerm status`."));
    }
    if findings.is_empty() {
        findings.push(Finding::fine("All nodes are up."));
    }
    findings
}

/// Returns a clause such as `node-3 went down 2 minutes ago`, if any node is down.
fn outage(facts: &Facts) -> Option<String> {
    let describe = |(name, since_ms): &(String, u64)| format!("{name} went down {}", facts.ago(*since_ms));
    let nodes: Vec<String> = facts.down_nodes.iter().map(describe).collect();
    (!nodes.is_empty()).then(|| list(&nodes))
}

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(publisher) = &facts.publisher {
        let who = format!("The publisher {}", quote(&publisher.id));
        findings.extend(publisher.ban.as_ref().map(|ban| session::banned(facts, &who, ban)));
        findings.push(match &publisher.session {
            _ if connector_of(&publisher.id).is_some() => connector::state(publisher, Weight::Likely),
            Session::Present(detail) if detail.client.connected => {
                connected(facts, publisher, &detail.client)
            }
            Session::Present(_) | Session::Absent => disconnected(facts, publisher),
            Session::Unknown => Finding::new(
                Weight::Unknown,
                None,
                format!("{who} could not be checked, because its shard did not respond."),
            ),
        });
    }
    findings.extend(denied(facts));
    if let Some(retained) = &facts.retained {
        let by = if retained.publisher.is_empty() {
            String::new()
        } else {
            format!(" by {}", quote(&retained.publisher))
        };
        let when =
            retained.received_ms.map_or_else(|| "at an unknown time".to_owned(), |at_ms| facts.ago(at_ms));
        findings.push(Finding::fine(format!("The retained message of the topic was published{by} {when}.")));
    }
    if findings.is_empty() {
        findings.push(Finding::fine(
            "Whether anything was published is unknown: no publisher was named, and the topic has no retained message.",
        ));
    }
    findings
}

fn connected(facts: &Facts, publisher: &Party, client: &ClientRow) -> Finding {
    let name = quote(&publisher.id);
    let topic = facts.quoted_topic();
    let node = client.node.as_ref().map_or("a node", |node| &node.name);
    let (Some(connection), Some(decision)) = (&client.connection, &publisher.decision) else {
        let summary = format!(
            "The publisher {name} is registered as connected to {node}, but that node did not report the connection."
        );
        return Finding::new(Weight::Unknown, None, summary);
    };
    let who = authorization::identity(decision);
    let reason = &decision.reason;
    if !decision.is_allowed {
        let summary = format!("The publisher {name} is not allowed to publish to {topic} ({reason}).");
        let remedy = match reserved(&publisher.id, &facts.topic) {
            Some(_) => "Publish to a topic that is not reserved.".to_owned(),
            None => authorization::remedy(facts, "publish", reason),
        };
        return Finding::new(Weight::Blocking, Cause::AclDenied, summary)
            .detail(format!(
                "The publisher {name} is connected to {node}. The ACL does not allow {who} to publish to the \
                 topic ({reason})."
            ))
            .remedy(remedy);
    }
    let since = facts.ago(connection.connected_ms);
    if connection.messages_in == 0 {
        let summary =
            format!("The publisher {name} has published nothing since it connected {since}, to {node}.");
        return Finding::new(Weight::Possible, None, summary).remedy("Check the application that publishes.");
    }
    Finding::fine(format!(
        "The publisher {name} connected {since}, to {node}, and may publish to the topic ({reason})."
    ))
}

fn disconnected(facts: &Facts, publisher: &Party) -> Finding {
    let name = quote(&publisher.id);
    let rejected = session::rejection(facts, publisher);
    if !rejected.is_empty() {
        return Finding::new(
            Weight::Likely,
            None,
            format!("The publisher {name} is not connected.{rejected}"),
        )
        .remedy("Correct the cause of the rejection, and connect the publisher again.");
    }
    let last_node = publisher.detail().and_then(|detail| detail.client.node.as_ref());
    if let Some((node, since_ms)) =
        last_node.and_then(|last| facts.down_nodes.iter().find(|(node, _)| *node == last.name))
    {
        let summary = format!(
            "The publisher {name} was last connected to {node}, which went down {}, and has not reconnected to \
             another node.",
            facts.ago(*since_ms)
        );
        return Finding::new(Weight::Likely, Cause::NodeDown, summary).remedy(RESTORE_THE_NODE);
    }
    // A clean session leaves no trace when its node fails, unless it has used another node since.
    let end = publisher.last_end();
    let is_earlier = |since_ms: u64| end.is_none_or(|end| end.at_ms < since_ms);
    if last_node.is_none()
        && facts.down_nodes.iter().any(|(_, since_ms)| is_earlier(*since_ms))
        && let Some(outage) = outage(facts)
    {
        let summary =
            format!("The publisher {name} is not connected. It may have lost its connection when {outage}.");
        return Finding::new(Weight::Likely, Cause::NodeDown, summary).remedy(RESTORE_THE_NODE);
    }
    let history = end.map_or_else(
        || "No recent connection with this client ID is on record.".to_owned(),
        |end| format!("Its last connection ended {}.", session::circumstances(facts, end)),
    );
    Finding::new(Weight::Possible, None, format!("The publisher {name} is not connected. {history}")).remedy(
        "This is normal for a client that connects only to publish. Otherwise, check its client ID and \
            that it is running.",
    )
}

/// Reports a denied publish to the topic.
fn denied(facts: &Facts) -> Option<Finding> {
    let denial = facts.denied_publish.as_ref()?;
    let summary = format!(
        "The ACL denied a message from {} to {} {} ({}).",
        quote(&denial.client_id),
        facts.quoted_topic(),
        facts.ago(denial.at_ms),
        denial.reason
    );
    if !facts.is_recent(denial.at_ms) {
        return Some(Finding::fine(summary));
    }
    let weight = if facts.publisher.is_some() { Weight::Lost } else { Weight::Likely };
    let detail = format!(
        "{summary} An MQTT 3.x publisher sees no error for that, and neither does one that uses QoS 0."
    );
    Some(Finding::new(weight, Cause::AclDenied, summary).detail(detail).remedy(authorization::remedy(
        facts,
        "publish",
        &denial.reason,
    )))
}
