//! The value that a shard stores for a topic with a retained message. Start at [`RetainedEntry::message`].

use std::num::NonZeroU64;

use bytes::Bytes;
use prost::Message as _;
use zwerm_wire::TopicName;

use crate::records::Message;

/// The size in bytes up to which a reader copies the payload. Sharing a buffer permanently adds a reference count to it, and
/// every snapshot reads all messages.
const MAX_COPIED_BYTES: usize = 256;

/// A retained message as the state machine holds it. It is encoded, because a decoded [`Message`] takes 160 bytes and
/// several allocations, however few of its fields are set.
#[derive(Debug, Clone, PartialEq)]
pub struct RetainedEntry {
    /// The message without its topic, which is the key of the index. It shares no buffer with a log entry.
    encoded: Bytes,
    expires_at_ms: u64,
    /// The number under which the whole message is [stored out of line](crate::Effects), if it is.
    pub out_of_line: Option<NonZeroU64>,
}

impl RetainedEntry {
    /// Creates an entry with this version. It omits a payload that is stored out of line.
    pub(crate) fn new(message: &Message, version: u64, out_of_line: Option<NonZeroU64>) -> Self {
        let stored = Message {
            topic: String::new(),
            payload: if out_of_line.is_some() { Bytes::new() } else { message.payload.clone() },
            properties: message.properties.clone(),
            publisher: message.publisher.clone(),
            user: message.user.clone(),
            version,
            moved: None,
            follows_mailbox: false,
            ..*message
        };
        Self { encoded: stored.encode_to_vec().into(), expires_at_ms: message.expires_at_ms, out_of_line }
    }

    /// Returns the message, without its payload if that is stored out of line. `topic` is the key of this entry. A
    /// large payload is shared and not copied.
    #[must_use]
    pub fn message(&self, topic: &TopicName) -> Message {
        let decoded = if self.encoded.len() <= MAX_COPIED_BYTES {
            Message::decode(&*self.encoded)
        } else {
            Message::decode(self.encoded.clone())
        };
        // Decoding cannot fail, because `new` encoded these bytes.
        Message { topic: String::from(&**topic), ..decoded.unwrap_or_default() }
    }

    /// Returns when the message expires, in milliseconds since the Unix epoch.
    #[must_use]
    pub fn expires_at_ms(&self) -> Option<u64> {
        Some(self.expires_at_ms).filter(|at_ms| *at_ms > 0)
    }

    pub(crate) fn size(&self) -> usize {
        self.encoded.len()
    }

    pub(crate) fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }
}
