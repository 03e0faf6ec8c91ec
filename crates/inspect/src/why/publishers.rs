//! The check `publisher`: whether the message may never have been published.

use zwerm_access::ClientKind;
use zwerm_api_types::{Cause, ClientEvent, ClientEventKind, ClientRow, EventCause};
use zwerm_broker::reserved;

use super::availability::{RESTORE_THE_NODE, outage};
use super::facts::{Facts, Party, Session};
use super::finding::{Finding, Weight};
use super::question::mount_of;
use super::wording::{argument, count, duration, quote};
use super::{authorization, connector, lockout, session};

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(publisher) = &facts.publisher {
        let who = format!("The publisher {}", quote(&publisher.id));
        findings.extend(lockout::check(facts, &who, publisher));
        findings.extend(interrupted(facts, &who, publisher));
        findings.extend(throttled(&who, publisher));
        findings.push(match &publisher.session {
            _ if publisher.kind() == ClientKind::Connector => connector::state(publisher, Weight::Likely),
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
    findings.extend(rejected(facts));
    findings.extend(delayed(facts));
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
    if decision.is_undecided {
        return authorization::undecided(&format!("the publisher {name} may publish to {topic}"), decision);
    }
    let who = authorization::identity(decision);
    let reason = &decision.reason;
    if !decision.is_allowed {
        let summary = format!("The publisher {name} is not allowed to publish to {topic} ({reason}).");
        let remedy = match reserved(&publisher.id, &facts.topic) {
            Some(_) => "Publish to a topic that is not reserved.".to_owned(),
            None if mount_of(&publisher.id).is_some_and(|mount| mount.strip(&facts.topic).is_none()) => {
                "Publish from a client whose mount point includes the topic.".to_owned()
            }
            None => authorization::remedy(facts, "publish", decision.source),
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

/// Reports that a publisher sends about as fast as its role allows.
fn throttled(who: &str, publisher: &Party) -> Option<Finding> {
    let limit = publisher.role_limit("max_publish_rate")?;
    (publisher.connection()?.in_per_s >= 0.9 * limit as f64).then(|| {
        let summary = format!("{who} is at its role's limit of {} per second, so its messages may be late.", count(limit, "message"));
        Finding::new(Weight::Possible, Cause::RoleLimit, summary).remedy(
            "Publish less, or raise the limit with `zwerm ctl role set ROLE --max-publish-rate N` and reconnect the client.",
        )
    })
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
        denial.source(),
    )))
}

/// Reports a publish to the topic that was rejected for another reason than the ACL.
fn rejected(facts: &Facts) -> Option<Finding> {
    let rejection = facts.rejected_publish.as_ref()?;
    let summary = format!(
        "A message from {} to {} was rejected {}, because {}.",
        quote(&rejection.client_id),
        quote(&rejection.topic),
        facts.ago(rejection.at_ms),
        rejection.reason
    );
    if !facts.is_recent(rejection.at_ms) {
        return Some(Finding::fine(summary));
    }
    let weight = if facts.publisher.is_some() { Weight::Lost } else { Weight::Likely };
    Some(
        Finding::new(weight, Cause::PublishRejected, summary).remedy(
            "Correct the cause, and make the publisher check the reason code of each acknowledgment.",
        ),
    )
}

fn delayed(facts: &Facts) -> Option<Finding> {
    let summary = format!(
        "A message to {} was published with a delay, and is due in {}.",
        facts.quoted_topic(),
        duration(facts.delayed_until_ms?.saturating_sub(facts.now_ms).div_ceil(1_000))
    );
    Some(
        Finding::new(Weight::Delayed, Cause::Delayed, summary)
            .remedy("Wait until it is due, or publish without the prefix `$delayed/`."),
    )
}

/// Reports that a connection of an MQTT publisher recently ended without its DISCONNECT, even if it is back.
fn interrupted(facts: &Facts, who: &str, publisher: &Party) -> Option<Finding> {
    let is_abnormal = |event: &&ClientEvent| {
        matches!(event.kind, ClientEventKind::Disconnected | ClientEventKind::TakenOver)
            && event.cause != EventCause::ClientDisconnect
            && facts.is_recent(event.at_ms)
    };
    let is_oversized = |event: &ClientEvent| event.cause == EventCause::PacketTooLarge;
    let ends = publisher.events.iter().filter(is_abnormal);
    let end = ends.max_by_key(|end| is_oversized(end)).filter(|_| !publisher.kind().is_socket())?;
    let ended = format!("{who} was disconnected {}.", session::circumstances(facts, end));
    let finding =
        |weight, outcome| Finding::new(weight, Cause::PublisherDisconnected, format!("{ended} {outcome}"));
    Some(if is_oversized(end) {
        finding(Weight::Likely, "That packet was discarded.")
            .remedy("Publish smaller messages, or raise `mqtt.max_packet_size` and any `max_packet_size` of its role.")
    } else {
        finding(Weight::Possible, "Its unacknowledged messages may be lost, unless it sent them again.").remedy(format!(
            "Publish with QoS 1 or 2 from a persistent session. `zwerm ctl client events {}` lists the disconnections.",
            argument(&publisher.id, "ID")
        ))
    })
}
