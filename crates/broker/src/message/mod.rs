//! A published message, shared by all its receivers and encoded once per wire format.
//!
//! Start at [`Message::from_publish`].

mod delayed;
mod reserved;
mod sockets;
mod stamp;

use std::any::Any;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use bytestring::ByteString;
use once_cell::race::OnceBox;
use tokio::time::{Duration, Instant};
use zwerm_cluster::NodeId;
use zwerm_cluster::forward::{Body, Origin, Outgoing, Record, Target};
use zwerm_state_machine::message::{self, Header, MessageError};
use zwerm_state_machine::records::{self, Delay, Enqueue, Retain};
use zwerm_wire::{MessageProperties, Protocol, Publish, PublishFrame, QoS, SinglePublish, TopicName};

pub(crate) use self::delayed::{Delayed, Malformed};
pub use self::reserved::reserved;
pub(crate) use self::reserved::{SYS, is_socket_event_topic, is_sys};
pub(crate) use self::sockets::Addressee;
pub use self::sockets::{recoverable_socket, transient_socket};
pub(crate) use self::stamp::Stamp;

/// How far an expired message's deadline is backdated. It exceeds the age of any connection's last clock reading.
const EXPIRED_BACKDATE: Duration = Duration::from_secs(60);

/// The remaining lifetime of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// It does not expire.
    Never,
    /// The remaining seconds, at least one.
    Remaining(u32),
    /// It must not be delivered any more (section 3.3.2.3.3).
    Expired,
}

/// The cached encodings of a message with several receivers.
#[derive(Debug, Default)]
struct Encoded {
    /// PUBLISH frames by protocol family and presence of a packet ID. `None` if encoding failed.
    frames: [OnceLock<Option<PublishFrame>>; 4],
    /// The encoding for other nodes.
    body: OnceLock<Body>,
    /// The encoding for clients of another protocol. Only their gateway has its type.
    translated: OnceLock<Box<dyn Any + Send + Sync>>,
}

impl Encoded {
    fn has_frame(&self) -> bool {
        self.frames.iter().any(|frame| frame.get().is_some())
    }
}

/// Fields that few messages need.
#[derive(Debug, Clone, Default)]
struct MessageExtras {
    expires_at: Option<Instant>,
    origin: Option<Origin>,
    /// The version that its shard assigned to a retained message.
    version: u64,
    /// See [`Message::follows_queued`].
    follows_queued: bool,
    /// See [`Message::following_mailbox`].
    follows_mailbox: bool,
    /// See [`Message::replayed_after`].
    replayed_after: Option<u64>,
    /// Whether it was given to another member of a shared subscription before.
    is_redispatched: bool,
    /// Whether a client's later messages wait until this outbox message has arrived.
    is_awaited: bool,
    /// The publisher's user name, if the message was read from a shard.
    user: Option<ByteString>,
    /// When the shard that it was read from stored it, or 0.
    received_ms: u64,
    /// For a will, the epoch with which it is retained. Otherwise 0.
    publisher_epoch: u64,
    /// Set if it was moved from another queue of a connector.
    moved: Option<Box<records::Relocation>>,
}

/// A message on its way to its receivers. It is kept small because one thread creates it and another reads it, so each
/// of its cache lines is a cache miss.
#[derive(Debug)]
pub struct Message {
    publisher: ByteString,
    topic: TopicName,
    qos: QoS,
    retain: bool,
    payload: Bytes,
    properties: Option<Box<MessageProperties>>,
    extras: Option<Box<MessageExtras>>,
    /// Allocated lazily, because most messages have one receiver and need no cache.
    encoded: OnceBox<Encoded>,
}

impl Message {
    /// Creates a message from a client's PUBLISH, whose topic alias must be resolved. Returns `None` if it has no
    /// topic.
    pub fn from_publish(publish: Publish, publisher: ByteString, now: Instant) -> Option<Self> {
        let Publish { qos, retain, topic, properties, payload, .. } = publish;
        let expiry = properties.as_ref().and_then(|properties| properties.message_expiry);
        let expires_at = expiry.and_then(|seconds| now.checked_add(Duration::from_secs(u64::from(seconds))));
        Some(Self::new(publisher, topic?, qos, retain, payload, properties, expires_at))
    }

    /// Creates a message without properties or expiry.
    pub(crate) fn plain(
        publisher: ByteString,
        topic: TopicName,
        qos: QoS,
        retain: bool,
        payload: Bytes,
    ) -> Self {
        Self::new(publisher, topic, qos, retain, payload, None, None)
    }

    /// Creates a message from a record that another node forwarded.
    #[must_use]
    pub fn from_forwarded(record: Record, now: Instant) -> Self {
        let Record {
            publisher,
            topic,
            qos,
            retain,
            origin,
            version,
            follows_queued,
            expires_in_ms,
            properties,
            payload,
            ..
        } = record;
        let expires_at = expires_in_ms.and_then(|ms| now.checked_add(Duration::from_millis(ms)));
        // The record has only milliseconds, but receivers are sent seconds (MQTT 5.0 section 3.3.2.3.3).
        let properties = match expires_in_ms {
            None => properties,
            Some(ms) => {
                let mut properties = properties.unwrap_or_default();
                properties.message_expiry = Some(u32::try_from(ms.div_ceil(1_000)).unwrap_or(u32::MAX));
                Some(properties)
            }
        };
        let message = Self::new(publisher, topic, qos, retain, payload, properties, expires_at);
        match (origin, version) {
            (None, 0) => message,
            _ => message.with_extras(|extras| {
                extras.origin = origin;
                extras.version = version;
                extras.follows_queued = follows_queued;
            }),
        }
    }

    /// Creates a message from a shard's record, such as a retained message or a will.
    ///
    /// # Errors
    /// Fails if the record does not describe a valid PUBLISH.
    pub fn from_record(record: &records::Message, now_ms: u64, now: Instant) -> Result<Self, MessageError> {
        let properties = message::properties(record, now_ms)?;
        let left = (record.expires_at_ms > 0).then(|| record.expires_at_ms.saturating_sub(now_ms));
        let expires_at = left.and_then(|ms| match ms {
            // Backdate it, so that it is also expired for a connection that read its clock before taking the message.
            0 => now.checked_sub(EXPIRED_BACKDATE).or(Some(now)),
            _ => now.checked_add(Duration::from_millis(ms)),
        });
        let topic = message::topic(record)?;
        let qos = message::qos(record)?;
        let publisher = record.publisher.as_str().into();
        let payload = record.payload.clone();
        let message = Self::new(publisher, topic, qos, record.retain, payload, properties, expires_at);
        Ok(match record.version {
            0 => message,
            version => message.with_extras(|extras| extras.version = version),
        })
    }

    /// Adds the fields of its record that only connectors and outboxes need.
    pub(crate) fn with_provenance(self, record: &records::Message) -> Self {
        let user = (!record.user.is_empty()).then(|| record.user.as_str().into());
        self.with_extras(|extras| {
            extras.user = user;
            extras.received_ms = record.received_ms;
            extras.publisher_epoch = record.publisher_epoch;
            extras.moved.clone_from(&record.moved);
        })
    }

    /// Turns a message of a stream into the copy for one reader.
    pub(crate) fn for_stream_reader(self, topic: TopicName) -> Self {
        Self { topic, retain: false, ..self }
    }

    /// Appends a user property to a message that has not been encoded.
    pub(crate) fn push_user_property(&mut self, name: &'static str, value: ByteString) {
        self.properties.get_or_insert_default().user.push((ByteString::from_static(name), value));
    }

    /// Returns what the message carries from an earlier queue, for a message from the queue of a connector.
    #[must_use]
    pub fn moved(&self) -> Option<&records::Relocation> {
        self.extras.as_ref()?.moved.as_deref()
    }

    /// Returns the publisher's user name, for a message from the queue of a connector.
    #[must_use]
    pub fn user(&self) -> Option<&ByteString> {
        self.extras.as_ref()?.user.as_ref()
    }

    /// Returns when the message was queued, for a message from the queue of a connector.
    #[must_use]
    pub fn received_ms(&self) -> Option<u64> {
        Some(self.extras.as_ref()?.received_ms).filter(|at_ms| *at_ms > 0)
    }

    pub(crate) fn new(
        publisher: ByteString,
        topic: TopicName,
        qos: QoS,
        retain: bool,
        payload: Bytes,
        properties: Option<Box<MessageProperties>>,
        expires_at: Option<Instant>,
    ) -> Self {
        Self {
            publisher,
            topic,
            qos,
            retain,
            payload,
            properties,
            extras: expires_at
                .map(|at| Box::new(MessageExtras { expires_at: Some(at), ..MessageExtras::default() })),
            encoded: OnceBox::new(),
        }
    }

    /// Tags the message with its position in a shard's outbox.
    pub(crate) fn with_origin(self, origin: Origin) -> Self {
        self.with_extras(|extras| extras.origin = Some(origin))
    }

    /// Marks an outbox message that other nodes must acknowledge even at QoS 0, so that its client's next connection
    /// cannot overtake it (P9).
    pub(crate) fn awaited(self) -> Self {
        zwerm_sabotage::inject_bug!(ConfirmQos0Will, return self);
        self.with_extras(|extras| extras.is_awaited = true)
    }

    /// Returns the QoS by which a lane treats the message. A redispatched copy is not [awaited](Self::awaited).
    pub(crate) fn lane_qos(&self) -> QoS {
        let is_awaited =
            self.extras.as_ref().is_some_and(|extras| extras.is_awaited && extras.origin.is_some());
        if is_awaited { self.qos.max(QoS::AtLeastOnce) } else { self.qos }
    }

    fn with_extras(mut self, set: impl FnOnce(&mut MessageExtras)) -> Self {
        set(self.extras.get_or_insert_default());
        self
    }

    /// Sets the version that the shard assigned when it retained the message, or 0 for none, and whether it
    /// [follows a queued value](Self::follows_queued).
    pub(crate) fn with_version(self: Arc<Self>, version: u64, follows_queued: bool) -> Arc<Self> {
        if (version, follows_queued) == (self.version(), self.follows_queued()) {
            return self;
        }
        self.reshared_with(|extras| (extras.version, extras.follows_queued) = (version, follows_queued))
    }

    /// Marks a retained message that takes the queue of a persistent session, while an older value of its topic may still be
    /// on its way to the mailbox.
    pub(crate) fn following_mailbox(self: Arc<Self>) -> Arc<Self> {
        self.reshared_with(|extras| extras.follows_mailbox = true)
    }

    fn reshared_with(self: Arc<Self>, set: impl FnOnce(&mut MessageExtras)) -> Arc<Self> {
        Arc::new(Arc::try_unwrap(self).unwrap_or_else(|shared| shared.copy()).with_extras(set))
    }

    /// Returns whether it is a retained message that takes the mailbox, while an older value of its topic may still be in
    /// the queue of a persistent session.
    pub(crate) fn follows_queued(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.follows_queued)
    }

    /// Marks a retained message as the replay for a persistent session, whose queue ended at this position at the SUBSCRIBE.
    pub(crate) fn replay_after(self, queue_end: u64) -> Self {
        self.with_extras(|extras| extras.replayed_after = Some(queue_end))
    }

    /// Returns the position that was given to [`replay_after`](Self::replay_after).
    pub(crate) fn replayed_after(&self) -> Option<u64> {
        self.extras.as_ref().and_then(|extras| extras.replayed_after)
    }

    pub(crate) fn copy(&self) -> Self {
        Self {
            publisher: self.publisher.clone(),
            topic: self.topic.clone(),
            payload: self.payload.clone(),
            properties: self.properties.clone(),
            extras: self.extras.clone(),
            encoded: OnceBox::new(),
            ..*self
        }
    }

    /// Returns a copy to redispatch to another member of a shared subscription. The outbox position is cleared: only
    /// this node sends the copy, and a destination that saw the original must not drop it as a duplicate.
    pub(crate) fn copy_for_redispatch(&self) -> Arc<Self> {
        Arc::new(self.copy().with_extras(|extras| extras.origin = None).redispatched())
    }

    /// Marks it as a message that was given to another member of a shared subscription before.
    pub(crate) fn redispatched(self) -> Self {
        self.with_extras(|extras| extras.is_redispatched = true)
    }

    pub(crate) fn is_redispatched(&self) -> bool {
        self.extras.as_ref().is_some_and(|extras| extras.is_redispatched)
    }

    /// Returns the outbox position, if a shard published the message.
    pub(crate) fn origin(&self) -> Option<Origin> {
        self.extras.as_ref()?.origin
    }

    /// Returns the version that orders retained messages of a topic, newest highest. 0 means unversioned, which is
    /// older than any version.
    pub(crate) fn version(&self) -> u64 {
        self.extras.as_ref().map_or(0, |extras| extras.version)
    }

    /// Returns when the message expires, if it does.
    #[must_use]
    pub fn expires_at(&self) -> Option<Instant> {
        self.extras.as_ref()?.expires_at
    }

    /// Returns the publisher's client ID.
    #[must_use]
    pub fn publisher(&self) -> &ByteString {
        &self.publisher
    }

    /// Returns the topic.
    #[must_use]
    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns the QoS that it was published with.
    #[must_use]
    pub fn qos(&self) -> QoS {
        self.qos
    }

    /// Returns the RETAIN flag that it was published with.
    #[must_use]
    pub fn retain(&self) -> bool {
        self.retain
    }

    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Returns the properties. Their `message_expiry` is the published value; [`expiry`](Self::expiry) gives the
    /// remaining one.
    #[must_use]
    pub fn properties(&self) -> Option<&MessageProperties> {
        self.properties.as_deref()
    }

    /// Returns the number of bytes that it counts for in a queue.
    #[must_use]
    pub fn size(&self) -> usize {
        self.payload.len() + self.topic.len() + self.properties.as_deref().map_or(0, properties_size)
    }

    /// Returns the remaining lifetime, rounded up to seconds.
    #[must_use]
    pub fn expiry(&self, now: Instant) -> Expiry {
        let Some(at) = self.expires_at() else { return Expiry::Never };
        match at.checked_duration_since(now) {
            Some(left) if !left.is_zero() => {
                let seconds = left.as_millis().div_ceil(1_000);
                Expiry::Remaining(u32::try_from(seconds).unwrap_or(u32::MAX))
            }
            _ => Expiry::Expired,
        }
    }

    /// Returns the remaining lifetime. The clock is read only if the message expires.
    fn expires_in_ms(&self, now: impl FnOnce() -> Instant) -> Option<u64> {
        let left = self.expires_at()?.saturating_duration_since(now());
        Some(u64::try_from(left.as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns whether the message has an expiry time.
    pub(crate) fn expires(&self) -> bool {
        self.expires_at().is_some()
    }

    /// Returns whether it can be forwarded in a fire-and-forget batch, which requires QoS 0 and no expiry.
    pub(crate) fn is_fire_and_forget(&self) -> bool {
        self.qos == QoS::AtMostOnce && !self.expires()
    }

    /// Returns whether the message has expired. The clock is read only if it has an expiry time.
    pub(crate) fn has_expired(&self, now: impl FnOnce() -> Instant) -> bool {
        self.expires() && self.expiry(now()) == Expiry::Expired
    }

    /// Returns the PUBLISH frame shared by all receivers of a protocol family, encoding it on first use. Returns `None`
    /// if it exceeds the maximum packet size. Do not use it with subscription identifiers, a topic alias, or a message
    /// that expires.
    #[must_use]
    pub fn frame(&self, protocol: Protocol, with_id: bool) -> Option<&PublishFrame> {
        let variant = usize::from(protocol == Protocol::V5) * 2 + usize::from(with_id);
        let encode = || {
            PublishFrame::encode(protocol, &self.topic, self.properties.as_deref(), &self.payload, with_id)
                .ok()
        };
        let encoded = self.encoded.get_or_init(Box::default);
        encoded.frames.get(variant)?.get_or_init(encode).as_ref()
    }

    /// Returns a PUBLISH to write directly, if the caller holds the only reference and no frame is cached. Otherwise it
    /// returns `None`, and the shared frame should be used.
    #[must_use]
    pub fn sole(self: &Arc<Self>, protocol: Protocol, with_id: bool) -> Option<SinglePublish<'_>> {
        let has_frame = self.encoded.get().is_some_and(|encoded| encoded.has_frame());
        let is_sole = !has_frame && Arc::strong_count(self) == 1;
        let measure = || {
            SinglePublish::measure(protocol, &self.topic, self.properties.as_deref(), &self.payload, with_id)
        };
        is_sole.then(measure)?.ok()
    }

    /// Returns the message's form in a protocol other than MQTT. It is cached for all receivers, so `translate` must
    /// depend only on the message.
    pub fn translated<T: Any + Clone + Send + Sync>(self: &Arc<Self>, translate: impl Fn(&Self) -> T) -> T {
        if self.encoded.get().is_none() && Arc::strong_count(self) == 1 {
            return translate(self);
        }
        let cached =
            self.encoded.get_or_init(Box::default).translated.get_or_init(|| Box::new(translate(self)));
        cached.downcast_ref().cloned().unwrap_or_else(|| translate(self))
    }

    /// Returns the fields that are forwarded to other nodes. The clock is read only if the message expires.
    pub(crate) fn outgoing(&self, now: impl FnOnce() -> Instant) -> Outgoing<'_> {
        Outgoing {
            publisher: &self.publisher,
            topic: &self.topic,
            qos: self.qos,
            retain: self.retain,
            origin: self.origin(),
            version: self.version(),
            follows_queued: self.follows_queued(),
            expires_in_ms: self.expires_in_ms(now),
            properties: self.properties.as_deref(),
            payload: &self.payload,
        }
    }

    /// Returns the encoded form for other nodes. It is cached unless only one node gets it (`is_sole`).
    pub(crate) fn body(&self, is_sole: bool, now: impl FnOnce() -> Instant) -> Body {
        let encode = || Body::encode(&self.outgoing(now));
        match self.encoded.get() {
            None if is_sole => encode(),
            _ => self.encoded.get_or_init(Box::default).body.get_or_init(encode).clone(),
        }
    }

    /// Builds the command that queues the message for a shard's persistent sessions.
    pub(crate) fn enqueue_command(&self, target: &Target, stamp: Stamp<'_>, routed_by: u64) -> Enqueue {
        let follows_mailbox = self.extras.as_ref().is_some_and(|extras| extras.follows_mailbox);
        Enqueue {
            message: Some(records::Message { follows_mailbox, ..self.to_record(stamp) }),
            plain: target.plain,
            groups: target.groups.iter().map(|group| group.filter.to_string()).collect(),
            members: target.groups.iter().map(|group| group.member).collect(),
            redispatched: self.is_redispatched() && !target.groups.is_empty(),
            origin: self.origin_record(),
            incarnation: self.fence(routed_by),
        }
    }

    /// Builds the command that retains the message in its topic's shard.
    pub(crate) fn retain_command(&self, stamp: Stamp<'_>, source: PublishSource) -> Retain {
        let PublishSource { node, incarnation, epoch } = source;
        let origin = self.origin_record();
        let incarnation = self.fence(incarnation);
        let publisher_epoch =
            self.extras.as_ref().filter(|_| origin.is_some()).map_or(epoch, |extras| extras.publisher_epoch);
        let message = records::Message { publisher_epoch, ..self.to_record(stamp) };
        Retain { message: Some(message), origin, node, incarnation, ..Retain::default() }
    }

    /// Builds the command that schedules a delayed publish. The expiry time is extended by the delay.
    pub(crate) fn delay_command(&self, delayed: &Delayed, stamp: Stamp<'_>, routed_by: u64) -> Delay {
        let Delayed { seconds, topic } = delayed;
        let mut record = self.to_record(stamp);
        record.topic = topic.to_string();
        if record.expires_at_ms > 0 {
            record.expires_at_ms = record.expires_at_ms.saturating_add(u64::from(*seconds) * 1_000);
        }
        Delay {
            message: Some(record),
            delay_s: *seconds,
            origin: self.origin_record(),
            incarnation: self.fence(routed_by),
        }
    }

    /// Returns the incarnation whose end makes a shard reject the message.
    ///
    /// Outbox messages are deduplicated by position, whichever node sends them, so they have none. If the command of a
    /// fenced leader were rejected, its successor's could be dropped as a duplicate of a message that was never stored.
    fn fence(&self, routed_by: u64) -> u64 {
        if self.origin().is_some() { 0 } else { routed_by }
    }

    fn origin_record(&self) -> Option<records::Origin> {
        self.origin().map(|Origin { shard, sequence }| records::Origin { shard, sequence })
    }

    /// Converts the message to the record that shards store.
    pub(crate) fn to_record(&self, Stamp { now_ms, user }: Stamp<'_>) -> records::Message {
        let header = Header {
            publisher: &self.publisher,
            qos: self.qos,
            retain: self.retain,
            properties: self.properties.as_deref(),
        };
        let record = message::record(&self.topic, self.payload.clone(), header, now_ms);
        let user = self.user().map_or(user, |user| user).to_owned();
        // The time that it has waited on this node counts, unless its interval begins only after a delay.
        let expires_at_ms =
            match self.expires_in_ms(Instant::now).filter(|_| !Delayed::has_prefix(&self.topic)) {
                None => record.expires_at_ms,
                // This is in the past by any shard's clock.
                Some(0) => 1,
                Some(left_ms) => now_ms.saturating_add(left_ms),
            };
        records::Message { version: self.version(), user, expires_at_ms, ..record }
    }
}

/// Returns the bytes of the properties whose size the publisher chooses, as in a packet.
#[inline(never)]
pub(crate) fn properties_size(properties: &MessageProperties) -> usize {
    let MessageProperties { content_type, response_topic, correlation_data, user, .. } = properties;
    let lengths = [
        content_type.as_ref().map(|text| text.len()),
        response_topic.as_ref().map(|topic| topic.len()),
        correlation_data.as_ref().map(Bytes::len),
    ];
    let user = user.iter().map(|(name, value)| name.len() + 2 + value.len());
    // Each has an identifier and a length.
    lengths.into_iter().flatten().chain(user).map(|bytes| 3 + bytes).sum()
}

/// The node and connection that a message was published through.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PublishSource {
    /// This node.
    pub(crate) node: NodeId,
    /// The node's incarnation, or 0 if unknown.
    pub(crate) incarnation: u64,
    /// The epoch of the publisher's connection, or 0 if there is none.
    pub(crate) epoch: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_is_small_enough_to_move_inline() {
        assert!(size_of::<Message>() <= 128);
    }

    #[test]
    fn translation_is_cached_only_for_shared_messages() {
        let record = records::Message { topic: "t".to_owned(), ..Default::default() };
        let message = Arc::new(Message::from_record(&record, 0, Instant::now()).unwrap());
        assert_eq!(message.translated(|_| 1), 1);
        assert_eq!(Arc::clone(&message).translated(|_| 2), 2);
        assert_eq!((message.translated(|_| 3), message.translated(|_| "another")), (2, "another"));
    }

    #[test]
    fn outbox_message_is_retained_even_through_a_fenced_node() {
        let source = PublishSource { node: 1, incarnation: 7, epoch: 3 };
        let record = records::Message { topic: "t".to_owned(), retain: true, ..Default::default() };
        let message = Message::from_record(&record, 0, Instant::now()).unwrap();
        assert_eq!(message.retain_command(Stamp::default(), source).incarnation, 7);
        let retained =
            message.with_origin(Origin { shard: 1, sequence: 5 }).retain_command(Stamp::default(), source);
        assert_eq!(
            (retained.incarnation, retained.origin),
            (0, Some(records::Origin { shard: 1, sequence: 5 }))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_does_not_extend_the_lifetime_of_a_stored_message() {
        let record = records::Message { topic: "t".to_owned(), expires_at_ms: 5_000, ..Default::default() };
        let message = Message::from_record(&record, 0, Instant::now()).unwrap();
        for (now_ms, expires_at_ms) in [(3_000, 5_000), (6_000, 1)] {
            tokio::time::advance(Duration::from_secs(3)).await;
            let stamp = || Stamp { now_ms, ..Stamp::default() };
            let enqueue = message.enqueue_command(&Target::default(), stamp(), 0);
            assert_eq!(enqueue.message.unwrap().expires_at_ms, expires_at_ms);
            let retain = message.retain_command(stamp(), PublishSource { node: 1, incarnation: 1, epoch: 1 });
            assert_eq!(retain.message.unwrap().expires_at_ms, expires_at_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_does_not_shorten_the_lifetime_of_a_delayed_message() {
        let record = records::Message {
            topic: "$delayed/60/t".to_owned(),
            expires_at_ms: 2_000,
            ..Default::default()
        };
        let message = Message::from_record(&record, 0, Instant::now()).unwrap();
        tokio::time::advance(Duration::from_secs(3)).await;
        let delayed = Delayed::parse(message.topic()).unwrap().unwrap();
        let delay = message.delay_command(&delayed, Stamp { now_ms: 3_000, ..Stamp::default() }, 0);
        assert_eq!(delay.message.unwrap().expires_at_ms, 65_000);
    }

    #[test]
    fn expired_record_is_also_expired_at_an_earlier_clock_reading() {
        let before = Instant::now();
        let record = records::Message { topic: "t".to_owned(), expires_at_ms: 1_000, ..Default::default() };
        let expiry = |now_ms| Message::from_record(&record, now_ms, Instant::now()).unwrap().expiry(before);
        assert!(matches!(expiry(1_000), Expiry::Expired));
        assert!(matches!(expiry(9_000), Expiry::Expired));
        assert!(matches!(expiry(999), Expiry::Remaining(1)));
    }
}
