//! The load that runs until the power is cut, and the check of what must survive.
//!
//! Each publisher sends increasing numbers and waits for each acknowledgment, while a persistent subscriber is
//! offline. Start at `Load::publish`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::rc::Rc;

use anyhow::{Context as _, Result, ensure};
use tokio::task::{JoinHandle, spawn_local};
use zwerm_harness::{Client, Message, Options, QoS, Version};

/// The payload size of each publisher in bytes, below and above the thresholds at which the storage format changes.
const PAYLOAD_SIZES: [usize; 8] = [0, 0, 100, 1_000, 5_000, 5_000, 50_000, 200_000];
/// The topic of the message that marks the end of the queue. Each marker has a unique payload, because an older one may
/// be redelivered.
const FENCE_TOPIC: &str = "queue/fence";

/// The progress of one publisher.
#[derive(Debug, Default)]
struct PublisherState {
    sent: Cell<u64>,
    /// The last number that was acknowledged for the queue.
    queued: Cell<u64>,
    /// The last number that was acknowledged as a retained message.
    retained: Cell<u64>,
    /// The numbers that were never acknowledged for the queue, and may or may not be in it.
    in_doubt: RefCell<BTreeSet<u64>>,
}

/// The publishers, and how far their messages have been consumed.
#[derive(Debug)]
pub(crate) struct Load {
    node: SocketAddr,
    state: [Rc<PublisherState>; PAYLOAD_SIZES.len()],
    /// The last number that the session has consumed from each publisher.
    consumed: [u64; PAYLOAD_SIZES.len()],
    publishers: Vec<JoinHandle<Result<()>>>,
    checks: u64,
}

fn number(message: &Message) -> Result<u64> {
    let text = message.text();
    let number = text.split(' ').next().unwrap_or_default();
    number.parse().with_context(|| format!("the payload on {} is not a number", message.topic))
}

impl Load {
    pub(crate) fn new(node: SocketAddr) -> Self {
        Self {
            node,
            state: Default::default(),
            consumed: Default::default(),
            publishers: Vec::new(),
            checks: 0,
        }
    }

    fn options(&self, id: &str) -> Options {
        Options::new(self.node, id, Version::V5)
    }

    /// Connects the persistent session, and subscribes if it is new.
    async fn session(&self) -> Result<Client> {
        let mut session = Client::connect(self.options("away").durable()).await?;
        if !session.session_present() {
            session.subscribe("queue/+", QoS::One).await?;
        }
        Ok(session)
    }

    /// Creates the persistent session.
    ///
    /// # Errors
    /// The client cannot connect or subscribe.
    pub(crate) async fn create_session(&self) -> Result<()> {
        self.session().await?.close().await
    }

    /// Starts the publishers, which run until their connections close.
    ///
    /// # Errors
    /// A publisher cannot connect.
    pub(crate) async fn publish(&mut self) -> Result<()> {
        for (publisher, (state, size)) in self.state.iter().zip(PAYLOAD_SIZES).enumerate() {
            let state = Rc::clone(state);
            let client = Client::connect(self.options(&format!("publisher-{publisher}"))).await?;
            self.publishers
                .push(spawn_local(async move { state.publish_forever(client, publisher, size).await }));
        }
        Ok(())
    }

    /// Returns a number that grows whenever a retained message is acknowledged.
    pub(crate) fn progress(&self) -> u64 {
        self.state.iter().map(|state| state.retained.get()).sum()
    }

    /// Waits for the publishers to stop after the node was killed.
    ///
    /// # Errors
    /// A publisher panicked.
    pub(crate) async fn join(&mut self) -> Result<()> {
        for publisher in self.publishers.drain(..) {
            // The error from the broken connection is expected.
            drop(publisher.await?);
        }
        for state in &self.state {
            if state.sent.get() > state.queued.get() {
                state.in_doubt.borrow_mut().insert(state.sent.get());
            }
        }
        Ok(())
    }

    /// Returns the total number of acknowledged messages.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.state.iter().map(|state| state.sent.get() - state.in_doubt.borrow().len() as u64).sum()
    }

    /// Reads and checks the session's queue and the retained messages.
    ///
    /// # Errors
    /// An acknowledged message is missing or out of order.
    pub(crate) async fn check(&mut self) -> Result<()> {
        let mut found: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
        let mut session = self.session().await?;
        ensure!(session.session_present(), "the session was lost");
        self.checks += 1;
        let fence = format!("{} checked", self.checks);
        let mut client = Client::connect(self.options("fence")).await?;
        client.publish(FENCE_TOPIC, fence.as_bytes(), QoS::One, false).await?;
        client.close().await?;
        for message in
            session.until_fence(&fence).await?.iter().filter(|message| message.topic != FENCE_TOPIC)
        {
            let publisher = message.topic.strip_prefix("queue/").and_then(|topic| topic.parse().ok());
            found.entry(publisher.context("unexpected topic")?).or_default().push(number(message)?);
        }
        session.close().await?;
        for (publisher, (state, consumed)) in self.state.iter().zip(&mut self.consumed).enumerate() {
            state
                .check_queue(found.get(&publisher).map_or(&[][..], Vec::as_slice), consumed)
                .with_context(|| format!("publisher {publisher}"))?;
        }
        self.check_retained().await
    }

    async fn check_retained(&self) -> Result<()> {
        let mut reader = Client::connect(self.options("reader")).await?;
        reader.subscribe("last/+", QoS::One).await?;
        let mut last = BTreeMap::new();
        let expected = self.state.iter().filter(|state| state.retained.get() > 0).count();
        let all = async {
            while last.len() < expected {
                let message = reader.next().await?;
                last.insert(message.topic.clone(), number(&message)?);
            }
            anyhow::Ok(())
        };
        all.await.with_context(|| {
            format!("some of the {expected} retained messages are missing; received {last:?}")
        })?;
        for (publisher, state) in self.state.iter().enumerate() {
            let value = last.get(&format!("last/{publisher}")).copied().unwrap_or_default();
            let acked = state.retained.get();
            let sent = state.sent.get();
            ensure!(
                (acked..=sent).contains(&value),
                "publisher {publisher}: the retained value is {value}, but the last acknowledged one was {acked}"
            );
        }
        reader.close().await
    }
}

impl PublisherState {
    /// Publishes each number to the queue and then as a retained message.
    async fn publish_forever(&self, mut client: Client, publisher: usize, size: usize) -> Result<()> {
        let qos = if publisher.is_multiple_of(2) { QoS::One } else { QoS::Two };
        loop {
            let number = self.sent.get() + 1;
            let payload = format!("{number} {}", "x".repeat(size));
            self.sent.set(number);
            client.publish(&format!("queue/{publisher}"), payload.as_bytes(), qos, false).await?;
            self.queued.set(number);
            client.publish(&format!("last/{publisher}"), payload.as_bytes(), qos, true).await?;
            self.retained.set(number);
        }
    }

    /// Checks that all messages acknowledged since the last read are present and in order. Consumed messages may be
    /// redelivered, because the subscriber's acknowledgments may have been lost.
    fn check_queue(&self, found: &[u64], consumed: &mut u64) -> Result<()> {
        let mut next = *consumed + 1;
        let in_doubt = self.in_doubt.borrow();
        for number in found.iter().copied().filter(|number| number > consumed) {
            let missing = (next..number).find(|missing| !in_doubt.contains(missing));
            ensure!(missing.is_none(), "message {} is missing before {number}", missing.unwrap_or_default());
            ensure!(number >= next, "message {number} arrived after {}", next - 1);
            next = number + 1;
        }
        let missing = (next..=self.queued.get()).find(|missing| !in_doubt.contains(missing));
        ensure!(missing.is_none(), "message {} is missing at the end", missing.unwrap_or_default());
        *consumed = next - 1;
        Ok(())
    }
}
