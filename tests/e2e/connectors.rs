//! Tests of connectors, in clusters of real processes and against real or strictly simulated remote systems.

mod api;
mod brokers;
mod cli;
mod clouds;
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
