//! The examples in `docs/guides/clouds.md`, against strict local servers. No test contacts a real service.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod bridge;
mod plain;
mod pubsub;
mod rules;
