//! The connection's part of mount points and role limits: it translates the topics of messages, applies the rates and the
//! packet size, and tells MQTT 5 clients why they were refused.

use std::collections::BTreeMap;

use tokio::time::Instant;
use zwerm_access::MountError;
use zwerm_broker::{Admission, Attachment};
use zwerm_transport::Link;
use zwerm_wire::{Connect, Packet, PacketId, Protocol, Publish, ReasonProperties, Subscribe, TopicName};

use super::driver::Driver;
use crate::extension::Extension;
use crate::limits::rates::RateLimiter;

/// The state of a client with a mount point.
#[derive(Debug)]
pub(super) struct Mounted {
    /// The refused packets that await their acknowledgement, or `None` if the client accepts no Reason String in those.
    refused: Option<BTreeMap<PacketId, MountError>>,
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Applies the limits and the mount point of a client before its CONNACK.
    pub(super) fn apply_tenancy(&mut self, connect: &Connect, attachment: &Attachment) {
        let mut rate = self.shared.config.client_rate;
        if let Some(limits) = attachment.limits() {
            let max_packet_size = limits.max_packet_size.unwrap_or(u32::MAX);
            self.decoder.limit_packet_size(max_packet_size);
            self.session.restrict(max_packet_size, limits.max_session_expiry.unwrap_or(u32::MAX));
            rate = rate.within(limits);
        }
        if let Some(rates) = RateLimiter::new(rate, Instant::now()) {
            self.cold.get_or_insert_default().rates = Some(rates);
        }
        if attachment.mount().is_some() {
            let wants_reasons = connect.protocol == Protocol::V5
                && connect.properties.request_problem_information != Some(false);
            self.cold.get_or_insert_default().mounted =
                Some(Box::new(Mounted { refused: wants_reasons.then(BTreeMap::new) }));
        }
    }

    pub(super) fn is_mounted(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.mounted.is_some())
    }

    /// Returns the message of a mounted client with its full topic, or refuses it.
    pub(super) fn mount_publish(&mut self, publish: Publish) -> Option<Publish> {
        let attachment = self.attachment.as_mut()?;
        match attachment.mount()?.topic(publish.topic.as_ref()?) {
            Ok(topic) => Some(Publish { topic: Some(topic), ..publish }),
            Err(error) => {
                let packet_id = publish.packet_id;
                self.busy = attachment.reject_unmountable(publish, error) == Admission::Busy;
                self.refused()?.insert(packet_id?, error);
                None
            }
        }
    }

    /// Returns the topic of a delivery as a mounted client sees it. There is none for the parent of the mount point, which
    /// its `#` also matches.
    pub(super) fn unmount(&self, topic: &TopicName) -> Option<TopicName> {
        let own = self.attachment.as_ref()?.mount()?.strip(topic)?;
        TopicName::new(topic.as_byte_string().slice_ref(own)).ok()
    }

    /// Remembers why the broker will refuse a filter, if it cannot be mounted.
    pub(super) fn note_unmountable(&mut self, subscribe: &Subscribe) {
        if let Some(mount) = self.attachment.as_ref().and_then(Attachment::mount)
            && let Some(error) = subscribe.filters.iter().find_map(|entry| mount.filter(&entry.filter).err())
            && let Some(refused) = self.refused()
        {
            refused.insert(subscribe.packet_id, error);
        }
    }

    /// Adds a Reason String to the reply to a packet that a mount point or a limit has refused.
    #[cold]
    pub(super) fn add_reason_string(&mut self, packet: &mut Packet) {
        let (packet_id, properties) = match packet {
            Packet::PubAck(ack) | Packet::PubRec(ack) => (ack.packet_id, &mut ack.properties),
            Packet::SubAck(ack) => (ack.packet_id, &mut ack.properties),
            Packet::ConnAck(connack) => {
                if let Some(error) = self.cold.as_ref().and_then(|cold| cold.rejection) {
                    connack.properties.reason_string = Some(error.to_string().into());
                }
                return;
            }
            _ => return,
        };
        if let Some(error) = self.refused().and_then(|refused| refused.remove(&packet_id)) {
            let reason_string = Some(error.to_string().into());
            *properties = Some(Box::new(ReasonProperties { reason_string, user: Vec::new() }));
        }
    }

    fn refused(&mut self) -> Option<&mut BTreeMap<PacketId, MountError>> {
        self.cold.as_mut()?.mounted.as_mut()?.refused.as_mut()
    }
}
