//! Local stand-ins for the systems that cannot run in a test, written from their vendors' documentation.
//!
//! They record every violation of a documented rule. They are stricter than the real systems in two ways: each violation
//! closes the connection, even where a service would ignore the packet or adjust a value, and acknowledgments are withheld
//! until the client pauses. Start at `services` for the rules, and at [`StrictBroker`] and [`pubsub::PubSub`] for the servers.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod broker;
mod connection;
mod enforcement;
pub(crate) mod framed;
pub(crate) mod pubsub;
mod rules;
mod sas;
pub(crate) mod services;
pub(crate) mod tls;

pub(crate) use broker::StrictBroker;
pub(crate) use rules::{Rule, Rules};
