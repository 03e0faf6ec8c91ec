//! Streams of numbered QoS 1 messages, sent and received by a third-party client that reconnects after failures.
//!
//! The payloads are `{"n":1}`, `{"n":2}` and so on. [`Sequence`] checks them wherever they arrive.

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use zwerm_harness::{Client, Options, QoS, Version};

use super::CONNECTOR_DEADLINE;

/// The number of messages that a publisher sends at once, and sends again if it loses its connection.
const DEFAULT_WINDOW: u16 = 100;

/// Returns the payload of a message.
pub(crate) fn numbered_payload(number: u64) -> Vec<u8> {
    format!("{{\"n\":{number}}}").into_bytes()
}

/// Returns the number in a payload.
pub(crate) fn number_of(payload: &[u8]) -> Result<u64> {
    let text = String::from_utf8_lossy(payload);
    let digits = text.strip_prefix("{\"n\":").and_then(|rest| rest.strip_suffix('}'));
    digits.and_then(|digits| digits.parse().ok()).with_context(|| format!("unexpected payload {text:?}"))
}

/// Checks that messages arrive at least once and in order: their first occurrences ascend from 1 without a gap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sequence {
    /// All numbers up to this one have arrived.
    pub(crate) highest: u64,
    /// The number of messages that arrived again.
    pub(crate) duplicates: u64,
}

impl Sequence {
    /// Records an arrival, and fails if an earlier message is missing.
    pub(crate) fn record(&mut self, number: u64) -> Result<()> {
        ensure!(number <= self.highest + 1, "message {number} arrived directly after {}", self.highest);
        if number > self.highest {
            self.highest = number;
        } else {
            self.duplicates += 1;
        }
        Ok(())
    }
}

/// Connects to the first broker that accepts the client, for as long as a broker may need to restart.
async fn connect(brokers: &[SocketAddr], options: &Options) -> Result<Client> {
    let attempts = async {
        loop {
            for first in 0..brokers.len() {
                if let Ok(client) = Client::connect_to_any(brokers, first, options.clone()).await {
                    return client;
                }
            }
        }
    };
    timeout(CONNECTOR_DEADLINE, attempts)
        .await
        .with_context(|| format!("none of {brokers:?} accepted a client"))
}

/// Publishes numbered messages in the background, as far as it is told to. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Publisher {
    limit: watch::Sender<u64>,
    acknowledged: watch::Receiver<u64>,
    task: JoinHandle<Result<()>>,
}

impl Publisher {
    /// Creates a publisher that uses the first of `brokers` that accepts it. It sends nothing yet.
    pub(crate) fn start(brokers: &[SocketAddr], client_id: &str, topic: &str) -> Self {
        Self::start_with_window(brokers, client_id, topic, DEFAULT_WINDOW)
    }

    /// Creates a publisher that sends `window` messages at once, and then waits until they are acknowledged.
    pub(crate) fn start_with_window(
        brokers: &[SocketAddr],
        client_id: &str,
        topic: &str,
        window: u16,
    ) -> Self {
        let options = Options::new(brokers[0], client_id, Version::V311).with_publish_window(window);
        let (limit, limits) = watch::channel(0);
        let (progress, acknowledged) = watch::channel(0);
        let task =
            tokio::spawn(publish(brokers.to_vec(), options, topic.to_owned(), window, limits, progress));
        Self { limit, acknowledged, task }
    }

    /// Lets it publish all messages up to `last`, without waiting.
    pub(crate) fn release(&self, last: u64) {
        self.limit.send_replace(last);
    }

    /// Publishes all messages up to `last`, and waits until the broker has acknowledged them.
    pub(crate) async fn publish_until(&mut self, last: u64) -> Result<()> {
        self.limit.send_modify(|limit| *limit = last.max(*limit));
        while *self.acknowledged.borrow_and_update() < last {
            let change = timeout(CONNECTOR_DEADLINE, self.acknowledged.changed()).await;
            if change
                .with_context(|| format!("publishing stopped at {}", *self.acknowledged.borrow()))?
                .is_err()
            {
                (&mut self.task).await??;
            }
        }
        Ok(())
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn publish(
    brokers: Vec<SocketAddr>,
    options: Options,
    topic: String,
    window: u16,
    mut limit: watch::Receiver<u64>,
    acknowledged: watch::Sender<u64>,
) -> Result<()> {
    let mut done = 0;
    loop {
        limit.wait_for(|limit| *limit > done).await?;
        let mut client = connect(&brokers, &options).await?;
        loop {
            let last = (*limit.wait_for(|limit| *limit > done).await?).min(done + u64::from(window));
            if client.publish_all(&topic, (done + 1..=last).map(numbered_payload), QoS::One).await.is_err() {
                break;
            }
            done = last;
            acknowledged.send_replace(done);
        }
    }
}

/// Receives and checks numbered messages in the background, with a persistent session. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct Subscriber {
    sequence: watch::Receiver<Sequence>,
    task: JoinHandle<Result<()>>,
}

impl Subscriber {
    /// Subscribes at the first of `brokers` that accepts it, and returns after SUBACK.
    pub(crate) async fn start(brokers: &[SocketAddr], client_id: &str, filter: &str) -> Result<Self> {
        Self::start_with(brokers, Options::new(brokers[0], client_id, Version::V311), filter).await
    }

    /// Like [`start`](Self::start), with other options.
    pub(crate) async fn start_with(brokers: &[SocketAddr], options: Options, filter: &str) -> Result<Self> {
        let options = options.durable();
        let mut client = connect(brokers, &options).await?;
        client.subscribe(filter, QoS::One).await?;
        let (progress, sequence) = watch::channel(Sequence::default());
        Ok(Self { sequence, task: tokio::spawn(receive(client, brokers.to_vec(), options, progress)) })
    }

    /// Returns what has arrived so far.
    pub(crate) fn sequence(&self) -> Sequence {
        self.sequence.borrow().clone()
    }

    /// Waits until all messages up to `last` have arrived. Fails on a gap, or if nothing arrives for too long.
    pub(crate) async fn wait_for(&mut self, last: u64) -> Result<Sequence> {
        while self.sequence.borrow_and_update().highest < last {
            match timeout(CONNECTOR_DEADLINE, self.sequence.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => (&mut self.task).await??,
                Err(_) => bail!("timed out waiting for message {last}: {:?}", self.sequence()),
            }
        }
        Ok(self.sequence())
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn receive(
    mut client: Client,
    brokers: Vec<SocketAddr>,
    options: Options,
    progress: watch::Sender<Sequence>,
) -> Result<()> {
    let mut sequence = Sequence::default();
    loop {
        while let Ok(message) = client.next().await {
            sequence.record(number_of(&message.payload)?).with_context(|| format!("on {}", message.topic))?;
            progress.send_replace(sequence.clone());
        }
        drop(client);
        client = connect(&brokers, &options).await?;
    }
}

#[test]
fn a_sequence_allows_duplicates_but_no_gaps() {
    let mut sequence = Sequence::default();
    for number in [1, 2, 1, 2, 3] {
        sequence.record(number).unwrap();
    }
    assert_eq!((sequence.highest, sequence.duplicates), (3, 2));
    assert!(sequence.record(5).is_err());
}
