//! The retained messages of the cluster, for an endpoint that mirrors them.

use std::fmt::Debug;
use std::sync::Arc;

use futures::stream::BoxStream;

use crate::message::Message;
use crate::settings::Filter;

/// Reads the retained messages that match a connector's filters and conditions. They need no report.
pub trait RetainedSource: Debug + Send + Sync {
    /// Returns the messages with the RETAIN flag that are in the queue now, including those that the endpoint has taken.
    fn queued(self: Arc<Self>) -> BoxStream<'static, Message>;

    /// Waits until the messages that are in the queue now are finished, and returns the current values. It omits those that
    /// have entered the queue since, so that no value precedes an older one.
    fn values(self: Arc<Self>) -> BoxStream<'static, RetainedValue>;

    /// Returns the current values under other filters at once, regardless of the conditions.
    fn stored(self: Arc<Self>, filters: Vec<Filter>) -> BoxStream<'static, RetainedValue>;
}

/// The retained message of a topic.
#[derive(Debug)]
pub struct RetainedValue {
    /// The message.
    pub message: Message,
    /// Whether this connector has published it.
    pub is_own: bool,
}
