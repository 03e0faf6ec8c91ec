//! Checks P2 and P6: QoS 2 messages and wills are not duplicated.
//!
//! Within a session, a second PUBLISH is a valid retransmission only if it has the same packet ID and precedes the
//! PUBREL. In a shared subscription, at most one member may receive the message, whatever happens to that member. Start
//! at [`check`].

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use crate::changes;
use crate::index::{Arrival, HistoryIndex};
use crate::report::{Guarantee, Violation, ViolationKind};

/// Finds duplicate deliveries.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let mut first: HashMap<(usize, u64), &Arrival> = HashMap::new();
    let mut violations = Vec::new();
    let mut reported = HashSet::new();
    // These clients may get a copy for each subscription, which the `changes` module checks.
    let changing = changes::clients(index.events);
    let is_changing = |arrival: &Arrival| changing.contains(&*index.sessions[arrival.session].client);
    for arrival in index.arrivals.iter().filter(|arrival| !arrival.retain && !is_changing(arrival)) {
        let key = (arrival.session, arrival.message);
        let Some(before) = first.get(&key).copied() else {
            first.insert(key, arrival);
            continue;
        };
        let is_will = arrival.publication.is_none();
        let same_id = arrival.packet_id == before.packet_id;
        let allowed = match arrival.qos {
            2 => same_id && index.release_of(before).is_none_or(|released| released > arrival.event),
            // QoS 1 allows duplicates, but a will that arrives under two packet IDs was published twice.
            _ => !is_will || (same_id && arrival.packet_id.is_some()),
        };
        if !allowed && reported.insert(key) {
            violations.push(duplicate_violation(index, before, arrival));
        }
    }
    violations.extend(duplicates_in_groups(index, &first));
    violations
}

fn duplicate_violation(index: &HistoryIndex<'_>, before: &Arrival, repeated: &Arrival) -> Violation {
    let client = &index.sessions[repeated.session].client;
    let (guarantee, kind, label) = match repeated.publication {
        Some(_) => (Guarantee::P2, ViolationKind::Twice, "QoS 2 message"),
        None => (Guarantee::P6, ViolationKind::WillTwice, "will"),
    };
    let sent = repeated.publication.map(|publication| index.publications[publication].sent);
    Violation {
        guarantee,
        kind,
        client: Arc::clone(client),
        message: Some(repeated.message),
        description: format!("{client} received {label} {} twice", repeated.message),
        events: sent.into_iter().chain([before.event, repeated.event]).collect(),
    }
}

/// Finds QoS 2 messages that reached two members of a shared subscription. It does not matter when their sessions
/// ended, because a message that may have been sent to one member must never be sent to another (MQTT-4.8.2-5).
fn duplicates_in_groups(index: &HistoryIndex<'_>, first: &HashMap<(usize, u64), &Arrival>) -> Vec<Violation> {
    let mut members: BTreeMap<&str, BTreeSet<usize>> = BTreeMap::new();
    let mut plain: HashMap<usize, Vec<usize>> = HashMap::new();
    for (number, sub) in index.subscriptions.iter().enumerate() {
        match sub.share {
            Some(_) => drop(members.entry(sub.full_filter()).or_default().insert(sub.session)),
            None => plain.entry(sub.session).or_default().push(number),
        }
    }
    let mut violations = Vec::new();
    for (publication, published) in index.publications.iter().enumerate().filter(|(_, it)| it.qos == 2) {
        let matches =
            |group: &str| crate::topic::matches(crate::topic::split_filter(group).1, published.topic);
        for sessions in members.iter().filter(|(group, _)| matches(group)).map(|(_, sessions)| sessions) {
            let is_plain = |session: &usize| {
                let subs = plain.get(session).map_or(&[][..], Vec::as_slice);
                subs.iter().any(|sub| index.subscriptions[*sub].matches(published.topic))
            };
            // A session that is a member of several groups gets one copy for each.
            let is_in_others = |session: &usize| {
                members.iter().filter(|(group, others)| matches(group) && others.contains(session)).count()
                    > 1
            };
            let own = sessions.iter().filter(|session| !is_plain(session) && !is_in_others(session));
            let mut received: Vec<&Arrival> = own
                .filter_map(|session| first.get(&(*session, published.message)).copied())
                .filter(|arrival| arrival.qos == 2 && arrival.publication == Some(publication))
                .collect();
            received.sort_by_key(|arrival| arrival.event);
            if let [one, other, ..] = received[..] {
                violations.push(duplicate_violation(index, one, other));
            }
        }
    }
    violations.sort_by(|one, other| one.events.cmp(&other.events));
    violations
}
