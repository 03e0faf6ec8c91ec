//! `zwerm pub` and `zwerm sub`: small MQTT clients with the flags of mosquitto_pub and mosquitto_sub.
//!
//! `client` implements the connection, `publish` and `subscribe` the two commands, and `arguments` their shared
//! options. `socket` and `tls` open the stream, and most other modules implement one flag each. The clients use
//! only standard MQTT, so they work with any broker. `retained` copies retained messages between brokers for
//! `zwerm import`. The MQTT bridge uses the same [`Client`].

mod arguments;
mod ciphers;
mod client;
mod forced_exit;
mod format;
mod pretty;
mod properties;
mod publish;
mod reconnect;
mod removal;
mod retained;
mod size_refusal;
mod socket;
mod socks;
mod source;
mod stream_gap;
mod subscribe;
mod subscriber;
#[cfg(test)]
mod tests;
mod tls;
mod tracer;
mod unconfirmed;
mod unsupported;
mod url;
mod verifier;

pub use client::{Client, ClientError, Stream, describe_reason};
pub use publish::{Arguments as PublishArguments, run as publish};
pub use retained::{Arguments as RetainedArguments, run as copy_retained};
pub use subscribe::{Arguments as SubscribeArguments, run as subscribe};
