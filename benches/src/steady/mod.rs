//! Compares the cost of a message in a steady fleet on Mosquitto, one node and three nodes, with `zwerm bench steady`.
//!
//! `setups` defines what runs, `rounds` runs it, and `table` reports the results. Start at [`rounds::run`].
//! [`replicated`] compares three nodes with clusters of RabbitMQ and NATS instead.

mod rate_search;
pub mod replicated;
pub mod rounds;
mod setups;
pub mod table;
