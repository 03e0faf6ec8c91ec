//! Waits until all messages of a round have arrived, by sending markers behind them. Start at [`Barrier::settle`].
//!
//! A marker proves something only about its own path:
//!
//! * A persistent session has a mailbox and a queue, so markers come in pairs, for a QoS 0 and a QoS 1 subscription. No
//!   filter of a script matches their topics, so they do not change the path of any other message.
//! * There is no order between publishers, so every client that has published sends its own pair.
//! * Wills and the QoS 2 messages of persistent sessions leave through the outbox of their client's shard, and that client
//!   may be gone. Each client therefore has a *witness*, a persistent session in the same shard that is always connected.
//!   Its QoS 2 markers pass through that outbox.
//! * When a witness receives a marker from its queue, its shard has also queued the earlier messages for the client,
//!   which may be offline.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use futures::future::try_join_all;
use zwerm_control::shard_of;
use zwerm_harness::raw::{Connect, Publish};
use zwerm_harness::{QoS, Version};

use super::client::Client;
use super::script::Options;

/// The number of shards of the clusters. With few, clients often share a shard, and often do not.
pub(super) const SHARDS: u32 = 4;

#[derive(Debug)]
pub(super) struct Barrier {
    /// The topics of the markers for the mailbox and for the queue.
    topics: [String; 2],
    /// The witness of each client.
    witnesses: Vec<Client>,
    /// The clients that have published in this round.
    publishers: BTreeSet<usize>,
    /// The clients whose outboxes may hold messages of this round.
    outboxes: BTreeSet<usize>,
    last_marker: usize,
}

impl Barrier {
    /// Connects a witness for each of `client_ids`.
    pub(super) async fn start(prefix: &str, client_ids: &[String], addresses: &[SocketAddr]) -> Result<Self> {
        let mut barrier = Self {
            topics: ["mailbox", "queue"].map(|path| format!("{prefix}/marker/{path}")),
            witnesses: Vec::new(),
            publishers: BTreeSet::new(),
            outboxes: BTreeSet::new(),
            last_marker: 0,
        };
        let clients = client_ids.iter().zip(addresses.iter().cycle());
        barrier.witnesses = try_join_all(clients.map(|(id, address)| barrier.witness(id, *address))).await?;
        Ok(barrier)
    }

    async fn witness(&self, client_id: &str, address: SocketAddr) -> Result<Client> {
        let id = (0..1_000)
            .map(|number| format!("{client_id}-witness-{number}"))
            .find(|id| shard_of(id, SHARDS) == shard_of(client_id, SHARDS))
            .context("found no client ID in the same shard")?;
        let (mut witness, _) = Client::connect(address, &Connect::new(Version::V311, &id).durable()).await?;
        witness.subscribe(&self.topics[1], Options::new(QoS::One)).await?;
        Ok(witness)
    }

    /// Subscribes a new session to the markers.
    pub(super) async fn subscribe(&self, client: &mut Client) -> Result<()> {
        for (topic, qos) in self.topics.iter().zip([QoS::Zero, QoS::One]) {
            client.subscribe(topic, Options::new(qos)).await?;
        }
        Ok(())
    }

    /// Notes that a client has published. It must stay connected until the round ends.
    pub(super) fn add_publisher(&mut self, client: usize) {
        self.publishers.insert(client);
    }

    /// Notes that a message may be in the outbox of a client's shard.
    pub(super) fn add_outbox(&mut self, client: usize) {
        self.outboxes.insert(client);
    }

    /// Returns when the connected `clients` have received everything, and removes the markers from their deliveries.
    pub(super) async fn settle(&mut self, clients: &mut [Option<Client>]) -> Result<()> {
        let mut payloads = Vec::new();
        let mut next_payload = || {
            self.last_marker += 1;
            payloads.push(self.last_marker.to_string());
            self.last_marker.to_string()
        };
        // A backlog and retained messages have no publisher in this round, and anybody's markers follow them.
        if self.publishers.is_empty() {
            send(&mut self.witnesses[0], &self.topics, &next_payload(), [QoS::Zero, QoS::One]).await?;
        }
        for index in std::mem::take(&mut self.publishers) {
            let publisher = clients[index].as_mut().context("a publisher has left during its round")?;
            send(publisher, &self.topics, &next_payload(), [QoS::Zero, QoS::One]).await?;
        }
        for index in std::mem::take(&mut self.outboxes) {
            send(&mut self.witnesses[index], &self.topics, &next_payload(), [QoS::Two; 2]).await?;
        }
        let clients = clients.iter_mut().flatten().map(|client| receive(client, &self.topics, &payloads));
        let witnesses =
            self.witnesses.iter_mut().map(|witness| receive(witness, &self.topics[1..], &payloads));
        try_join_all(clients.chain(witnesses)).await.map(drop)
    }
}

async fn send(sender: &mut Client, topics: &[String; 2], payload: &str, qos: [QoS; 2]) -> Result<()> {
    let markers = [0, 1].map(|path| Publish::new(&topics[path], payload.as_bytes(), qos[path], 0));
    sender.publish(&markers).await.context("sending markers")
}

async fn receive(receiver: &mut Client, topics: &[String], payloads: &[String]) -> Result<()> {
    for topic in topics {
        for payload in payloads {
            let has_marker = |client: &Client| {
                client.deliveries.iter().any(|marker| marker.topic == *topic && marker.payload == *payload)
            };
            let received = receiver.receive_until(has_marker).await;
            received.with_context(|| format!("waiting for marker {payload} on {topic}"))?;
        }
    }
    receiver.receive_until(|client| !client.has_open_exchanges()).await.context("waiting for PUBREL")?;
    receiver.deliveries.retain(|delivery| !topics.contains(&delivery.topic));
    Ok(())
}
