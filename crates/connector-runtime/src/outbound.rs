//! Reads a worker's queue, selects the messages for the endpoint, and acknowledges those that are finished.
//!
//! Start at [`Outbound::feed`].

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;
use zwerm_api_types::connector_of;
use zwerm_broker::{Attachment, Delivery, Expiry, Stage};
use zwerm_cluster::ClusterData;
use zwerm_connector::{Condition, Message, MessageId, Metadata, NotJson};
use zwerm_state_machine::QueueIds;
use zwerm_wire::PacketId;

use crate::look_ahead::{self, Samples};
use crate::queue::Queue;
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
    ids: QueueIds,
    /// The last position that was read.
    pub(crate) position: u64,
    deliveries: Vec<Delivery>,
}

impl<'a> Outbound<'a> {
    pub(crate) fn new(ids: QueueIds, conditions: &'a [Condition], status: &'a Status) -> Self {
        Self { window: Window::default(), conditions, status, ids, position: 0, deliveries: Vec::new() }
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
            // A short read does not show that the queue is empty, because uncommitted acknowledgments also limit it.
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

    /// Removes messages from the queue that were set aside, and are dead letters now.
    pub(crate) fn release(&mut self, attachment: &mut Attachment, stored: &[Unfinished]) {
        for unfinished in stored {
            self.window.release(unfinished);
            acknowledge(attachment, unfinished.packet_id);
        }
    }

    /// Returns samples of the messages that have not been read.
    pub(crate) fn samples(&self, cluster: &ClusterData) -> Samples<'a> {
        let Self { conditions, status, .. } = *self;
        let is_selected =
            move |message: &Message| selects(conditions, &status.connector, message).unwrap_or(false);
        let queue = Queue::new(cluster, status.client_id.clone());
        look_ahead::samples(queue, self.position, self.window.topics(), is_selected)
    }

    fn admit(&mut self, attachment: &mut Attachment, delivery: &Delivery, now: Instant, now_ms: u64) {
        let Delivery { message: source, packet_id, retain, .. } = delivery;
        let position = packet_id.and_then(|packet_id| attachment.position_of(packet_id));
        debug_assert_eq!(position.is_some(), packet_id.is_some(), "a queued delivery has a position");
        debug_assert!(position.is_none_or(|it| it > self.position), "the queue is read once, in order");
        self.position = position.unwrap_or(self.position);
        let mut properties = source.properties().cloned().map(Box::new);
        if let Expiry::Remaining(seconds) = source.expiry(now) {
            properties.get_or_insert_default().message_expiry = Some(seconds);
        }
        let metadata = Metadata {
            id: position
                .map_or_else(|| MessageId(rand::random()), |position| self.ids.at(position, source.moved())),
            topic: source.topic().clone(),
            qos: source.qos(),
            retain: *retain,
            client: source.publisher().clone(),
            user: source.user().cloned(),
            received_ms: source.received_ms().unwrap_or(now_ms),
            properties,
        };
        let message = Message::new(metadata, source.payload().clone());
        let is_selected =
            selects(self.conditions, &self.status.connector, &message).unwrap_or_else(|NotJson| {
                self.status.count("not_json");
                false
            });
        // An interrupted move between queues leaves two copies.
        if !is_selected || (source.moved().is_some() && self.window.contains(message.id)) {
            self.status.filtered();
            return acknowledge(attachment, *packet_id);
        }
        let bytes = size(&message) * if self.conditions.is_empty() { 1 } else { PARSED_FACTOR };
        let message = Arc::new(message);
        let expires_at = source.expires_at();
        self.window.push(Unfinished { message, packet_id: *packet_id, expires_at, bytes });
    }
}

fn selects(conditions: &[Condition], connector: &str, message: &Message) -> Result<bool, NotJson> {
    // A shared subscription cannot have the No Local option.
    let is_foreign = connector_of(&message.client) != Some(connector);
    conditions.iter().try_fold(is_foreign, |is_met, condition| Ok(is_met && condition.matches(message)?))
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
