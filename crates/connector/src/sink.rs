//! The interface of endpoints that only write batches. [`deliver`](crate::deliver) runs them.

use std::future::ready;
use std::time::Duration;

use crate::failure::{Failure, Rejection};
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

    /// Forgets that a failed batch has stored this item, so that sending it shows whether the destination works now.
    fn forget_progress(&self, _item: &Self::Item) {}

    /// Sends a batch, which is not empty, and returns when the destination has stored it. It must apply a timeout.
    fn send(&mut self, batch: &[Self::Item]) -> impl Future<Output = Result<(), SendError>> + Send;

    /// Stores the acceptable items of a batch in order, and returns the others. The destination must have rejected each of them
    /// both in its turn and after all others. It returns `None`, and stores nothing, if the destination cannot do that.
    fn sift(
        &mut self,
        _batch: &[Self::Item],
        _sifting: Sifting,
    ) -> impl Future<Output = Option<Result<Rejections, SendError>>> + Send {
        ready(None)
    }
}

/// What becomes of the acceptable items of a sifted batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sifting {
    /// They are stored.
    Store,
    /// Nothing is stored.
    DryRun,
}

/// The indexes of rejected items in ascending order, with the reasons.
pub type Rejections = Vec<(usize, Rejection)>;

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
    /// The sink itself cannot convert at least one message for this destination.
    Unconvertible(Rejection),
    /// The destination blames the contents of at least one message.
    Rejected(Rejection),
    /// The place that at least one message is for, such as a topic, URL or partition, is missing or forbidden. That is as
    /// likely to be a fault of the destination as of the message.
    Denied(Rejection),
    /// The destination took too long, perhaps because the batch is too large for it.
    TimedOut(Failure),
    /// The destination reported an internal error, which a message may have caused.
    Internal(Failure),
    /// No message is to blame, and the same batch is sent again after a delay.
    /// [`Reconnect`](crate::FailureKind::Reconnect) skips the first delay, and [`Stop`](crate::FailureKind::Stop) ends the
    /// delivery.
    Failed(Failure),
}

impl SendError {
    /// Returns whether this is a verdict on the messages, so that the connection is intact.
    #[must_use]
    pub fn is_rejection(&self) -> bool {
        matches!(self, Self::Unconvertible(_) | Self::Rejected(_) | Self::Denied(_))
    }

    /// Returns the failure, or makes one of the rejection.
    pub fn into_failure(self, describe: impl FnOnce(Rejection) -> Failure) -> Failure {
        match self {
            Self::Unconvertible(rejection) | Self::Rejected(rejection) | Self::Denied(rejection) => {
                describe(rejection)
            }
            Self::TimedOut(failure) | Self::Internal(failure) | Self::Failed(failure) => failure,
        }
    }
}

impl From<Failure> for SendError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}
