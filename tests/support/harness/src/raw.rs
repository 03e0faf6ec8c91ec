//! A raw MQTT client, for tests that choose each packet themselves or need its reason code.
//!
//! It shares no code with the broker, and acknowledges nothing automatically. Start at [`Connection::connect`]. The
//! encoders, such as [`Connect`] and [`Publish`], return plain bytes, so they also work over other transports.

mod connection;
mod encode;
mod frame;

pub use connection::{Connection, try_connect};
pub use encode::{Connect, Publish, ack, packet, string, subscribe, unsubscribe};
pub use frame::Frame;

/// The first byte of CONNECT.
pub const CONNECT: u8 = 0x10;
/// The first byte of CONNACK.
pub const CONNACK: u8 = 0x20;
/// The first byte of PUBLISH, without its flags.
pub const PUBLISH: u8 = 0x30;
/// The first byte of PUBACK.
pub const PUBACK: u8 = 0x40;
/// The first byte of PUBREC.
pub const PUBREC: u8 = 0x50;
/// The first byte of PUBREL.
pub const PUBREL: u8 = 0x62;
/// The first byte of PUBCOMP.
pub const PUBCOMP: u8 = 0x70;
/// The first byte of SUBSCRIBE.
pub const SUBSCRIBE: u8 = 0x82;
/// The first byte of SUBACK.
pub const SUBACK: u8 = 0x90;
/// The first byte of UNSUBSCRIBE.
pub const UNSUBSCRIBE: u8 = 0xa2;
/// The first byte of UNSUBACK.
pub const UNSUBACK: u8 = 0xb0;
/// The first byte of PINGREQ.
pub const PINGREQ: u8 = 0xc0;
/// The first byte of PINGRESP.
pub const PINGRESP: u8 = 0xd0;
/// The first byte of DISCONNECT.
pub const DISCONNECT: u8 = 0xe0;
