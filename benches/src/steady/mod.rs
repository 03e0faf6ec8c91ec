//! Compares the cost of a message in a steady fleet on Mosquitto, one node and three nodes, with `zwerm bench steady`.
//!
//! `setups` defines what runs, `rounds` runs it, and `table` reports the results. Start at [`rounds::run`].

pub mod rounds;
mod setups;
pub mod table;
