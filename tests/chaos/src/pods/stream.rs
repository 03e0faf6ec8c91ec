//! A stream of messages that flows while pods start and stop. It has one publisher, on a pod that keeps running, and
//! one subscriber.
//!
//! Start at `Stream::start`.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::{Instant, sleep};
use zwerm_harness::{Client, Options, QoS, Version};

/// The interval between messages. It only paces the load; no check depends on it.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(20);
const FENCE: &str = "fence";

/// A running publisher and its subscriber.
#[derive(Debug)]
pub(super) struct Stream {
    subscriber: JoinHandle<Result<usize>>,
    publisher: JoinHandle<Result<PublishStats>>,
    stop: watch::Sender<bool>,
}

/// The statistics of a publisher.
#[derive(Debug, Clone, Copy)]
pub(super) struct PublishStats {
    /// The number of acknowledged messages.
    pub(super) acknowledged: usize,
    /// The longest wait for a PUBACK or PUBCOMP.
    pub(super) max_latency: Duration,
}

impl Stream {
    /// Connects both clients and starts publishing. When the subscriber's pod stops, it continues on the next pod in
    /// `to`. Its session is clean with QoS 1 and a single pod, and persistent otherwise.
    ///
    /// # Errors
    /// A client cannot connect.
    pub(super) async fn start(name: &str, qos: QoS, from: SocketAddr, to: &[SocketAddr]) -> Result<Self> {
        let topic = format!("stream/{name}");
        let durable = qos == QoS::Two || to.len() > 1;
        let mut pods = to.iter().map(|at| {
            let options = Options::new(*at, &format!("{name}-subscriber"), Version::V5);
            if durable { options.durable() } else { options }
        });
        let mut subscriber =
            Client::connect(pods.next().context("no pod was given for the subscriber")?).await?;
        subscriber.subscribe(&topic, qos).await?;
        let next: VecDeque<Options> = pods.collect();
        let client = Client::connect(Options::new(from, &format!("{name}-publisher"), Version::V5)).await?;
        let (stop, stopped) = watch::channel(false);
        let publisher = spawn_local(publish(client, topic, qos, stopped));
        let subscriber = spawn_local(read(subscriber, qos, next));
        Ok(Self { subscriber, publisher, stop })
    }

    /// Stops publishing, and checks that all acknowledged messages arrived in order, and exactly once with QoS 2.
    ///
    /// # Errors
    /// The check fails.
    pub(super) async fn finish(self) -> Result<PublishStats> {
        self.stop.send_replace(true);
        // Await the subscriber first, because a missing message is more informative than a stalled publisher.
        let arrived = self.subscriber.await.context("the subscriber task failed")??;
        let published = self.publisher.await.context("the publisher task failed")??;
        ensure!(
            arrived == published.acknowledged,
            "only {arrived} of {} messages arrived",
            published.acknowledged
        );
        Ok(published)
    }
}

/// Reads up to the fence, moving from pod to pod, and returns the number of distinct messages.
async fn read(mut subscriber: Client, qos: QoS, mut next: VecDeque<Options>) -> Result<usize> {
    let mut expected = 0;
    loop {
        let message = match subscriber.next().await {
            Ok(message) => message.text(),
            Err(error) => {
                let options = next
                    .pop_front()
                    .ok_or(error)
                    .with_context(|| format!("failed to receive message {expected}"))?;
                subscriber = Client::connect(options).await?;
                ensure!(subscriber.session_present(), "the session was lost");
                continue;
            }
        };
        if message == FENCE {
            ensure!(next.is_empty(), "the subscriber's pod did not stop");
            return Ok(expected);
        }
        let number: usize = message.parse().context("the payload is not a number")?;
        ensure!(number <= expected, "message {expected} is missing: received {number}");
        // A lower number is a duplicate, which QoS 1 allows.
        ensure!(number == expected || qos == QoS::One, "message {number} was delivered twice");
        expected = expected.max(number + 1);
    }
}

async fn publish(
    mut client: Client,
    topic: String,
    qos: QoS,
    stopped: watch::Receiver<bool>,
) -> Result<PublishStats> {
    let mut published = PublishStats { acknowledged: 0, max_latency: Duration::ZERO };
    while !*stopped.borrow() {
        let begin = Instant::now();
        client.publish(&topic, published.acknowledged.to_string().as_bytes(), qos, false).await?;
        published.acknowledged += 1;
        published.max_latency = published.max_latency.max(begin.elapsed());
        sleep(PUBLISH_INTERVAL).await;
    }
    client.publish(&topic, FENCE.as_bytes(), qos, false).await?;
    client.close().await?;
    Ok(published)
}
