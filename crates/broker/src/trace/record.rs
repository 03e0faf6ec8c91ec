//! What a trace records.

use std::fmt::Display;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use bytes::Bytes;
use bytestring::ByteString;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zwerm_wire::{MessageProperties, PacketId};

use super::parent::CONTEXT_PROPERTIES;
use crate::message::Message;

/// How much of a payload a record keeps by default.
pub(super) const EXCERPT_BYTES: usize = 256;
/// How much of a payload its fingerprint covers.
const HASHED_BYTES: usize = 4_096;
/// The longest value of the trace context that a record keeps, which is the minimum that the standard asks for.
const MAX_CONTEXT_BYTES: usize = 512;

/// What happened to a message or a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// A client or the broker published the message.
    Published,
    /// The message was rejected.
    Rejected,
    /// A shard committed the message.
    Stored,
    /// The message was handed to the lane to another node.
    Forwarded,
    /// The message arrived from another node.
    Arrived,
    /// The message was put into a mailbox.
    Queued,
    /// The message was written to a client's output.
    Sent,
    /// The client acknowledged the message.
    Acknowledged,
    /// The message, or one copy of it, was dropped.
    Dropped,
    /// A client connected.
    Connected,
    /// A connection ended or was rejected.
    Disconnected,
}

/// One step of a message, or one event of a client.
#[derive(Debug, Clone)]
pub struct Record {
    /// When it happened.
    pub at: SystemTime,
    /// What happened.
    pub step: Step,
    /// The client that it happened to.
    pub client: Option<ByteString>,
    /// The reason or the destination, in words.
    pub detail: Option<String>,
    /// The packet ID of the delivery.
    pub packet_id: Option<u16>,
    /// An excerpt of the message: the beginning of its payload and, of its properties, only the trace context.
    pub message: Option<Arc<Message>>,
    /// The size of the whole payload in bytes.
    pub size: usize,
    /// A hash of the publisher, the topic and the payload, which is the same on all nodes.
    pub fingerprint: u64,
    /// The number of records that this one stands for; see [`Excess::Sample`](super::Excess::Sample).
    pub weight: u32,
}

/// Where on its way a message is when it is [published](Step::Published).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Path {
    /// It comes from its publisher, and is routed next.
    Direct,
    /// It comes from its publisher, and an outbox publishes it again.
    ToOutbox,
    /// It comes from an outbox, or is a `$SYS` value.
    FromBroker,
}

/// A client's ID and address.
pub(crate) type TracedClient<'a> = (&'a ByteString, Option<IpAddr>);

/// A borrowed [`Record`], which costs nothing more unless a trace selects it.
#[derive(Clone, Copy)]
pub(crate) struct Observation<'a> {
    pub(super) step: Step,
    pub(super) message: Option<&'a Message>,
    pub(super) client: Option<TracedClient<'a>>,
    pub(super) path: Path,
    detail: Option<&'a dyn Display>,
    packet_id: Option<PacketId>,
}

impl<'a> Observation<'a> {
    pub(crate) fn of_message(step: Step, message: &'a Message) -> Self {
        Self { step, message: Some(message), client: None, path: Path::Direct, detail: None, packet_id: None }
    }

    pub(crate) fn of_client(step: Step, client: TracedClient<'a>) -> Self {
        Self { step, message: None, client: Some(client), path: Path::Direct, detail: None, packet_id: None }
    }

    pub(crate) fn client(self, client: TracedClient<'a>) -> Self {
        Self { client: Some(client), ..self }
    }

    pub(crate) fn path(self, path: Path) -> Self {
        Self { path, ..self }
    }

    pub(crate) fn detail(self, detail: &'a dyn Display) -> Self {
        Self { detail: Some(detail), ..self }
    }

    pub(crate) fn packet_id(self, packet_id: Option<PacketId>) -> Self {
        Self { packet_id, ..self }
    }

    pub(super) fn to_record(self, weight: u32, payload_bytes: usize) -> Record {
        Record {
            at: SystemTime::now(),
            step: self.step,
            client: self.client.map(|(id, _)| ByteString::from(&**id)),
            detail: self.detail.map(ToString::to_string),
            packet_id: self.packet_id.map(PacketId::get),
            message: self.message.map(|message| Arc::new(excerpt(message, payload_bytes))),
            size: self.message.map_or(0, |message| message.payload().len()),
            fingerprint: self.message.map_or(0, fingerprint),
            weight,
        }
    }
}

/// Copies what a record keeps of a message. A slice would keep the whole payload or read buffer alive.
fn excerpt(message: &Message, payload_bytes: usize) -> Message {
    let payload = Bytes::copy_from_slice(head(message.payload(), payload_bytes));
    let context = |properties: &MessageProperties| {
        let first = |wanted: &&str| properties.user.iter().find(|(name, _)| name == wanted);
        let kept =
            CONTEXT_PROPERTIES.iter().filter_map(first).filter(|(_, value)| value.len() <= MAX_CONTEXT_BYTES);
        let user =
            kept.map(|(name, value)| (ByteString::from(&**name), ByteString::from(&**value))).collect();
        Box::new(MessageProperties { user, ..MessageProperties::default() })
    };
    let publisher = ByteString::from(&**message.publisher());
    let topic = message.topic().detached();
    Message::new(
        publisher,
        topic,
        message.qos(),
        message.retain(),
        payload,
        message.properties().map(context),
        None,
    )
}

fn fingerprint(message: &Message) -> u64 {
    let payload = message.payload();
    let parts = [message.publisher().as_ref(), message.topic().as_bytes(), head(payload, HASHED_BYTES)];
    parts.into_iter().fold(payload.len() as u64, |seed, part: &[u8]| xxh3_64_with_seed(part, seed))
}

fn head(bytes: &[u8], len: usize) -> &[u8] {
    bytes.get(..len).unwrap_or(bytes)
}
