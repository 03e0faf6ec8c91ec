//! A strict, zero-copy codec for MQTT 3.1, 3.1.1 and 5.0.
//!
//! All input is validated here, once, so other crates can trust the decoded types. The crate performs no I/O and reads
//! no clock. Start at [`Packet`], then [`Decoder`] and [`encode()`].

// Untrusted input must not be able to cause a panic or a silent truncation.
#![cfg_attr(
    not(test),
    warn(clippy::indexing_slicing, clippy::string_slice, clippy::cast_possible_truncation)
)]

mod ack;
mod auth;
mod connack;
mod connect;
mod decoder;
mod disconnect;
mod encode;
mod error;
pub mod filter_levels;
mod packet;
mod packet_type;
mod properties;
mod publish;
mod publish_frame;
mod read;
mod reason;
mod reason_table;
mod role;
mod suback;
mod subscribe;
mod topic;
mod varint;
mod write;

pub use decoder::{CONNECT_LIMIT, Decoder};
pub use encode::{encode, encode_head, encode_within, encoded_len};
pub use error::{Culprit, DecodeError, EncodeError};
pub use packet::*;
pub use packet_type::PacketType;
pub use publish_frame::{LARGE_PAYLOAD, PublishFrame, SinglePublish};
pub use reason::ReasonCode;
pub use role::Role;
pub use topic::{FilterParts, ShareName, TopicError, TopicFilter, TopicName, is_discouraged};
pub use varint::MAX as MAX_REMAINING_LENGTH;
