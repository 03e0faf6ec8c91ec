//! The check `queue`: whether a message with the topic still waits, and what it waits for.

use std::time::Duration;

use zwerm_api_types::{Cause, ClientRow, Connection, QueuedMessage};

use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::wording::{count, duration, number};

/// A wait up to this long is normal for a busy client.
const NORMAL_WAIT: Duration = Duration::from_secs(2);
/// Below this rate of messages per second, a client counts as making no progress.
const MIN_RATE: f64 = 0.1;

const SPEED_UP: &str = "Make the client process messages faster, or spread them over several clients with a \
    shared subscription.";

pub(super) fn check(facts: &Facts, client: &ClientRow) -> Finding {
    match (&client.connection, &facts.backlog.first) {
        (Some(connection), _) => connected(facts, client, connection),
        (None, Some((ahead, message))) => {
            let place = place(facts, *ahead, message);
            let summary = format!(
                "A message to {} is still queued for {}",
                facts.quoted_topic(),
                facts.quoted_client()
            );
            if client.connected {
                return Finding::new(Weight::Delayed, Cause::Queued, format!("{summary}.")).detail(place);
            }
            Finding::new(Weight::Stalled, Cause::Queued, format!("{summary}, which is offline. It is sent when \
                the client reconnects."))
                .detail(format!("The queue is waiting for the client to reconnect. {place}"))
.remedy("Reconnect the client with the same client ID and without Clean Session or Clean Start, which would \
    discard the queue.")
        }
        (None, None) if client.connected => {
            let summary = format!(
                "The messages that wait for {} in the memory of its node could not be checked.",
                facts.quoted_client()
            );
            Finding::new(Weight::Unknown, None, summary)
        }
        (None, None) => not_found(facts, client),
    }
}

fn connected(facts: &Facts, client: &ClientRow, connection: &Connection) -> Finding {
    // A persistent queue keeps a message until it is acknowledged, and a mailbox only until it is sent.
    let sent = if client.persistent { u64::from(connection.in_flight) } else { 0 };
    let unsent = client.queued_messages.saturating_sub(sent).max(connection.mailbox_messages);
    let first = facts.backlog.first.as_ref();
    let is_sent = first.is_some_and(|(ahead, message)| message.persistent && *ahead < sent);
    let waited_ms = first
        .and_then(|(_, message)| message.received_ms)
        .map_or(0, |at_ms| facts.now_ms.saturating_sub(at_ms));
    let keeps_up = Duration::from_millis(waited_ms) <= NORMAL_WAIT
        && time_to_send(connection, unsent).is_some_and(|time| time <= NORMAL_WAIT);
    if unsent > 0
        && !keeps_up
        && let Some(finding) = obstacle(facts, connection, unsent)
    {
        return finding;
    }
    let Some((ahead, message)) = first else {
        if facts.is_not_acknowledging && !client.persistent {
            let messages = count(connection.in_flight.into(), "message");
            return unacknowledged(facts, Weight::Possible, &format!("{messages}, possibly with this topic"));
        }
        return not_found(facts, client);
    };
    if is_sent && (unsent == 0 || keeps_up) {
        let sent_ms = waited_ms.min(facts.now_ms.saturating_sub(connection.connected_ms));
        if facts.is_not_acknowledging || Duration::from_millis(sent_ms) > NORMAL_WAIT {
            return unacknowledged(facts, Weight::Delayed, &format!("a message to {}", facts.quoted_topic()));
        }
        return Finding::fine(
            "A message with this topic was sent, and the client has not acknowledged it yet.",
        );
    }
    if keeps_up || (*ahead == 0 && Duration::from_millis(waited_ms) <= NORMAL_WAIT) {
        return Finding::fine("A message with this topic is about to be sent.");
    }
    let name = facts.quoted_client();
    let topic = facts.quoted_topic();
    let summary = if is_sent {
        format!(
            "A message to {topic} may still be queued for {name}, which has a backlog of {}.{}",
            count(unsent, "message"),
            forecast(connection, unsent)
        )
    } else {
        format!("A message to {topic} is still queued for {name}.{}", forecast(connection, *ahead))
    };
    Finding::new(Weight::Delayed, Cause::Queued, summary)
        .detail(place(facts, *ahead, message))
        .remedy(SPEED_UP)
}

fn unacknowledged(facts: &Facts, weight: Weight, messages: &str) -> Finding {
    let summary = format!("{} was sent but has not acknowledged {messages}.", facts.quoted_client());
    Finding::new(weight, Cause::Unacknowledged, summary).remedy(
        "Check that the client acknowledges every message, that its message handler does not block, and that its \
         network works. A message is resent only when a persistent session reconnects.",
    )
}

/// Reports a full in-flight window or a full socket, behind which `unsent` messages wait.
fn obstacle(facts: &Facts, connection: &Connection, unsent: u64) -> Option<Finding> {
    let name = facts.quoted_client();
    let limit = u64::from(connection.in_flight_limit);
    let (cause, state, remedy) = if connection.write_blocked {
        (
            Cause::Queued,
            format!("{name} does not read from its connection fast enough"),
            "Check that the client is not blocked or suspended, and that its network has enough bandwidth.",
        )
    } else if limit > 0 && u64::from(connection.in_flight) >= limit {
        (
            Cause::WindowFull,
            format!(
                "The in-flight window of {name} is full: it has not acknowledged {}",
                count(connection.in_flight.into(), "message")
            ),
            "Check that the client acknowledges every message, and that its message handler does not block. If it \
             is only \
             slow or far away, raise its Receive Maximum and `mqtt.max_inflight`, or \
             `mqtt.max_inflight_qos2_v3` for QoS 2 with MQTT 3.x.",
        )
    } else {
        return None;
    };
    let waiting = format!(
        "{} {}",
        count(unsent, "more message"),
        if unsent == 1 { "is waiting" } else { "are waiting" }
    );
    let (weight, place) = match &facts.backlog.first {
        Some((ahead, message)) => {
            let weight = if connection.out_per_s < MIN_RATE { Weight::Stalled } else { Weight::Delayed };
            (weight, place(facts, *ahead, message))
        }
        None => (
            Weight::Possible,
            "No message with this topic was found among them, but a new one would wait too.".to_owned(),
        ),
    };
    let finding = Finding::new(weight, cause, format!("{state}. {waiting} to be sent."));
    Some(
        finding.detail(format!("{state}. {waiting}. {place}{}", forecast(connection, unsent))).remedy(remedy),
    )
}

/// Describes the oldest queued message with the topic.
fn place(facts: &Facts, ahead: u64, message: &QueuedMessage) -> String {
    let position = if ahead == 0 {
        "is first in the queue".to_owned()
    } else {
        format!("has {} ahead of it", count(ahead, "message"))
    };
    let age = message
        .received_ms
        .map(|at_ms| format!("was published {} and ", facts.ago(at_ms)))
        .unwrap_or_default();
    let expires = |at_ms: u64| {
        format!(" It expires in {}.", duration(at_ms.saturating_sub(facts.now_ms).div_ceil(1_000)))
    };
    format!(
        "The oldest message with this topic {age}{position}.{}",
        message.expires_ms.map(expires).unwrap_or_default()
    )
}

fn time_to_send(connection: &Connection, messages: u64) -> Option<Duration> {
    let rate = Some(connection.out_per_s).filter(|rate| *rate >= MIN_RATE)?;
    Duration::try_from_secs_f64(messages as f64 / rate).ok()
}

/// Returns a sentence, with a leading space, about how long some messages take, if the client is making progress.
fn forecast(connection: &Connection, messages: u64) -> String {
    let Some(time) = time_to_send(connection, messages).filter(|time| *time > NORMAL_WAIT) else {
        return String::new();
    };
    let rate = connection.out_per_s;
    let rate = if rate < 10.0 { format!("{rate:.1}") } else { number(rate.round() as u64) };
    format!(
        " At the recent rate of {rate} messages per second, the wait is about {}.",
        duration(time.as_secs())
    )
}

/// Describes a queue in which no message with the topic was found.
pub(super) fn not_found(facts: &Facts, client: &ClientRow) -> Finding {
    let total = count(client.queued_messages, "message");
    if client.queued_messages == 0 {
        Finding::fine("No messages are waiting for the client.")
    } else if facts.backlog.is_partial {
        let summary = format!(
            "A message to {} may still be queued for {}. Its queue holds {total}, and only part of it could be searched.",
            facts.quoted_topic(),
            facts.quoted_client()
        );
        let finding = Finding::new(Weight::Delayed, Cause::Queued, summary);
        if client.connected { finding.remedy(SPEED_UP) } else { finding }
    } else {
        let unexpired = if facts.backlog.expired > 0 { " that can still be sent" } else { "" };
        Finding::fine(format!("The queue holds {total}, but none with this topic{unexpired}."))
    }
}
