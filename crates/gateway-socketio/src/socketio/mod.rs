//! The Socket.IO gateway. Each socket (one client in one namespace) is a client of the broker, and its events are MQTT
//! messages.
//!
//! The mapping of events to messages is in `zwerm_socketio`, and the same ACL rules apply as for MQTT. Start at
//! `client`, then read `socket`.

mod attachment;
mod client;
mod command;
mod config;
mod confirmation;
mod context;
mod directory;
mod handshake;
mod joining;
mod migration;
mod mqtt;
mod node_state;
mod publish;
mod recovery;
mod request;
mod sequencer;
mod service;
mod socket;
mod watch;

pub use self::config::SocketIoConfig;

pub use self::directory::FetchTimeout;
pub use self::node_state::SocketIo;
pub use self::request::{CommandApiError, Sockets};
pub use self::sequencer::Sequencer;
pub use zwerm_socketio::event::{RelayRule, RelayRuleError};
