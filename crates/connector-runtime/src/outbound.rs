//! Reads a worker's queue, selects the messages for the endpoint, and acknowledges those that are finished.
//!
//! Start at [`Outbound::feed`].

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;
use zwerm_api_types::connector_of;
use zwerm_broker::{Attachment, Delivery, Expiry, Stage};
use zwerm_connector::{Condition, Message, MessageId, Metadata, NotJson};
use zwerm_wire::PacketId;

use crate::status::Status;
use crate::window::{Unfinished, Window};

/// The most messages that are read at once.
pub(crate) const MAX_READ: usize = 256;
/// The most reads before other work gets a turn.
const MAX_READS: usize = 8;
/// Roughly how many times larger a message is together with its parsed JSON.
const PARSED_FACTOR: usize = 4;

/// Why [`Outbound::feed`] has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fed {
    /// Nothing can be read now. The attachment signals when that changes.
    Everything,
    /// More can be read at once.
    Part,
    /// The endpoint has to take messages from the link first.
    LinkFull,
    /// The endpoint has to finish messages first.
    WindowFull,
}

/// The outbound half of a worker.
#[derive(Debug)]
pub(crate) struct Outbound<'a> {
    pub(crate) window: Window,
    conditions: &'a [Condition],
    status: &'a Status,
    /// The first half of the ID of each queued message.
    id_prefix: u128,
    deliveries: Vec<Delivery>,
}

impl<'a> Outbound<'a> {
    pub(crate) fn new(
        cluster_id: &str,
        session_number: u64,
        conditions: &'a [Condition],
        status: &'a Status,
    ) -> Self {
        let id_prefix = id_prefix(cluster_id, &status.client_id, session_number);
        Self { window: Window::default(), conditions, status, id_prefix, deliveries: Vec::new() }
    }

    /// Gives the link as many messages as it and the window can take.
    pub(crate) fn feed(
        &mut self,
        attachment: &mut Attachment,
        link: &mpsc::Sender<Arc<Message>>,
        now_ms: u64,
    ) -> Fed {
        let now = Instant::now();
        for _ in 0..MAX_READS {
            loop {
                let Ok(permit) = link.try_reserve() else { return Fed::LinkFull };
                let Some(next) = self.window.next_unsent() else { break };
                if next.expires_at.is_some_and(|at| at <= now) {
                    let id = next.message.id;
                    self.finish(attachment, id);
                    self.status.expired();
                } else {
                    permit.send(Arc::clone(&next.message));
                }
            }
            if self.window.room() == 0 {
                return Fed::WindowFull;
            }
            let mut deliveries = std::mem::take(&mut self.deliveries);
            attachment.take(self.window.room().min(link.capacity()).min(MAX_READ), &mut deliveries);
            // A short read does not show that the queue is empty, because uncommitted acknowledgements also limit it.
            let is_empty = deliveries.is_empty();
            for delivery in deliveries.drain(..) {
                self.admit(attachment, &delivery, now, now_ms);
            }
            self.deliveries = deliveries;
            if is_empty {
                return Fed::Everything;
            }
        }
        Fed::Part
    }

    /// Removes a message from the window and from the queue. Returns `None` if it is finished already.
    pub(crate) fn finish(&mut self, attachment: &mut Attachment, id: MessageId) -> Option<Arc<Message>> {
        let Unfinished { message, packet_id, .. } = self.window.finish(id)?;
        acknowledge(attachment, packet_id);
        Some(message)
    }

    fn admit(&mut self, attachment: &mut Attachment, delivery: &Delivery, now: Instant, now_ms: u64) {
        let Delivery { message: source, packet_id, retain, .. } = delivery;
        let position = packet_id.and_then(|packet_id| attachment.position_of(packet_id));
        let mut properties = source.properties().cloned().map(Box::new);
        if let Expiry::Remaining(seconds) = source.expiry(now) {
            properties.get_or_insert_default().message_expiry = Some(seconds);
        }
        let metadata = Metadata {
            id: MessageId(
                position.map_or_else(rand::random, |position| self.id_prefix | u128::from(position)),
            ),
            topic: source.topic().clone(),
            qos: source.qos(),
            retain: *retain,
            client: source.publisher().clone(),
            user: source.user().cloned(),
            received_ms: source.received_ms().unwrap_or(now_ms),
            properties,
        };
        let message = Message::new(metadata, source.payload().clone());
        if !self.selects(&message) {
            self.status.filtered();
            return acknowledge(attachment, *packet_id);
        }
        let bytes = size(&message) * if self.conditions.is_empty() { 1 } else { PARSED_FACTOR };
        let message = Arc::new(message);
        let expires_at = source.expires_at();
        self.window.push(Unfinished { message, packet_id: *packet_id, expires_at, bytes });
    }

    fn selects(&self, message: &Message) -> bool {
        // A shared subscription cannot have the No Local option.
        connector_of(&message.client) != Some(&self.status.connector)
            && self.conditions.iter().all(|condition| {
                condition.matches(message).unwrap_or_else(|NotJson| {
                    self.status.count("not_json");
                    false
                })
            })
    }
}

fn acknowledge(attachment: &mut Attachment, packet_id: Option<PacketId>) {
    if let Some(packet_id) = packet_id {
        attachment.acknowledged(packet_id, Stage::Done);
    }
}

/// Returns the bytes of everything whose size the publisher chooses.
fn size(message: &Message) -> usize {
    let properties = message.properties.as_ref().map_or(0, |properties| {
        let user = properties.user.iter().map(|pair| size_of_val(pair) + pair.0.len() + pair.1.len());
        user.sum::<usize>()
            + properties.correlation_data.as_ref().map_or(0, |data| data.len())
            + properties.content_type.as_ref().map_or(0, |text| text.len())
            + properties.response_topic.as_ref().map_or(0, |topic| topic.len())
    });
    message.payload().len() + message.topic.len() + message.client.len() + properties
}

/// A session never reuses a position, and a shard never reuses a session number, so no two messages get the same ID.
fn id_prefix(cluster_id: &str, client_id: &str, session_number: u64) -> u128 {
    u128::from(xxh3_64(format!("{cluster_id}\0{client_id}\0{session_number}").as_bytes())) << 64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_ids_do_not_change_between_versions() {
        // Receivers compare the IDs that they got before and after an upgrade.
        assert_eq!(
            MessageId(id_prefix("cluster", "$connector/db", 7) | 300).to_string(),
            "0ce79b77-69af-48a7-0000-00000000012c"
        );
    }
}
