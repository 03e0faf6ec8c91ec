//! The session or connector that a replay copies messages to. Start at [`Target::copy`].

use serde_json::Value;
use zwerm_access::ClientKind;
use zwerm_api_types::{ReplayRequest, connector_of};
use zwerm_broker::{ID_PROPERTY, TIME_PROPERTY};
use zwerm_cluster::{ClusterData, ShardError, StreamEntry, StreamError};
use zwerm_connector::Invalid;
use zwerm_state_machine::limits::MAX_LISTED_SUBSCRIPTIONS;
use zwerm_state_machine::message::content_size;
use zwerm_state_machine::records::{Deliver, Message, QueueLimit, Refusal, Subscription, UserProperty};
use zwerm_state_machine::{MessageId, format_time};
use zwerm_wire::{TopicFilter, TopicName};

use crate::changes::ConnectorsError;
use crate::message_id::to_worker;
use crate::session::client_id;

const CLIENT_QOS_0: &str = "the client subscribes with QoS 0, so it loses the copies that are on their way when it \
                            disconnects; let it subscribe with QoS 1";
const BRIDGE_QOS_0: &str = "some messages were published with QoS 0, and a bridge keeps that unless its entry of out has min_qos = 1, so \
                            they can be lost on the way";
const REPUBLISH_QOS_0: &str = "some messages were published with QoS 0, and are republished with it unless the connector sets \
                               qos = 1, so offline or slow subscribers can miss them";

/// The target's queue and subscriptions at one moment.
#[derive(Debug, Default)]
pub(super) struct Target {
    client_id: String,
    subscriptions: Vec<(TopicFilter, Subscription)>,
    limit: QueueLimit,
    /// What a copy with QoS 0 risks. The other types of connectors deliver it like any other.
    qos0_warning: Option<&'static str>,
    /// The size of the queue, including the copies that are about to be appended.
    messages: u64,
    bytes: u64,
}

/// Returns the client ID of the session that a request names.
pub(super) fn target_id(cluster: &ClusterData, request: &ReplayRequest) -> Result<String, Invalid> {
    match (&request.to_client, &request.to_connector) {
        (Some(id), None) if ClientKind::of(id) == ClientKind::Connector => Err(Invalid::new(
            "to_client",
            "the client ID is reserved for a connector; name it in to_connector",
        )),
        (Some(id), None) => Ok(id.clone()),
        (None, Some(name)) => match cluster.control.state().connectors().get(name) {
            Some(connector) if connector.stream.is_none() => Ok(client_id(name, 0)),
            Some(_) => Err(Invalid::new("to_connector", "a stream cannot be the target of a replay")),
            None => Err(Invalid::new(
                "to_connector",
                "no connector has this name; see `zwerm ctl connector list`",
            )),
        },
        _ => Err(Invalid::new("", "set exactly one of to_client and to_connector")),
    }
}

/// Returns the error for a target without a persistent session.
pub(super) fn no_session(client_id: &str) -> ConnectorsError {
    ConnectorsError::Target(format!(
        "{client_id:?} has no persistent session; connect it with one and subscribe first, and include its mount point \
         in the ID, as `zwerm ctl client list` shows it"
    ))
}

fn qos0_warning(cluster: &ClusterData, client_id: &str) -> Option<&'static str> {
    let control = cluster.control.state();
    let connector = connector_of(client_id).and_then(|name| control.connectors().get(name));
    let document = connector.and_then(|it| serde_json::from_str::<Value>(&it.document).ok());
    match document.as_ref().and_then(|document| document["type"].as_str()) {
        None => Some(CLIENT_QOS_0),
        Some("mqtt") => Some(BRIDGE_QOS_0),
        Some("republish") => Some(REPUBLISH_QOS_0),
        Some(_) => None,
    }
}

impl Target {
    pub(super) async fn read(cluster: &ClusterData, client_id: &str) -> Result<Self, ConnectorsError> {
        let mut target = Self {
            client_id: client_id.to_owned(),
            qos0_warning: qos0_warning(cluster, client_id),
            ..Self::default()
        };
        target.refresh(cluster).await?;
        Ok(target)
    }

    /// Reads the subscriptions and the size of the queue from the shard.
    pub(super) async fn refresh(&mut self, cluster: &ClusterData) -> Result<(), ConnectorsError> {
        let client_id = self.client_id.as_str();
        let listing = cluster.describe_queue(client_id, u64::MAX).await.map_err(|error| match error {
            ShardError::Refused(Refusal::NoSession) => no_session(client_id),
            ShardError::Refused(Refusal::Limit) => ConnectorsError::Target(format!(
                "{client_id:?} has more than {MAX_LISTED_SUBSCRIPTIONS} subscriptions, which is too many for a replay"
            )),
            _ => StreamError::Unavailable.into(),
        })?;
        let details = listing.details.unwrap_or_default();
        if details.subscriptions.is_empty() {
            return Err(ConnectorsError::Target(format!(
                "{client_id:?} has no subscriptions, and a replay copies only the messages that match them; subscribe first"
            )));
        }
        let parse = |record: Subscription| Some((TopicFilter::new(record.filter.as_str()).ok()?, record));
        self.subscriptions = details.subscriptions.into_iter().filter_map(parse).collect();
        self.limit = details.limit.unwrap_or_default();
        self.messages = details.messages;
        self.bytes = details.bytes;
        Ok(())
    }

    fn is_connector(&self) -> bool {
        ClientKind::of(&self.client_id) == ClientKind::Connector
    }

    /// Returns a warning if nothing will acknowledge a copy on its way to a subscriber.
    pub(super) fn warn_about(&self, copy: &Deliver) -> Option<&'static str> {
        self.qos0_warning.filter(|_| copy.message.as_ref().is_some_and(|message| message.qos == 0))
    }

    /// Returns whether a subscription matches a message for which there is no copy, which only No Local causes.
    pub(super) fn excludes_own(&self, topic: &TopicName) -> bool {
        self.subscriptions.iter().any(|(filter, it)| it.no_local && filter.matches(topic))
    }

    /// Returns the command that queues one copy of a message, if a subscription matches.
    pub(super) fn copy(
        &self,
        StreamEntry { id, message, .. }: &StreamEntry,
        topic: &TopicName,
    ) -> Option<Deliver> {
        let is_own = message.publisher == self.client_id;
        let matching = self
            .subscriptions
            .iter()
            .filter(|(filter, it)| filter.matches(topic) && !(is_own && it.no_local));
        let (shared, mut plain): (Vec<_>, Vec<_>) = matching.partition(|(filter, _)| filter.is_shared());
        // The client gets one copy, so a group counts only if no ordinary subscription matches, or none is acknowledged.
        let is_acknowledged = |(_, subscription): &&(_, Subscription)| subscription.qos > 0;
        let shared = match shared.iter().copied().find(is_acknowledged) {
            _ if plain.iter().any(is_acknowledged) => None,
            None => shared.first().copied().filter(|_| plain.is_empty()),
            acknowledged => acknowledged,
        };
        plain.retain(|_| shared.is_none());
        let used = || plain.iter().chain(&shared).map(|(_, subscription)| subscription);
        let granted = used().map(|subscription| subscription.qos).max()?;
        // For a client, history is a new publication. With QoS 0, it would be sent without a window, and lost with the connection.
        let published = if self.is_connector() { message.qos } else { 1 };
        let mut copy = Message {
            qos: published.min(granted).min(1),
            // An old value must not pass for the current one, here or at the other end of a bridge.
            retain: false,
            version: 0,
            moved: Some(Box::new(to_worker(*id))),
            ..Message::clone(message)
        };
        let mut group = String::new();
        // A connector reads the ID and the time from the record, and they would not survive a move to another worker.
        if !self.is_connector() {
            group.extend(shared.map(|(filter, _)| filter.as_str()));
            let added = [(ID_PROPERTY, id.to_string()), (TIME_PROPERTY, format_time(message.received_ms))];
            let added = added.map(|(name, value)| UserProperty { name: name.to_owned(), value });
            copy.properties.get_or_insert_default().user.extend(added);
        }
        Some(Deliver {
            client_id: self.client_id.clone(),
            message: Some(copy),
            qos: 1,
            identifiers: used().map(|subscription| subscription.identifier).filter(|id| *id > 0).collect(),
            group,
            ..Deliver::default()
        })
    }

    /// Accounts for a copy, and returns false if it has to wait. Half of the queue stays free for live messages.
    pub(super) fn reserve(&mut self, id: MessageId, copy: &Deliver) -> Result<bool, ConnectorsError> {
        // The leader adds a flag to the properties, which counts too.
        let bytes = copy.message.as_ref().map_or(0, content_size) as u64 + 2;
        if self.limit.is_exceeded(1, bytes) {
            return Err(ConnectorsError::Target(format!(
                "the message {id} is larger than the whole queue of {:?}; raise that limit, or continue from this ID to \
                 omit the message",
                self.client_id
            )));
        }
        let has_room = !self.limit.is_half_used(self.messages, self.bytes);
        (self.messages, self.bytes) = (self.messages + 1, self.bytes + bytes);
        Ok(has_room && !self.limit.is_exceeded(self.messages, self.bytes))
    }
}
