//! The second part of the check `session`: what a client that has a session again lost while it was away.

use zwerm_api_types::{
    Cause, ClientDetail, ClientEvent, ClientEventKind, ClientProtocol, ClientRow, EventCause,
};
use zwerm_wire::TopicFilter;

use super::facts::Facts;
use super::finding::{Finding, Weight};
use super::session::{
    CLOCK_TOLERANCE_MS, FIND_THE_DELETION, RAISE_THE_EXPIRY, USE_A_PERSISTENT_SESSION, circumstances,
    expiry_ms,
};
use super::wording::duration;

/// A client that connects within this time after a node has returned may have been waiting for it.
const RECONNECT_MS: u64 = 60_000;

const RESUME_THE_SESSION: &str = "Connect the client with Clean Session 0, or with Clean Start 0 and a Session Expiry \
    Interval in MQTT 5. Many libraries request a clean start by default.";

pub(super) fn check(facts: &Facts, detail: &ClientDetail) -> Vec<Finding> {
    let mut findings = Vec::from_iter(recorded_loss(facts).or_else(|| new_session(facts, &detail.client)));
    findings.extend(missed_qos0(facts, detail));
    findings
}

fn is_connect(event: &ClientEvent) -> bool {
    event.kind == ClientEventKind::Connected
}

fn is_resumption(event: &ClientEvent) -> bool {
    event.cause == EventCause::SessionResumed
}

/// Reports the latest deletion of a session, by an operator or by a clean start.
fn recorded_loss(facts: &Facts) -> Option<Finding> {
    let losses = [
        (EventCause::SessionDeleted, Cause::SessionDeleted, "An operator deleted", FIND_THE_DELETION),
        (
            EventCause::SessionDiscarded,
            Cause::SessionDiscarded,
            "A connection with Clean Session or Clean Start discarded",
            RESUME_THE_SESSION,
        ),
    ];
    let found = losses.into_iter().filter_map(|(loss, cause, action, remedy)| {
        let at_ms = facts.subscriber.last_event(loss).filter(|event| facts.is_recent(event.at_ms))?.at_ms;
        let summary = format!(
            "{action} the previous session of {} {}, with its subscriptions and any queued messages.",
            facts.quoted_client(),
            facts.ago(at_ms)
        );
        Some((at_ms, Finding::new(Weight::Likely, cause, summary).remedy(remedy)))
    });
    found.max_by_key(|(at_ms, _)| *at_ms).map(|(_, finding)| finding)
}

/// Reports that the current session began recently, and that the client had another one before.
fn new_session(facts: &Facts, client: &ClientRow) -> Option<Finding> {
    use ClientEventKind::{Disconnected, TakenOver};
    client.connection.as_ref()?;
    let events = &facts.subscriber.events;
    let index = events.iter().rposition(|event| is_connect(event) && !is_resumption(event))?;
    let (earlier, from_start) = events.split_at(index);
    let (start, later) = from_start.split_first().filter(|(start, _)| facts.is_recent(start.at_ms))?;
    // Another node may record the end of the previous connection just after the start of the current one.
    let candidates = if later.iter().any(is_connect) { earlier } else { events.as_slice() };
    match candidates.iter().rfind(|event| matches!(event.kind, Disconnected | TakenOver)) {
        Some(end) => previous_session(facts, client, end, start.at_ms),
        None if client.persistent => None,
        None => after_restart(facts, start.at_ms),
    }
}

/// Explains what became of the session whose last connection ended with `end`.
fn previous_session(
    facts: &Facts,
    client: &ClientRow,
    end: &ClientEvent,
    connected_ms: u64,
) -> Option<Finding> {
    let name = facts.quoted_client();
    let since = facts.ago(connected_ms);
    let expiry_s = end.session_expiry_s?;
    if expiry_s == 0 {
        let summary = format!(
            "{name} reconnected {since}. Its previous session was clean, so messages that were published while it was \
             away were not kept."
        );
        let detail = format!(
            "Its previous connection ended {}. The session ended with it, so messages that were published while the \
             client was away were not kept.",
            circumstances(facts, end)
        );
        let finding = Finding::new(Weight::Possible, None, summary).detail(detail);
        return Some(if client.protocol == ClientProtocol::Mqtt {
            finding.remedy(USE_A_PERSISTENT_SESSION)
        } else {
            finding
        });
    }
    let Some(expired_ms) = expiry_ms(end, expiry_s).filter(|expired_ms| *expired_ms <= connected_ms) else {
        let summary = format!(
            "{name} got a new session when it reconnected {since}. Its persistent session had not expired, so it was \
             discarded or deleted with its queue."
        );
        return Some(
            Finding::new(Weight::Likely, Cause::SessionDiscarded, summary).remedy(RESUME_THE_SESSION),
        );
    };
    let summary = format!(
        "The previous session of {name} expired {}, and its subscriptions and queued messages were deleted. The client \
         got a new session when it reconnected {since}.",
        facts.ago(expired_ms)
    );
    let detail = format!(
        "Its previous connection ended {}, and it stayed offline for longer than its session expiry of {}.",
        circumstances(facts, end),
        duration(expiry_s.into())
    );
    Some(Finding::new(Weight::Likely, Cause::SessionExpired, summary).detail(detail).remedy(RAISE_THE_EXPIRY))
}

/// A node loses its events with its clean sessions, so only the time links a client to its restart.
fn after_restart(facts: &Facts, connected_ms: u64) -> Option<Finding> {
    let (node, since_ms) = facts.cluster.returned.iter().find(|(_, since_ms)| {
        (since_ms.saturating_sub(CLOCK_TOLERANCE_MS)..since_ms + RECONNECT_MS).contains(&connected_ms)
    })?;
    let summary = format!(
        "{} connected with a clean session just after {node} restarted {}. If it was connected there before, the \
         messages that were published in between were not kept.",
        facts.quoted_client(),
        facts.ago(*since_ms)
    );
    Some(Finding::new(Weight::Possible, Cause::NodeDown, summary).remedy(USE_A_PERSISTENT_SESSION))
}

/// Reports that a session was resumed recently, if QoS 0 on either side kept the topic out of its queue.
fn missed_qos0(facts: &Facts, detail: &ClientDetail) -> Option<Finding> {
    let connect = facts.subscriber.events.iter().rfind(|event| is_connect(event))?;
    if !detail.client.connected
        || !is_resumption(connect)
        || !facts.is_recent(connect.at_ms)
        || facts.queues_qos0
    {
        return None;
    }
    let matching = detail.subscriptions.iter().filter(|subscription| {
        TopicFilter::new(subscription.filter.as_str()).is_ok_and(|filter| filter.matches(&facts.topic))
    });
    let (reason, remedy) = match matching.map(|subscription| subscription.qos).max()? {
        0 => ("Its subscription has QoS 0, so no messages", "Subscribe and publish with QoS 1 or 2."),
        _ if facts.is_published_with_qos0 => (
            "The topic has been published with QoS 0, and no such messages",
            "Publish with QoS 1 or 2, or set `mqtt.queue_qos0` and subscribe again.",
        ),
        _ => {
            return Some(Finding::fine(
                "The client resumed its session, which queued only QoS 1 and 2 messages.",
            ));
        }
    };
    let summary = format!(
        "{} was offline until {}. {reason} were queued for it while it was away.",
        facts.quoted_client(),
        facts.ago(connect.at_ms)
    );
    Some(Finding::new(Weight::Possible, Cause::Offline, summary).remedy(remedy))
}
