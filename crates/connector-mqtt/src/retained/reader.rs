//! Reads the remote broker's retained messages on a second connection, which has a clean session.
//!
//! They therefore take no room in the bridge's remote session, and no live message waits behind them. This connection does not
//! ask for Retain As Published, so the RETAIN flag marks exactly the stored values. Start at [`Reader::look_up`].

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use tokio::time::{Instant, timeout, timeout_at};
use zwerm_connector::{Context, Failure};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{
    Ack, Packet, PacketId, Protocol, Publish, QoS, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter,
    TopicName, Unsubscribe,
};

use crate::catch_up::CHECK_DELAY;
use crate::connection::{Connection, Loss, packet_id};
use crate::dialer::Dialer;
use crate::limits::Limits;
use crate::settings::Settings;

/// The most filters in one packet.
const MAX_FILTERS: usize = 32;
/// The most that one request may bring. It is read without a pause, because Mosquitto drops what a client is slow to take.
const MAX_BYTES: usize = 64 << 20;
/// What a value costs in memory besides its topic and payload.
const OVERHEAD_BYTES: usize = 256;
/// How long a broker may take to answer a request while it sends no value.
const TIMEOUT: Duration = Duration::from_secs(300);
/// How long a message that the bridge has sent may take to reach the reader, besides a round trip.
const ECHO_DELAY: Duration = Duration::from_secs(5);

/// What the broker has on one topic.
pub(super) enum RemoteValue {
    Stored(Box<Publish>),
    Missing,
    /// The bridge is not allowed to know.
    Hidden,
}

/// What ends the wait for an answer, besides a pause and a round trip that bring nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Until {
    Stored(usize),
    AnyMessage,
}

/// The answer to a set of filters.
#[derive(Default)]
struct Replay {
    values: Vec<Publish>,
    bytes: usize,
    refused: Vec<TopicFilter>,
}

/// A connection that is opened when it is needed.
pub(super) struct Reader<'a> {
    pub(super) settings: &'a Settings,
    pub(super) context: &'a Context,
    /// The address and the protocol of the bridge's own connection.
    pub(super) address: usize,
    pub(super) protocol: Protocol,
    pub(super) connection: Option<Connection>,
}

impl Reader<'_> {
    /// Returns the values of a few distinct topics. They fit in the broker's queue, so one that does not arrive is missing.
    pub(super) async fn look_up(&mut self, topics: &[&TopicName]) -> Result<Vec<RemoteValue>, Failure> {
        let filters: Vec<_> =
            topics.iter().filter_map(|topic| TopicFilter::new(topic.to_string()).ok()).collect();
        let Replay { values, refused, bytes } =
            self.replay(&filters, QoS::AtLeastOnce, Until::Stored(filters.len())).await?;
        if bytes > MAX_BYTES {
            return Err(Failure::temporary("the remote values of a few topics exceed 64 MiB"));
        }
        self.unsubscribe(&filters).await?;
        let values: HashMap<_, _> =
            values.into_iter().filter_map(|publish| Some((publish.topic.clone()?, publish))).collect();
        let value = |topic: &&TopicName| match values.get(*topic) {
            Some(publish) => RemoteValue::Stored(Box::new(publish.clone())),
            None if refused.iter().any(|filter| filter.matches(topic)) => RemoteValue::Hidden,
            None => RemoteValue::Missing,
        };
        Ok(topics.iter().map(value).collect())
    }

    /// Returns whether the reader receives the message that `send` publishes, or `None` if `send` returns false.
    ///
    /// Mosquitto grants every subscription, and applies its ACL to each message. Only this tells a hidden value from a missing one.
    pub(super) async fn receives(
        &mut self,
        topic: &TopicName,
        send: impl Future<Output = bool>,
    ) -> Result<Option<bool>, Failure> {
        let filters: Vec<_> = TopicFilter::new(topic.to_string()).into_iter().collect();
        self.replay(&filters, QoS::AtLeastOnce, Until::Stored(0)).await?;
        let mut is_received = None;
        if send.await {
            is_received =
                Some(!self.replay(&[], QoS::AtLeastOnce, Until::AnyMessage).await?.values.is_empty());
        }
        self.unsubscribe(&filters).await?;
        Ok(is_received)
    }

    /// Returns the values under a filter, and whether they are complete. The reader must be closed afterward.
    ///
    /// A broker silently drops what exceeds its queue. A large tree is therefore requested again together with one of its
    /// topics, whose second copy arrives only if there was still room after the tree. That does not expose a broker that
    /// drops its oldest messages instead.
    pub(super) async fn list(&mut self, filter: &TopicFilter) -> Result<(Vec<Publish>, bool), Failure> {
        // Over MQTT 3.1.1, a client cannot widen Mosquitto's window of 20 messages, but QoS 0 bypasses it.
        let qos = if self.protocol == Protocol::V5 { QoS::AtLeastOnce } else { QoS::AtMostOnce };
        let limit = self.settings.max_retained_fetch;
        let Replay { values, refused, bytes } =
            self.replay(std::slice::from_ref(filter), qos, Until::Stored(limit)).await?;
        let marker = values.first().filter(|_| values.len() >= limit && filter.has_wildcard());
        let Some(marker) = marker.and_then(|first| TopicFilter::new(first.topic.as_ref()?.to_string()).ok())
        else {
            return Ok((values, refused.is_empty() && bytes <= MAX_BYTES));
        };
        self.connection = None;
        let mut values =
            self.replay(&[filter.clone(), marker.clone()], qos, Until::Stored(usize::MAX)).await?.values;
        let is_marker =
            |publish: &mut Publish| publish.topic.as_ref().is_some_and(|topic| marker.matches(topic));
        let mut copies: Vec<_> = values.extract_if(.., is_marker).collect();
        let is_complete = copies.len() > 1;
        values.extend(copies.pop());
        Ok((values, is_complete))
    }

    pub(super) async fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close().await;
        }
    }

    async fn unsubscribe(&mut self, filters: &[TopicFilter]) -> Result<(), Failure> {
        if let Some(connection) = &mut self.connection {
            let outcome = timeout(TIMEOUT, unsubscribe(connection, filters)).await;
            let outcome = outcome.unwrap_or(Err(ClientError::Unexpected("no answer to UNSUBSCRIBE")));
            outcome.map_err(|error| Loss::from(error).failure)?;
        }
        Ok(())
    }

    async fn replay(&mut self, filters: &[TopicFilter], qos: QoS, until: Until) -> Result<Replay, Failure> {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => Dialer::dial_reader(self.settings, self.context, self.address, self.protocol).await?,
        };
        let replayed = replay(self.connection.insert(connection), filters, qos, until).await;
        replayed.map_err(|error| Loss::from(error).failure)
    }
}

/// Subscribes, and collects the values.
async fn replay(
    connection: &mut Connection,
    filters: &[TopicFilter],
    qos: QoS,
    until: Until,
) -> Result<Replay, ClientError> {
    let (enough, pause) = match until {
        Until::Stored(enough) => (enough, CHECK_DELAY),
        Until::AnyMessage => (1, ECHO_DELAY),
    };
    let Connection { client, limits, .. } = connection;
    let options = SubscribeOptions { qos: qos.min(limits.max_qos), ..SubscribeOptions::default() };
    let mut unanswered = packets(filters, limits);
    for (&packet_id, filters) in &unanswered {
        let filters =
            filters.iter().map(|filter| SubscribeFilter { filter: filter.clone(), options }).collect();
        client.queue(&Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters,
        }))?;
    }
    let mut replay = Replay::default();
    let (mut progress_at, mut ping) = (Instant::now(), None);
    while !(unanswered.is_empty()
        && (replay.values.len() >= enough
            || replay.bytes > MAX_BYTES
            || ping.is_some_and(|ping| client.has_answered(ping))))
    {
        match client.buffered_packet()? {
            Some(Packet::Publish(publish)) => {
                if let Some(id) = publish.packet_id {
                    client.queue(&Packet::PubAck(Ack::success(id)))?;
                }
                if publish.retain || until == Until::AnyMessage {
                    replay.bytes +=
                        OVERHEAD_BYTES + publish.payload.len() + publish.topic.as_deref().map_or(0, str::len);
                    replay.values.push(publish);
                    (progress_at, ping) = (Instant::now(), None);
                }
            }
            Some(Packet::SubAck(suback)) => {
                let answered =
                    unanswered.remove(&suback.packet_id).unwrap_or_default().iter().zip(&suback.reasons);
                let refused = answered.filter(|(_, reason)| reason.is_error());
                replay.refused.extend(refused.map(|(filter, _)| filter.clone()));
                progress_at = Instant::now();
            }
            Some(_) => {}
            None if ping.is_some_and(|ping| client.has_answered(ping)) => {}
            None => {
                let wants_ping = ping.is_none() && unanswered.is_empty();
                let deadline = progress_at + if wants_ping { pause } else { TIMEOUT };
                if Instant::now() < deadline {
                    timeout_at(deadline, client.transfer(true)).await.unwrap_or(Ok(()))?;
                } else if wants_ping {
                    ping = Some(client.ping()?);
                } else {
                    return Err(ClientError::Unexpected("no answer to SUBSCRIBE"));
                }
            }
        }
    }
    Ok(replay)
}

/// Ends the subscriptions before the bridge sends copies, which would otherwise queue up in front of the next values.
async fn unsubscribe(
    Connection { client, limits, .. }: &mut Connection,
    filters: &[TopicFilter],
) -> Result<(), ClientError> {
    let mut unanswered = packets(filters, limits);
    for (&packet_id, filters) in &unanswered {
        client.queue(&Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user: Vec::new(),
            filters: filters.to_vec(),
        }))?;
    }
    while !unanswered.is_empty() {
        match client.receive().await? {
            Packet::UnsubAck(ack) => unanswered.retain(|id, _| *id != ack.packet_id),
            Packet::Publish(Publish { packet_id: Some(id), .. }) => {
                client.queue(&Packet::PubAck(Ack::success(id)))?
            }
            _ => {}
        }
    }
    Ok(())
}

fn packets<'a>(filters: &'a [TopicFilter], limits: &Limits) -> BTreeMap<PacketId, &'a [TopicFilter]> {
    (1..).map(packet_id).zip(filters.chunks(limits.max_filters_per_subscribe.min(MAX_FILTERS))).collect()
}
