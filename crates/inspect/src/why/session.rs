//! The check `session`: whether the client is connected, is offline, has lost its session or is kept out.

use zwerm_api_types::{Cause, ClientEvent, ClientEventKind, ClientRow, EventCause};

use super::facts::{Facts, Party, Session};
use super::finding::{Finding, Weight};
use super::lockout;
use super::wording::{argument, count, duration};

/// From this number of recent takeovers, two clients probably share the client ID.
const MIN_FLAPPING_TAKEOVERS: usize = 3;
/// The tolerance when the time of an event is compared with a time that the shard recorded.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 500;
/// The error of converting a node's instant to cluster time, for comparisons in which a wider tolerance would mislead.
pub(super) const ROUNDING_MS: u64 = 2;

pub(super) const USE_A_PERSISTENT_SESSION: &str = "To keep messages while the client is offline, connect it with a persistent \
    session (Clean Session 0, or a Session Expiry Interval in MQTT 5), and use QoS 1 or 2.";
pub(super) const RAISE_THE_EXPIRY: &str = "The client must subscribe again after it connects. To survive longer outages, raise \
    its Session Expiry Interval, which `mqtt.session_expiry_maximum` and any `max_session_expiry` of its role limit.";
pub(super) const FIND_THE_DELETION: &str =
    "Look for a deletion with `zwerm ctl audit --all`. The client must subscribe again after it connects.";
const NEW_SOCKET_ID: &str = "A Socket.IO client gets a new socket ID when it reconnects without recovering its session. \
    Look it up with `zwerm ctl client list --protocol socketio`.";

pub(super) fn check(facts: &Facts) -> Vec<Finding> {
    let party = &facts.subscriber;
    let mut findings = lockout::check(facts, &facts.quoted_client(), party);
    match &party.session {
        Session::Present(detail) if detail.client.connected => {
            findings.push(connected(facts, &detail.client));
            findings.extend(flapping(facts));
        }
        Session::Present(detail) => findings.push(offline(facts, &detail.client)),
        Session::Absent => findings.push(absent(facts)),
        Session::Unknown => findings.push(
            Finding::new(
                Weight::Unknown,
                None,
                format!(
                    "The session of {} could not be read, because its shard did not respond.",
                    facts.quoted_client()
                ),
            )
            .remedy("Run `zwerm status`, and start the nodes that are down."),
        ),
    }
    findings
}

/// Describes when, where and why an event happened, such as `3 minutes ago on node-2 (keep alive timeout)`.
pub(super) fn circumstances(facts: &Facts, event: &ClientEvent) -> String {
    format!("{} on {} ({})", facts.ago(event.at_ms), event.node, event.detail.trim_end_matches('.'))
}

/// Returns a sentence, with a leading space, if the latest attempt of a client to connect was rejected.
pub(super) fn rejection(facts: &Facts, party: &Party) -> String {
    let describe =
        |event| format!(" Its last attempt to connect was rejected {}.", circumstances(facts, event));
    party.rejection().map(describe).unwrap_or_default()
}

fn connected(facts: &Facts, client: &ClientRow) -> Finding {
    let node = client.node.as_ref().map_or("a node", |node| &node.name);
    let Some(connection) = &client.connection else {
        let summary = format!(
            "{} is registered as connected to {node}, but that node did not report the connection, so it could \
             not be checked.",
            facts.quoted_client()
        );
        return Finding::new(Weight::Unknown, None, summary)
            .remedy("Ask again in a few seconds. If nothing changes, check the node with `zwerm status`.");
    };
    let kind = if client.persistent { "persistent" } else { "clean" };
    Finding::fine(format!(
        "The client connected {}, to {node}, and has a {kind} session.",
        facts.ago(connection.connected_ms)
    ))
}

fn flapping(facts: &Facts) -> Option<Finding> {
    let is_takeover =
        |event: &&ClientEvent| event.kind == ClientEventKind::TakenOver && facts.is_recent(event.at_ms);
    let takeovers = facts.subscriber.events.iter().filter(is_takeover).count();
    (takeovers >= MIN_FLAPPING_TAKEOVERS).then(|| {
        let summary = format!(
            "Two clients may be using the client ID {}: its connection was taken over {} in the last hour. A message \
             goes to whichever is connected.",
            facts.quoted_client(),
            count(takeovers as u64, "time")
        );
        Finding::new(Weight::Possible, None, summary).remedy(format!(
            "Give each client its own ID. `zwerm ctl client events {}` lists the recent connections.",
            argument(&facts.subscriber.id, "ID")
        ))
    })
}

/// Returns when a session expires whose connection ended with this event, or `None` if it never does.
pub(super) fn expiry_ms(end: &ClientEvent, expiry_s: u32) -> Option<u64> {
    (expiry_s != u32::MAX).then(|| end.at_ms.saturating_add(u64::from(expiry_s) * 1_000))
}

fn offline(facts: &Facts, client: &ClientRow) -> Finding {
    let party = &facts.subscriber;
    // An earlier event belongs to another connection, and the node of the last one has lost its history.
    let is_last = |end: &&ClientEvent| {
        client.since_ms.is_none_or(|since_ms| since_ms <= end.at_ms + 10 * CLOCK_TOLERANCE_MS)
    };
    let ended = match (party.last_end().filter(is_last), client.since_ms) {
        (Some(end), _) => format!(" Its connection ended {}.", circumstances(facts, end)),
        (None, Some(since_ms)) => format!(" Its connection ended {}.", facts.ago(since_ms)),
        (None, None) => String::new(),
    };
    let expiry = client.expires_ms.map_or_else(
        || "does not expire".to_owned(),
        |expires_ms| {
            format!("expires in {}", duration(expires_ms.saturating_sub(facts.now_ms).div_ceil(1_000)))
        },
    );
    let summary = format!(
        "{} is offline. Its persistent session keeps QoS 1 and 2 messages until it reconnects, but not QoS 0 messages \
         unless mqtt.queue_qos0 is set.",
        facts.quoted_client()
    );
    Finding::new(Weight::Likely, Cause::Offline, summary)
        .detail(format!(
            "The client is offline.{ended}{} Its persistent session {expiry}.",
            rejection(facts, party)
        ))
        .remedy("Reconnect the client. Publish with QoS 1 or 2 if it must receive messages that it missed.")
}

fn absent(facts: &Facts) -> Finding {
    let party = &facts.subscriber;
    let name = facts.quoted_client();
    let rejected = rejection(facts, party);
    let no_session = |reason: &str| {
        let summary =
            format!("{name} is not connected and has no session, so no messages are kept for it.{reason}");
        Finding::new(Weight::Blocking, Cause::NoSession, summary)
    };
    let unknown =
        facts.missing_names().map(|names| format!(" Events on {names} are unknown.")).unwrap_or_default();
    let is_latest = |deletion: &&ClientEvent| {
        !party
            .events
            .iter()
            .any(|event| event.kind == ClientEventKind::Connected && event.at_ms > deletion.at_ms)
    };
    if let Some(deletion) = party.last_event(EventCause::SessionDeleted).filter(is_latest) {
        return no_session(&format!(
            " An operator deleted its session {}.{rejected}",
            facts.ago(deletion.at_ms)
        ))
        .remedy(FIND_THE_DELETION);
    }
    let Some((end, expiry_s)) = party.last_end().and_then(|end| Some((end, end.session_expiry_s?))) else {
        if !rejected.is_empty() {
            return no_session(&rejected)
                .detail(format!("The client has no session.{rejected}"))
                .remedy("Correct the cause of the rejection, and connect the client again.");
        }
        return no_session("")
            .detail(format!(
                "The client has no session, and no recent connection with this client ID is on \
                record.{unknown}"
            ))
            .remedy(
                "Check the client ID, which is case-sensitive, with `zwerm ctl client list`. Then check that \
                the client is running and can reach the cluster.",
            );
    };
    let ended = format!("Its last connection ended {}.", circumstances(facts, end));
    let expired_ms =
        expiry_ms(end, expiry_s).filter(|expired_ms| *expired_ms <= facts.now_ms + CLOCK_TOLERANCE_MS);
    match expired_ms {
        Some(_) if expiry_s == 0 && rejected.is_empty() && end.cause == EventCause::ProtocolError => {
            no_session(&format!(" {ended}")).remedy("Correct the packet that the client sends.")
        }
        Some(_) if expiry_s == 0 => {
            let reason = format!(" Its clean session ended when it disconnected {}.", facts.ago(end.at_ms));
            no_session(if rejected.is_empty() { &reason } else { &rejected })
                .detail(format!("{ended} The session was clean, so it ended too.{rejected}{unknown}"))
                .remedy(if party.kind().is_socket() { NEW_SOCKET_ID } else { USE_A_PERSISTENT_SESSION })
        }
        Some(expired_ms) => {
            let summary = format!(
                "The session of {name} expired {}, and its subscriptions and queued messages were deleted.",
                facts.ago(expired_ms)
            );
            let limit = duration(expiry_s.into());
            Finding::new(Weight::Blocking, Cause::SessionExpired, summary)
                .detail(format!(
                    "{ended} It stayed offline for longer than its session expiry of \
                    {limit}.{rejected}{unknown}"
                ))
                .remedy(if party.kind().is_socket() { NEW_SOCKET_ID } else { RAISE_THE_EXPIRY })
        }
        None => no_session(" Its persistent session may have been deleted.")
            .detail(format!(
                "{ended} Its persistent session is gone, although it was not due to \
                expire.{rejected}{unknown}"
            ))
            .remedy(FIND_THE_DELETION),
    }
}
