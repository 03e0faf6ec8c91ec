//! Message forwarding between nodes, and the primitives that track acknowledgments.
//!
//! A lane is the ordered, batched, bounded forwarding queue to one peer. A message is sent once to each node with
//! matching subscribers, however many it has. That node delivers it and never routes it again (invariant R2). Start at
//! [`Lane::push`] for sending, [`Inbound`] for receiving, and [`ack`] for acknowledgments.

pub mod ack;
mod barrier;
mod in_doubt;
mod inbound;
mod lane;
mod lanes;
mod queue;
mod record;
mod redispatch_dedup;
mod resolver;
mod run;
mod sole_sender;
mod unacked_batch;

pub use barrier::{LaneBarrier, LanesPassed};
pub use in_doubt::InDoubtDeliveries;
pub use inbound::{Acks, Inbound, InboundState, Receiver, Times, accept_lane};
pub use lane::{Lane, LaneCounters, LaneFull};
pub use lanes::Lanes;
pub use queue::{LaneLimits, Provenance};
pub use record::{Body, GroupTarget, Origin, Outgoing, Record, RecordError, Target};
pub use resolver::InDoubtResolver;
pub use run::ForwardRun;
pub use sole_sender::{SoleSender, SoleSenderProof};
