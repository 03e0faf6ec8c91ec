//! Reads the data types of MQTT 5.0 section 1.5 from a packet body. Strings and payloads remain slices of the body.

use bytes::{Buf, Bytes};
use bytestring::ByteString;

use crate::{
    DecodeError, PacketId, PacketType, Protocol, ReasonCode, Role, TopicError, TopicFilter, TopicName,
    is_discouraged, varint,
};

/// The parameters that affect how a body is decoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Context {
    pub(crate) packet: PacketType,
    pub(crate) protocol: Protocol,
    pub(crate) role: Role,
    pub(crate) strict_utf8: bool,
    pub(crate) max_items: u32,
}

/// A cursor over the unread part of a packet body.
#[derive(Debug, Clone)]
pub(crate) struct Reader {
    rest: Bytes,
    context: Context,
}

impl Reader {
    pub(crate) fn new(body: Bytes, context: Context) -> Self {
        Self { rest: body, context }
    }

    pub(crate) fn context(&self) -> Context {
        self.context
    }

    pub(crate) fn is_v5(&self) -> bool {
        self.context.protocol == Protocol::V5
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    pub(crate) fn u8(&mut self, field: &'static str) -> Result<u8, DecodeError> {
        self.rest.try_get_u8().map_err(|_| self.truncated(field))
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, DecodeError> {
        self.rest.try_get_u16().map_err(|_| self.truncated(field))
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        self.rest.try_get_u32().map_err(|_| self.truncated(field))
    }

    pub(crate) fn varint(&mut self, field: &'static str) -> Result<u32, DecodeError> {
        match varint::read(&self.rest) {
            Ok(Some(read)) => {
                self.rest.advance(read.width);
                Ok(read.value)
            }
            Ok(None) => Err(self.truncated(field)),
            Err(fault) => Err(self.malformed(field, fault)),
        }
    }

    /// Reads binary data (section 1.5.6).
    pub(crate) fn binary(&mut self, field: &'static str) -> Result<Bytes, DecodeError> {
        let len = usize::from(self.u16(field)?);
        self.slice(len, field)
    }

    /// Reads a UTF-8 string (section 1.5.4).
    pub(crate) fn string(&mut self, field: &'static str) -> Result<ByteString, DecodeError> {
        let text = self.utf8(field, false)?;
        if text.as_bytes().contains(&0) {
            return Err(self.malformed(field, "contains U+0000"));
        }
        Ok(text)
    }

    /// Reads a topic without checking for U+0000. The caller checks, so that topics are scanned only once.
    pub(crate) fn topic_text(&mut self, field: &'static str) -> Result<ByteString, DecodeError> {
        self.utf8(field, true)
    }

    /// An error quotes only a topic, because other strings may be secret.
    fn utf8(&mut self, field: &'static str, is_topic: bool) -> Result<ByteString, DecodeError> {
        let len = usize::from(self.u16(field)?);
        if len > self.rest.len() {
            return Err(self.truncated(field));
        }
        let fault = match ByteString::try_from(self.rest.slice(..len)) {
            Err(_) => "is not valid UTF-8",
            Ok(text) if self.context.strict_utf8 && text.chars().any(is_discouraged) => {
                "contains a control character or a non-character"
            }
            Ok(text) => {
                self.rest.advance(len);
                return Ok(text);
            }
        };
        let error = self.malformed(field, fault);
        Err(if is_topic { error.with_topic(&self.rest.slice(..len)) } else { error })
    }

    /// Reads a packet ID (section 2.2.1).
    pub(crate) fn packet_id(&mut self) -> Result<PacketId, DecodeError> {
        let id = self.u16("packet identifier")?;
        PacketId::new(id).ok_or_else(|| self.protocol_error("packet identifier", "is zero"))
    }

    /// Reads a non-empty topic name.
    pub(crate) fn topic_name(&mut self, field: &'static str) -> Result<TopicName, DecodeError> {
        let text = self.topic_text(field)?;
        self.validate_topic_name(text, field)
    }

    /// Validates an already decoded string as a topic name.
    pub(crate) fn validate_topic_name(
        &self,
        text: ByteString,
        field: &'static str,
    ) -> Result<TopicName, DecodeError> {
        TopicName::try_new(text).map_err(|(error, text)| {
            self.bad_topic(ReasonCode::TopicNameInvalid, field, error).with_topic(text.as_bytes())
        })
    }

    /// Reads a topic filter.
    pub(crate) fn topic_filter(&mut self) -> Result<TopicFilter, DecodeError> {
        let field = "topic filter";
        let text = self.topic_text(field)?;
        TopicFilter::new(text.clone()).map_err(|error| {
            self.bad_topic(ReasonCode::TopicFilterInvalid, field, error).with_topic(text.as_bytes())
        })
    }

    /// Reads the next `len` bytes.
    pub(crate) fn slice(&mut self, len: usize, field: &'static str) -> Result<Bytes, DecodeError> {
        if len > self.rest.len() {
            return Err(self.truncated(field));
        }
        Ok(self.rest.split_to(len))
    }

    /// Appends an item to a list of the packet, unless that has reached its limit.
    pub(crate) fn push<T>(&self, list: &mut Vec<T>, item: T, field: &'static str) -> Result<(), DecodeError> {
        if list.len() >= self.context.max_items as usize {
            return Err(self.error(
                ReasonCode::QuotaExceeded,
                field,
                "has too many entries for limits.memory",
            ));
        }
        list.push(item);
        Ok(())
    }

    /// Returns all unread bytes.
    pub(crate) fn into_rest(self) -> Bytes {
        self.rest
    }

    /// Fails if any bytes are unread.
    pub(crate) fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            Ok(())
        } else {
            Err(self.malformed("body", "has trailing bytes after its last field"))
        }
    }

    /// Returns a Malformed Packet error (0x81): the packet cannot be parsed.
    pub(crate) fn malformed(&self, field: &'static str, fault: &'static str) -> DecodeError {
        self.error(ReasonCode::MalformedPacket, field, fault)
    }

    /// Returns a Protocol Error (0x82): the packet parses, but its content is not allowed.
    pub(crate) fn protocol_error(&self, field: &'static str, fault: &'static str) -> DecodeError {
        self.error(ReasonCode::ProtocolError, field, fault)
    }

    pub(crate) fn error(&self, reason: ReasonCode, field: &'static str, fault: &'static str) -> DecodeError {
        DecodeError::Body { reason, packet: self.context.packet, field, fault, culprit: None }
    }

    fn truncated(&self, field: &'static str) -> DecodeError {
        self.malformed(field, "is truncated")
    }

    fn bad_topic(&self, reason: ReasonCode, field: &'static str, error: TopicError) -> DecodeError {
        let fault = match error {
            // MQTT-1.5.4-2: U+0000 makes any string malformed, not just a topic.
            TopicError::Nul => return self.malformed(field, "contains U+0000"),
            TopicError::Empty => "is empty",
            TopicError::TooLong => "is too long",
            TopicError::WildcardInName => "contains a wildcard",
            TopicError::MisplacedWildcard => {
                "has a wildcard that does not occupy an entire level, or # before the last level"
            }
            TopicError::BadShare => "does not have the form $share/name/filter",
            TopicError::BadExclusive => "does not have the form $exclusive/filter",
        };
        self.error(reason, field, fault)
    }
}
