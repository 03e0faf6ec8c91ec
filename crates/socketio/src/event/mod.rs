//! Maps Socket.IO events to MQTT messages: the arguments become the payload, and the name becomes part of the topic.
//!
//! Start at [`Arguments`] for payloads and [`NamespaceTopics`] for topics. [`Command`] and [`Request`] are interpreted by the
//! broker itself.

mod arguments;
mod command;
mod mqtt;
mod names;
mod relay_rule;
mod request;
mod topics;

pub use self::arguments::{Arguments, BINARY, JSON, JSON_ARRAY, MSGPACK_ARRAY};
pub use self::command::{Audience, Command, CommandError};
pub use self::mqtt::{MqttCommand, MqttOptions, PayloadFormat};
pub use self::names::{escaped, unescaped};
pub use self::relay_rule::{RelayRule, RelayRuleError};
pub use self::request::{Request, SocketOperation};
pub use self::topics::{DeliveryKind, NamespaceTopics};
