//! The limits that a role sets for its clients. They only tighten the limits of the node.

/// The limits of a role or, after [`or`](Self::or) has combined its roles, of a client. `None` sets no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RoleLimits {
    /// Connections per user and mount point, on all nodes together. Anonymous clients count as one user.
    pub max_connections: Option<u32>,
    /// Connections per mount point, on all nodes together. It does not apply to a client without one.
    pub max_tenant_connections: Option<u32>,
    /// Subscriptions per session.
    pub max_subscriptions: Option<u32>,
    /// Messages per second that one connection may publish. It is at least 1.
    pub max_publish_rate: Option<u32>,
    /// Bytes per second that one connection may send. It is at least 1.
    pub max_publish_bytes_rate: Option<u64>,
    /// The largest packet that a client may send, in bytes. It is at least 1.
    pub max_packet_size: Option<u32>,
    /// Messages in a client's mailbox, and in its persistent queue. It is at least 1.
    pub max_queued_messages: Option<u32>,
    /// Bytes in a client's mailbox, and in its persistent queue. It is at least 1.
    pub max_queued_bytes: Option<u64>,
    /// The longest session expiry interval, in seconds.
    pub max_session_expiry: Option<u32>,
}

impl RoleLimits {
    /// Takes each limit that is not set from `later`.
    #[must_use]
    pub fn or(self, later: Self) -> Self {
        Self {
            max_connections: self.max_connections.or(later.max_connections),
            max_tenant_connections: self.max_tenant_connections.or(later.max_tenant_connections),
            max_subscriptions: self.max_subscriptions.or(later.max_subscriptions),
            max_publish_rate: self.max_publish_rate.or(later.max_publish_rate),
            max_publish_bytes_rate: self.max_publish_bytes_rate.or(later.max_publish_bytes_rate),
            max_packet_size: self.max_packet_size.or(later.max_packet_size),
            max_queued_messages: self.max_queued_messages.or(later.max_queued_messages),
            max_queued_bytes: self.max_queued_bytes.or(later.max_queued_bytes),
            max_session_expiry: self.max_session_expiry.or(later.max_session_expiry),
        }
    }

    /// Returns whether no limit is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
