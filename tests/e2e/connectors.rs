//! Tests of connectors, in clusters of real processes and against real or strictly simulated remote systems.

mod api;
mod bridge;
mod brokers;
mod certificates;
mod cli;
mod clouds;
mod faults;
mod harness;
mod http_server;
mod kafka;
mod manual;
mod postgres;
mod presence;
mod ring;
mod runtime;
mod strict;
mod webhook;
