//! Checks P9: the messages of one publisher on one topic with one QoS arrive in order.
//!
//! Only the first arrival of a message counts, so duplicates are ignored. These deliveries are also exempt:
//!
//! * Retained messages that are sent on subscribe.
//! * Late messages that were published before the SUBACK.
//! * Messages that were published while a subscription was ending, and are retransmitted by their publisher after a new
//!   one began.
//! * Deliveries to a member of a shared subscription, which has no ordering guarantee.
//! * Messages in flight on an older connection that arrive after deliveries on a newer one.
//! * Messages that a full disk rejected, and that their publisher retransmitted because it never got the rejection.
//!
//! Start at [`check`].

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use crate::history::{CheckOptions, Event, EventKind};
use crate::index::{HistoryIndex, Subscription};
use crate::report::{Guarantee, Violation, ViolationKind};

/// How long the nodes may take to learn that a disk has space again.
const SPACE_PROPAGATION: Duration = Duration::from_secs(2);

/// Finds messages that were overtaken by later ones.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let mut subs_by_session: HashMap<usize, Vec<usize>> = HashMap::new();
    for (number, sub) in index.subscriptions.iter().enumerate() {
        subs_by_session.entry(sub.session).or_default().push(number);
    }
    let mut seen = HashSet::new();
    // The newest publication and its arrival event, by session, stream and delivery QoS.
    let mut newest: HashMap<(usize, usize, u8), (usize, usize)> = HashMap::new();
    let mut first_streams = HashMap::new();
    let mut violations = Vec::new();
    for arrival in index.arrivals.iter().filter(|arrival| !arrival.retain) {
        let Some(publication) = arrival.publication.filter(|it| seen.insert((arrival.session, *it))) else {
            continue;
        };
        let published = &index.publications[publication];
        let subs = subs_by_session.get(&arrival.session).map_or(&[][..], Vec::as_slice);
        let subs = subs.iter().map(|sub| &index.subscriptions[*sub]);
        let matching = subs.filter(|sub| sub.matches(published.topic));
        let was_subscribed =
            |sub: &Subscription<'_>| sub.acked.is_some_and(|(acked, _)| acked < published.sent);
        if matching.clone().any(|sub| sub.share.is_some()) || !matching.clone().any(was_subscribed) {
            continue;
        }
        let stream = if options.check_order_across_sessions {
            let publisher = &index.streams[published.stream].client;
            *first_streams.entry((publisher, published.topic, published.qos)).or_insert(published.stream)
        } else {
            published.stream
        };
        let latest =
            newest.entry((arrival.session, stream, arrival.qos)).or_insert((publication, arrival.event));
        if latest.0 <= publication {
            *latest = (publication, arrival.event);
            continue;
        }
        let held_until = |sub: &Subscription<'_>| sub.until.is_none_or(|until| until > latest.1);
        if !matching.clone().any(|sub| was_subscribed(sub) && held_until(sub)) {
            continue;
        }
        let connection = |event: usize| index.events[event].connection;
        if connection(arrival.event) < connection(latest.1) || may_be_rejected(index, publication, latest.0) {
            continue;
        }
        let overtaking = &index.publications[latest.0];
        let client = &index.sessions[arrival.session].client;
        let description = format!(
            "message {} reached {client} after message {}, which {} published later on {}",
            published.message, overtaking.message, index.streams[published.stream].client, published.topic
        );
        violations.push(Violation {
            guarantee: Guarantee::P9,
            kind: ViolationKind::Reordered,
            client: Arc::clone(client),
            message: Some(published.message),
            description,
            events: vec![published.sent, overtaking.sent, latest.1, arrival.event],
        });
    }
    violations
}

/// Returns whether a full disk may have rejected the first copy of a publication, and the client sent `overtaking` before it
/// retransmitted that. A rejected copy reaches no subscriber.
pub(crate) fn may_be_rejected(index: &HistoryIndex<'_>, publication: usize, overtaking: usize) -> bool {
    let published = &index.publications[publication];
    let Some(second) = published.connections().nth(1) else { return false };
    let reconnected = index.connections[second].connect;
    let mut earlier = index.arrivals.iter().take_while(|arrival| arrival.event < reconnected);
    // A disk that became full after `overtaking` had been delivered cannot have rejected an earlier message.
    let delivered = earlier.clone().find(|arrival| arrival.publication == Some(overtaking));
    let decided = delivered.map_or(reconnected, |arrival| arrival.event);
    let mut full_until = index.events[..decided].iter().filter_map(end_of_full_disk);
    index.publications[overtaking].connection < second
        && full_until.any(|end| end + SPACE_PROPAGATION > index.at(published.sent))
        && earlier.all(|arrival| arrival.publication != Some(publication))
}

/// Returns when a full disk gets space again, if the event is a fault such as `LowSpace 2 4 until 14114 ms`.
fn end_of_full_disk(event: &Event) -> Option<Duration> {
    let EventKind::Fault(description) = &event.kind else { return None };
    let details = description.strip_prefix("LowSpace ").or_else(|| description.strip_prefix("NoSpace "))?;
    let (_, end) = details.strip_suffix(" ms")?.split_once(" until ")?;
    end.parse().ok().map(Duration::from_millis)
}
