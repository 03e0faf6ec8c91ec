//! What all connectors share: definitions, templates, secrets, and the link to the runtime.
//!
//! Each type of connector has its own crate, which turns its settings into an [`Endpoint`]. The runtime owns the queue,
//! and runs the endpoint with a [`Link`]. An endpoint that only writes batches implements [`Sink`] and calls [`deliver`].
//! This crate does not depend on the broker, so an endpoint can be tested without a cluster.

mod backoff;
mod condition;
mod definition;
mod delivery;
mod endpoint;
mod failure;
pub mod json;
mod link;
mod message;
mod reader;
mod retained;
mod secrets;
mod settings;
mod sink;
mod suggestion;
mod template;
mod tls;
pub mod via;

pub use backoff::Backoff;
pub use condition::Condition;
pub use definition::{Common, ConnectorType, Definition, OnRejected};
pub use delivery::deliver;
pub use endpoint::{Context, Endpoint, Test, TestReport};
pub use failure::{Failure, FailureKind, Rejection};
pub use json::Pointer;
pub use link::{Event, Inbound, Link, Reporter, RuntimeEnd};
pub use message::{Message, MessageId, Metadata, NotJson};
pub use retained::{RetainedSource, RetainedState, RetainedValue};
pub use secrets::{Secret, SecretFile, Secrets};
pub use settings::{Filter, Invalid, parse_settings};
pub use sink::{BatchLimits, Rejections, SendError, Sifting, Sink};
pub use template::{Escape, Template};
pub use tls::{TlsFiles, TlsMode};
