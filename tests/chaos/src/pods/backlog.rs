//! A backlog that must survive a scenario: messages queued for offline persistent sessions, and retained messages.
//!
//! Start at `Backlog::create`.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use zwerm_harness::{Client, Options, QoS, Version};

/// The number of persistent sessions.
const SESSIONS: usize = 40;
/// The number of messages per session for each of QoS 1 and QoS 2.
const MESSAGES_PER_QOS: usize = 15;
/// The number of retained messages.
const RETAINED: usize = 120;

/// A set of acknowledged messages.
#[derive(Debug)]
pub(super) struct Backlog {
    /// A name that is part of all topics and client IDs, which keeps rounds separate.
    round: String,
}

impl Backlog {
    /// The numbers of queued and of retained messages.
    pub(super) const SIZE: (usize, usize) = (SESSIONS * MESSAGES_PER_QOS * 2, RETAINED);

    fn client(&self, session: usize) -> String {
        format!("{}-{session}", self.round)
    }

    fn topic(&self, session: usize) -> String {
        format!("queue/{}/{session}", self.round)
    }

    fn options(&self, session: usize, at: SocketAddr) -> Options {
        let version = if session.is_multiple_of(2) { Version::V5 } else { Version::V311 };
        Options::new(at, &self.client(session), version).durable()
    }

    /// Creates offline persistent sessions with subscriptions, and publishes until everything is acknowledged.
    ///
    /// # Errors
    /// A request to a broker fails.
    pub(super) async fn create(round: &str, brokers: &[SocketAddr]) -> Result<Self> {
        let backlog = Self { round: round.to_owned() };
        let mut addresses = brokers.iter().copied().cycle();
        let mut next = move || addresses.next().context("no brokers");
        for session in 0..SESSIONS {
            let mut client = Client::connect(backlog.options(session, next()?)).await?;
            client.subscribe(&backlog.topic(session), QoS::Two).await?;
            client.close().await?;
        }
        let mut publisher =
            Client::connect(Options::new(next()?, &format!("{round}-publisher"), Version::V5)).await?;
        for session in 0..SESSIONS {
            for (qos, from) in [(QoS::One, 0), (QoS::Two, MESSAGES_PER_QOS)] {
                let payloads = (from..from + MESSAGES_PER_QOS).map(|number| number.to_string().into_bytes());
                publisher.publish_all(&backlog.topic(session), payloads, qos).await?;
            }
        }
        for number in 0..RETAINED {
            let topic = format!("state/{round}/{number}");
            publisher.publish(&topic, number.to_string().as_bytes(), QoS::One, true).await?;
        }
        publisher.close().await?;
        Ok(backlog)
    }

    /// Reconnects all clients, spread over the brokers, and checks that they receive exactly what was acknowledged.
    ///
    /// # Errors
    /// A message is missing, duplicated or out of order.
    pub(super) async fn verify(&self, brokers: &[SocketAddr]) -> Result<()> {
        let mut addresses = brokers.iter().copied().cycle().skip(1);
        let mut next = move || addresses.next().context("no brokers");
        let mut publisher =
            Client::connect(Options::new(next()?, &format!("{}-fence", self.round), Version::V5)).await?;
        let expected: Vec<String> = (0..2 * MESSAGES_PER_QOS).map(|number| number.to_string()).collect();
        for session in 0..SESSIONS {
            let name = self.client(session);
            let mut client = Client::connect(self.options(session, next()?)).await?;
            ensure!(client.session_present(), "the session of {name} was lost");
            publisher.publish(&self.topic(session), b"fence", QoS::One, false).await?;
            let received: Vec<String> =
                client.until_fence("fence").await?.iter().map(|message| message.text()).collect();
            ensure!(received == expected, "{name} received an unexpected sequence: {received:?}");
            client.close().await?;
        }
        let mut reader =
            Client::connect(Options::new(next()?, &format!("{}-reader", self.round), Version::V5)).await?;
        reader.subscribe(&format!("state/{}/+", self.round), QoS::One).await?;
        let mut values = BTreeSet::new();
        for _ in 0..RETAINED {
            let message = reader.next().await?;
            let number = message.topic.rsplit('/').next().unwrap_or_default().to_owned();
            ensure!(
                message.retain && message.text() == number,
                "unexpected retained message on {}: {}",
                message.topic,
                message.text()
            );
            ensure!(values.insert(number), "{} was delivered twice", message.topic);
        }
        reader.close().await?;
        publisher.close().await
    }
}
