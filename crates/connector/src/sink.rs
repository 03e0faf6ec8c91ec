//! Batching, retries and the isolation of rejected messages, for endpoints that only write.
//!
//! Start at [`deliver`].

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout_at};

use crate::backoff::Backoff;
use crate::failure::{Failure, FailureKind, Rejection};
use crate::link::{Event, Link, Reporter};
use crate::message::Message;

/// A destination that accepts messages in batches.
pub trait Sink: Send {
    /// A message in the form that is sent.
    type Item: Send + Sync;

    /// Returns the limits of a batch.
    fn limits(&self) -> BatchLimits;

    /// Connects, and returns a description of the remote system. It is called first, and again after each failure.
    fn connect(&mut self) -> impl Future<Output = Result<String, Failure>> + Send;

    /// Converts a message, and returns how many bytes it adds to a batch.
    ///
    /// # Errors
    /// Fails if the message can never be delivered.
    fn prepare(&mut self, message: &Message) -> Result<(Self::Item, usize), Rejection>;

    /// Returns whether `next` may join a batch that ends with `last`. Otherwise, that batch is sent first.
    fn can_follow(&self, _last: &Self::Item, _next: &Self::Item) -> bool {
        true
    }

    /// Sends a batch, which is not empty, and returns when the destination has stored it. It must apply a timeout.
    fn send(&mut self, batch: &[Self::Item]) -> impl Future<Output = Result<(), SendError>> + Send;
}

/// When a batch is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchLimits {
    /// The maximum number of messages.
    pub messages: usize,
    /// The maximum size. A larger message is sent alone.
    pub bytes: usize,
    /// How long the oldest message may wait for others.
    pub linger: Duration,
}

/// Why a batch was not stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SendError {
    /// At least one message is unacceptable. The batch is split until those messages are isolated.
    Rejected(Rejection),
    /// The same batch is sent again after a delay. [`FailureKind::Reconnect`] skips the first delay, and
    /// [`FailureKind::Stop`] ends the delivery.
    Failed(Failure),
}

impl From<Failure> for SendError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// Delivers the link's messages to a sink, in order. It retries by itself, so that a batch keeps its contents, and returns
/// only when the link is closed or a rejected message stops the connector.
pub async fn deliver<S: Sink>(sink: S, link: Link) -> Failure {
    let Link { outbound, reporter, .. } = link;
    let mut writer = Writer {
        sink,
        reporter,
        backoff: Backoff::default(),
        remote: None,
        has_failed: false,
        deadline: Instant::now(),
        messages: Vec::new(),
        items: Vec::new(),
        bytes: 0,
    };
    let Err(failure) = writer.run(outbound).await;
    failure
}

/// A sink and the batch that is being filled.
struct Writer<S: Sink> {
    sink: S,
    reporter: Reporter,
    backoff: Backoff,
    /// The description of a new connection after a failure. It is reported when a batch has gone through.
    remote: Option<String>,
    /// Whether something has failed since the last batch went through.
    has_failed: bool,
    /// When the first message of the batch has waited long enough.
    deadline: Instant,
    messages: Vec<Arc<Message>>,
    items: Vec<S::Item>,
    bytes: usize,
}

impl<S: Sink> Writer<S> {
    async fn run(&mut self, mut outbound: mpsc::Receiver<Arc<Message>>) -> Result<Infallible, Failure> {
        self.connect().await?;
        self.report_recovery().await?;
        let limits = self.sink.limits();
        loop {
            let next = if self.items.is_empty() {
                outbound.recv().await
            } else if let Ok(next) = timeout_at(self.deadline, outbound.recv()).await {
                next
            } else {
                self.flush().await?;
                continue;
            };
            self.add(next.ok_or_else(Reporter::closed)?, limits).await?;
        }
    }

    async fn add(&mut self, message: Arc<Message>, limits: BatchLimits) -> Result<(), Failure> {
        let (item, bytes) = match self.sink.prepare(&message) {
            Ok(prepared) => prepared,
            Err(rejection) => {
                if self.reporter.stops_on_rejection() {
                    self.flush().await?;
                }
                return self.reporter.reject(&message, rejection).await;
            }
        };
        let is_apart = self.items.last().is_some_and(|last| !self.sink.can_follow(last, &item));
        if is_apart || self.bytes + bytes > limits.bytes {
            self.flush().await?;
        }
        if self.items.is_empty() {
            self.deadline = Instant::now() + limits.linger;
        }
        self.messages.push(message);
        self.items.push(item);
        self.bytes += bytes;
        if self.items.len() >= limits.messages || self.bytes >= limits.bytes {
            self.flush().await?;
        }
        Ok(())
    }

    /// Sends the batch. A rejected part is halved, and its first half is finished first.
    async fn flush(&mut self) -> Result<(), Failure> {
        let messages = std::mem::take(&mut self.messages);
        let items = std::mem::take(&mut self.items);
        self.bytes = 0;
        let mut parts = vec![(messages.as_slice(), items.as_slice())];
        while let Some((messages, items)) = parts.pop().filter(|(_, items)| !items.is_empty()) {
            match (self.send(items).await?, messages) {
                (None, _) => {
                    let ids = messages.iter().map(|message| message.id).collect();
                    self.reporter.report(Event::Delivered(ids)).await?;
                }
                (Some(rejection), [message]) => self.reporter.reject(message, rejection).await?,
                (Some(_), _) => {
                    let messages = messages.split_at(items.len() / 2);
                    let items = items.split_at(items.len() / 2);
                    parts.extend([(messages.1, items.1), (messages.0, items.0)]);
                }
            }
        }
        Ok(())
    }

    /// Sends until the destination stores the items or rejects them.
    async fn send(&mut self, items: &[S::Item]) -> Result<Option<Rejection>, Failure> {
        loop {
            let rejection = match self.sink.send(items).await {
                Ok(()) => None,
                Err(SendError::Rejected(rejection)) => Some(rejection),
                Err(SendError::Failed(failure)) => {
                    self.wait_after(failure).await?;
                    self.connect().await?;
                    continue;
                }
            };
            self.report_recovery().await?;
            return Ok(rejection);
        }
    }

    async fn connect(&mut self) -> Result<(), Failure> {
        loop {
            match self.sink.connect().await {
                Ok(remote) => {
                    self.remote = Some(remote);
                    return Ok(());
                }
                Err(failure) => self.wait_after(failure).await?,
            }
        }
    }

    async fn wait_after(&mut self, failure: Failure) -> Result<(), Failure> {
        let is_repeated = std::mem::replace(&mut self.has_failed, true);
        match failure.kind {
            FailureKind::Stop => return Err(failure),
            // A sink that keeps asking to reconnect must not spin.
            FailureKind::Reconnect if !is_repeated => return Ok(()),
            _ => {}
        }
        let delay = self.backoff.next_delay(failure.retry_after);
        self.reporter.report(Event::Retrying(failure)).await?;
        sleep(delay).await;
        Ok(())
    }

    async fn report_recovery(&mut self) -> Result<(), Failure> {
        let Some(remote) = self.remote.take() else { return Ok(()) };
        self.backoff.reset();
        self.has_failed = false;
        self.reporter.report(Event::Connected(remote)).await
    }
}
