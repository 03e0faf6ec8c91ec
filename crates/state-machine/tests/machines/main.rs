//! Tests of both replicated state machines. They share one binary to save link time. The shared helpers are in
//! `commands`.

mod commands;

mod access;
mod compact_routes;
mod connectors;
mod control;
mod credentials;
mod delayed;
mod durable;
mod exclusive;
mod frozen;
mod levels;
mod membership;
mod presence;
mod properties;
mod queue_edits;
mod random;
mod received_time;
mod registry;
mod retained;
mod streams;
mod successors;
