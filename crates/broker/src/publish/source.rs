//! Where the messages of a pipeline come from, which decides the guarantees that it has to keep.
//!
//! | [`Source`] | Acknowledges | If its node rejoins | If a shard is full |
//! |---|---|---|---|
//! | `Connection` | In order | Drops its messages, and the client resends them | Waits or rejects |
//! | `Api` | In order | Drops its messages, and the request fails | Rejects |
//! | `Outbox` | In any order | Drops its messages, and the shard's leader publishes them again | Stores |
//! | `Internal` | In any order | Keeps its messages, because nobody would resend them | Stores |

use std::sync::Arc;

use bytestring::ByteString;

use super::space_check::WhenFull;
use crate::delivery::Mailbox;

/// The publisher of a pipeline's messages. `incarnation` is that of this node when the publisher began.
#[derive(Debug)]
pub(crate) enum Source {
    /// A client's connection, or a connector's.
    Connection {
        incarnation: u64,
        /// Orders this connection among those of its client ID.
        epoch: u64,
        user: Option<ByteString>,
        /// Holds the [fence](Mailbox::fence), at which the pipeline drops its unrouted messages.
        mailbox: Arc<Mailbox>,
        when_full: WhenFull,
    },
    /// One request to the HTTP API.
    Api { incarnation: u64 },
    /// The outbox of a shard that this node leads.
    Outbox {
        incarnation: u64,
        /// The last entry that any leader may have published. It grows with the admitted messages.
        horizon: u64,
    },
    /// The node itself: `$SYS` values, subscription events and redispatched messages.
    Internal,
}

impl Source {
    /// Returns whether messages are acknowledged in the order of their admission.
    ///
    /// MQTT demands that of a connection. The other messages are independent, and must not wait for each other:
    /// two nodes that redispatch to each other on stale routes would deadlock, and one slow subscriber would stop a
    /// shard's outbox. All sources are *routed* in order.
    pub(super) fn keeps_order(&self) -> bool {
        matches!(self, Self::Connection { .. } | Self::Api { .. })
    }

    /// Returns the only incarnation of this node that may route the messages, or `None` if any may.
    #[inline]
    pub(super) fn incarnation(&self) -> Option<u64> {
        match *self {
            Self::Connection { incarnation, .. }
            | Self::Api { incarnation }
            | Self::Outbox { incarnation, .. } => Some(incarnation),
            Self::Internal => None,
        }
    }

    /// Returns the epoch of the connection, if there is one.
    pub(super) fn epoch(&self) -> Option<u64> {
        match *self {
            Self::Connection { epoch, .. } => Some(epoch),
            _ => None,
        }
    }

    /// Returns the connection's user name, if there is one.
    pub(super) fn user(&self) -> Option<&ByteString> {
        match self {
            Self::Connection { user, .. } => user.as_ref(),
            _ => None,
        }
    }

    /// Returns the connection's mailbox, if there is one.
    #[inline]
    pub(super) fn mailbox(&self) -> Option<&Mailbox> {
        match self {
            Self::Connection { mailbox, .. } => Some(mailbox),
            _ => None,
        }
    }

    /// Returns what happens to a message that needs a full shard.
    pub(super) fn when_full(&self) -> WhenFull {
        match *self {
            Self::Connection { when_full, .. } => when_full,
            Self::Api { .. } => WhenFull::Reject,
            // These messages were accepted earlier, or have no publisher that could be told.
            Self::Outbox { .. } | Self::Internal => WhenFull::Store,
        }
    }
}
