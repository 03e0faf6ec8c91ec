//! Checks P11: no client receives a message that the ACL rules deny.
//!
//! A topic is denied from the moment a change that forbids it returns until a change that allows it again begins. In
//! that interval no node may acknowledge a message on the topic, or deliver one that was not already in flight. Start
//! at [`check`].

use std::collections::HashSet;

use crate::history::{CheckOptions, Event, EventKind, StreamEvent};
use crate::index::HistoryIndex;
use crate::report::{Guarantee, Violation, ViolationKind};

/// An interval in which a topic was denied, as event indices.
struct DeniedInterval<'h> {
    topic: &'h str,
    from: usize,
    until: usize,
}

/// Returns the topics that may have been denied at some time. Messages on them are allowed to be lost.
pub(crate) fn denied_topics(events: &[Event]) -> HashSet<&str> {
    let forbidden = events.iter().filter_map(|event| match &event.kind {
        EventKind::Forbidding { topic } | EventKind::Forbidden { topic } => Some(&**topic),
        _ => None,
    });
    forbidden.collect()
}

fn topic_of(event: &Event) -> Option<&str> {
    match &event.kind {
        EventKind::Forbidden { topic } | EventKind::Allowed { topic } => Some(topic),
        _ => None,
    }
}

/// Finds messages that were delivered or acknowledged while their topic was denied.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    intervals(index.events).iter().flat_map(|interval| violations_in(index, options, interval)).collect()
}

fn intervals(events: &[Event]) -> Vec<DeniedInterval<'_>> {
    let mut spans: Vec<DeniedInterval<'_>> = Vec::new();
    for (position, event) in events.iter().enumerate() {
        let Some(topic) = topic_of(event) else { continue };
        let open = spans.iter_mut().find(|interval| interval.topic == topic && interval.until == usize::MAX);
        match (&event.kind, open) {
            (EventKind::Forbidden { .. }, None) => {
                spans.push(DeniedInterval { topic, from: position, until: usize::MAX })
            }
            (EventKind::Allowed { .. }, Some(interval)) => interval.until = position,
            _ => {}
        }
    }
    spans
}

fn violations_in(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    interval: &DeniedInterval<'_>,
) -> Vec<Violation> {
    let violation = |client: &std::sync::Arc<str>, message, verb: &str, events: Vec<usize>| Violation {
        guarantee: Guarantee::P11,
        kind: ViolationKind::Forbidden,
        client: client.clone(),
        message: Some(message),
        description: format!(
            "{client} {verb} message {message} on {}, which the ACL rules denied",
            interval.topic
        ),
        events,
    };
    let since = index.at(interval.from) + options.in_flight_grace;
    let on_topic = index.publications.iter().filter(|published| published.topic == interval.topic);
    let older: HashSet<u64> = on_topic
        .filter(|published| published.sent < interval.from && !options.check_older_messages)
        .map(|published| published.message)
        .collect();
    let delivered = index.arrivals.iter().filter(|arrival| {
        let is_on_topic = matches!(&index.events[arrival.event].kind, EventKind::Delivered { topic, .. } if **topic == *interval.topic);
        let is_within = (interval.from..interval.until).contains(&arrival.event) && index.at(arrival.event) > since;
        is_on_topic && is_within && !older.contains(&arrival.message)
    });
    let delivered = delivered.map(|arrival| {
        let client = &index.sessions[arrival.session].client;
        violation(client, arrival.message, "got", vec![interval.from, arrival.event])
    });
    let acknowledged = index.publications.iter().filter_map(|published| {
        let ack = published
            .guaranteed
            .filter(|ack_event| matches!(index.events[*ack_event].kind, EventKind::Acknowledged { .. }))?;
        let is_within =
            published.sent > interval.from && ack < interval.until && published.topic == interval.topic;
        let client = &index.connections[published.connection].client;
        let events = vec![interval.from, published.sent, ack];
        is_within.then(|| violation(client, published.message, "got an acknowledgment for", events))
    });
    // A stream must also withhold the messages that it stored while their topic was allowed.
    let events = index.events.iter().enumerate().take(interval.until).skip(interval.from);
    let read = events.filter_map(|(position, event)| match &event.kind {
        EventKind::Stream { event: StreamEvent::Read { message, topic, .. }, .. }
            if **topic == *interval.topic && event.at > since =>
        {
            Some(violation(&event.client, *message, "read", vec![interval.from, position]))
        }
        _ => None,
    });
    delivered.chain(acknowledged).chain(read).collect()
}
