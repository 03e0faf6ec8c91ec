//! The retained messages of the cluster, for an endpoint that mirrors them.

use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::message::Message;
use crate::settings::Filter;

/// Reads retained messages, which need no report, and keeps what the endpoint must remember about them.
pub trait RetainedSource: Debug + Send + Sync {
    /// Returns the messages with the RETAIN flag that are in the queue now, including those that the endpoint has taken.
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message>;

    /// Waits until the messages that are in the queue now are finished. Returns the cluster time at which the wait began.
    fn wait_for_backlog(&self) -> BoxFuture<'_, u64>;

    /// Returns the current values under some filters.
    fn stored(self: Arc<Self>, filters: Vec<Filter>) -> BoxStream<'static, RetainedValue>;

    /// Returns the time of the last queued message that comes from a backup, or 0.
    fn restored_until_ms(&self) -> BoxFuture<'_, u64>;

    /// Returns the cluster time.
    fn now_ms(&self) -> u64;

    /// Returns how many messages the queue has dropped, if this node stores it.
    fn dropped(&self) -> Option<u64>;

    /// Returns the text that was last saved. It is empty for a new connector, and missing for one that a release without
    /// checkpoints has stored.
    fn checkpoint(&self) -> Option<String>;

    /// Saves a text of at most 16 KiB. Returns false if that should be tried again.
    fn save(&self, checkpoint: String) -> BoxFuture<'_, bool>;
}

/// The retained message of a topic.
#[derive(Debug)]
pub struct RetainedValue {
    /// The message.
    pub message: Message,
    /// Whether this connector has published it.
    pub is_own: bool,
    /// Whether it meets the conditions in `where`.
    pub meets_conditions: bool,
}

/// Whether the retained messages of both sides agree, as far as the endpoint knows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RetainedState {
    /// Why they may not, and the remedy.
    pub problem: Option<String>,
    /// The first of the local topics whose values differ.
    pub conflicts: Vec<String>,
}
