//! Takes one connector through one fault, and checks where each message is and how it is counted. Start at [`Trial::run`].

use std::collections::BTreeSet;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use rand::distr::{Alphanumeric, SampleString as _};
use zwerm_api_types::{AffectedMessages, Alarm, ConnectorRow, ConnectorState, Page};
use zwerm_harness::{Client, DEADLINE, QoS, get, until_ok};

use super::{Destination, Fault, GOOD_TOPIC, POISON_TOPIC, SIZE_LIMIT_BYTES};
use crate::connectors::harness::{ConnectorCluster, Counters, Direction, Relay};

/// The number of messages that meet a fault. It exceeds the batch of a webhook and the window of mosquitto.
const BACKLOG: u64 = 150;
/// Each trial has its own range of message numbers, because the destination keeps those of the others.
const NUMBERS_PER_TRIAL: u64 = 1_000;

pub(super) struct Trial<'a, D> {
    /// The name of the connector.
    pub(super) name: String,
    cluster: &'a ConnectorCluster,
    destination: &'a mut D,
    fault: Fault,
    sensor: Client,
    /// The numbers of the messages that have been published.
    published: Range<u64>,
    /// The number of the message that the destination rejects.
    culprit: Option<u64>,
    expected: Counters,
}

fn payload(number: u64, key: &str, value: &str) -> String {
    format!(r#"{{"n":{number},"{key}":"{value}"}}"#)
}

fn number_of(payload: &str) -> Result<u64> {
    let digits = payload.split([':', ',']).nth(1);
    digits.and_then(|digits| digits.parse().ok()).with_context(|| format!("unexpected payload {payload:?}"))
}

impl<'a, D: Destination> Trial<'a, D> {
    /// Creates the connector, and lets it filter one message and deliver a few, so that it has an open connection.
    pub(super) async fn start(
        cluster: &'a ConnectorCluster,
        destination: &'a mut D,
        fault: Fault,
    ) -> Result<Self> {
        let first = fault as u64 * NUMBERS_PER_TRIAL;
        let mut trial = Self {
            name: format!("{fault:?}"),
            cluster,
            destination,
            fault,
            sensor: cluster.client("sensor").await?,
            published: first..first,
            culprit: None,
            expected: Counters { filtered: 1, ..Counters::default() },
        };
        trial.define(Some(fault)).await?;
        cluster.wait_for_state(&trial.name, ConnectorState::Running).await?;
        trial.sensor.publish(GOOD_TOPIC, b"{}", QoS::One, false).await?;
        trial.publish(5).await?;
        trial.expect_delivery().await.with_context(|| format!("before the fault {fault:?}"))?;
        Ok(trial)
    }

    pub(super) async fn run(mut self) -> Result<()> {
        match self.fault {
            Fault::Unreachable => self.refuse_connections().await?,
            Fault::LosesRequests | Fault::Hangs => self.lose_in_flight(Direction::Requests).await?,
            Fault::LosesReplies => self.lose_in_flight(Direction::Replies).await?,
            Fault::DeniesAll | Fault::RejectsAll => self.reject_all().await?,
            Fault::RejectsOne => self.reject_one(POISON_TOPIC, "poison", "yes", D::REJECTION_REASON).await?,
            Fault::LimitsSize => {
                // Compression must not bring it below the limit.
                let padding = Alphanumeric.sample_string(&mut rand::rng(), SIZE_LIMIT_BYTES / 5 * 6);
                self.reject_one(GOOD_TOPIC, "good", &padding, D::SIZE_REASON).await?;
            }
        }
        self.expect_delivery().await.context("after the repair")?;
        self.cluster.wait_for_state(&self.name, ConnectorState::Running).await?;
        self.expect_alarms(&[]).await
    }

    async fn refuse_connections(&mut self) -> Result<()> {
        self.relay()?.cut();
        self.publish(BACKLOG).await?;
        self.expect_held_queue(&[ConnectorState::Retrying, ConnectorState::Failing]).await?;
        self.relay()?.restore();
        Ok(())
    }

    async fn lose_in_flight(&mut self, direction: Direction) -> Result<()> {
        self.relay()?.discard(direction);
        self.publish(BACKLOG).await?;
        self.relay()?.wait_for_discarded_data().await?;
        self.expect_counters().await?;
        if self.fault != Fault::Hangs {
            self.relay()?.cut();
        }
        self.relay()?.restore();
        Ok(())
    }

    async fn reject_all(&mut self) -> Result<()> {
        // A few rejected messages without a successor would rightly become dead letters.
        self.cluster.pause_workers(&self.name).await?;
        self.publish(BACKLOG).await?;
        self.destination.set_fault(Some(self.fault)).await?;
        self.cluster.set_paused(&self.name, false).await?;
        self.expect_held_queue(&[ConnectorState::Failing]).await?;
        self.expect_alarms(&["connector_failing"]).await?;
        self.destination.set_fault(None).await
    }

    async fn reject_one(&mut self, topic: &str, key: &str, value: &str, reason: &str) -> Result<()> {
        self.destination.set_fault(Some(self.fault)).await?;
        self.publish(BACKLOG / 2).await?;
        let payload = payload(*self.culprit.insert(self.published.end), key, value);
        self.sensor.publish(topic, payload.as_bytes(), QoS::One, false).await?;
        self.published.end += 1;
        self.publish(BACKLOG / 2).await?;
        self.expected = Counters { skipped: 1, dead_letters: 1, ..self.expected };
        self.expect_delivery().await?;
        self.expect_dead_letter(topic, &payload, reason).await?;

        self.destination.set_fault(None).await?;
        self.define(None).await?;
        let path = format!("/connectors/{}/dead-letters/retry", self.name);
        let retried: AffectedMessages = self.cluster.call("POST", &path, "{}").await?;
        ensure!(retried.messages == 1, "{retried:?}");
        self.expected = Counters { queued: 1, dead_letters: 0, ..self.expected };
        Ok(())
    }

    fn relay(&self) -> Result<&Relay> {
        self.destination.relay().context("this fault needs a relay")
    }

    async fn define(&self, fault: Option<Fault>) -> Result<()> {
        let common =
            format!("[[connector]]\nname = '{}'\nwhere = [{{ pointer = '/n', exists = true }}]", self.name);
        self.cluster.apply(&format!("{common}\n{}", self.destination.settings(fault))).await.map(drop)
    }

    async fn publish(&mut self, count: u64) -> Result<()> {
        let numbers = self.published.end..self.published.end + count;
        self.published.end += count;
        self.expected.queued += count;
        let payloads = numbers.map(|number| payload(number, "good", "yes").into_bytes());
        self.sensor.publish_all(GOOD_TOPIC, payloads, QoS::One).await
    }

    async fn expect_counters(&self) -> Result<()> {
        self.cluster.wait_for_counters(&self.name, self.expected).await
    }

    async fn expect_held_queue(&self, states: &[ConnectorState]) -> Result<()> {
        let has_reacted = |row: &ConnectorRow| states.contains(&row.state) || Counters::of(row).skipped > 0;
        let row = self.cluster.wait_for(&self.name, "a reaction to the fault", has_reacted).await?;
        self.expect_counters().await?;
        ensure!(!row.workers[0].recent_errors.is_empty(), "no error is shown: {row:?}");
        Ok(())
    }

    /// Waits until the queue is empty, and checks that the destination has what is counted as delivered.
    async fn expect_delivery(&mut self) -> Result<()> {
        self.expected.delivered += std::mem::take(&mut self.expected.queued);
        self.cluster.wait_for(&self.name, "an empty queue", |row| row.lag_messages == 0).await?;
        self.expect_counters().await?;
        until_ok("the messages at the destination", DEADLINE, async || self.check_arrivals().await)
            .await
            .map(drop)
    }

    async fn check_arrivals(&mut self) -> Result<()> {
        let stored = self.destination.stored().await?;
        let mut arrivals = stored.iter().map(|payload| number_of(payload)).collect::<Result<Vec<_>>>()?;
        let mut arrived = BTreeSet::new();
        arrivals.retain(|number| self.published.contains(number) && arrived.insert(*number));
        let missing: Vec<_> = self.published.clone().filter(|number| !arrived.contains(number)).collect();
        let dead_letter = self.culprit.filter(|_| self.expected.dead_letters > 0);
        ensure!(
            missing == dead_letter.as_slice(),
            "{missing:?} are missing, and the dead letter is {dead_letter:?}"
        );

        // A retried message arrives late, and one that finds out that the destination is back arrives early.
        arrivals.retain(|number| Some(*number) != self.culprit);
        let may_overtake = matches!(self.fault, Fault::DeniesAll | Fault::RejectsAll);
        ensure!(may_overtake || arrivals.is_sorted(), "the messages are out of order: {arrivals:?}");
        Ok(())
    }

    async fn expect_dead_letter(&self, topic: &str, payload: &str, reason: &str) -> Result<()> {
        let letters = self.cluster.dead_letters(&self.name).await?;
        let [letter] = &letters[..] else { bail!("{} dead letters are listed", letters.len()) };
        ensure!(letter.topic == topic && letter.size == payload.len() as u64, "{letter:?}");
        let cause = letter.dead_letter.as_ref().context("the dead letter has no reason")?;
        ensure!(cause.reason == reason && !cause.detail.is_empty(), "{cause:?}");
        self.expect_alarms(&["connector_dead_letters"]).await?;
        let sample = format!(r#"zwerm_connector_dead_letters{{connector="{}"}} 1"#, self.name);
        let is_exported = async || {
            let metrics = get(self.cluster.cluster.node(1).http(), "/metrics").await?.body;
            ensure!(metrics.lines().any(|line| line == sample), "it is not exported");
            Ok(())
        };
        until_ok(&sample, DEADLINE, is_exported).await.map(drop)
    }

    /// Waits until exactly these alarms name the connector.
    async fn expect_alarms(&self, expected: &[&str]) -> Result<()> {
        let check = async || {
            let mut alarms = self.cluster.call::<Page<Alarm>>("GET", "/alarms", "").await?.items;
            alarms.retain(|alarm| alarm.message.contains(&self.name));
            ensure!(alarms.iter().map(|alarm| &alarm.name).eq(expected), "{alarms:?}");
            Ok(())
        };
        until_ok(&format!("the alarms {expected:?}"), DEADLINE, check).await.map(drop)
    }
}
