//! Socket.IO and Engine.IO on the gateway's WebSocket listeners.
//!
//! The module `engineio` turns HTTP long-polling and WebSockets into connections, and relays requests between nodes so that no
//! sticky sessions are needed. The module `socketio` attaches each socket to the broker, and translates between events and MQTT
//! messages. The packet formats and state machines are in `zwerm_socketio`. Start at [`SocketIo`], which implements
//! [`zwerm_gateway::Extension`].

mod engineio;
mod socketio;

pub use engineio::{AppFactory, Application, EngineIo, EngineIoConfig, HandshakeInfo, Hub};
pub use socketio::{
    CommandApiError, FetchTimeout, RelayRule, RelayRuleError, Sequencer, SocketIo, SocketIoConfig, Sockets,
};
