//! Durable sessions in a shard: example-based tests of their guarantees, a comparison with a naive model under random
//! commands (`model.rs`), and the memory used per queued message (`memory.rs`).

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests fail by panicking")]

mod batches;
mod exchange;
mod expiry_limit;
mod fixture;
mod groups;
mod kept;
mod memory;
mod model;
mod qos0;
mod queues;
mod reassign;
mod sessions;
mod windows;
