//! Checks single packets against the rules of a service.

use std::num::{NonZeroU16, NonZeroU32};
use std::time::SystemTime;

use zwerm_wire::{ConnAckProperties, Connect, MessageProperties, Protocol, Publish, QoS, Subscribe};

use super::rules::{Authentication, Rule, Rules};
use super::sas;
use super::services::{DEVICE, HOST, PASSWORD, USER};

impl Rules {
    /// Returns when the client's token expires, if it has one.
    pub(super) fn check_connect(&self, connect: &Connect) -> Result<Option<SystemTime>, Rule> {
        Rule::Protocol.require(self.protocols.contains(&(connect.protocol, connect.bridge)))?;
        Rule::ClientId.require((self.is_valid_client_id)(&connect.client_id, connect.protocol))?;
        Rule::KeepAlive.require(usize::from(connect.keep_alive) <= self.max_keep_alive_s)?;
        self.check_other_user_properties(connect.properties.user.len())?;
        if let Some(will) = &connect.will {
            let allows_retain = (self.max_retained_bytes)(connect.protocol).is_some();
            Rule::Will.require(will.qos <= self.max_qos && (allows_retain || !will.retain))?;
            Rule::Will
                .require((self.allows_topic)(&will.topic) && will.delay as usize <= self.max_will_delay_s)?;
            self.check_topic_size(&will.topic)?;
        }
        self.authenticate(connect.username.as_deref().unwrap_or_default(), connect.password.as_deref())
    }

    fn authenticate(&self, user: &str, password: Option<&[u8]>) -> Result<Option<SystemTime>, Rule> {
        match self.authentication {
            Authentication::Certificate => {}
            Authentication::NamedCertificate => Rule::UserName.require(user == DEVICE)?,
            Authentication::Password => {
                Rule::UserName.require(user == USER)?;
                Rule::Password.require(password == Some(PASSWORD.as_bytes()))?;
            }
            Authentication::SharedAccessSignature => {
                Rule::UserName.require(user == format!("{HOST}/{DEVICE}/?api-version=2021-04-12"))?;
                let expiry = password.and_then(sas::verify).ok_or(Rule::Password)?;
                Rule::TokenExpired.require(SystemTime::now() < expiry)?;
                return Ok(Some(expiry));
            }
        }
        Ok(None)
    }

    /// Returns what an MQTT 5 client is told.
    pub(super) fn announced(&self) -> ConnAckProperties {
        ConnAckProperties {
            receive_maximum: u16::try_from(self.max_inflight).ok().and_then(NonZeroU16::new),
            maximum_qos: Some(self.max_qos).filter(|qos| *qos < QoS::ExactlyOnce),
            maximum_packet_size: u32::try_from(self.max_packet_bytes).ok().and_then(NonZeroU32::new),
            subscription_identifiers: Some(false),
            ..ConnAckProperties::default()
        }
    }

    pub(super) fn check_publish(
        &self,
        publish: &Publish,
        bytes: usize,
        protocol: Protocol,
    ) -> Result<(), Rule> {
        // CONNACK allows no topic aliases.
        let topic = publish.topic.as_ref().filter(|_| publish.topic_alias.is_none()).ok_or(Rule::Packet)?;
        let payload = publish.payload.len();
        Rule::Qos.require(publish.qos <= self.max_qos)?;
        Rule::Topic.require((self.allows_topic)(topic))?;
        self.check_topic_size(topic)?;
        Rule::Size.require(payload <= self.max_payload_bytes && bytes <= self.max_packet_bytes)?;
        let may_retain = (self.max_retained_bytes)(protocol).is_some_and(|limit| payload <= limit);
        Rule::Retain.require(may_retain || !publish.retain)?;
        publish.properties.as_deref().map_or(Ok(()), |properties| self.check_properties(properties))
    }

    fn check_properties(&self, properties: &MessageProperties) -> Result<(), Rule> {
        let user_bytes: usize = properties.user.iter().map(|(name, value)| name.len() + value.len()).sum();
        Rule::Properties.require(user_bytes <= self.max_user_property_bytes)?;
        let sizes = [
            properties.content_type.as_ref().map(|text| text.len()),
            properties.response_topic.as_ref().map(|topic| topic.len()),
            properties.correlation_data.as_ref().map(|data| data.len()),
        ];
        Rule::Properties.require(sizes.into_iter().flatten().all(|size| size <= self.max_property_bytes))
    }

    pub(super) fn check_subscribe(&self, subscribe: &Subscribe) -> Result<(), Rule> {
        Rule::Packet.require(subscribe.subscription_id.is_none())?;
        self.check_other_user_properties(subscribe.user.len())?;
        Rule::FiltersPerSubscribe.require(subscribe.filters.len() <= self.max_filters_per_subscribe)?;
        subscribe.filters.iter().try_for_each(|entry| {
            Rule::Qos.require(entry.options.qos <= self.max_qos)?;
            Rule::Topic.require((self.allows_filter)(entry.filter.as_str()))?;
            self.check_topic_size(entry.filter.as_str())
        })
    }

    pub(super) fn check_other_user_properties(&self, count: usize) -> Result<(), Rule> {
        Rule::Properties.require(self.allows_other_user_properties || count == 0)
    }

    fn check_topic_size(&self, topic: &str) -> Result<(), Rule> {
        Rule::TopicLevels.require(topic.split('/').count() <= self.max_topic_levels)?;
        Rule::TopicBytes.require(topic.len() <= self.max_topic_bytes)
    }
}
