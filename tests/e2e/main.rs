//! End-to-end tests: real processes, with real clients. They share one binary, because each binary takes seconds to link.
//! To run one module, use for example `./tests/run cluster::failover`.

mod admin;
mod cluster;
mod connectors;
mod import;
mod manual;
mod security;
mod socketio;
mod storage;
