//! The QoS state of persistent sessions: inbound QoS 2 messages, and acknowledgments of outbound messages. Start at
//! [`Shard::receive`] and [`Shard::acknowledge`].

use zwerm_wire::QoS;

use crate::Shard;
use crate::message;
use crate::outbox::{Author, OutboxEntry, Target};
use crate::outcome::{APPLIED, Outcome};
use crate::records::shard_reply::Reply;
use crate::records::{Acknowledge, Complete, OutboxPending, Receive, Refusal};
use crate::session::{Received, Removed};

impl Shard {
    /// Stores a QoS 2 PUBLISH until its PUBREL. Duplicates are detected by packet ID.
    pub(crate) fn receive(&mut self, receive: &Receive) -> Outcome {
        let number = self.owned_session(&receive.client_id, receive.epoch)?;
        let packet_id = packet_id(receive.packet_id)?;
        let message = receive.message.as_ref().filter(|message| message.qos == 2).ok_or(Refusal::Invalid)?;
        message::validate_message(message)?;
        let session = self.sessions.get(&number).ok_or(Refusal::NoSession)?;
        if session.received.contains_key(&packet_id) {
            return APPLIED;
        }
        if self.outbox.is_full() {
            return Err(Refusal::Busy);
        }
        let retaining = self.owner(&receive.client_id).filter(|_| message.retain);
        let retained_topic_id = retaining.map_or(0, |entry| entry.topic_id(&message.topic));
        let received = Received {
            message: self.messages.store_referenced(message),
            bytes: message::size(message),
            retained_topic_id,
        };
        if let Some(session) = self.session_mut(number) {
            session.received.insert(packet_id, received);
            self.tally.received += 1;
        }
        APPLIED
    }

    /// Handles PUBREL by moving the message to the outbox. The reply for a retained message names its entry, because
    /// PUBCOMP must wait until it is stored (P5).
    pub(crate) fn complete(&mut self, complete: &Complete) -> Outcome {
        let number = self.owned_session(&complete.client_id, complete.epoch)?;
        let packet_id = packet_id(complete.packet_id)?;
        let stored = self.sessions.get(&number).and_then(|session| session.received.get(&packet_id)).copied();
        let pending = |sequence| Reply::OutboxPending(OutboxPending { sequence });
        let Some(Received { message, bytes, retained_topic_id }) = stored else {
            // This may repeat a PUBREL whose connection ended while its PUBCOMP waited.
            return self.outbox.last_retained(&complete.client_id).map(pending).ok_or(Refusal::UnknownPacket);
        };
        if let Some(session) = self.session_mut(number) {
            session.received.remove(&packet_id);
            if session.received.is_empty() {
                // An emptied B-tree keeps its root.
                session.received.clear();
            }
            self.tally.received -= 1;
        }
        if retained_topic_id == 0 {
            self.outbox.push(OutboxEntry::new(message, Target::All, bytes));
            return APPLIED;
        }
        let client = complete.client_id.as_str().into();
        let author = Author { client, topic_id: retained_topic_id, is_will: false };
        self.outbox.push(OutboxEntry::with_author(message, author, bytes));
        Ok(pending(self.outbox.last()))
    }

    /// Applies PUBACK, PUBREC and PUBCOMP. Idempotent.
    pub(crate) fn acknowledge(&mut self, acknowledge: &Acknowledge) -> Outcome {
        let number = self.owned_session(&acknowledge.client_id, acknowledge.epoch)?;
        let Some(session) = self.sessions.get_mut(&number).map(std::sync::Arc::make_mut) else {
            return Err(Refusal::NoSession);
        };
        self.queued.subtract(session.queue.usage());
        let exceeded_window = session.exceeds_qos2_window();
        let mut has_removed_qos2 = false;
        let messages = &mut self.messages;
        let mut release = |removed: Removed| {
            has_removed_qos2 |= removed.options.qos == QoS::ExactlyOnce;
            messages.release(removed.message);
        };
        for position in &acknowledge.received {
            session.queue.release(*position).into_iter().for_each(&mut release);
        }
        for position in &acknowledge.done {
            match session.queue.finish(*position) {
                Some(removed) => release(removed),
                None => self.drop_counts.revoke(number, *position),
            }
        }
        self.queued.add(session.queue.usage());
        if exceeded_window && has_removed_qos2 {
            self.touched.push(session.client().clone());
        }
        APPLIED
    }
}

fn packet_id(field: u32) -> Result<u16, Refusal> {
    u16::try_from(field).ok().filter(|packet_id| *packet_id > 0).ok_or(Refusal::Invalid)
}
