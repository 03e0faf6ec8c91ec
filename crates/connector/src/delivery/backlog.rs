//! The messages that a sink has taken from its link and not finished. The runtime's window bounds them.

use std::ops::Range;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::failure::{Failure, Rejection};
use crate::link::{Event, Reporter};
use crate::message::Message;
use crate::sink::Sink;

struct Entry {
    message: Arc<Message>,
    /// What it adds to the size of a batch.
    bytes: usize,
    taken_at: Instant,
}

/// The unfinished messages, oldest first.
pub(super) struct Backlog<S: Sink> {
    outbound: mpsc::Receiver<Arc<Message>>,
    reporter: Reporter,
    entries: Vec<Entry>,
    /// The prepared form of each entry.
    items: Vec<S::Item>,
    /// The failure that stops the connector when the entries are finished.
    stop: Option<Failure>,
}

impl<S: Sink> Backlog<S> {
    pub(super) fn new(outbound: mpsc::Receiver<Arc<Message>>, reporter: Reporter) -> Self {
        Self { outbound, reporter, entries: Vec::new(), items: Vec::new(), stop: None }
    }

    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn items(&self, range: Range<usize>) -> &[S::Item] {
        &self.items[range]
    }

    /// Waits until the messages from `start` on form a batch of at most `max`, and returns their number. That can be zero
    /// unless `start` is.
    pub(super) async fn next_batch(
        &mut self,
        sink: &mut S,
        start: usize,
        max: usize,
    ) -> Result<usize, Failure> {
        let limits = sink.limits();
        let mut end = start;
        let mut bytes = 0;
        while end - start < max && bytes < limits.bytes {
            let deadline = self.entries.first().map(|oldest| oldest.taken_at + limits.linger);
            if end == self.len() && !self.extend(sink, deadline).await? {
                break;
            }
            bytes += self.entries[end].bytes;
            if end > start
                && (bytes > limits.bytes || !sink.can_follow(&self.items[end - 1], &self.items[end]))
            {
                break;
            }
            end += 1;
        }
        Ok(end - start)
    }

    /// Adds the next message that the sink can prepare. Returns false if there is none before the deadline.
    pub(super) async fn extend(&mut self, sink: &mut S, deadline: Option<Instant>) -> Result<bool, Failure> {
        while self.stop.is_none() {
            let Some(message) = self.receive(deadline).await? else { return Ok(false) };
            match sink.prepare(&message) {
                Ok((item, bytes)) => {
                    self.entries.push(Entry { message, bytes, taken_at: Instant::now() });
                    self.items.push(item);
                    return Ok(true);
                }
                Err(rejection) => self.stop = self.reporter.reject(&message, rejection).await.err(),
            }
        }
        self.stop.take_if(|_| self.entries.is_empty()).map_or(Ok(false), Err)
    }

    async fn receive(&mut self, deadline: Option<Instant>) -> Result<Option<Arc<Message>>, Failure> {
        let received = match (self.outbound.try_recv(), deadline) {
            (Ok(message), _) => Ok(Some(message)),
            (Err(_), None) => Ok(self.outbound.recv().await),
            (Err(_), Some(deadline)) => timeout_at(deadline, self.outbound.recv()).await,
        };
        received.ok().map(|message| message.ok_or_else(Reporter::closed)).transpose()
    }

    /// Reports the `count` oldest messages as delivered.
    pub(super) async fn finish_delivered(&mut self, count: usize) -> Result<(), Failure> {
        self.items.drain(..count);
        let ids = self.entries.drain(..count).map(|entry| entry.message.id).collect();
        self.reporter.report(Event::Delivered(ids)).await
    }

    /// Applies `on_rejected` to the oldest message.
    pub(super) async fn finish_rejected(&mut self, rejection: Rejection) -> Result<(), Failure> {
        self.items.remove(0);
        self.reporter.reject(&self.entries.remove(0).message, rejection).await
    }
}
