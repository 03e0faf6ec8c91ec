//! Tests of in-process clusters that use pipes and in-memory engines.
#![allow(
    clippy::unwrap_used,
    clippy::panic,
    clippy::expect_used,
    missing_docs,
    unreachable_pub,
    reason = "tests"
)]

mod backups;
mod bootstrap;
mod lanes;
mod levels;
mod lookups;
mod members;
mod membership;
mod owners;
mod pacing;
mod queues;
mod recorder;
mod retained;
mod route_rounds;
mod shard_routes;
mod takeovers;
