//! Tests the oracle with handwritten histories, both valid and invalid.
#![allow(clippy::cast_possible_truncation, missing_docs, unreachable_pub, reason = "tests")]

mod access;
mod availability;
mod changes;
mod deliveries;
mod exclusive;
mod owners;
mod packet_ids;
mod pipelining;
mod presence;
mod reports;
mod retained;
mod script;
mod sessions;
mod sockets;
mod streams;
mod superseded;
mod wills;
mod work_queue;
