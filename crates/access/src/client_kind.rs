//! The kinds of clients, which their IDs encode. Sessions are stored under these IDs, so the forms must never change.
//!
//! Start at [`ClientKind::of`].

use crate::mount::Mount;

/// The start of the IDs of connectors.
pub const CONNECTOR_PREFIX: &str = "$connector/";
/// The start of the ID of a [`ClientKind::TransientSocket`].
pub const TRANSIENT_SOCKET_PREFIX: &str = "~t";
/// The start of the ID of a [`ClientKind::RecoverableSocket`].
pub const RECOVERABLE_SOCKET_PREFIX: &str = "~r";
/// The length of a socket's ID. Its prefix is followed by letters, digits, `-` and `_`.
pub const SOCKET_ID_LEN: usize = 22;

/// The kind of client that an ID is reserved for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ClientKind {
    /// An MQTT client without a mount point.
    #[default]
    Mqtt,
    /// An MQTT client with a [`Mount`], whatever the ID that it sent looks like.
    Mounted,
    /// A session of a connector; see [`connector_of`].
    Connector,
    /// A Socket.IO socket that ends with its connection.
    TransientSocket,
    /// A Socket.IO socket with a persistent session.
    RecoverableSocket,
}

impl ClientKind {
    /// Parses the ID under which the broker knows a client.
    #[must_use]
    pub fn of(client_id: &str) -> Self {
        let is_id_char = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_socket = |rest: &str| client_id.len() == SOCKET_ID_LEN && rest.bytes().all(is_id_char);
        match client_id {
            id if id.strip_prefix(TRANSIENT_SOCKET_PREFIX).is_some_and(is_socket) => Self::TransientSocket,
            id if id.strip_prefix(RECOVERABLE_SOCKET_PREFIX).is_some_and(is_socket) => {
                Self::RecoverableSocket
            }
            id if id.starts_with(CONNECTOR_PREFIX) => Self::Connector,
            id if Mount::split_client_id(id).0.is_some() => Self::Mounted,
            _ => Self::Mqtt,
        }
    }

    /// Returns whether this is an MQTT client, with or without a mount point.
    #[must_use]
    pub fn is_mqtt(self) -> bool {
        matches!(self, Self::Mqtt | Self::Mounted)
    }

    /// Returns whether this is a Socket.IO socket.
    #[must_use]
    #[inline]
    pub fn is_socket(self) -> bool {
        matches!(self, Self::TransientSocket | Self::RecoverableSocket)
    }
}

/// Returns the name of the connector that a client ID is reserved for. The ID is `$connector/NAME`, followed by a slash
/// and a number for additional workers.
#[must_use]
pub fn connector_of(client_id: &str) -> Option<&str> {
    client_id.strip_prefix(CONNECTOR_PREFIX)?.split('/').next()
}

#[cfg(test)]
mod tests {
    use super::ClientKind::{Connector, Mounted, Mqtt, RecoverableSocket, TransientSocket};
    use super::*;

    #[test]
    fn the_id_determines_the_kind() {
        for (id, kind, connector) in [
            ("", Mqtt, None),
            ("pump-7", Mqtt, None),
            ("~tAAAAAAAAAAA123456-_z", TransientSocket, None),
            ("~rAAAAAAAAAAA123456-_z", RecoverableSocket, None),
            ("~xAAAAAAAAAAA123456-_z", Mqtt, None),
            ("~tAAAAAAAAAAA123456-_", Mqtt, None),
            ("~rAAAAAAAAAAA123456-_zz", Mqtt, None),
            ("~tAAAAAAAAAAA123456-_/", Mqtt, None),
            ("~rAAAAAAAAAAA123456-é", Mqtt, None),
            ("~t", Mqtt, None),
            ("$connector/db", Connector, Some("db")),
            ("$connector/db/2", Connector, Some("db")),
            ("$connector/db/dead-letters", Connector, Some("db")),
            ("$connector/", Connector, Some("")),
            ("$connector", Mqtt, None),
            ("$mount/tenants/acme//pump-7", Mounted, None),
            ("$mount/a//", Mounted, None),
            ("$mount/a//$connector/db", Mounted, None),
            ("$mount/a//~tAAAAAAAAAAA123456-_z", Mounted, None),
            ("$mount/a/pump-7", Mqtt, None),
            ("$mount//pump-7", Mqtt, None),
        ] {
            assert_eq!((ClientKind::of(id), connector_of(id)), (kind, connector), "{id}");
        }
    }
}
