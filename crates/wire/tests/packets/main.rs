//! Tests of the packet codec. They share one binary to save link time.

mod arbitrary;
mod cases;
mod fuzz_body;
mod fuzz_corpus;

mod allocations;
mod conformance;
mod differential;
mod fuzz;
mod publish_frame;
mod round_trip;
mod topics;
