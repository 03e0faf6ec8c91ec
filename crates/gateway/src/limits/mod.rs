//! Admission control and rate limits, which protect a node from overload.
//!
//! `admission`, `descriptors` and `flapping` limit new connections. `rates` and `memory_pressure` apply backpressure to the
//! clients that are connected.

pub(crate) mod admission;
pub(crate) mod bucket;
pub(crate) mod descriptors;
pub(crate) mod flapping;
pub(crate) mod memory_pressure;
pub(crate) mod rates;
