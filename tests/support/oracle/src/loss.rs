//! Checks P1, P2 and P4: an acknowledged message reaches every client that had subscribed before it was sent.
//!
//! A drained session must have received all such messages. For any other session, a later message of the same stream
//! proves a loss, because streams are ordered, unless a full disk may have rejected the first copy. A QoS 0 message that
//! is sent while no fault is active must reach the connected subscribers.
//!
//! In a shared subscription, some member must receive the message as long as one member remains, unless it may have
//! been assigned to a member that has left: see [`may_be_lost_with_member`]. Persistent members can keep only a limited
//! number of messages: see [`lost_beyond_windows`]. A full queue may drop messages: see [`may_have_overflowed`]. Start at
//! [`check`].

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use crate::history::{CheckOptions, Ending, Event, EventKind};
use crate::index::{Connection, HistoryIndex, Publication, Subscription};
use crate::order::may_be_rejected;
use crate::report::{Guarantee, Violation, ViolationKind};

/// The time allowed for all nodes to learn that a member has left. It covers an election, but not the detection of a
/// crash, which has [`CRASH_DETECTION`].
const MEMBERSHIP_PROPAGATION: Duration = Duration::from_secs(2);
/// The maximum time until the shards learn of a crash. It takes about 4 s if the node led the control group, because the
/// next leader must be elected first.
const CRASH_DETECTION: Duration = Duration::from_secs(5);
/// How long after a crash a client may notice that its connection has ended.
const CRASH_DELAY: Duration = Duration::from_secs(1);
/// How the simulation and the chaos run begin the descriptions of the faults that end a node's process.
const CRASHES: [&str; 2] = ["Crash", "kill -9"];

/// How many messages beyond its window a session that still exists may keep after the failure of its node.
const UNCOMMITTED_MESSAGES: usize = 256;
/// How long a message may stay in its queue after its client has received it or, with QoS 2, its PUBREL.
const ACKNOWLEDGMENT_DELAY: Duration = Duration::from_secs(1);
/// How long a retained QoS 0 message may wait for the queue of a persistent session.
const PATH_TIMEOUT: Duration = Duration::from_secs(5);

/// The publications that each session received.
#[derive(Default)]
struct Received {
    /// All pairs of session and publication.
    all: HashSet<(usize, usize)>,
    /// The live (non-retained) deliveries for each session and stream, as pairs of event and publication in order of
    /// arrival.
    live: HashMap<(usize, usize), Vec<(usize, usize)>>,
    /// The event at which the newest message that a session received was published.
    newest: HashMap<usize, usize>,
    /// The QoS 2 deliveries of each session that were released, as the events of PUBLISH and PUBREL in order of arrival.
    released: HashMap<usize, Vec<(usize, usize)>>,
}

/// Finds lost messages.
pub(crate) fn check(index: &HistoryIndex<'_>, options: &CheckOptions) -> Vec<Violation> {
    let received = Received::new(index);
    let mut by_topic: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for (number, stream) in index.streams.iter().enumerate().filter(|(_, stream)| stream.qos > 0) {
        by_topic.entry(stream.topic).or_default().push(number);
    }
    let mut lost: BTreeMap<(usize, usize), Violation> = BTreeMap::new();
    let mut groups: BTreeMap<&str, Vec<&Subscription<'_>>> = BTreeMap::new();
    for sub in &index.subscriptions {
        if sub.share.is_some() {
            groups.entry(sub.full_filter()).or_default().push(sub);
            continue;
        }
        for (publication, violation) in lost_qos_0(index, &received, sub) {
            lost.entry((sub.session, publication)).or_insert(violation);
        }
        let matching = by_topic.iter().filter(|(topic, _)| sub.matches(topic));
        for stream in matching.flat_map(|(_, streams)| streams) {
            for (publication, violation) in lost_in_stream(index, &received, sub, *stream) {
                lost.entry((sub.session, publication)).or_insert(violation);
            }
        }
    }
    let mut violations: Vec<Violation> = lost.into_values().collect();
    for subs in groups.values() {
        let Some(first) = subs.first() else { continue };
        let streams =
            by_topic.iter().filter(|(topic, _)| first.matches(topic)).flat_map(|(_, streams)| streams);
        let mut kept = Vec::new();
        for publication in streams.flat_map(|stream| &index.streams[*stream].publications) {
            let published = &index.publications[*publication];
            let was_received = subs.iter().any(|sub| received.all.contains(&(sub.session, *publication)));
            match possible_holders(index, options, subs, published).filter(|_| !was_received) {
                Some(holders) if holders.is_empty() => {
                    violations.extend(lost_in_group(index, subs, published))
                }
                Some(holders) => kept.push((published, holders)),
                None => {}
            }
        }
        violations.extend(lost_beyond_windows(index, options, subs, kept));
    }
    violations
}

impl Received {
    fn new(index: &HistoryIndex<'_>) -> Self {
        let mut received = Self::default();
        for arrival in &index.arrivals {
            if let Some(release) = index.release_of(arrival).filter(|_| arrival.qos == 2) {
                received.released.entry(arrival.session).or_default().push((arrival.event, release));
            }
            let Some(publication) = arrival.publication else { continue };
            received.all.insert((arrival.session, publication));
            let newest = received.newest.entry(arrival.session).or_default();
            *newest = index.publications[publication].sent.max(*newest);
            if !arrival.retain {
                let stream = index.publications[publication].stream;
                let live = received.live.entry((arrival.session, stream)).or_default();
                live.push((arrival.event, publication));
            }
        }
        received
    }

    /// Returns the event at which a client could finish a delivery and all earlier ones. A QoS 2 message is finished
    /// only after its PUBREL, which a failure of its shard can delay.
    fn finished_at(&self, session: usize, delivery: usize) -> usize {
        let released = self.released.get(&session).map_or(&[][..], Vec::as_slice);
        let earlier = &released[..released.partition_point(|(event, _)| *event <= delivery)];
        earlier.last().map_or(delivery, |(_, release)| delivery.max(*release))
    }
}

/// Returns whether the delivery of a publication is guaranteed at all.
fn is_guaranteed(published: &Publication<'_>) -> bool {
    published.guaranteed.is_some() && !published.empty && !published.expires
}

/// Finds the publications of a stream that a subscription should have delivered but did not.
fn lost_in_stream(
    index: &HistoryIndex<'_>,
    received: &Received,
    sub: &Subscription<'_>,
    stream: usize,
) -> Vec<(usize, Violation)> {
    let Some((acked, granted)) = sub.acked.filter(|(_, granted)| *granted > 0) else { return Vec::new() };
    let source = &index.streams[stream];
    let session = &index.sessions[sub.session];
    if sub.no_local && source.client == session.client {
        return Vec::new();
    }
    let drained = session.drained.filter(|drained| sub.until.is_none_or(|until| until > *drained));
    let live = received.live.get(&(sub.session, stream)).map_or(&[][..], Vec::as_slice);
    // Messages that arrived after this subscription ended may have come through another one.
    let until = sub.until.unwrap_or(usize::MAX);
    let last = live.iter().filter(|(event, _)| *event < until).map(|(_, publication)| *publication).max();
    let publications = &source.publications;
    let from = publications.partition_point(|publication| index.publications[*publication].sent < sub.sent);
    let required = publications[from..].iter().copied().filter(|publication| {
        let published = &index.publications[*publication];
        if !sub.precedes(published) || received.all.contains(&(sub.session, *publication)) {
            return false;
        }
        let by_now = drained
            .is_some_and(|drained| published.guaranteed.is_some_and(|guaranteed| guaranteed < drained));
        let is_overtaken_by = |last| *publication < last && !may_be_rejected(index, *publication, last);
        is_guaranteed(published) && (by_now || (published.sent < until && last.is_some_and(is_overtaken_by)))
    });
    let lost = required.filter(|publication| !may_have_overflowed(index, received, sub, live, *publication));
    lost.map(|publication| (publication, violation(index, received, sub, acked, granted, publication)))
        .collect()
}

/// Returns whether the queue of a subscription may have been full while it held a publication. `live` has the session's
/// deliveries from the same stream.
///
/// The queue can only have held messages that were published after what the client had acknowledged by then, and before
/// the next message of the stream arrived. Each of them may have been queued again for every retransmission.
fn may_have_overflowed(
    index: &HistoryIndex<'_>,
    received: &Received,
    sub: &Subscription<'_>,
    live: &[(usize, usize)],
    publication: usize,
) -> bool {
    let Some(limit) = index.sessions[sub.session].queue_limit else { return false };
    let sent = index.at(index.publications[publication].sent);
    let earlier =
        &live[..live.partition_point(|(delivery, _)| index.at(*delivery) + ACKNOWLEDGMENT_DELAY < sent)];
    let settled = earlier
        .iter()
        .rfind(|(delivery, _)| is_acknowledged_by(index, received.finished_at(sub.session, *delivery), sent));
    let from = settled.map_or(0, |(_, earlier)| index.publications[*earlier].sent);
    let next = live.iter().find(|(_, later)| *later > publication);
    let until = next.map_or(index.events.len(), |(event, _)| *event);
    let is_queued =
        |event: &&Event| matches!(&event.kind, EventKind::Publish { topic, .. } if sub.matches(topic));
    index.events[from.min(until)..until].iter().filter(is_queued).nth(limit).is_some()
}

/// Returns whether the broker has had the acknowledgment of a delivery, a PUBLISH or a PUBREL, by `time`. That needs a
/// connection that lasts long enough, either the one of the delivery or a later one, on which it would have been repeated.
fn is_acknowledged_by(index: &HistoryIndex<'_>, delivery: usize, time: Duration) -> bool {
    let own =
        index.connections.iter().filter(|connection| connection.client == index.events[delivery].client);
    own.filter_map(|connection| Some((connection.connack?, connection.ended))).any(|(connack, ended)| {
        let due = index.at(connack.max(delivery)) + ACKNOWLEDGMENT_DELAY;
        due < time && ended.is_none_or(|(ended, _)| index.at(ended) > due)
    })
}

/// Finds QoS 0 messages that the broker is known to have processed, but that did not reach a continuously connected
/// subscriber. A subscriber so slow that they may still have been queued at the end is exempt.
fn lost_qos_0(
    index: &HistoryIndex<'_>,
    received: &Received,
    sub: &Subscription<'_>,
) -> Vec<(usize, Violation)> {
    let Some((acked, granted)) = sub.acked else { return Vec::new() };
    let progress = received.newest.get(&sub.session).copied().max(index.sessions[sub.session].drained);
    let client = &index.sessions[sub.session].client;
    let is_listening = |published: &Publication<'_>, until: usize| {
        let from = published.sent;
        let own = index.connections.iter().filter(|connection| connection.client == *client);
        let mut during = own.filter(|connection| {
            connection.connect < until && connection.ended.is_none_or(|(ended, _)| ended > from)
        });
        let only = during.next().filter(|_| during.next().is_none());
        only.is_some_and(|only| {
            only.session == Some(sub.session)
                && only.connack.is_some_and(|connack| connack < from)
                && only.ended.is_none_or(|(ended, _)| ended > until)
                && !may_have_waited_for_queue(index, received, only, published, until)
        })
    };
    let lost = index.publications.iter().enumerate().filter(|(publication, published)| {
        published.qos == 0
            && !received.all.contains(&(sub.session, *publication))
            && !(sub.no_local && index.streams[published.stream].client == *client)
            && is_guaranteed(published)
            && sub.precedes(published)
            && sub.matches(published.topic)
            && published.guaranteed.is_some_and(|taken| {
                sub.until.is_none_or(|until| until > taken)
                    && is_listening(published, taken)
                    && progress.is_some_and(|progress| progress > taken)
            })
    });
    lost.map(|(publication, _)| (publication, violation(index, received, sub, acked, granted, publication)))
        .collect()
}

/// Returns whether a QoS 0 message that had been processed by the event `taken` may have been in the mailbox of a persistent
/// session when its connection ended. A value that replaces a queued one waits there for the queue, and holds up all that follow it.
fn may_have_waited_for_queue(
    index: &HistoryIndex<'_>,
    received: &Received,
    connection: &Connection,
    published: &Publication<'_>,
    taken: usize,
) -> bool {
    let Some((session, (ended, _))) = connection.session.zip(connection.ended) else { return false };
    let subs = || index.subscriptions.iter().filter(|sub| sub.session == session);
    let is_sent_here = |value: &Publication<'_>| {
        let is_own = index.streams[value.stream].client == connection.client;
        let mut current =
            subs().filter(|sub| sub.precedes(value) && sub.until.is_none_or(|until| until > value.sent));
        value.sent > connection.connect
            && current.any(|sub| sub.matches(value.topic) && !(sub.no_local && is_own))
    };
    let may_follow_queued = |value: &Publication<'_>| {
        let mut earlier =
            index.publications.iter().filter(|old| old.topic == value.topic && old.sent < taken);
        earlier.any(|old| old.retain && (old.qos > 0 || old.empty))
    };
    let may_wait = |(number, value): (usize, &Publication<'_>)| {
        let last_ahead = if value.connection == published.connection { published.sent } else { taken };
        (value.qos, value.retain) == (0, true)
            && value.sent <= last_ahead
            && !received.all.contains(&(session, number))
            && is_sent_here(value)
            && may_follow_queued(value)
    };
    let arrivals =
        index.arrivals.iter().filter(|arrival| arrival.session == session && arrival.event < ended);
    let mut delivered = arrivals.filter_map(|arrival| index.publications.get(arrival.publication?));
    index.sessions[session].is_durable()
        && subs().any(|sub| sub.requested_qos > 0)
        && index.at(ended) < index.at(taken) + PATH_TIMEOUT
        && connection.drained.is_none_or(|drained| drained < taken)
        && !delivered.any(|later| later.qos == 0 && later.sent > taken)
        && index.publications.iter().enumerate().any(may_wait)
}

fn violation(
    index: &HistoryIndex<'_>,
    received: &Received,
    sub: &Subscription<'_>,
    acked: usize,
    granted: u8,
    publication: usize,
) -> Violation {
    let published = &index.publications[publication];
    let client = &index.sessions[sub.session].client;
    let resumed = index.connections.iter().filter(|connection| connection.session == Some(sub.session));
    let resumed = resumed.filter_map(|connection| connection.connack).filter(|at| *at < published.sent);
    let since = resumed.max().unwrap_or(0).max(acked);
    let live = received.live.get(&(sub.session, published.stream)).map_or(&[][..], Vec::as_slice);
    let was_routed =
        live.iter().any(|(_, other)| *other < publication && index.publications[*other].sent > since);
    let guarantee = match (published.qos.min(granted), was_routed) {
        (2, _) => Guarantee::P2,
        (_, true) => Guarantee::P1,
        (_, false) => Guarantee::P4,
    };
    let evidence = if index.sessions[sub.session].drained.is_some() {
        "never received it"
    } else {
        "received only a later message"
    };
    Violation {
        guarantee,
        kind: ViolationKind::Lost,
        client: Arc::clone(client),
        message: Some(published.message),
        description: format!(
            "message {} on {} (QoS {}) was {} {}; {client} was subscribed to {} but {evidence}",
            published.message,
            published.topic,
            published.qos,
            if was_acknowledged(index, published) { "acknowledged to" } else { "accepted from" },
            index.streams[published.stream].client,
            sub.full_filter(),
        ),
        events: positions([
            Some(sub.sent),
            Some(acked),
            Some(since),
            Some(published.sent),
            published.guaranteed,
        ]),
    }
}

/// Returns whether the publisher received a real acknowledgment, as opposed to `EventKind::Taken`.
fn was_acknowledged(index: &HistoryIndex<'_>, published: &Publication<'_>) -> bool {
    published.guaranteed.is_some_and(|guaranteed| index.events[guaranteed].kind != EventKind::Taken)
}

fn positions(positions: impl IntoIterator<Item = Option<usize>>) -> Vec<usize> {
    let mut positions: Vec<usize> = positions.into_iter().flatten().collect();
    positions.sort_unstable();
    positions.dedup();
    positions
}

/// Returns the members with which a message may have been lost, or `None` if no member had to receive it.
fn possible_holders<'a, 'h>(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    subs: &[&'a Subscription<'h>],
    published: &Publication<'_>,
) -> Option<Vec<&'a Subscription<'h>>> {
    let possible = subs.iter().copied().filter(|sub| {
        is_guaranteed(published)
            && (may_be_assigned(index, sub, published.sent) || is_in_doubt(index, sub, published))
    });
    let had_subscribed =
        |sub: &Subscription<'_>| sub.acked.is_some_and(|(acked, qos)| acked < published.sent && qos > 0);
    let survivor =
        possible.clone().find(|sub| had_subscribed(sub) && stays_subscribed(index, sub, published))?;
    let drained = index.sessions[survivor.session].drained?;
    let holders = possible.filter(|sub| {
        !stays_subscribed(index, sub, published)
            && may_be_lost_with_member(index, options, sub, published, drained)
    });
    Some(holders.collect())
}

/// Reports a publication that no member of a shared subscription received, although one had to.
fn lost_in_group(
    index: &HistoryIndex<'_>,
    subs: &[&Subscription<'_>],
    published: &Publication<'_>,
) -> Option<Violation> {
    let member = subs.iter().find(|sub| may_be_assigned(index, sub, published.sent))?;
    let may_hold = |sub: &&Subscription<'_>| {
        index.sessions[sub.session].gone.is_none() && !drained_after_ack(index, sub, published)
    };
    let (guarantee, kind) = match (subs.iter().any(may_hold), published.qos) {
        (true, _) => (Guarantee::P13, ViolationKind::Stranded),
        (false, 2) => (Guarantee::P2, ViolationKind::Lost),
        (false, _) => (Guarantee::P1, ViolationKind::Lost),
    };
    Some(Violation {
        guarantee,
        kind,
        client: Arc::clone(&index.sessions[member.session].client),
        message: Some(published.message),
        description: format!(
            "message {} on {} (QoS {}) was acknowledged to {}, but no member of {} received it",
            published.message,
            published.topic,
            published.qos,
            index.streams[published.stream].client,
            member.full_filter(),
        ),
        events: positions([
            Some(member.sent),
            member.acked.map(|(at, _)| at),
            Some(published.sent),
            published.guaranteed,
        ]),
    })
}

/// Reports a shared subscription whose persistent members have kept more messages than they can have been sent. `kept`
/// has the messages that no member received, each with the members that may have kept it.
fn lost_beyond_windows(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    subs: &[&Subscription<'_>],
    mut kept: Vec<(&Publication<'_>, Vec<&Subscription<'_>>)>,
) -> Option<Violation> {
    let drained = subs.iter().filter_map(|sub| index.sessions[sub.session].drained).min()?;
    let limits: HashMap<usize, usize> =
        subs.iter().filter_map(|sub| Some((sub.session, max_kept(index, options, sub, drained)?))).collect();
    kept.retain(|(_, holders)| {
        holders.iter().all(|sub| sub.withdrawn.is_none() && limits.contains_key(&sub.session))
    });
    let holders: HashSet<usize> =
        kept.iter().flat_map(|(_, holders)| holders).map(|sub| sub.session).collect();
    let limit: usize = holders.iter().map(|session| limits[session]).sum();
    let (published, holders) = kept.get(limit)?;
    let member = holders.first()?;
    Some(Violation {
        guarantee: Guarantee::P13,
        kind: ViolationKind::Stranded,
        client: Arc::clone(&index.sessions[member.session].client),
        message: Some(published.message),
        description: format!(
            "{} acknowledged messages reached no member of {}, but at most {limit} can have been sent to the members \
             that left",
            kept.len(),
            member.full_filter()
        ),
        events: positions([Some(member.sent), Some(published.sent), published.guaranteed, Some(drained)]),
    })
}

/// Returns how many messages a persistent member can have kept from the others by the event `drained`, or `None` if
/// there is no known limit. Each of its connections can leave a window of them behind.
fn max_kept(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    sub: &Subscription<'_>,
    drained: usize,
) -> Option<usize> {
    let session = &index.sessions[sub.session];
    let connections = index.connections.iter().filter(|connection| {
        connection.client == session.client && connection.session.is_none_or(|own| own == sub.session)
    });
    let last_fault =
        index.events[..drained].iter().rposition(|event| matches!(event.kind, EventKind::Fault(_)));
    let has_expired = connections.clone().all(|connection| {
        let expiry =
            Duration::from_secs(connection.expiry.into()) + options.will_timeout + options.clock_slack;
        let noticed = connection.ended.map(|(ended, _)| index.at(ended.max(last_fault.unwrap_or(0))));
        noticed.is_some_and(|noticed| noticed + expiry < index.at(drained))
    });
    let is_gone = has_expired || session.gone.is_some_and(|gone| gone < drained);
    let margin = if is_gone { 0 } else { UNCOMMITTED_MESSAGES };
    // A subscription can be in effect although its SUBACK never arrived.
    let is_bounded = session.is_durable() && sub.acked.map_or(sub.requested_qos, |(_, granted)| granted) > 0;
    connections.map(|it| Some(usize::from(it.receive_maximum.filter(|_| is_bounded)?) + margin)).sum()
}

/// Returns whether a member may have been assigned a message that was published at `sent` or later.
fn may_be_assigned(index: &HistoryIndex<'_>, sub: &Subscription<'_>, sent: usize) -> bool {
    let gone = [sub.withdrawn, index.sessions[sub.session].gone].into_iter().flatten();
    gone.min().is_none_or(|gone| gone > sent)
}

/// Returns whether a member left shortly before a QoS 2 message was published, and a crash left the message in doubt.
///
/// While there is no leader, other nodes do not learn that a member has left. They send the message to the member's
/// former node, which redispatches it. If that node crashes first, it is unknown whether a member was sent the message.
/// The same applies if a node was paused while the member's node crashed: when it resumes, it may send before it
/// notices that the connection is gone.
fn is_in_doubt(index: &HistoryIndex<'_>, sub: &Subscription<'_>, published: &Publication<'_>) -> bool {
    let at = |event: usize| index.events[event].at;
    let left = [sub.withdrawn, index.sessions[sub.session].gone].into_iter().flatten().min();
    let left =
        left.filter(|left| *left < published.sent && at(published.sent) - at(*left) < MEMBERSHIP_PROPAGATION);
    let Some(left) = left.filter(|_| published.qos == 2) else { return false };
    let is_fault = |event: &Event, fault| matches!(&event.kind, EventKind::Fault(description) if description.starts_with(fault));
    let follows = |fault| {
        let after = index.events[published.sent..].iter();
        after
            .take_while(|event| event.at - at(published.sent) < MEMBERSHIP_PROPAGATION)
            .any(|event| is_fault(event, fault))
    };
    let cause = || index.events[..left].iter().rfind(|event| event.kind != EventKind::End(Ending::Lost));
    follows("Crash")
        || (follows("repaired: Continue") && cause().is_some_and(|event| is_fault(event, "Crash")))
}

/// Returns whether a member remained subscribed until it was drained, so that it received any message assigned to it.
fn stays_subscribed(index: &HistoryIndex<'_>, sub: &Subscription<'_>, published: &Publication<'_>) -> bool {
    let session = &index.sessions[sub.session];
    let drained = session
        .drained
        .filter(|drained| published.guaranteed.is_some_and(|guaranteed| guaranteed < *drained));
    drained.is_some_and(|drained| sub.until.is_none_or(|until| until > drained))
        && session.ended.is_none_or(|ended| drained.is_some_and(|drained| ended > drained))
        && sub.acked.is_none_or(|(_, granted)| granted > 0)
}

/// Returns whether a member was drained after the message was acknowledged, so that it has received the message if it
/// was assigned to it. That does not follow if the message may have vanished in a hidden expiry.
fn drained_after_ack(index: &HistoryIndex<'_>, sub: &Subscription<'_>, published: &Publication<'_>) -> bool {
    let session = &index.sessions[sub.session];
    let may_have_vanished = session
        .hidden_expiries_after(sub.connection)
        .any(|expiry| index.at(published.sent) < index.at(expiry.connack) + MEMBERSHIP_PROPAGATION);
    !may_have_vanished
        && session
            .drained
            .is_some_and(|drained| published.guaranteed.is_some_and(|guaranteed| guaranteed <= drained))
}

/// Returns whether an offline or stalled member may keep messages that it never received (P13). It may if it is no
/// longer a member, or if one of its connections ended in a way that leaves the broker unsure of what was sent.
fn may_keep_unsent(index: &HistoryIndex<'_>, sub: &Subscription<'_>) -> bool {
    let session = &index.sessions[sub.session];
    let is_orderly = |(event, ending): (usize, Ending)| {
        let until = index.events[event].at + MEMBERSHIP_PROPAGATION;
        let mut before = index.events.iter().take_while(|event| event.at < until);
        matches!(ending, Ending::Disconnected { .. })
            && !before.any(|event| matches!(event.kind, EventKind::Fault(_)))
    };
    let mut connections = index.connections.iter().filter(|connection| connection.client == session.client);
    sub.until.is_some()
        || session.ended.is_some()
        || !connections.all(|connection| connection.ended.is_none_or(is_orderly))
}

/// Returns whether a message may have been lost with a member that left, so that no other member has to receive it.
/// `drained` is the event at which a remaining member was drained.
///
/// A QoS 1 message is redispatched when the member's session ends. But the queue of a clean session is lost if its node
/// fails, and only a confirmed DISCONNECT proves that the node was alive. A QoS 2 message that may have been sent is
/// never redispatched (MQTT-4.8.2-5).
fn may_be_lost_with_member(
    index: &HistoryIndex<'_>,
    options: &CheckOptions,
    sub: &Subscription<'_>,
    published: &Publication<'_>,
    drained: usize,
) -> bool {
    let session = &index.sessions[sub.session];
    if sub.acked.is_some_and(|(_, granted)| granted == 0) {
        return true;
    }
    let Some(gone) = session.gone.filter(|gone| *gone < drained) else {
        return !drained_after_ack(index, sub, published) && may_keep_unsent(index, sub);
    };
    let mut connections =
        index.connections.iter().filter(|connection| connection.session == Some(sub.session));
    let is_confirmed_disconnect = |ending| matches!(ending, Ending::Disconnected { confirmed: true, .. });
    match (published.qos, session.is_durable()) {
        (2, _) => {
            let is_limited = sub.withdrawn.is_none() && max_kept(index, options, sub, drained).is_some();
            is_in_doubt(index, sub, published)
                || (is_limited && may_have_resumed(index, sub, published.sent))
                || connections.any(|connection| {
                    connection.ended.is_none_or(|(ended, _)| ended > published.sent)
                        || (is_limited && may_seem_connected(index, connection, published.sent))
                })
        }
        (_, true) => session.ended.is_some_and(|ended| ended > gone),
        (_, false) => !connections
            .all(|connection| connection.ended.is_some_and(|(_, ending)| is_confirmed_disconnect(ending))),
    }
}

/// Returns whether a shard may not know yet, at the event `sent`, that a crash has ended a connection. It then counts the
/// connection's window as sent, which [`lost_beyond_windows`] limits.
fn may_seem_connected(index: &HistoryIndex<'_>, connection: &Connection, sent: usize) -> bool {
    let Some((ended, Ending::Lost)) = connection.ended else { return false };
    let ended_at = index.at(ended);
    let mut recent = index.events[..ended].iter().rev().take_while(|event| event.at + CRASH_DELAY > ended_at);
    let is_crash = |description: &str| CRASHES.iter().any(|crash| description.starts_with(crash));
    index.at(sent) < ended_at + CRASH_DETECTION
        && recent.any(|event| matches!(&event.kind, EventKind::Fault(description) if is_crash(description)))
}

/// Returns whether a member was trying to resume its session at the event `sent`, and never got the CONNACK. Its node may
/// still have accepted it, and counted a window as sent, which [`lost_beyond_windows`] limits.
fn may_have_resumed(index: &HistoryIndex<'_>, sub: &Subscription<'_>, sent: usize) -> bool {
    index.connections.iter().any(|connection| {
        connection.client == index.sessions[sub.session].client
            && !connection.clean
            && connection.connack.is_none()
            && connection.connect < sent
            && connection.ended.is_none_or(|(ended, _)| ended > sent)
    })
}
