//! The session or connector that a replay copies messages to. Start at [`Target::copy`].

use zwerm_access::ClientKind;
use zwerm_api_types::ReplayRequest;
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

/// The target's queue and subscriptions at one moment.
#[derive(Debug)]
pub(super) struct Target {
    client_id: String,
    subscriptions: Vec<(TopicFilter, Subscription)>,
    limit: QueueLimit,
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

impl Target {
    pub(super) async fn read(cluster: &ClusterData, client_id: &str) -> Result<Self, ConnectorsError> {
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
        Ok(Self {
            client_id: client_id.to_owned(),
            subscriptions: details.subscriptions.into_iter().filter_map(parse).collect(),
            limit: details.limit.unwrap_or_default(),
            messages: details.messages,
            bytes: details.bytes,
        })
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
        let (mut shared, plain): (Vec<_>, Vec<_>) = matching.partition(|(filter, _)| filter.is_shared());
        // The client gets one copy, so a group counts only if no ordinary subscription matches.
        shared.truncate(usize::from(plain.is_empty()));
        let used = || plain.iter().chain(&shared).map(|(_, subscription)| subscription);
        let granted = used().map(|subscription| subscription.qos).max()?;
        let mut copy = Message {
            qos: message.qos.min(granted).min(1),
            // An old value must not pass for the current one, here or at the other end of a bridge.
            retain: false,
            version: 0,
            moved: Some(Box::new(to_worker(*id))),
            ..Message::clone(message)
        };
        let mut group = String::new();
        // A connector reads the ID and the time from the record, and they would not survive a move to another worker.
        if ClientKind::of(&self.client_id) != ClientKind::Connector {
            group.extend(shared.first().map(|(filter, _)| filter.as_str()));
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
