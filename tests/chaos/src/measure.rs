//! Derives timings from a run's history: how long clients were interrupted, and how long takeovers took.
//!
//! Everything until the next fault is attributed to the previous one. Start at `measure`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use zwerm_oracle::{Ending, Event, EventKind, Stage};

use crate::fault::Kind;
use crate::interruption::{Interruption, Observations};
use crate::load;
use crate::nemesis::Incident;
use crate::network::Side;
use crate::readiness::Readiness;
use crate::world::ConnectionTarget;

/// The measured effect of one fault.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Effect {
    /// The number of QoS 1 and 2 messages that were acknowledged before the next fault.
    pub(crate) acknowledged: usize,
    /// What the pinned clients experienced.
    pub(crate) interruption: Interruption,
    /// For `kill -9`, the time from the kill until each persistent subscriber of the node received its first message on
    /// a new connection.
    pub(crate) takeovers: Vec<Duration>,
    /// The number of those subscribers that received nothing before the next fault.
    pub(crate) stranded: usize,
}

/// One connection of a persistent subscriber.
struct ConnectionSpan {
    connection: u32,
    node: Side,
    from: Duration,
    to: Option<Duration>,
}

/// Returns the effect of each incident. `end` is when the load ended.
pub(crate) fn measure(
    events: &[Event],
    targets: &[ConnectionTarget],
    readiness: &Readiness,
    incidents: &[Incident],
    end: Duration,
) -> Vec<Effect> {
    let observations = Observations::new(events, readiness);
    let mut acknowledged = Vec::new();
    for event in events {
        if let EventKind::Acknowledged { stage: Stage::PubAck | Stage::PubComp, success: true, .. } =
            event.kind
        {
            acknowledged.push(event.at);
        }
    }
    let stays = spans(events, targets);
    let mut effects = Vec::new();
    for (number, incident) in incidents.iter().enumerate() {
        let until = incidents.get(number + 1).map_or(end, |next| next.at);
        let within = |at: &&Duration| (incident.at..until).contains(*at);
        let mut effect = Effect {
            acknowledged: acknowledged.iter().filter(within).count(),
            interruption: observations.during(&incident.fault, &(incident.at..until)),
            ..Effect::default()
        };
        if incident.fault.kind == Kind::Kill {
            takeovers(events, &stays, incident, until, &mut effect);
        }
        effects.push(effect);
    }
    effects
}

fn spans<'e>(events: &'e [Event], targets: &[ConnectionTarget]) -> BTreeMap<&'e str, Vec<ConnectionSpan>> {
    let nodes: HashMap<(&Arc<str>, u32), Side> =
        targets.iter().map(|targets| ((&targets.client, targets.connection), targets.node)).collect();
    let mut stays: BTreeMap<&str, Vec<ConnectionSpan>> = BTreeMap::new();
    for event in events.iter().filter(|event| load::is_durable_subscriber(&event.client)) {
        let stays = stays.entry(&event.client).or_default();
        match event.kind {
            EventKind::ConnAck { .. } => {
                let connection = event.connection;
                let Some(node) = nodes.get(&(&event.client, connection)) else { continue };
                stays.push(ConnectionSpan { connection, node: *node, from: event.at, to: None });
            }
            EventKind::End(Ending::Lost | Ending::Disconnected { .. }) => {
                let span = stays.iter_mut().find(|span| span.connection == event.connection);
                if let Some(span) = span {
                    span.to = Some(event.at);
                }
            }
            _ => {}
        }
    }
    stays
}

fn takeovers(
    events: &[Event],
    spans: &BTreeMap<&str, Vec<ConnectionSpan>>,
    incident: &Incident,
    until: Duration,
    effect: &mut Effect,
) {
    for (client, spans) in spans {
        let is_hit = |span: &&ConnectionSpan| {
            span.node == incident.fault.node
                && span.from < incident.at
                && span.to.is_none_or(|to| to >= incident.at)
        };
        let Some(lost) = spans.iter().find(is_hit) else { continue };
        let first_delivery = events.iter().find(|event| {
            &*event.client == *client
                && event.connection > lost.connection
                && matches!(event.kind, EventKind::Delivered { .. })
        });
        match first_delivery.filter(|event| event.at < until) {
            Some(event) => effect.takeovers.push(event.at.saturating_sub(incident.at)),
            None => effect.stranded += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use zwerm_oracle::History;

    use super::*;
    use crate::fault::Fault;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn kill(node: Side, at: u64) -> Incident {
        let fault = Fault { kind: Kind::Kill, node, other: None, duration: s(3) };
        Incident { fault, leader: 1, at: s(at), healed: s(at + 3), ready: s(at + 4), notes: Vec::new() }
    }

    #[test]
    fn a_fault_is_measured_from_its_start_to_the_next_one() {
        let mut history = History::new();
        let ack = || EventKind::Acknowledged { packet_id: 1, stage: Stage::PubAck, success: true };
        for at in [1, 9, 12, 14] {
            history.push(s(at), "probe-2-1", 1, ack());
        }
        let effects =
            measure(history.events(), &[], &Readiness::default(), &[kill(1, 10), kill(1, 15)], s(30));
        assert_eq!((effects[0].interruption.puback, effects[0].acknowledged), (s(2), 2));
        assert_eq!((effects[1].interruption.puback, effects[1].acknowledged), (s(15), 0));
    }

    #[test]
    fn a_takeover_lasts_from_the_kill_to_the_first_message_of_a_later_connection() {
        let mut history = History::new();
        let delivered = || EventKind::Delivered {
            message: 1,
            topic: "t".into(),
            qos: 1,
            retain: false,
            dup: false,
            packet_id: Some(1),
        };
        let connack = || EventKind::ConnAck { present: true, expiry: None };
        history.push(s(1), "durable-a", 1, connack());
        history.push(s(10), "durable-a", 1, delivered());
        history.push(s(11), "durable-a", 1, EventKind::End(Ending::Lost));
        history.push(s(12), "durable-a", 2, connack());
        history.push(s(13), "durable-a", 2, delivered());
        let target = |connection, node| ConnectionTarget { client: "durable-a".into(), connection, node };
        let targets = [target(1, 1), target(2, 3)];
        let effects =
            measure(history.events(), &targets, &Readiness::default(), &[kill(1, 10), kill(1, 20)], s(30));
        assert_eq!((effects[0].takeovers.clone(), effects[0].stranded), (vec![s(3)], 0));
        assert_eq!((effects[1].takeovers.clone(), effects[1].stranded), (vec![], 0));
        let effects =
            measure(history.events(), &targets, &Readiness::default(), &[kill(1, 10), kill(2, 12)], s(30));
        assert_eq!((effects[0].takeovers.clone(), effects[0].stranded), (vec![], 1));
    }
}
