//! Measures whether more nodes take more devices, with `zwerm bench fleet` in alternating rounds.
//!
//! `setups` defines what runs and what is compared, `rounds` runs it, and `table` reports the results. Start at
//! [`rounds::run`].

pub mod rounds;
mod setups;
pub mod table;
