//! Tests of connectors, in clusters of real processes and against real or strictly simulated remote systems.

mod api;
mod bridge;
pub(crate) mod brokers;
mod certificates;
mod cli;
mod clouds;
mod faults;
pub(crate) mod harness;
pub(crate) mod http_server;
mod kafka;
pub(crate) mod manual;
pub(crate) mod postgres;
mod presence;
mod ring;
mod runtime;
mod streams;
mod strict;
mod webhook;
