//! Changes subscriptions while messages flow. Start at [`run`].
//!
//! Which subscriptions a message meets depends on timing, so [`check`] applies rules instead of comparing brokers.

use std::cell::Cell;
use std::time::Instant;

use anyhow::Result;
use futures::future::try_join;
use zwerm_harness::raw::Publish;
use zwerm_harness::{QoS, Version};

use super::accepted;
use super::client::{Client, Delivery};
use super::script::{Burst, Change, Options};

/// The topic level of every burst, after the prefix of the seed.
pub(super) const TOPIC_LEVEL: &str = "burst";
/// The publisher pauses after this many messages, until the change is acknowledged.
const MAX_MESSAGES_PER_CHANGE: usize = 40;

/// What a burst did, apart from its deliveries.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    /// The number of acknowledged messages. Their payloads count from 0.
    published: usize,
    /// The messages that named a subscription before its SUBACK.
    early: Vec<Delivery>,
}

/// Runs a burst on a `topic` that nothing else uses.
pub(super) async fn run(
    burst: &Burst,
    topic: &str,
    version: Version,
    subscriber: &mut Client,
    publisher: &mut Client,
) -> Result<Outcome> {
    let overlap = format!("{topic}/#");
    let mut outcome = Outcome::default();
    subscriber.subscribe(topic, Options::new(burst.qos)).await?;
    for (change, number) in burst.changes.iter().zip(1..) {
        let options =
            |qos| Options { identifier: (version == Version::V5).then_some(number), ..Options::new(qos) };
        let is_changed = Cell::new(false);
        let publishing = async {
            for _ in 0..MAX_MESSAGES_PER_CHANGE {
                // The last message is published entirely after the change.
                let is_last = is_changed.get();
                let payload = outcome.published.to_string();
                publisher.publish(&[Publish::new(topic, payload.as_bytes(), QoS::One, 0)]).await?;
                outcome.published += 1;
                if is_last {
                    break;
                }
            }
            anyhow::Ok(())
        };
        let changing = async {
            let started = Instant::now();
            match *change {
                Change::Resubscribe(qos) => subscriber.subscribe(topic, options(qos)).await.map(drop)?,
                Change::AddOverlap(qos) => subscriber.subscribe(&overlap, options(qos)).await.map(drop)?,
                Change::RemoveOverlap => subscriber.unsubscribe(&overlap).await.map(drop)?,
            }
            is_changed.set(true);
            anyhow::Ok(started.elapsed())
        };
        let ((), duration) = try_join(publishing, changing).await?;
        if duration < accepted::MAX_WAIT_FOR_SUBACK {
            let early =
                subscriber.deliveries.iter().filter(|delivery| delivery.identifiers.contains(&number));
            outcome.early.extend(early.cloned());
        }
    }
    Ok(outcome)
}

/// Returns the rules that the subscriber's `deliveries` violate.
pub(super) fn check(
    burst: &Burst,
    outcome: &Outcome,
    deliveries: &[Delivery],
    persistent: bool,
) -> Vec<String> {
    let has_overlap = burst.changes.iter().any(|change| matches!(change, Change::AddOverlap(_)));
    let mut violations = Vec::new();
    let mut previous = 0;
    let mut known = 0;
    for number in 0..outcome.published {
        let payload = number.to_string();
        let Some(first) = deliveries.iter().position(|delivery| delivery.payload == payload) else {
            violations.push(format!("message {number} of the burst is lost"));
            continue;
        };
        if first < previous {
            violations.push(format!("message {number} of the burst overtook its predecessor"));
        }
        previous = first;
        let copies = deliveries.iter().filter(|delivery| delivery.payload == payload);
        let copies: Vec<QoS> = copies.map(|delivery| delivery.qos).collect();
        known += copies.len();
        if !accepted::allows_copies_during_change(&copies, persistent, has_overlap) {
            violations.push(format!("message {number} of the burst arrived with the QoS {copies:?}"));
        }
    }
    if known < deliveries.len() {
        violations.push("the burst delivered a message that was not published".to_owned());
    }
    if persistent && !outcome.early.is_empty() {
        violations.push(format!("messages of the burst preceded their SUBACK: {:?}", outcome.early));
    }
    violations
}
