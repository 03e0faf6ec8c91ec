//! The connector type `stream`, which keeps its queue instead of delivering it (P17).
//!
//! Its shard enforces the limits on size when a message arrives, and its worker the one on age (`retention.rs`). Reading
//! needs no worker: see [`StreamRange`], `replay.rs`, and the broker for MQTT.

mod definition;
mod range;
mod replay;
mod retention;
mod target;
mod warnings;

pub use self::definition::stream_settings;
pub(crate) use self::definition::{TYPE, check_keys};
pub use self::range::StreamRange;
pub(crate) use self::replay::replay;
pub(crate) use self::retention::enforce_retention;
pub use self::warnings::Capacity;
pub(crate) use self::warnings::warnings;
