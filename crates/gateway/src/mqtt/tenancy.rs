//! The connection's part of mount points and role limits: it translates the topics of messages, applies the rates and the
//! packet size, and tells MQTT 5 clients why they were refused, also by a stream.

use std::collections::BTreeMap;

use tokio::time::Instant;
use zwerm_access::MountError;
use zwerm_broker::{Admission, Attachment, STREAM_PREFIX, is_stream_filter};
use zwerm_transport::Link;
use zwerm_wire::{Packet, PacketId, Publish, ReasonProperties, Subscribe, TopicName};

use super::driver::Driver;
use crate::extension::Extension;
use crate::limits::rates::RateLimiter;

/// The state of a client with a mount point.
#[derive(Debug, Default)]
pub(super) struct Mounted {
    /// The refused packets that await their acknowledgment.
    refused: BTreeMap<PacketId, MountError>,
}

impl<L: Link, E: Extension> Driver<L, E> {
    /// Applies the limits and the mount point of a client before its CONNACK.
    pub(super) fn apply_tenancy(&mut self, attachment: &Attachment) {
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
            self.cold.get_or_insert_default().mounted = Some(Box::default());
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
    /// its `#` also matches. The reader of a stream has removed the mount point itself.
    pub(super) fn unmount(&self, topic: &TopicName) -> Option<TopicName> {
        if topic.starts_with(STREAM_PREFIX) {
            return Some(topic.clone());
        }
        let own = self.attachment.as_ref()?.mount()?.strip(topic)?;
        TopicName::new(topic.as_byte_string().slice_ref(own)).ok()
    }

    /// Prepares the Reason String for a SUBSCRIBE with a filter that reads a stream or cannot be mounted.
    pub(super) fn note_filters(&mut self, subscribe: &Subscribe) {
        let Some(attachment) = &mut self.attachment else { return };
        let filters = subscribe.filters.iter().map(|entry| &entry.filter);
        if filters.clone().any(is_stream_filter) {
            attachment.limit_stream_packets(self.session.client_maximum_packet_size());
            // Only the replies of a connection with this state are examined.
            self.cold.get_or_insert_default();
        }
        let mut live = filters.filter(|filter| !is_stream_filter(filter));
        if let Some(mount) = attachment.mount()
            && let Some(error) = live.find_map(|filter| mount.filter(filter).err())
            && let Some(refused) = self.refused()
        {
            refused.insert(subscribe.packet_id, error);
        }
    }

    /// Adds a Reason String to the reply to a packet that a mount point, a limit or a stream has refused, and the
    /// IDs from which readers of streams can resume.
    #[cold]
    pub(super) fn add_reason_string(&mut self, packet: &mut Packet) {
        let mut of_stream = None;
        let (packet_id, properties) = match packet {
            Packet::PubAck(ack) | Packet::PubRec(ack) => (ack.packet_id, &mut ack.properties),
            Packet::SubAck(ack) => {
                of_stream = self.attachment.as_mut().and_then(|it| it.take_stream_reply(ack.packet_id));
                (ack.packet_id, &mut ack.properties)
            }
            Packet::ConnAck(connack) => {
                if let Some(error) = self.cold.as_ref().and_then(|cold| cold.rejection) {
                    connack.properties.reason_string = Some(error.to_string().into());
                }
                return;
            }
            _ => return,
        };
        let of_mount = self.refused().and_then(|refused| refused.remove(&packet_id));
        let mut reply = of_stream.unwrap_or_default();
        reply.reason_string = reply.reason_string.or(of_mount.map(|error| error.to_string().into()));
        if reply != ReasonProperties::default() && self.session.accepts_reason_strings() {
            *properties = Some(Box::new(reply));
        }
    }

    fn refused(&mut self) -> Option<&mut BTreeMap<PacketId, MountError>> {
        let wants_reasons = self.session.accepts_reason_strings();
        wants_reasons.then_some(&mut self.cold.as_mut()?.mounted.as_mut()?.refused)
    }
}
