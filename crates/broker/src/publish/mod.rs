//! The publish path, from a client or a shard's outbox to all destinations of a message.
//!
//! Start at [`Pipeline`].

mod barrier;
mod destinations;
mod outbox;
mod peer_batches;
mod persist;
mod picks;
mod pinned_route;
mod pipeline;
mod remote;
mod replacement;
mod route_trace;
mod source;
mod space_check;
mod stage;

pub use self::barrier::BarrierGuard;
pub(crate) use self::barrier::{BarrierSlot, Change};
pub(crate) use self::outbox::publish_outboxes;
pub(crate) use self::pipeline::Pipeline;
pub(crate) use self::source::Source;
pub(crate) use self::space_check::{MAX_WAITING_BYTES, WhenFull, full_destination};
pub(crate) use replacement::Replacement;
