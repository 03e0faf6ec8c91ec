//! The queries about live connections, which only the node that holds them can answer.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_access::ClientKind;
use zwerm_api_types::{Connection, Drops, QueuedMessage, Socket, Subscription};
use zwerm_broker::{Delivery, LiveConnection, LiveSubscription};
use zwerm_wire::TopicName;

use crate::local::Local;
use crate::payload;
use crate::query::Query;

use crate::leading::Leading;

/// The maximum number of subscriptions or rooms in the details of a client.
const MAX_LISTED: usize = 1_000;
/// How much of the payload of a queued message is shown.
const PAYLOAD_BYTES: usize = 4_096;
/// How long the rates of a connection are measured if there is no recent measurement.
pub(crate) const RATE_MEASUREMENT: Duration = Duration::from_millis(500);

/// Asks for the connections of some clients. Those that are not connected to the node are omitted from the reply.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Connections {
    pub(crate) client_ids: Vec<String>,
    /// Whether to include the subscriptions, and the rooms of sockets. Use it for one client at a time.
    pub(crate) with_subscriptions: bool,
}

/// A client that is connected to the responding node.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LiveClient {
    pub(crate) client_id: String,
    pub(crate) connection: Connection,
    /// The number of subscriptions of a clean session. Those of a persistent session are in its shard.
    pub(crate) subscription_count: u64,
    /// Up to 1,000 of those subscriptions, if they were requested.
    pub(crate) subscriptions: Vec<Subscription>,
}

impl Query for Connections {
    const NAME: &'static str = "connections";
    type Reply = Vec<LiveClient>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let connections: Vec<_> =
            self.client_ids.iter().filter_map(|id| local.broker.connection(id)).collect();
        // The time that a backlog takes is estimated from the rate, so an average since the connect is not good enough.
        let needs_rates = |connection: &LiveConnection| {
            let totals = connection.totals();
            !connection.rates(true).is_recent && (totals.in_flight > 0 || totals.is_write_blocked)
        };
        if self.with_subscriptions && connections.iter().any(needs_rates) {
            tokio::time::sleep(RATE_MEASUREMENT).await;
        }
        connections.iter().map(|connection| live_client(local, connection, self.with_subscriptions)).collect()
    }
}

fn live_client(local: &Local, connection: &LiveConnection, with_subscriptions: bool) -> LiveClient {
    let client_id = connection.client_id().to_string();
    let subscriptions = if with_subscriptions { connection.subscriptions() } else { Vec::new() };
    let max_rooms = if with_subscriptions { MAX_LISTED } else { 0 };
    let sockets = local.sockets.as_ref().filter(|_| ClientKind::of(&client_id).is_socket());
    let socket = sockets.and_then(|sockets| sockets.describe(&client_id, max_rooms));
    let socket = socket.map(|(namespace, rooms)| Socket { id: client_id.clone(), namespace, rooms });
    LiveClient {
        client_id,
        connection: Connection { socket, ..describe(local, connection) },
        subscription_count: connection.subscription_count() as u64,
        subscriptions: Leading::take(subscriptions.iter().map(subscription), MAX_LISTED).items,
    }
}

fn describe(local: &Local, connection: &LiveConnection) -> Connection {
    let identity = connection.identity();
    let info = connection.info();
    let totals = connection.totals();
    let rates = connection.rates(false);
    let backlog = connection.backlog();
    let limits = local.broker.role_limits(connection.client_id()).unwrap_or_default();
    let address = identity.address.map(|address| match info.map_or(0, |info| info.port) {
        0 => address.to_canonical().to_string(),
        port => SocketAddr::new(address.to_canonical(), port).to_string(),
    });
    let drops = connection.drops().into_iter().map(|drops| Drops {
        reason: drops.reason.name().to_owned(),
        count: drops.count,
        last_ms: local.time_of(drops.last_at),
        last_topic: drops.last_topic,
    });
    Connection {
        connected_ms: local.time_of(connection.connected_at()),
        address,
        user: identity.user.as_ref().map(ToString::to_string),
        version: info.map_or("unknown", |info| info.version()).to_owned(),
        transport: info.map_or("unknown", |info| info.transport.name()).to_owned(),
        keep_alive_s: info.map_or(0, |info| info.keep_alive.into()),
        session_expiry_s: info.map_or(0, |info| info.session_expiry),
        in_flight: totals.in_flight.into(),
        in_flight_limit: info.map_or(0, |info| info.window.into()),
        write_blocked: totals.is_write_blocked,
        mailbox_messages: backlog.messages as u64,
        mailbox_bytes: backlog.bytes as u64,
        mailbox_limit: backlog.limit as u64,
        messages_in: totals.received,
        messages_out: totals.sent,
        messages_acknowledged: totals.acknowledged,
        in_per_s: rates.received,
        out_per_s: rates.sent,
        drops: drops.collect(),
        limits: limits.entries().map(|(name, value)| (name.to_owned(), value)).collect(),
        socket: None,
    }
}

fn subscription(live: &LiveSubscription) -> Subscription {
    Subscription {
        client_id: live.client_id.to_string(),
        filter: live.filter.as_str().to_owned(),
        qos: live.options.qos as u8,
        no_local: live.options.no_local,
        retain_as_published: live.options.retain_as_published,
        identifier: live.identifier.map(Into::into),
        persistent: false,
    }
}

/// Asks for the subscriptions of the node's clean sessions, in the order of client ID and filter.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct LiveSubscriptions {
    /// Only this client.
    pub(crate) client_id: Option<String>,
    /// Only subscriptions that match this topic.
    pub(crate) topic: Option<String>,
    /// Only subscriptions with exactly this filter.
    pub(crate) filter: Option<String>,
    /// Only subscriptions after this client ID and filter.
    pub(crate) after: Option<(String, String)>,
    pub(crate) limit: usize,
}

impl Query for LiveSubscriptions {
    const NAME: &'static str = "live_subscriptions";
    type Reply = Leading<Subscription>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let Ok(topic) = self.topic.clone().map(TopicName::new).transpose() else {
            return Leading { items: Vec::new(), has_more: false };
        };
        // The table is not sorted by client ID, so keep the smallest keys seen so far, and one more to detect the end.
        let mut first = BTreeMap::new();
        let keep = |live: LiveSubscription| {
            if self.selects(&live, topic.as_ref()) {
                first.insert((live.client_id.clone(), live.filter.as_byte_string().clone()), live);
                if first.len() > self.limit.saturating_add(1) {
                    first.pop_last();
                }
            }
        };
        match (&self.client_id, &topic) {
            (Some(id), _) => {
                local.broker.connection(id).iter().flat_map(LiveConnection::subscriptions).for_each(keep)
            }
            (None, Some(topic)) => local.broker.subscriptions_matching(topic).into_iter().for_each(keep),
            (None, None) => local.broker.visit_subscriptions(keep).await,
        }
        Leading::take(first.values().map(subscription), self.limit)
    }
}

impl LiveSubscriptions {
    fn selects(&self, live: &LiveSubscription, topic: Option<&TopicName>) -> bool {
        let key = (&*live.client_id, live.filter.as_str());
        self.after.as_ref().is_none_or(|(client_id, filter)| key > (client_id.as_str(), filter.as_str()))
            && self.filter.as_ref().is_none_or(|filter| filter == key.1)
            && topic.is_none_or(|topic| live.filter.matches(topic))
    }
}

/// Asks for the messages in the mailbox of a connection, oldest first. Their positions are counted from 1.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct MailboxMessages {
    pub(crate) client_id: String,
    /// Only messages with this topic.
    pub(crate) topic: Option<String>,
    /// Only messages after this position.
    pub(crate) after: u64,
    pub(crate) limit: usize,
    pub(crate) with_payload: bool,
}

impl Query for MailboxMessages {
    const NAME: &'static str = "mailbox_messages";
    type Reply = Leading<QueuedMessage>;

    async fn answer(self, local: &Arc<Local>) -> Self::Reply {
        let skip = usize::try_from(self.after).unwrap_or(usize::MAX);
        let connection = local.broker.connection(&self.client_id);
        let peeked = connection.map(|connection| connection.peek(self.topic.as_deref(), skip, self.limit));
        let (deliveries, has_more) = peeked.unwrap_or_default();
        let queued = |(position, Delivery { message, qos, .. }): (usize, Delivery)| {
            let bytes = message.payload();
            QueuedMessage {
                position: position as u64,
                persistent: false,
                topic: message.topic().to_string(),
                qos: qos as u8,
                size: bytes.len() as u64,
                publisher: message.publisher().to_string(),
                received_ms: None,
                dead_letter: None,
                expires_ms: message.expires_at().map(|at| local.time_of(at)),
                payload: self.with_payload.then(|| payload::describe(bytes, bytes.len(), PAYLOAD_BYTES)),
            }
        };
        let leading = Leading::take(deliveries.into_iter().map(queued), self.limit);
        Leading { has_more: has_more || leading.has_more, ..leading }
    }
}
