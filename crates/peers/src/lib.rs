//! This node's identity and the transport between nodes.
//!
//! gRPC runs over any byte stream that a [`Dial`] provides, so tests and simulations run the same code as production.
//! The crate tracks addresses but not membership, and does not interpret calls. Start at [`Peers`] for outgoing calls
//! and at [`serve`] for incoming ones.

mod calls;
mod cancellable;
mod coalesced;
mod contact;
mod incoming;
mod local_node;
#[cfg(any(test, feature = "test-doubles"))]
mod memory;
mod payload_cache;
mod raft_link;
mod renewal;
mod stream;
mod tls;
mod traffic;

pub use calls::{CallError, Peers};
pub use coalesced::Coalesced;
pub use contact::Reachability;
pub use incoming::{CallerCheck, serve, with_incarnation};
pub use local_node::{LocalNode, start_count};
#[cfg(any(test, feature = "test-doubles"))]
pub use memory::{MemoryDial, MemoryNet};
pub use payload_cache::PayloadCache;
pub use renewal::Renewal;
pub use stream::{Dial, Incoming, Io, PeerStream, TcpDial, tcp_incoming};
pub use tls::{
    PeerCredentials, PeerName, PeerTls, PlaintextPolicy, TlsDial, TlsError, TlsProblem, tls_incoming,
};
pub use traffic::{KindTraffic, Traffic, TrafficSnapshot};

/// The protocol between nodes, generated from proto/peer.proto.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    clippy::allow_attributes_without_reason,
    unreachable_pub,
    unused_qualifications,
    reason = "generated from proto/peer.proto, documented there"
)]
pub mod proto {
    include!("generated/zwerm.peer.v1.rs");
}
