//! The Engine.IO transport: turns HTTP long-polling and WebSockets into connections that carry messages for an
//! [`Application`].
//!
//! The packet format and the protocol state machine are in `zwerm_socketio`. Start at [`EngineIo::serve`], then read
//! `driver`.

mod call;
mod connection;
mod driver;
mod frames;
mod headers;
mod http;
mod migration;
mod read_timer;
mod registry;
mod relay;
mod stream;

pub use self::driver::Application;
pub use self::http::{AppFactory, EngineIo, EngineIoConfig, HandshakeInfo, Hub};
