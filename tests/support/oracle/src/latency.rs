//! Checks P15 for the messages that a shard publishes from its outbox: no unrelated subscriber delays them.
//!
//! A client gets no answer that shows such a delay, so the check uses deliveries. A [probe](crate::EventKind::Probe)'s QoS 2
//! message must reach each [witness](crate::EventKind::Witness) within 5 s of its PUBCOMP, and its will within 5 s of the end of
//! its connection. Only time in which their nodes are ready and every group has a majority counts. Start at [`check`].

use std::collections::HashMap;
use std::sync::Arc;

use crate::availability::BOUND;
use crate::history::Ending;
use crate::index::{HistoryIndex, Subscription};
use crate::report::{Guarantee, Violation, ViolationKind};
use crate::timeline::Timeline;

/// A message that the cluster has to publish without further help from its client.
struct Due<'a> {
    message: u64,
    topic: &'a str,
    /// The event before which a subscription must be in effect to receive it.
    sent: usize,
    /// The event from which it is due.
    since: usize,
    /// The node that has yet to report that it is due.
    reporter: Option<u64>,
}

/// Finds wills and QoS 2 messages that reached a witness late.
pub(crate) fn check(index: &HistoryIndex<'_>) -> Vec<Violation> {
    let timeline = Timeline::build(index.events);
    let due = due_messages(index);
    let arrivals: HashMap<(usize, u64), usize> =
        index.arrivals.iter().rev().map(|it| ((it.session, it.message), it.event)).collect();
    let is_late = |sub: &Subscription<'_>, due: &Due<'_>| {
        let witness = &index.connections[sub.connection];
        // The `loss` and `will` modules report what never arrives.
        let arrival = *arrivals.get(&(sub.session, due.message))?;
        let until = witness.ended.map_or(arrival, |(ended, _)| ended.min(arrival));
        let period = index.at(due.since)..index.at(until);
        let nodes = witness.node.into_iter().chain(due.reporter);
        let served = nodes.map(|node| timeline.longest_service(node, &period)).min()?;
        let was_subscribed = sub.acked.is_some_and(|(acked, _)| acked < due.sent);
        (served > BOUND && was_subscribed && sub.matches(due.topic)).then(|| Violation {
            guarantee: Guarantee::P15,
            kind: ViolationKind::Slow,
            client: Arc::clone(&witness.client),
            message: Some(due.message),
            description: format!(
                "{}: message {} on {} was delayed for {served:?}, although its node was ready and every group had \
                 a majority",
                witness.client, due.message, due.topic
            ),
            events: vec![due.since, arrival],
        })
    };
    let witnessed = index
        .subscriptions
        .iter()
        .filter(|sub| sub.share.is_none() && index.connections[sub.connection].is_witness);
    witnessed.flat_map(|sub| due.iter().filter_map(move |due| is_late(sub, due))).collect()
}

/// Returns the acknowledged QoS 2 messages of the probes, and their wills without a delay.
fn due_messages<'a>(index: &'a HistoryIndex<'_>) -> Vec<Due<'a>> {
    let published = index.publications.iter().filter_map(|it| {
        let since = it.guaranteed.filter(|_| it.qos == 2 && index.connections[it.connection].is_probe)?;
        Some(Due { message: it.message, topic: it.topic, sent: it.sent, since, reporter: None })
    });
    let wills = index.connections.iter().filter(|it| it.is_probe).filter_map(|it| {
        let will = it.will.as_ref().filter(|will| will.delay == 0)?;
        let (since, _) = it.ended.filter(|(_, ending)| *ending == Ending::Lost)?;
        Some(Due { message: will.message, topic: &will.topic, sent: it.connack?, since, reporter: it.node })
    });
    published.chain(wills).collect()
}
