//! The routes of the admin API. `table.rs` lists them, `router.rs` authorizes and dispatches each request, and the
//! handlers are in one file per subject.

mod access;
mod bulk;
mod call;
mod clients;
mod connectors;
mod dashboard;
mod document;
mod login;
mod messages;
mod monitoring;
mod named_nodes;
mod nodes;
mod probes;
mod router;
mod socketio;
mod table;
mod tokens;
mod trace;

pub(crate) use call::Shared;
pub use document::generate_openapi;
pub(crate) use router::{health, router};
