//! Presence events: the `connected` and `disconnected` events that a shard publishes through its outbox (P14).
//!
//! A client ID always maps to the same shard, so the order of that shard's log is the order of the client's events.
//!
//! `apply` cannot read the route table, so the node that proposes a claim, a release or the loss of a node decides
//! whether anybody listens, and only then adds a [`Presence`] to the command. Nodes can disagree while a route spreads.
//! An entry therefore remembers that its connection was announced, and its end is then reported in any case.
//!
//! Events are built during `apply`, so their bytes may change only with a feature level. Start at
//! [`Shard::report_connected`].

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use serde::Serialize;
use xxhash_rust::xxh3::xxh3_128;
use zwerm_routing::{EVENTS_PREFIX, EventKind};
use zwerm_sabotage::inject_bug;

use crate::entry::{Entry, Visibility};
use crate::limits::{MAX_PRESENCE, MAX_TOPIC_CLIENT_ID};
use crate::outbox::{OutboxEntry, Target};
use crate::records::{Claim, Message, Presence, Properties, Refusal};
use crate::{Control, Shard, message};

/// Everything except the unreserved characters of RFC 3986. Some clients reject topics with control characters.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Why a connection ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum DisconnectReason {
    /// The client ID was claimed, but the connection could not be completed.
    #[default]
    ConnectFailed,
    /// The client disconnected.
    Normal,
    /// The network connection ended without notice.
    ConnectionLost,
    /// The client was silent for too long.
    KeepAliveTimeout,
    /// Another connection took its client ID.
    TakenOver,
    /// An administrator or a Socket.IO back end disconnected it.
    Kicked,
    /// It was banned, its credentials are no longer valid, or it did something that the ACL denies.
    NotAuthorized,
    /// It violated the protocol or a limit.
    ProtocolError,
    /// It did not read its messages in time.
    TooSlow,
    /// Its node is draining, stopping or cut off from the cluster.
    NodeUnavailable,
    /// Its node failed.
    NodeLost,
    /// The Socket.IO socket moved to another node, which its client does not notice.
    Migrated,
}

impl DisconnectReason {
    /// Returns the value of `reason` in the event.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::ConnectFailed => "connect_failed",
            Self::Normal => "normal",
            Self::ConnectionLost => "connection_lost",
            Self::KeepAliveTimeout => "keep_alive_timeout",
            Self::TakenOver => "taken_over",
            Self::Kicked => "kicked",
            Self::NotAuthorized => "not_authorized",
            Self::ProtocolError => "protocol_error",
            Self::TooSlow => "too_slow",
            Self::NodeUnavailable => "node_unavailable",
            Self::NodeLost => "node_lost",
            Self::Migrated => "migrated",
        }
    }
}

/// A presence event.
#[derive(Debug, Clone, Copy)]
pub struct Event<'a> {
    /// The client ID.
    pub client: &'a str,
    /// The name of the node that has the connection, if it is known.
    pub node: Option<&'a str>,
    /// When it happened, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The epoch of the connection.
    pub epoch: u64,
    /// What happened.
    pub details: Details<'a>,
}

/// The members of the payload that depend on the kind of event.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(untagged)]
pub enum Details<'a> {
    /// A client connected.
    Connected {
        /// Its user name.
        user: Option<&'a str>,
        /// Its IP address.
        address: Option<&'a str>,
        /// The protocol, such as `MQTT 5.0`.
        protocol: &'a str,
        /// Whether it resumed a session.
        session_present: bool,
    },
    /// A connection ended.
    Disconnected {
        /// The [name](DisconnectReason::name) of the reason.
        reason: &'a str,
    },
    /// A client subscribed.
    Subscribed {
        /// The filter as subscribed.
        filter: &'a str,
        /// The granted QoS.
        qos: u8,
    },
    /// A client unsubscribed.
    Unsubscribed {
        /// The filter as subscribed.
        filter: &'a str,
    },
}

#[derive(Serialize)]
struct Payload<'a> {
    event: &'static str,
    client: &'a str,
    node: Option<&'a str>,
    time: String,
    epoch: u64,
    #[serde(flatten)]
    details: Details<'a>,
}

impl Event<'_> {
    /// Returns the QoS 1 message that carries the event. The client counts as its publisher, so that a shared
    /// subscription that chooses members by publisher keeps a client's events together.
    #[must_use]
    pub fn message(&self) -> Message {
        let Self { client, node, at_ms, epoch, details } = *self;
        let kind = match details {
            Details::Connected { .. } => EventKind::Connected,
            Details::Disconnected { .. } => EventKind::Disconnected,
            Details::Subscribed { .. } => EventKind::Subscribed,
            Details::Unsubscribed { .. } => EventKind::Unsubscribed,
        };
        let time = crate::format_time(at_ms);
        let payload = Payload { event: kind.name(), client, node, time, epoch, details };
        Message {
            topic: format!("{EVENTS_PREFIX}{}/{}", kind.name(), topic_level(client)),
            // Strings, integers and booleans can always be serialized.
            payload: serde_json::to_vec(&payload).unwrap_or_default().into(),
            qos: 1,
            properties: Some(Box::new(Properties {
                payload_format: Some(true),
                content_type: Some("application/json".to_owned()),
                ..Properties::default()
            })),
            publisher: client.to_owned(),
            ..Message::default()
        }
    }
}

/// Returns a client ID as a topic level. One that does not fit is replaced by its hash, behind two percent signs, which
/// no encoded ID contains.
fn topic_level(client: &str) -> String {
    let encoded = utf8_percent_encode(client, ESCAPED).to_string();
    if encoded.len() <= MAX_TOPIC_CLIENT_ID {
        encoded
    } else {
        format!("%%{:032x}", xxh3_128(client.as_bytes()))
    }
}

/// Decodes the details of a claim's connection, if it has them.
pub(crate) fn of_claim(claim: &Claim) -> Result<Option<Presence>, Refusal> {
    match claim.presence.len() {
        0 => Ok(None),
        1..=MAX_PRESENCE => Presence::decode(&*claim.presence).map(Some).map_err(|_| Refusal::Invalid),
        _ => Err(Refusal::Limit),
    }
}

/// Returns `None` for an empty string, which stands for a missing value in a record.
fn non_empty(text: &str) -> Option<&str> {
    Some(text).filter(|text| !text.is_empty())
}

impl Control {
    /// Returns whether any route leads to a subscriber of `connected` or `disconnected` events.
    #[must_use]
    pub fn routes_connection_events(&self) -> bool {
        let routes = self.routes();
        routes.routes_events(EventKind::Connected) || routes.routes_events(EventKind::Disconnected)
    }

    /// Returns what a command about the connections of `node` needs to produce events, or `None` if it must produce
    /// none. `may_be_stale` says that this state may lack a route that a subscriber already relies on.
    #[must_use]
    pub fn presence(&self, node: u64, may_be_stale: bool) -> Option<Presence> {
        let is_wanted = may_be_stale || self.routes_connection_events();
        let name = || self.node(node).map(|node| node.name.clone()).unwrap_or_default();
        is_wanted.then(|| Presence { node: name(), ..Presence::default() })
    }
}

impl Shard {
    /// Appends the `connected` event of the connection that was just given the shard's latest epoch.
    pub(crate) fn report_connected(&mut self, claim: &Claim, presence: &Presence, resumed: bool, at_ms: u64) {
        let details = Details::Connected {
            user: non_empty(&presence.user),
            address: non_empty(&presence.address),
            protocol: &presence.protocol,
            session_present: resumed,
        };
        let client = &*claim.client_id;
        let node = non_empty(&presence.node);
        self.append_event(&Event { client, node, at_ms, epoch: self.epoch, details }.message());
    }

    /// Appends the `disconnected` event of an entry's connection, if it was announced or the command asks for events.
    pub(crate) fn report_disconnected(
        &mut self,
        client: &str,
        entry: &Entry,
        reason: &str,
        is_requested: bool,
        at_ms: u64,
    ) {
        let is_reported = match entry.visibility {
            Visibility::Announced => true,
            Visibility::Unannounced => is_requested,
            Visibility::Silent => false,
        };
        inject_bug!(
            ReportLostClients,
            is_reported = is_reported && reason != DisconnectReason::NodeLost.name()
        );
        if is_reported {
            let node = self.peers.name(entry.owner.node);
            let epoch = entry.owner.epoch;
            let event = Event { client, node, at_ms, epoch, details: Details::Disconnected { reason } };
            self.append_event(&event.message());
        }
    }

    /// Unlike a will, an event does not make the client's next connection wait.
    fn append_event(&mut self, event: &Message) {
        let number = self.messages.store_referenced(event);
        self.outbox.push(OutboxEntry::new(number, Target::All, message::size(event)));
    }
}
