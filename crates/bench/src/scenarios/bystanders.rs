//! Clients that are already connected and exchange messages, to show how another load affects their latency.
//!
//! They run on their own thread, so that the load generator's other work does not delay them. Start at
//! [`Bystanders::start`].

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hdrhistogram::Histogram;
use mqttbytes::QoS;
use tokio::runtime::Builder;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::parallel::{CONNECT_CONCURRENCY, in_parallel};
use super::run::Run;
use crate::connection::{Connection, with_timeout};
use crate::report::Phase;
use crate::run_state::histogram;

/// The time between two messages of a pair.
const INTERVAL: Duration = Duration::from_millis(10);

/// How long the usual latency is measured.
const BASELINE: Duration = Duration::from_secs(2);

/// The period to which a message belongs.
#[derive(Debug, Clone, Copy)]
enum Period {
    Before,
    During,
    Finished,
}

/// The latencies in microseconds and the number of messages of one period.
type Latencies = (Histogram<u64>, u64);

/// The running pairs. Dropping this stops them.
#[derive(Debug)]
pub(super) struct Bystanders {
    period: watch::Sender<Period>,
    thread: JoinHandle<Result<Vec<[Latencies; 2]>>>,
    started: Instant,
    load_started: Instant,
}

impl Bystanders {
    /// Connects the pairs, and returns when their usual latency has been measured.
    ///
    /// # Errors
    /// Fails if the broker rejects a client.
    pub(super) async fn start(run: &Run, pairs: u32) -> Result<Self> {
        let (period, periods) = watch::channel(Period::Before);
        let (connected, is_connected) = oneshot::channel();
        let run = run.clone();
        let thread = spawn_blocking(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(run_pairs(&run, pairs, connected, &periods))
        });
        if is_connected.await.is_err() {
            thread.await??;
            anyhow::bail!("the pairs stopped before they were connected");
        }
        let started = Instant::now();
        sleep(BASELINE).await;
        Ok(Self { period, thread, started, load_started: Instant::now() })
    }

    /// Marks the start of the other load.
    pub(super) fn begin_load(&mut self) {
        self.load_started = Instant::now();
        self.period.send_replace(Period::During);
    }

    /// Stops the pairs, and returns the phases `before` and `during`.
    ///
    /// # Errors
    /// Fails if a pair lost its connection or a message.
    pub(super) async fn finish(self) -> Result<Vec<Phase>> {
        self.period.send_replace(Period::Finished);
        let times = [("before", self.load_started - self.started), ("during", self.load_started.elapsed())];
        let pairs = self.thread.await?.context("a client that was already connected failed")?;
        let phase = |(index, (name, time)): (usize, (&'static str, Duration))| {
            let mut latency = histogram()?;
            let mut count = 0;
            for (of_pair, messages) in pairs.iter().map(|periods| &periods[index]) {
                latency.add(of_pair)?;
                count += messages;
            }
            Ok(Phase::new(name, "deliveries", count, time, None, &latency))
        };
        times.into_iter().enumerate().map(phase).collect()
    }
}

async fn run_pairs(
    run: &Run,
    count: u32,
    connected: oneshot::Sender<()>,
    periods: &watch::Receiver<Period>,
) -> Result<Vec<[Latencies; 2]>> {
    let pairs = in_parallel(count, CONNECT_CONCURRENCY, |number| Pair::open(run.clone(), number)).await?;
    // The receiver is gone only if the run has already failed.
    let _ = connected.send(());
    let mut pairs = pairs.into_iter();
    let now = Instant::now();
    in_parallel(count, count, |number| {
        let pair = pairs.next();
        let periods = periods.clone();
        // The pairs are staggered, so that they do not all send at once.
        async move { pair.context("a pair is missing")?.exchange(now + INTERVAL * number / count, periods).await }
    })
    .await
}

/// A publisher and a subscriber, which are on different nodes if there are several.
struct Pair {
    publisher: Connection,
    subscriber: Connection,
    topic: String,
}

impl Pair {
    async fn open(run: Run, number: u32) -> Result<Self> {
        let topic = run.topic(number);
        let mut subscriber =
            Connection::open(run.endpoints.subscriber(number), &run.client("s", number)).await?;
        subscriber.subscribe(&topic, QoS::AtLeastOnce).await?;
        let publisher = Connection::open(run.endpoints.publisher(number), &run.client("p", number)).await?;
        Ok(Self { publisher, subscriber, topic })
    }

    /// Sends one message at a time, starting at `due`, until the last period.
    async fn exchange(
        mut self,
        mut due: Instant,
        periods: watch::Receiver<Period>,
    ) -> Result<[Latencies; 2]> {
        let mut latencies = [(histogram()?, 0), (histogram()?, 0)];
        for sequence in 0_u64.. {
            sleep_until(due).await;
            let (histogram, messages) = match *periods.borrow() {
                Period::Before if periods.has_changed().is_ok() => &mut latencies[0],
                Period::During if periods.has_changed().is_ok() => &mut latencies[1],
                _ => break,
            };
            let latency = self.round_trip(sequence).await?;
            // The correction adds the messages that a slow one kept from being sent.
            histogram
                .record_correct(u64::try_from(latency.as_micros())?, u64::try_from(INTERVAL.as_micros())?)?;
            *messages += 1;
            due = (due + INTERVAL).max(Instant::now());
        }
        self.publisher.close().await?;
        self.subscriber.close().await?;
        Ok(latencies)
    }

    /// Returns the time from publishing a message to receiving it.
    async fn round_trip(&mut self, sequence: u64) -> Result<Duration> {
        let sent = Instant::now();
        let payload = sequence.to_be_bytes();
        let receiving = with_timeout(async {
            // QoS 1 allows duplicates of earlier messages.
            loop {
                let received = self.subscriber.receive().await?;
                if received == payload {
                    return Ok(sent.elapsed());
                }
                ensure!(received.as_slice() < payload.as_slice(), "received an unexpected message");
            }
        });
        let ((), latency) =
            tokio::try_join!(self.publisher.publish(&self.topic, &payload, false), receiving)?;
        Ok(latency)
    }
}
