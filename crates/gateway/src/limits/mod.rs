//! Admission control and rate limits, which protect a node from overload.
//!
//! `admission`, `descriptors` and `flapping` limit new connections, at a rate that `adaptation` and `rate_controller`
//! adjust. `rates` and `memory_pressure` apply backpressure to the clients that are connected.

pub(crate) mod adaptation;
pub(crate) mod admission;
pub(crate) mod bucket;
pub(crate) mod descriptors;
pub(crate) mod flapping;
pub(crate) mod memory_pressure;
mod rate_controller;
pub(crate) mod rates;
