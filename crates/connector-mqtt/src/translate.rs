//! Converts messages between the cluster and the remote broker, and records their hops.
//!
//! A bridge records the hop `CLUSTER` when it sends a message, and `CLUSTER:in` when it receives one. The second kind ends
//! loops of bridges that only receive. It does not stop another bridge of the same cluster from sending the message on, and
//! is then replaced by the first kind.
//!
//! A service may copy the hops into its reply, as Node-RED does. A message that is sent therefore also carries a hash of its
//! topic, and one that arrives on another topic is admitted. It keeps its hops, so it is not sent out again.

use std::time::Duration;

use bytes::Bytes;
use bytestring::ByteString;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_connector::{Inbound, Message, Rejection, via};
use zwerm_wire::{MessageProperties, Packet, PacketId, Protocol, Publish, QoS, TopicName, encoded_len};

use crate::connection::Connection;
use crate::property_bag;
use crate::routes::{Route, Routes, topic_name};

/// The user property with the hash of the topic on which a bridge has sent a message.
const TOPIC_PROPERTY: &str = "zwerm-topic";

fn topic_hash(topic: &TopicName) -> String {
    format!("{:08x}", xxh3_64(topic.as_bytes()) as u32)
}

/// Returns a PUBLISH without properties.
pub(crate) fn publish(topic: TopicName, payload: Bytes, qos: QoS, id: PacketId) -> Publish {
    Publish {
        dup: false,
        qos,
        retain: false,
        packet_id: (qos != QoS::AtMostOnce).then_some(id),
        topic: Some(topic),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: None,
        payload,
    }
}

/// How to send a message.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sending {
    pub(crate) qos: QoS,
    pub(crate) id: PacketId,
    pub(crate) may_retain: bool,
    /// How long the message has waited in the bridge.
    pub(crate) age: Duration,
}

/// The hops of this cluster's bridges.
#[derive(Debug, Clone)]
pub(crate) struct Translator {
    sent: ByteString,
    received: ByteString,
}

impl Translator {
    pub(crate) fn new(cluster_id: &str) -> Self {
        Self { sent: cluster_id.into(), received: format!("{cluster_id}:in").into() }
    }

    /// Returns whether a bridge of this cluster has sent the message before, or it has taken too many hops.
    pub(crate) fn is_looping(&self, message: &Message) -> bool {
        via::is_looping(message.properties.as_deref(), &self.sent)
    }

    /// Returns the PUBLISH for an outbound message, and its size.
    pub(crate) fn outbound(
        &self,
        message: &Message,
        route: &Route,
        connection: &Connection,
        sending: Sending,
    ) -> Result<(Packet, usize), Rejection> {
        let limits = &connection.limits;
        let protocol = connection.version.protocol;
        let topic = route.remote_topic(message)?;
        let for_bag = message.properties.as_deref().filter(|_| limits.has_property_bag);
        let topic = for_bag
            .and_then(|properties| property_bag::append(&topic, properties))
            .map_or(Ok(topic), topic_name)?;
        limits.check_topic(&topic)?;
        let properties =
            (protocol == Protocol::V5).then(|| self.outbound_properties(message, &topic, sending.age));
        properties.as_deref().map_or(Ok(()), |properties| limits.check_properties(properties))?;
        let can_retain = limits.allows_retain() && message.payload().len() <= limits.max_retained_size;
        let packet = Packet::Publish(Publish {
            retain: message.retain && sending.may_retain && can_retain,
            properties,
            ..publish(topic, message.payload().clone(), sending.qos, sending.id)
        });
        let size =
            encoded_len(&packet, protocol).map_err(|error| Rejection::new("too_large", error.to_string()))?;
        limits.check_size(size, message.payload().len())?;
        Ok((packet, size))
    }

    fn outbound_properties(
        &self,
        message: &Message,
        topic: &TopicName,
        age: Duration,
    ) -> Box<MessageProperties> {
        let mut properties = message.properties.clone().unwrap_or_default();
        let age_s = u32::try_from(age.as_secs()).unwrap_or(u32::MAX);
        properties.message_expiry =
            properties.message_expiry.map(|seconds| seconds.saturating_sub(age_s).max(1));
        for (_, list) in properties.user.iter_mut().filter(|(name, _)| name == via::PROPERTY) {
            *list =
                list.split(',').filter(|hop| *hop != &*self.received).collect::<Vec<_>>().join(",").into();
        }
        via::append(&mut properties, &self.sent);
        properties.user.retain(|(name, _)| name != TOPIC_PROPERTY);
        properties.user.push((ByteString::from_static(TOPIC_PROPERTY), topic_hash(topic).into()));
        properties
    }

    /// Returns the local message for a PUBLISH on `topic`, or `None` if it is looping.
    pub(crate) fn inbound(
        &self,
        routes: &Routes,
        topic: &TopicName,
        publish: Publish,
    ) -> Result<Option<Inbound>, Rejection> {
        let Publish { qos, retain, payload, properties, .. } = publish;
        let mut properties = properties.unwrap_or_default();
        let sent_on = properties.user.extract_if(.., |(name, _)| name == TOPIC_PROPERTY).last();
        let is_reply = sent_on.is_some_and(|(_, hash)| *hash != *topic_hash(topic));
        let has_passed = |hop| via::is_looping(Some(&properties), hop);
        if has_passed(&self.received) || (has_passed(&self.sent) && !is_reply) {
            return Ok(None);
        }
        let route = routes.for_remote(topic).ok_or_else(|| {
            let detail = "no entry of in matches; it comes from an earlier subscription of the remote session; if \
                          this continues, change client_id";
            Rejection::new("not_subscribed", detail)
        })?;
        via::append(&mut properties, &self.received);
        let topic = route.local_topic(topic)?;
        let qos = qos.clamp(route.min_qos, route.qos);
        Ok(Some(Inbound { topic, payload, qos, retain, properties: Some(properties), original: None }))
    }
}
