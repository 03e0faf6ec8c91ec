//! Tests of the session state machine, driven by inputs and instants without a runtime or sockets.
//!
//! Statement IDs such as `MQTT-3.1.0-1` refer to the OASIS specifications, version 5.0 unless stated otherwise. The
//! harness is in `stage`.

#[cfg(test)]
mod authentication;
mod durable;
mod endings;
#[cfg(test)]
mod fuzz;
#[cfg(test)]
mod fuzz_body;
#[path = "../../../wire/tests/packets/fuzz_corpus.rs"]
mod fuzz_corpus;
#[cfg(test)]
mod handshake;
mod inbound;
#[cfg(test)]
mod model;
#[cfg(test)]
mod outbound;
#[cfg(test)]
mod promises;
#[cfg(test)]
mod stage;
mod subscriptions;
