//! Session takeover after a node is killed: its clients reconnect to other nodes and resume their persistent sessions.
//!
//! Correctness is asserted. The time it takes is only printed, next to the guaranteed time.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::task::JoinSet;
use tokio::time::{interval, timeout};
use zwerm_harness::rolling_load::version;
use zwerm_harness::{Client, Cluster, DEADLINE, Message, Options, QoS, Version};

/// The guarantee: 99% of clients receive messages again within this time.
const TAKEOVER_TARGET: Duration = Duration::from_secs(3);
/// The timeout for one attempt to connect or receive, after which it is retried. It is typical of real clients.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const CLIENTS: usize = 20;

#[tokio::test]
async fn clients_of_a_killed_node_resume_on_other_nodes_without_loss() -> Result<()> {
    kill_and_resume(2).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn clients_resume_without_loss_while_every_node_is_killed_twice() -> Result<()> {
    kill_and_resume(6).await
}

/// Kills the node that has all clients, and a different one in each round.
async fn kill_and_resume(rounds: usize) -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let mut waits = Vec::new();
    let mut clients = Vec::new();
    for number in 0..CLIENTS {
        let id = format!("moving-{number}");
        let topic = format!("moving/{number}");
        let mut client = connect(cluster.mqtt(1), &id, number).await?;
        client.subscribe(&topic, QoS::One).await?;
        clients.push(Subscriber { number, client, next: 0 });
    }
    for round in 0..rounds {
        let victim = round % 3 + 1;
        let others = [cluster.mqtt(victim % 3 + 1), cluster.mqtt((victim + 1) % 3 + 1)];
        publish_to_all(others[0], 3 * round).await?;
        for subscriber in &mut clients {
            subscriber.receive().await?;
        }
        // This message may be delivered but still unacknowledged when the node is killed.
        publish_to_all(others[1], 3 * round + 1).await?;
        cluster.node_mut(victim).kill().await?;
        let killed = Instant::now();
        let mut reconnects = JoinSet::new();
        for subscriber in clients.drain(..) {
            reconnects.spawn(subscriber.reconnect(others, killed));
        }
        while let Some(moved) = reconnects.join_next().await {
            let (subscriber, took) = moved??;
            waits.push(took);
            clients.push(subscriber);
        }
        publish_to_all(others[1], 3 * round + 2).await?;
        for subscriber in &mut clients {
            subscriber.receive().await?;
            ensure!(
                subscriber.next == 3 * round + 3,
                "client {} is still waiting for message {}",
                subscriber.number,
                subscriber.next
            );
        }
        cluster.node_mut(victim).start()?;
        cluster.all_ready().await?;
        // Moves all clients to the node that is killed next.
        let home = cluster.mqtt(victim % 3 + 1);
        for subscriber in &mut clients {
            subscriber.client =
                connect(home, &format!("moving-{}", subscriber.number), subscriber.number).await?;
            ensure!(subscriber.client.session_present(), "{} lost its session", subscriber.number);
        }
    }
    report(&mut waits);
    drop(clients);
    cluster.finish().await
}

/// A client with a persistent session, and the number of the next message that it expects.
struct Subscriber {
    number: usize,
    client: Client,
    next: usize,
}

impl Subscriber {
    /// Receives the expected message, skipping redeliveries of earlier ones.
    async fn receive(&mut self) -> Result<()> {
        while !self.receive_one().await? {}
        Ok(())
    }

    /// Receives one message, and returns whether it was the expected one.
    async fn receive_one(&mut self) -> Result<bool> {
        let message: Message = self.client.next().await?;
        let number: usize = message.text().parse()?;
        ensure!(
            number <= self.next,
            "client {} expected message {}, got {message:?}",
            self.number,
            self.next
        );
        self.client.acknowledge(&message).await?;
        let is_expected = number == self.next;
        self.next += usize::from(is_expected);
        Ok(is_expected)
    }

    /// Reconnects to a surviving node and receives a message. Returns the time from the kill to that message.
    async fn reconnect(mut self, nodes: [SocketAddr; 2], killed: Instant) -> Result<(Self, Duration)> {
        let id = format!("moving-{}", self.number);
        let mut ticker = interval(Duration::from_millis(20));
        for attempt in self.number.. {
            ticker.tick().await;
            ensure!(
                killed.elapsed() < 2 * DEADLINE,
                "timed out waiting for client {} to receive messages again",
                self.number
            );
            let connecting = timeout(ATTEMPT_TIMEOUT, connect(nodes[attempt % 2], &id, self.number)).await;
            let Ok(Ok(client)) = connecting else { continue };
            self.client = client;
            if let Ok(Ok(())) = timeout(ATTEMPT_TIMEOUT, self.receive()).await {
                break;
            }
        }
        ensure!(self.client.session_present(), "client {} lost its session", self.number);
        Ok((self, killed.elapsed()))
    }
}

async fn connect(address: SocketAddr, id: &str, number: usize) -> Result<Client> {
    Client::connect(Options::new(address, id, version(number)).durable().manual_acks()).await
}

/// Publishes message `value` to each client.
async fn publish_to_all(address: SocketAddr, value: usize) -> Result<()> {
    let mut publisher = Client::connect(Options::new(address, "mover", Version::V5)).await?;
    for number in 0..CLIENTS {
        let topic = format!("moving/{number}");
        publisher
            .publish(&topic, value.to_string().as_bytes(), QoS::One, false)
            .await
            .with_context(|| format!("message {value}"))?;
    }
    publisher.close().await
}

fn report(waits: &mut [Duration]) {
    waits.sort();
    let at = |percent: usize| waits[(waits.len() * percent / 100).min(waits.len() - 1)].as_secs_f64();
    println!(
        "{} clients received messages again after their node was killed: p50 {:.2} s, p99 {:.2} s, longest {:.2} s \
         (guaranteed: p99 {} s)",
        waits.len(),
        at(50),
        at(99),
        at(100),
        TAKEOVER_TARGET.as_secs()
    );
}
