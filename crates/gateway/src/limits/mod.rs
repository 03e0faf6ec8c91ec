//! Admission control and rate limits, which protect a node from overload.
//!
//! `admission`, `descriptors` and `flapping` limit new connections. `rates` applies backpressure to the
//! clients that are connected.

pub(crate) mod admission;
pub(crate) mod bucket;
pub(crate) mod descriptors;
pub(crate) mod flapping;
pub(crate) mod rates;
