//! Reads the cluster's retained messages for a bridge.
//!
//! They bypass the queue, in which they could displace acknowledged messages. Below the feature level at which a queue can be
//! listed, they cannot be ordered with its messages, and none are sent. Start at [`Retained`].

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::{Sender, channel};
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128_with_seed;
use zwerm_cluster::Found;
use zwerm_connector::{Condition, Definition, Filter, Message, MessageId, RetainedSource, RetainedValue};

use crate::queue::{Page, Queue, QueueError};
use crate::record::from_record;

/// The number of messages that are read ahead of the endpoint.
const READ_AHEAD: usize = 32;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The retained messages of a connector with one worker.
#[derive(Debug)]
pub(crate) struct Retained {
    queue: Queue,
    filters: Vec<Filter>,
    conditions: Vec<Condition>,
}

impl RetainedSource for Retained {
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message> {
        stream_of(|output| async move { self.send_queued(output).await })
    }

    fn values(self: Arc<Self>) -> BoxStream<'static, RetainedValue> {
        stream_of(|mut output| async move {
            let started_ms = self.queue.cluster.now_ms();
            self.wait_for_backlog().await?;
            let is_wanted = |RetainedValue { message, is_own }: &RetainedValue| {
                (*is_own || message.received_ms < started_ms) && self.meets_conditions(message)
            };
            for filter in &self.filters {
                self.send_values(filter, &is_wanted, &mut output).await?;
            }
            Some(())
        })
    }

    fn stored(self: Arc<Self>, filters: Vec<Filter>) -> BoxStream<'static, RetainedValue> {
        stream_of(|mut output| async move {
            for filter in &filters {
                self.send_values(filter, &|_| true, &mut output).await?;
            }
            Some(())
        })
    }
}

impl Retained {
    pub(crate) fn new(queue: Queue, definition: &Definition) -> Self {
        Self {
            queue,
            filters: definition.endpoint.filters(),
            conditions: definition.common.conditions.clone(),
        }
    }

    fn meets_conditions(&self, message: &Message) -> bool {
        self.conditions.iter().all(|condition| condition.matches(message).unwrap_or(false))
    }

    async fn send_queued(&self, mut output: Sender<Message>) -> Option<()> {
        let mut after = 0;
        let mut last = u64::MAX;
        while after < last {
            let Page { listing, messages } = retry(|| self.queue.read(after)).await?;
            last = last.min(listing.last_position);
            after = messages.last()?.1.position;
            for (id, queued) in messages {
                if queued.message.retain
                    && let Some(message) = from_record(id, &queued.message, self.queue.cluster.now_ms())
                    && self.meets_conditions(&message)
                {
                    output.feed(message).await.ok()?;
                }
            }
        }
        Some(())
    }

    async fn wait_for_backlog(&self) -> Option<()> {
        let mut last = u64::MAX;
        loop {
            let listing = retry(|| self.queue.list(0)).await?;
            last = last.min(listing.last_position);
            if listing.positions.first().is_none_or(|oldest| *oldest > last) {
                return Some(());
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send_values(
        &self,
        Filter(filter): &Filter,
        is_wanted: &(dyn Fn(&RetainedValue) -> bool + Sync),
        output: &mut Sender<RetainedValue>,
    ) -> Option<()> {
        let retained = &self.queue.cluster.retained;
        let found = Found::default();
        let caught_up = retained.catch_up(std::iter::once((filter, &found))).await;
        let (into, mut batches) = tokio::sync::mpsc::channel(1);
        let read = async move { retained.read(filter, found, &caught_up, &into).await };
        let send = async move {
            while let Some(batch) = batches.recv().await {
                for record in batch {
                    let is_own = record.publisher == self.queue.client_id;
                    let id = MessageId(xxh3_128_with_seed(record.topic.as_bytes(), record.version));
                    let message = from_record(id, &record, self.queue.cluster.now_ms());
                    if let Some(value) =
                        message.map(|message| RetainedValue { message, is_own }).filter(is_wanted)
                    {
                        output.feed(value).await.ok()?;
                    }
                }
            }
            Some(())
        };
        let (read, sent) = tokio::join!(read, send);
        read.ok().and(sent)
    }
}

/// Repeats a request until the shard answers. Returns `None` if the feature level is too low for it.
async fn retry<T, F: Future<Output = Result<T, QueueError>>>(request: impl Fn() -> F) -> Option<T> {
    loop {
        match request().await {
            Ok(reply) => return Some(reply),
            Err(QueueError::Level(_)) => return None,
            Err(_) => {}
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Returns the items that a future sends. The future runs as a part of the stream.
fn stream_of<T, F>(produce: impl FnOnce(Sender<T>) -> F) -> BoxStream<'static, T>
where
    T: Send + 'static,
    F: Future<Output = Option<()>> + Send + 'static,
{
    let (output, items) = channel(READ_AHEAD);
    stream::select(items, produce(output).into_stream().filter_map(|_| ready(None))).boxed()
}
