//! Compares zwerm's observations with Mosquitto's, for each round, client and topic. Start at [`differences`].

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, bail, ensure};

use super::accepted::{self, Occasion, Transfer};
use super::burst;
use super::client::Delivery;
use super::run::Round;
use super::script::{Operation, Script};

/// A copy that zwerm must send.
#[derive(Debug)]
struct Expected {
    copy: Delivery,
    transfer: Transfer,
    /// The position of the transfer in Mosquitto's order. Its copies share it.
    position: usize,
}

/// Describes each difference that is not accepted.
pub(super) fn differences(script: &Script, mosquitto: &[Round], zwerm: &[Round]) -> Vec<String> {
    let mut differences = Vec::new();
    for (reference, round) in mosquitto.iter().zip(zwerm) {
        for ((index, expected), actual) in reference.responses.iter().zip(round.responses.values()) {
            if actual != expected {
                differences.push(format!("operation {index} got {actual}, and on Mosquitto {expected}"));
            }
        }
        differences.extend(check_burst(script, round));
        let keys: BTreeSet<_> = reference.deliveries.keys().chain(round.deliveries.keys()).collect();
        for key @ (client, topic) in keys.into_iter().filter(|key| !is_burst_topic(&key.1)) {
            let [theirs, ours] =
                [reference, round].map(|round| round.deliveries.get(key).map_or(&[][..], Vec::as_slice));
            let expected = expect(script, reference, *client, topic, theirs, ours);
            if let Err(error) = expected.and_then(|expected| check(&expected, ours, round)) {
                differences.push(format!(
                    "operations {} to {}, client {client}, {topic}: {error:#}\n    Mosquitto: {theirs:?}\n    \
                     zwerm:     {ours:?}",
                    round.start, round.end
                ));
            }
        }
    }
    differences
}

fn is_burst_topic(topic: &str) -> bool {
    topic.split('/').nth(1) == Some(burst::TOPIC_LEVEL)
}

fn check_burst(script: &Script, round: &Round) -> Option<String> {
    let outcome = round.burst.as_ref()?;
    let index = round.end - 1;
    let Operation::Burst(burst) = &script.operations[index] else { return None };
    let on_topic = round.deliveries.iter().filter(|((_, topic), _)| is_burst_topic(topic));
    let deliveries: Vec<Delivery> = on_topic.flat_map(|(_, deliveries)| deliveries.clone()).collect();
    let persistent = script.login(burst.subscriber, index).is_some_and(|(_, login)| login.persistent);
    let violations = burst::check(burst, outcome, &deliveries, persistent);
    (!violations.is_empty())
        .then(|| format!("operation {index}: {}\n    zwerm: {deliveries:?}", violations.join("; ")))
}

/// Derives what zwerm must send from what Mosquitto sent. Where it has a choice, `ours` shows which it made.
fn expect(
    script: &Script,
    round: &Round,
    subscriber: usize,
    topic: &str,
    deliveries: &[Delivery],
    ours: &[Delivery],
) -> Result<Vec<Expected>> {
    let (connected, login) = script.login(subscriber, round.end).context("the client never connected")?;
    // Mosquitto sends the copies of a live message together, and a replay of the same message after another SUBACK.
    let transfers =
        deliveries.chunk_by(|one, next| one.payload == next.payload && one.after_suback == next.after_suback);
    let mut expected = Vec::new();
    for (position, copies) in transfers.enumerate() {
        let origin = script.origin(topic, &copies[0].payload).context("Mosquitto sent an unknown message")?;
        let later_subscribe = copies[0].after_suback.filter(|index| *index > origin.operation);
        let occasion = match later_subscribe.map(|index| &script.operations[index]) {
            Some(Operation::Subscribe { options, .. }) => Occasion::Replay(*options),
            _ if origin.operation > connected => Occasion::Live,
            _ if origin.is_will && origin.operation >= round.start => Occasion::OwnWill,
            _ => Occasion::Backlog,
        };
        let transfer = Transfer {
            origin,
            subscriber,
            is_subscriber_persistent: login.persistent,
            has_small_window: login.receive_maximum.is_some(),
            occasion,
        };
        let copies = accepted::expected_copies(&transfer, copies);
        let count = |all: &[Delivery]| all.iter().filter(|copy| copy.payload == copies[0].payload).count();
        let copies = match accepted::kept_copy(
            &transfer,
            &copies,
            script.gives_up_qos(subscriber, connected..origin.operation),
        ) {
            Some(kept) if count(ours) < count(deliveries) => vec![kept],
            _ => copies,
        };
        expected.extend(copies.into_iter().map(|copy| Expected { copy, transfer, position }));
    }
    Ok(expected)
}

/// Checks that `deliveries` are the expected copies, in an accepted order.
fn check(expected: &[Expected], deliveries: &[Delivery], round: &Round) -> Result<()> {
    let mut missing: Vec<&Expected> = expected.iter().collect();
    let mut arrived: Vec<&Expected> = Vec::new();
    for delivery in deliveries {
        let Some(index) = missing.iter().position(|expected| has_same_contents(&expected.copy, delivery))
        else {
            bail!("unexpected copy: {delivery:?}");
        };
        arrived.push(missing.remove(index));
    }
    if let Some(lost) = missing.iter().find(|lost| !accepted::is_optional(&lost.transfer, &lost.copy)) {
        bail!("missing copy: {:?}", lost.copy);
    }
    for (index, (first, delivery)) in arrived.iter().zip(deliveries).enumerate() {
        // Mosquitto sends every message at once, so what follows a SUBACK there was caused or published after it.
        let suback = first.copy.after_suback;
        let is_slow = suback.is_some_and(|operation| round.slow_subacks.contains(&operation));
        ensure!(delivery.after_suback >= suback || is_slow, "sent before its SUBACK: {:?}", first.copy);
        for second in arrived[index + 1..].iter().filter(|second| second.position < first.position) {
            let is_accepted = accepted::may_overtake(&first.transfer, &second.transfer, round.durations);
            ensure!(is_accepted, "wrong order: {:?} overtook {:?}", first.copy, second.copy);
        }
    }
    Ok(())
}

fn has_same_contents(one: &Delivery, other: &Delivery) -> bool {
    (&one.payload, one.qos, one.retain, &one.identifiers)
        == (&other.payload, other.qos, other.retain, &other.identifiers)
}
