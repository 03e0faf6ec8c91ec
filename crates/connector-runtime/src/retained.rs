//! Reads the cluster's retained messages for a bridge, and stores its checkpoint in the control group.
//!
//! The messages bypass the queue, in which they could displace acknowledged ones. Start at [`Retained`].

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::mpsc::{Sender, channel};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use tokio::time::sleep;
use xxhash_rust::xxh3::xxh3_128_with_seed;
use zwerm_connector::{Condition, Definition, Filter, Message, MessageId, RetainedSource, RetainedValue};
use zwerm_state_machine::records::SaveCheckpoint;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_wire::TopicFilter;

use crate::queue::{Page, Queue, QueueError};
use crate::record::from_record;

/// The number of messages that are read ahead of the endpoint.
const READ_AHEAD: usize = 32;
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The retained messages of a connector with one worker.
#[derive(Debug)]
pub(crate) struct Retained {
    queue: Queue,
    /// The connector's name, and the version that the worker runs.
    name: String,
    version: u64,
    conditions: Vec<Condition>,
}

impl RetainedSource for Retained {
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message> {
        stream_of(|output| async move { self.send_queued(output).await })
    }

    fn wait_for_backlog(&self) -> BoxFuture<'_, u64> {
        let started_ms = self.queue.cluster.now_ms();
        self.wait_until_finished().map(move |()| started_ms).boxed()
    }

    fn stored(self: Arc<Self>, filters: Vec<Filter>) -> BoxStream<'static, RetainedValue> {
        let filters = filters.into_iter().map(|Filter(filter)| filter).collect();
        stream_of(|output| async move { self.send_values(filters, output).await })
    }

    fn restored_until_ms(&self) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            let (mut after, mut until_ms) = (0, 0);
            loop {
                let Page { listing, mut messages } = retry(|| self.queue.read(after)).await;
                messages.retain(|(_, queued)| {
                    listing.kept_ids.iter().any(|kept| queued.position <= kept.last_position)
                });
                let Some((_, last)) = messages.last() else { break };
                after = last.position;
                until_ms = until_ms.max(last.message.received_ms);
            }
            until_ms
        })
    }

    fn now_ms(&self) -> u64 {
        self.queue.cluster.now_ms()
    }

    fn dropped(&self) -> Option<u64> {
        let Queue { cluster, client_id } = &self.queue;
        cluster.replicas.get(cluster.shard_of(client_id)?)?.state().dropped_messages(client_id)
    }

    fn checkpoint(&self) -> Option<String> {
        self.queue.cluster.control.state().connectors().get(&self.name)?.checkpoint.clone()
    }

    fn save(&self, checkpoint: String) -> BoxFuture<'_, bool> {
        let cluster = &self.queue.cluster;
        let change = Change::Checkpoint(SaveCheckpoint { version: self.version, text: checkpoint });
        Box::pin(async move { cluster.change_connector(&self.name, change, "").await.is_ok() })
    }
}

impl Retained {
    pub(crate) fn new(queue: Queue, definition: &Definition, version: u64) -> Self {
        let common = &definition.common;
        Self { queue, name: common.name.clone(), version, conditions: common.conditions.clone() }
    }

    fn meets_conditions(&self, message: &Message) -> bool {
        self.conditions.iter().all(|condition| condition.matches(message).unwrap_or(false))
    }

    async fn send_queued(&self, mut output: Sender<Message>) -> Option<()> {
        let mut after = 0;
        let mut last = u64::MAX;
        while after < last {
            let Page { listing, messages } = retry(|| self.queue.read(after)).await;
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

    async fn wait_until_finished(&self) {
        let mut last = u64::MAX;
        loop {
            let listing = retry(|| self.queue.list(0)).await;
            last = last.min(listing.last_position);
            if listing.positions.first().is_none_or(|oldest| *oldest > last) {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn send_values(&self, filters: Vec<TopicFilter>, mut output: Sender<RetainedValue>) -> Option<()> {
        let retained = &self.queue.cluster.retained;
        let found = retained.look_up(&filters).await;
        let caught_up = retained.catch_up(filters.iter().zip(&found)).await;
        let (into, mut batches) = tokio::sync::mpsc::channel(1);
        let read = async move {
            for (filter, found) in filters.iter().zip(found) {
                retained.read(filter, found, &caught_up, &into).await.ok()?;
            }
            Some(())
        };
        let send = async move {
            while let Some(batch) = batches.recv().await {
                for record in batch {
                    let is_own = record.publisher == self.queue.client_id;
                    let id = MessageId(xxh3_128_with_seed(record.topic.as_bytes(), record.version));
                    if let Some(message) = from_record(id, &record, self.queue.cluster.now_ms()) {
                        let meets_conditions = self.meets_conditions(&message);
                        output.feed(RetainedValue { message, is_own, meets_conditions }).await.ok()?;
                    }
                }
            }
            Some(())
        };
        let (read, sent) = tokio::join!(read, send);
        read.and(sent)
    }
}

/// Repeats a request until the shard answers.
async fn retry<T, F: Future<Output = Result<T, QueueError>>>(request: impl Fn() -> F) -> T {
    loop {
        if let Ok(reply) = request().await {
            return reply;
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
