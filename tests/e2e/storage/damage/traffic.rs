//! Numbered messages whose every byte can be checked, and the persistent sessions that must receive them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use zwerm_harness::{Client, Options, QoS, Version};

use super::files::Rng;

const TOPIC: &str = "damage/readings";
/// Payload sizes that end up in the queues' journal and in the log's journal.
const SIZES: [usize; 8] = [40, 40, 40, 700, 700, 1_500, 1_500, 9_000];

fn payload(number: u64) -> Vec<u8> {
    let mut rng = Rng(number);
    let size = rng.pick(&SIZES);
    number.to_be_bytes().into_iter().chain((8..size).map(|_| rng.below(256) as u8)).collect()
}

/// Numbers the messages of all publishers. A test fails if one is not acknowledged, so all numbers below the next one were.
#[derive(Default)]
pub(super) struct Traffic {
    next: AtomicU64,
}

impl Traffic {
    /// Publishes on one connection, one message at a time, until `is_done`. Returns the longest wait for a PUBACK.
    pub(super) async fn publish_until(
        &self,
        node: SocketAddr,
        is_done: impl Fn(u64) -> bool,
    ) -> Result<Duration> {
        let mut client =
            Client::connect(Options::new(node, &format!("publisher-{}", node.port()), Version::V5)).await?;
        let mut longest = Duration::ZERO;
        let mut sent = 0;
        let mut ticker = tokio::time::interval(Duration::from_millis(10));
        while !is_done(sent) {
            ticker.tick().await;
            let started = Instant::now();
            let number = self.next.fetch_add(1, Ordering::Relaxed);
            client
                .publish(TOPIC, &payload(number), QoS::One, false)
                .await
                .context("a healthy node failed to acknowledge")?;
            longest = longest.max(started.elapsed());
            sent += 1;
        }
        client.close().await?;
        Ok(longest)
    }

    /// Publishes `count` messages as fast as possible.
    pub(super) async fn burst(&self, node: SocketAddr, count: u64) -> Result<()> {
        let mut client = Client::connect(Options::new(node, "publisher", Version::V5)).await?;
        let first = self.next.fetch_add(count, Ordering::Relaxed);
        client.publish_all(TOPIC, (first..first + count).map(payload), QoS::One).await?;
        client.close().await
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.next.load(Ordering::Relaxed)
    }
}

/// A persistent session that is offline except while it is drained.
pub(super) struct Subscriber {
    id: String,
    /// All messages below this number have arrived.
    complete_below: u64,
}

impl Subscriber {
    pub(super) async fn subscribe(node: SocketAddr, id: &str) -> Result<Self> {
        let mut client = Client::connect(Options::new(node, id, Version::V311).durable()).await?;
        client.subscribe(TOPIC, QoS::One).await?;
        client.close().await?;
        Ok(Self { id: id.to_owned(), complete_below: 0 })
    }

    /// Receives everything that was acknowledged, unaltered. It begins at the first node, and moves on if it is disconnected.
    pub(super) async fn drain(&mut self, nodes: &[SocketAddr], traffic: &Traffic) -> Result<()> {
        let mut missing: BTreeSet<u64> = (self.complete_below..traffic.acknowledged()).collect();
        for attempt in 0..nodes.len() {
            let options = Options::new(nodes[0], &self.id, Version::V311).durable().manual_acks();
            let mut client = Client::connect_to_any(nodes, attempt, options).await?;
            ensure!(client.session_present(), "{} has lost its session", self.id);
            while !missing.is_empty()
                && let Ok(message) = client.next().await
            {
                let number = u64::from_be_bytes(*message.payload.first_chunk().context("payload too short")?);
                ensure!(message.payload == payload(number), "message {number} was altered");
                missing.remove(&number);
                if client.acknowledge(&message).await.is_err() {
                    break;
                }
            }
            if missing.is_empty() {
                self.complete_below = traffic.acknowledged();
                // The node may be disconnecting it just now.
                let _ = client.close().await;
                return Ok(());
            }
        }
        anyhow::bail!(
            "{} is missing {} acknowledged messages, starting at {:?}",
            self.id,
            missing.len(),
            missing.first()
        )
    }
}
