//! One MQTT connection, from its first packet to its close.
//!
//! `driver` has the connection's state and its event loop, and the other modules implement the steps of that loop. Start at
//! `driver`, then read `intake` and `delivery`.

mod closing;
mod cold_state;
mod connect;
mod connect_checks;
mod delivery;
mod driver;
mod intake;
mod leased_input;
mod monitoring;
mod notes;
mod reception;
mod session_charge;
mod stall;
mod tenancy;
mod unacked_shared;
