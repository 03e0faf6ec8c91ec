//! A workload for rolling restarts. Clients publish and subscribe while nodes restart, and the received messages are
//! then compared with the acknowledged ones. Start at [`Load::start`].

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use tokio::task::JoinSet;
use tokio::time::interval;

use crate::{Client, DEADLINE, Options, QoS, Version, until};

/// The number of subscribers, all with persistent sessions.
const SUBSCRIBERS: usize = 12;
const PUBLISHERS: usize = 3;
/// The interval between a publisher's messages.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);
/// The number of messages that must be acknowledged between two restarts.
const MESSAGES_BETWEEN_RESTARTS: usize = 150;
/// The prefix of each publisher's last payload.
const FENCE: &str = "fence";

/// Returns the protocol version for client `number`, alternating between 3.1.1 and 5.0.
#[must_use]
pub fn version(number: usize) -> Version {
    if number.is_multiple_of(2) { Version::V311 } else { Version::V5 }
}

/// The state shared by all clients of the workload.
#[derive(Debug, Clone)]
struct Shared {
    nodes: Vec<SocketAddr>,
    is_done: Arc<AtomicBool>,
    acknowledged: Arc<AtomicUsize>,
}

impl Shared {
    /// Waits until `MESSAGES_BETWEEN_RESTARTS` more messages are acknowledged.
    async fn wait_for_progress(&self) -> Result<()> {
        let target = self.acknowledged.load(Ordering::Relaxed) + MESSAGES_BETWEEN_RESTARTS;
        until("more messages to be acknowledged", 2 * DEADLINE, async || {
            (self.acknowledged.load(Ordering::Relaxed) >= target).then_some(())
        })
        .await
        .map(drop)
    }

    /// Connects to a node, trying the others in turn until one accepts the client.
    async fn connect(&self, id: &str, number: usize, durable: bool) -> Result<Client> {
        let options = Options::new(self.nodes[0], id, version(number));
        let options = if durable { options.durable().manual_acks() } else { options };
        Client::connect_to_any(&self.nodes, number, options).await
    }
}

/// Publishes numbered messages until the workload stops, retrying each until it is acknowledged. Returns their
/// payloads.
async fn publisher(shared: Shared, number: usize) -> Result<BTreeSet<String>> {
    let id = format!("rolling-publisher-{number}");
    let topic = format!("rolling/{number}");
    let mut client = shared.connect(&id, number, false).await?;
    let mut acknowledged = BTreeSet::new();
    let mut ticker = interval(PUBLISH_INTERVAL);
    for value in 0.. {
        ticker.tick().await;
        let is_last = shared.is_done.load(Ordering::Relaxed);
        let payload = if is_last { format!("{FENCE}-{number}") } else { format!("{number}-{value}") };
        let qos = if value % 2 == 0 { QoS::One } else { QoS::Two };
        while client.publish(&topic, payload.as_bytes(), qos, false).await.is_err() {
            client = shared.connect(&id, number, false).await?;
        }
        acknowledged.insert(payload);
        shared.acknowledged.fetch_add(1, Ordering::Relaxed);
        if is_last {
            break;
        }
    }
    Ok(acknowledged)
}

/// Receives until every publisher's fence has arrived. Returns the payloads and the longest gap between messages.
async fn subscriber(
    shared: Shared,
    number: usize,
    ready: Arc<tokio::sync::Barrier>,
) -> Result<(BTreeSet<String>, Duration)> {
    let id = format!("rolling-subscriber-{number}");
    let mut client = shared.connect(&id, number, true).await?;
    client.subscribe("rolling/+", QoS::One).await?;
    ready.wait().await;
    let mut received = BTreeSet::new();
    let mut fences = BTreeSet::new();
    let mut longest = Duration::ZERO;
    let mut last = None;
    while fences.len() < PUBLISHERS {
        let Ok(message) = client.next().await else {
            client = shared.connect(&id, number, true).await?;
            ensure!(client.session_present(), "{id} lost its session");
            continue;
        };
        let now = Instant::now();
        longest = longest.max(now - last.replace(now).unwrap_or(now));
        if client.acknowledge(&message).await.is_err() {
            continue;
        }
        if message.text().starts_with(FENCE) {
            fences.insert(message.text());
        }
        received.insert(message.text());
    }
    Ok((received, longest))
}

/// A running workload of publishers and persistent subscribers.
#[derive(Debug)]
pub struct Load {
    shared: Shared,
    publishers: JoinSet<Result<BTreeSet<String>>>,
    subscribers: JoinSet<Result<(BTreeSet<String>, Duration)>>,
}

impl Load {
    /// Starts the workload. The publishers start once all subscribers have subscribed.
    pub async fn start(nodes: Vec<SocketAddr>) -> Self {
        let shared = Shared { nodes, is_done: Arc::default(), acknowledged: Arc::default() };
        let ready = Arc::new(tokio::sync::Barrier::new(SUBSCRIBERS + 1));
        let mut publishers = JoinSet::new();
        let mut subscribers = JoinSet::new();
        for number in 0..SUBSCRIBERS {
            subscribers.spawn(subscriber(shared.clone(), number, Arc::clone(&ready)));
        }
        ready.wait().await;
        for number in 0..PUBLISHERS {
            publishers.spawn(publisher(shared.clone(), number));
        }
        Self { shared, publishers, subscribers }
    }

    /// Waits until enough further messages are acknowledged to show that the cluster works.
    ///
    /// # Errors
    /// Fails if that takes too long.
    pub async fn wait_for_progress(&self) -> Result<()> {
        self.shared.wait_for_progress().await
    }

    /// Stops the workload.
    ///
    /// # Errors
    /// Fails if any subscriber missed an acknowledged message.
    pub async fn finish(mut self) -> Result<Outcome> {
        self.shared.is_done.store(true, Ordering::Relaxed);
        let mut acknowledged = BTreeSet::new();
        while let Some(publisher) = self.publishers.join_next().await {
            acknowledged.extend(publisher??);
        }
        let mut gaps = Vec::new();
        while let Some(subscriber) = self.subscribers.join_next().await {
            let (received, gap) = subscriber??;
            let lost: Vec<&String> = acknowledged.difference(&received).collect();
            ensure!(lost.is_empty(), "acknowledged messages were lost: {lost:?}");
            gaps.push(gap);
        }
        gaps.sort();
        Ok(Outcome { acknowledged: acknowledged.len(), gaps })
    }
}

/// The result of a workload.
#[derive(Debug)]
pub struct Outcome {
    acknowledged: usize,
    /// Each subscriber's longest gap between messages, in ascending order.
    gaps: Vec<Duration>,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} messages acknowledged, 0 lost at {SUBSCRIBERS} durable subscribers; their longest gap: median {:.2} s, \
             longest {:.2} s",
            self.acknowledged,
            self.gaps[self.gaps.len() / 2].as_secs_f64(),
            self.gaps[self.gaps.len() - 1].as_secs_f64(),
        )
    }
}
