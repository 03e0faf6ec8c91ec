//! The PostgreSQL sink, against a real server that requires TLS and a password.

mod bad_rows;
mod bench;
mod devices;
mod exactly_once;
mod guide;
pub(crate) mod pooler;
pub(crate) mod server;
mod tables;
mod urls;
