//! Checks P5: a SUBSCRIBE that is sent after a retained PUBLISH was acknowledged receives that value or a newer one.
//!
//! A value is stale if another one was published after its acknowledgment, and was itself acknowledged before the
//! SUBSCRIBE was sent. A value that was never acknowledged may take effect at any time, and so may a will. The
//! `superseded` module limits both within one client.
//!
//! A value that is published between the SUBSCRIBE and the SUBACK must arrive too, either live or as the retained one.
//!
//! The value is due when the session is drained. A clean session must also receive it before any message that was
//! published after the SUBACK, which covers subscriptions that end before the run does. Start at [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use crate::history::RetainedRead;
use crate::index::{Arrival, HistoryIndex, Publication, Subscription};
use crate::report::{Guarantee, Violation, ViolationKind};

/// When a subscription must have received its retained messages.
#[derive(Debug, Clone, Copy)]
struct Due {
    /// The event by which they must have arrived.
    by: usize,
    /// What was acknowledged to its publisher before this event is ahead of `by`.
    settled: usize,
}

/// The retained publications of one topic.
#[derive(Default)]
struct Values {
    all: Vec<usize>,
    /// The acknowledgments in order, each as its event and the latest-sent publication among those acknowledged so
    /// far.
    acks: Vec<(usize, usize)>,
}

impl Values {
    /// Returns the latest-sent publication that was acknowledged before the event `position`.
    fn newest_before(&self, index: &HistoryIndex<'_>, position: usize) -> Option<usize> {
        let acks = self.acks.partition_point(|(acks, _)| *acks < position);
        let (_, newest) = self.acks.get(acks.checked_sub(1)?)?;
        debug_assert!(index.publications[*newest].sent < position);
        Some(*newest)
    }

    /// Returns the latest-sent publication that a subscription must see or see replaced: one that was acknowledged
    /// before its SUBSCRIBE, or one that was sent before its SUBACK and acknowledged before the event `settled`.
    fn required(&self, index: &HistoryIndex<'_>, sub: &Subscription<'_>, settled: usize) -> Option<usize> {
        let (acked, _) = sub.acked?;
        let earlier = &self.all[..self.all.partition_point(|value| index.publications[*value].sent < acked)];
        let concurrent = earlier.iter().copied().rfind(|value| {
            let value = &index.publications[*value];
            value.qos > 0 && value.guaranteed.is_some_and(|stored| stored < settled)
        });
        self.newest_before(index, sub.sent).max(concurrent)
    }

    /// Returns whether a read that begins at the event `position` must no longer return `value`.
    fn is_stale(&self, index: &HistoryIndex<'_>, value: &Publication<'_>, position: usize) -> bool {
        let newest = self.newest_before(index, position).map(|newest| index.publications[newest].sent);
        newest.is_some_and(|newest| value.done.is_some_and(|done| done < newest))
    }
}

/// Finds retained reads that returned nothing or a stale value.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let values = values(index);
    let mut by_topic: HashMap<(usize, &str), Vec<&Arrival>> = HashMap::new();
    for arrival in &index.arrivals {
        if let Some(publication) = arrival.publication {
            let topic = index.publications[publication].topic;
            by_topic.entry((arrival.session, topic)).or_default().push(arrival);
        }
    }
    let mut subs: HashMap<usize, Vec<&Subscription<'_>>> = HashMap::new();
    for sub in index.subscriptions.iter().filter(|sub| sub.share.is_none()) {
        subs.entry(sub.session).or_default().push(sub);
    }
    let mut violations = Vec::new();
    for ((session, topic), arrivals) in &by_topic {
        let Some(values) = values.get(topic) else { continue };
        let reads = subs.get(session).map_or(&[][..], Vec::as_slice);
        let first = reads.iter().find(|sub| sub.retained != RetainedRead::Never && sub.matches(topic));
        violations.extend(first.and_then(|sub| find_stale_value(index, values, sub, arrivals)));
    }
    let wills = index.connections.iter().filter_map(|it| it.will.as_ref().filter(|will| will.retain));
    let wills: HashMap<u64, &str> = wills.map(|will| (will.message, &*will.topic)).collect();
    // The last delivery of a retained will, by session and topic.
    let received_wills: HashMap<(usize, &str), usize> = index
        .arrivals
        .iter()
        .filter_map(|arrival| Some(((arrival.session, *wills.get(&arrival.message)?), arrival.event)))
        .collect();
    let mut by_session: HashMap<usize, Vec<&Arrival>> = HashMap::new();
    index.arrivals.iter().for_each(|arrival| by_session.entry(arrival.session).or_default().push(arrival));
    for sub in subs.values().flatten() {
        let received = by_session.get(&sub.session).map_or(&[][..], Vec::as_slice);
        let Some(due) = due(index, sub, received) else { continue };
        let saw_will = |topic| received_wills.get(&(sub.session, topic)).is_some_and(|will| *will > sub.sent);
        for (topic, values) in values.iter().filter(|(topic, _)| sub.matches(topic) && !saw_will(**topic)) {
            let arrivals = by_topic.get(&(sub.session, *topic)).map_or(&[][..], Vec::as_slice);
            violations.extend(find_missing_value(index, values, sub, topic, arrivals, due));
        }
    }
    violations.sort_by(|one, other| one.events.cmp(&other.events));
    violations
}

fn values<'h>(index: &HistoryIndex<'h>) -> BTreeMap<&'h str, Values> {
    let mut topics: BTreeMap<&str, Values> = BTreeMap::new();
    for (number, publication) in index.publications.iter().enumerate().filter(|(_, it)| it.retain) {
        let values = topics.entry(publication.topic).or_default();
        values.all.push(number);
        values.acks.extend(publication.guaranteed.map(|stored| (stored, number)));
    }
    for values in topics.values_mut() {
        values.acks.sort_unstable();
        // Publications are numbered in the order in which they were sent.
        let mut newest = 0;
        for (_, number) in &mut values.acks {
            newest = newest.max(*number);
            *number = newest;
        }
    }
    topics
}

/// Finds the first retained delivery that is older than a value that the session had to see, or has already seen.
fn find_stale_value(
    index: &HistoryIndex<'_>,
    values: &Values,
    sub: &Subscription<'_>,
    arrivals: &[&Arrival],
) -> Option<Violation> {
    let mut seen = HashSet::new();
    // A persistent session receives QoS 0 messages outside its queue, and MQTT orders only messages of the same QoS, so
    // the two paths are tracked separately.
    let is_durable = index.sessions[sub.session].is_durable();
    let mut newest_of: [Option<(usize, usize)>; 2] = [None; 2];
    for arrival in arrivals.iter().filter(|arrival| arrival.event > sub.sent) {
        let first = arrival.publication.filter(|publication| seen.insert(*publication));
        let Some(publication) = first else { continue };
        let value = &index.publications[publication];
        let newest = &mut newest_of[usize::from(is_durable && arrival.qos > 0)];
        let is_behind = newest.is_some_and(|(sent, _)| value.done.is_some_and(|done| done < sent));
        if arrival.retain && (is_behind || values.is_stale(index, value, sub.sent)) {
            let other = newest.filter(|_| is_behind).map(|(_, event)| event);
            let newer = values.newest_before(index, sub.sent).map(|newest| index.publications[newest].sent);
            let description = format!("retained message {} on {} is stale", value.message, value.topic);
            let events = [Some(value.sent), value.done, newer, Some(sub.sent), other, Some(arrival.event)];
            return Some(violation(index, sub, value.message, &description, events));
        }
        if value.retain && newest.is_none_or(|(sent, _)| sent < value.sent) {
            *newest = Some((value.sent, arrival.event));
        }
    }
    None
}

/// Returns when a subscription must have received its retained messages, or `None` if it may have ended before.
fn due(index: &HistoryIndex<'_>, sub: &Subscription<'_>, received: &[&Arrival]) -> Option<Due> {
    let (acked, _) = sub.acked?;
    let session = &index.sessions[sub.session];
    let later = |arrival: &&Arrival| {
        let sent = index.publications[arrival.publication?].sent;
        (arrival.qos > 0 && !arrival.retain && sent > acked)
            .then_some(Due { by: arrival.event, settled: sent })
    };
    let drained = session.drained.map(|drained| Due { by: drained, settled: drained });
    let until = sub.until.unwrap_or(usize::MAX);
    drained.filter(|due| due.by <= until).or_else(|| {
        let received = &received[received.partition_point(|arrival| arrival.event < acked)..];
        let before_end = received.iter().take_while(|arrival| arrival.event < until);
        before_end.filter_map(later).last().filter(|_| !session.is_durable())
    })
}

/// Reports a violation if a subscription had to receive a topic's retained value and did not.
fn find_missing_value(
    index: &HistoryIndex<'_>,
    values: &Values,
    sub: &Subscription<'_>,
    topic: &str,
    arrivals: &[&Arrival],
    due: Due,
) -> Option<Violation> {
    let (acked, _) = sub.acked.filter(|(_, granted)| *granted > 0)?;
    if sub.retained != RetainedRead::Always || sub.no_local {
        return None;
    }
    let newest = &index.publications[values.required(index, sub, due.settled)?];
    let is_stale = |value: &Publication<'_>| value.done.is_some_and(|done| done < newest.sent);
    // If a value deleted the message, could expire or could be lost, there may be nothing to receive.
    let may_be_gone = |value: &Publication<'_>| {
        (value.empty || value.expires || (value.qos == 0 && value.guaranteed.is_none()))
            && value.sent < due.by
            && !is_stale(value)
    };
    if values.all.iter().any(|value| may_be_gone(&index.publications[*value])) {
        return None;
    }
    let saw = arrivals.iter().filter(|arrival| arrival.event > sub.sent).any(|arrival| {
        let value = arrival.publication.map(|publication| &index.publications[publication]);
        value.is_some_and(|value| value.retain && !is_stale(value))
    });
    if saw {
        return None;
    }
    let description = format!(
        "a subscription received neither retained message {} on {topic} nor a newer one",
        newest.message
    );
    let events = [Some(newest.sent), newest.guaranteed, Some(sub.sent), Some(acked), None, Some(due.by)];
    Some(violation(index, sub, newest.message, &description, events))
}

fn violation(
    index: &HistoryIndex<'_>,
    sub: &Subscription<'_>,
    message: u64,
    description: &str,
    events: [Option<usize>; 6],
) -> Violation {
    let client = &index.sessions[sub.session].client;
    let mut events: Vec<usize> = events.into_iter().flatten().collect();
    events.sort_unstable();
    events.dedup();
    Violation {
        guarantee: Guarantee::P5,
        kind: ViolationKind::Stale,
        client: Arc::clone(client),
        message: Some(message),
        description: format!("{client}: {description}"),
        events,
    }
}
