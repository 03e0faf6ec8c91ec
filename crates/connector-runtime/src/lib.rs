//! Runs connectors on a node: placement, ownership, queues and retries.
//!
//! Each worker of a connector is one task that owns a persistent session, and runs the connector's endpoint against that
//! session's queue. Every node checks which definitions it can run (`checks.rs`), computes the same placement from the
//! control group's state (`placement.rs`), and starts the workers that fall to it (`supervisor.rs`). Start at
//! [`Connectors`].

mod catalog;
mod changes;
mod checks;
mod cleanup;
mod dead_letters;
mod handle;
mod health;
mod inbound;
mod letter_filter;
mod look_ahead;
mod message_id;
mod outbound;
mod panics;
mod placement;
mod queue;
mod queue_actions;
mod record;
mod republish;
mod retained;
mod session;
mod status;
mod stream;
mod supervisor;
mod text;
mod transfer;
mod trial;
mod window;
mod worker;

pub use catalog::parse;
pub use changes::ConnectorsError;
pub use handle::{Connectors, Settings, StoredConnector};
pub use letter_filter::LetterFilter;
pub use queue::QueueError;
pub use session::client_id;
pub use stream::{Capacity, StreamRange, stream_settings};
pub use zwerm_connector::{Definition, Invalid, Secrets};
pub use zwerm_state_machine::limits::MAX_CONNECTORS;
