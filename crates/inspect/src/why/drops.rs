//! The check `drops`: whether messages for the client were discarded, or have expired and will be.
//!
//! A connection knows the number of its drops and the topic of the last one, the event history has the topic of the
//! first one, and the shard knows only that a persistent queue has overflowed.

use zwerm_access::RoleLimits;
use zwerm_api_types::{Cause, ClientDetail, ClientEvent, ClientRow, EventCause};
use zwerm_broker::{AclDenial, QueueLoss};

use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::{count, list, number, quote};

/// A reason for which a connection drops messages.
struct Reason {
    /// The label in `zwerm_messages_dropped_total`.
    name: &'static str,
    event: EventCause,
    cause: Option<Cause>,
    /// Completes "A message was dropped because".
    explanation: &'static str,
    remedy: &'static str,
}

const RAISE_THE_EXPIRY: &str = "Raise the Message Expiry Interval in the publisher, or make the client reconnect \
    and process messages sooner.";

const REASONS: [Reason; 4] = [
    Reason {
        name: "queue_full",
        event: EventCause::MailboxFull,
        cause: Some(Cause::MailboxFull),
        explanation: "the client fell behind and its mailbox (its queue in memory) was full",
        remedy: "A full mailbox drops only QoS 0 messages. Make the client process messages faster, use QoS 1 on \
            both sides, \
                 or raise `mqtt.max_queued_messages` and `mqtt.max_queued_bytes`.",
    },
    Reason {
        name: "expired",
        event: EventCause::MessageExpired,
        cause: Some(Cause::MessageExpired),
        explanation: "it expired before it could be sent",
        remedy: RAISE_THE_EXPIRY,
    },
    Reason {
        name: "too_large",
        event: EventCause::MessageTooLarge,
        cause: Some(Cause::MessageTooLarge),
        explanation: "it was larger than the Maximum Packet Size of the client",
        remedy: "Raise the Maximum Packet Size that the client requests when it connects, or publish smaller messages.",
    },
    Reason {
        name: "unencodable",
        event: EventCause::MessageUnencodable,
        cause: None,
        explanation: "it could not be encoded in the protocol of the client",
        remedy: "Check the size and the format of the message. The node logs the details at debug level.",
    },
];

pub(super) fn check(facts: &Facts, detail: &ClientDetail) -> Vec<Finding> {
    let mut findings = Vec::from_iter(expired_in_queue(facts, &detail.client));
    findings.extend(REASONS.iter().filter_map(|reason| dropped(facts, reason)));
    findings.extend(full_queue(facts, detail));
    findings.extend(purged(facts));
    if findings.is_empty() {
        let unknown =
            facts.missing_names().map(|names| format!(" Drops on {names} are unknown.")).unwrap_or_default();
        findings.push(Finding::fine(format!("No dropped messages are on record for the client.{unknown}")));
    }
    findings
}

fn expired_in_queue(facts: &Facts, client: &ClientRow) -> Option<Finding> {
    let backlog = &facts.backlog;
    // A message that was sent in time stays in the persistent queue until it is acknowledged.
    let sent =
        client.connection.as_ref().filter(|_| client.persistent).map_or(0, |connection| connection.in_flight);
    let at_ms = backlog
        .last_expired_ms
        .filter(|_| backlog.expired > 0 && client.queued_messages > u64::from(sent))?;
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let when = facts.ago(at_ms);
    let summary = match backlog.expired {
        1 => format!("A message to {topic} expired {when}, while it was queued for {name}."),
        expired => format!(
            "{} messages to {topic} expired while they were queued for {name}, the last one {when}.",
            number(expired)
        ),
    };
    let weight = if backlog.expired <= u64::from(sent) {
        Weight::Possible
    } else if facts.is_recent(at_ms) || backlog.first.is_none() {
        Weight::Lost
    } else {
        Weight::Likely
    };
    let detail = format!("{summary} An expired message is dropped, unless it was already sent once.");
    Some(Finding::new(weight, Cause::MessageExpired, summary).detail(detail).remedy(RAISE_THE_EXPIRY))
}

/// Reports what the current connection and the earlier ones have dropped for one reason.
fn dropped(facts: &Facts, reason: &Reason) -> Option<Finding> {
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let because = reason.explanation;
    let is_topic = |recorded: &str| AclDenial::truncate(recorded) == AclDenial::truncate(&facts.topic);
    let connection = facts.subscriber.connection();
    let drops =
        connection.and_then(|connection| connection.drops.iter().find(|drops| drops.reason == reason.name));
    let is_drop = |event: &&ClientEvent| event.cause == reason.event;
    let events = facts.subscriber.events.iter().filter(is_drop);
    let known = events.filter_map(|event| Some((event.at_ms, event.topic.as_deref()?)));
    let known = known.chain(drops.map(|drops| (drops.last_ms, drops.last_topic.as_str())));
    let (at_ms, known_topic) =
        known.max_by_key(|(at_ms, recorded)| (facts.is_recent(*at_ms), is_topic(recorded), *at_ms))?;
    let when = facts.ago(at_ms);
    let total = drops.map_or_else(
        || "This happened on an earlier connection, which may have dropped more.".to_owned(),
        |drops| {
            format!("The current connection has dropped {} for this reason.", count(drops.count, "message"))
        },
    );
    let detail =
        format!("A message to {} was dropped {when}, because {because}. {total}", quote(known_topic));
    let (weight, summary) = match drops {
        _ if !facts.is_recent(at_ms) => return Some(Finding::fine(detail)),
        _ if is_topic(known_topic) => {
            (Weight::Lost, format!("A message to {topic} was dropped for {name} {when}, because {because}."))
        }
        Some(drops) if drops.count == 1 => return Some(Finding::fine(detail)),
        _ => (
            // A full mailbox drops whatever is oldest, but size and expiry tend to depend on the topic.
            if drops.is_some() && reason.cause == Some(Cause::MailboxFull) {
                Weight::Likely
            } else {
                Weight::Possible
            },
            format!(
                "A message to {topic} may have been dropped. {name} lost one to {} {when}, because {because}.",
                quote(known_topic)
            ),
        ),
    };
    let role = if reason.cause == Some(Cause::MailboxFull) { role_limits(facts) } else { String::new() };
    Some(
        Finding::new(weight, reason.cause, summary).detail(detail).remedy(format!("{}{role}", reason.remedy)),
    )
}

/// Returns a sentence, with a leading space, if a role limits the client's queue or may do so.
fn role_limits(facts: &Facts) -> String {
    let party = &facts.subscriber;
    let describe = |name| Some(quote(&RoleLimits::describe(name, party.role_limit(name)?)));
    let limits: Vec<String> =
        ["max_queued_messages", "max_queued_bytes"].into_iter().filter_map(describe).collect();
    match party.connection() {
        None => {
            " A role of the client can set a lower `max_queued_messages` or `max_queued_bytes`.".to_owned()
        }
        Some(_) if limits.is_empty() => String::new(),
        Some(_) => format!(
            " Its role also sets {}; change that with `zwerm ctl role set`, and reconnect the client.",
            list(&limits)
        ),
    }
}

fn full_queue(facts: &Facts, detail: &ClientDetail) -> Option<Finding> {
    let client = &detail.client;
    let name = facts.quoted_client();
    let limits = [
        detail.queue_limit_messages.map(|limit| (client.queued_messages, limit, "message")),
        // The next message is probably of average size.
        detail.queue_limit_bytes.map(|limit| {
            (
                client.queued_bytes + client.queued_bytes.checked_div(client.queued_messages).unwrap_or(0),
                limit,
                "byte",
            )
        }),
    ];
    let reached = limits.into_iter().flatten().find(|(used, limit, _)| client.persistent && used >= limit);
    let limit = reached.map(|(_, limit, unit)| format!("is at its limit of {}", count(limit, unit)));
    let history = facts.overflow.map(|overflow| {
        let dropped = format!(
            "has dropped at least {}, most recently {}",
            count(overflow.count, "message"),
            facts.ago(overflow.last_ms)
        );
        (facts.is_recent(overflow.last_ms), dropped)
    });
    let among = format!("Messages to {} may be among them.", facts.quoted_topic());
    let (weight, summary) = match (limit, history) {
        (Some(limit), Some((_, dropped))) => {
            (Weight::Lost, format!("The persistent queue of {name} {limit}, and {dropped}. {among}"))
        }
        (None, Some((true, dropped))) => {
            (Weight::Lost, format!("The persistent queue of {name} was full, and {dropped}. {among}"))
        }
        (None, Some((false, dropped))) => {
            return Some(Finding::fine(format!("The persistent queue was full, and {dropped}.")));
        }
        (Some(limit), None) => (
            Weight::Likely,
            format!("The persistent queue of {name} {limit}, so it may have dropped messages."),
        ),
        (None, None) => return None,
    };
    Some(Finding::new(weight, Cause::QueueFull, summary).remedy(format!(
        "Let the client catch up, or raise `mqtt.session_queue_messages` and `mqtt.session_queue_bytes`. \
         `mqtt.session_queue_full` decides whether the oldest or the newest message is dropped.{}",
        role_limits(facts)
    )))
}

fn purged(facts: &Facts) -> Option<Finding> {
    let event = facts.subscriber.last_event(EventCause::QueuePurged)?;
    let summary = format!(
        "The persistent queue of {} was purged {}: {}.",
        facts.quoted_client(),
        facts.ago(event.at_ms),
        event.detail.trim_start_matches(QueueLoss::Purged.prefix())
    );
    if !facts.is_recent(event.at_ms) {
        return Some(Finding::fine(summary));
    }
    Some(
        Finding::new(Weight::Lost, Cause::QueuePurged, summary).remedy(
            "Publish the messages again if they are needed. `zwerm ctl audit --all` names the operator.",
        ),
    )
}
