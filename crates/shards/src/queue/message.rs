//! A message read from a session queue, together with its delivery options.

use std::sync::Arc;

use smallvec::SmallVec;
use zwerm_state_machine::Queued;
use zwerm_state_machine::records::Message;
use zwerm_wire::QoS;

/// A message in the queue of a persistent session.
#[derive(Debug, Clone, PartialEq)]
pub struct QueuedMessage {
    /// The position in the queue. Positions start at 1 and are never reused.
    pub position: u64,
    /// The message.
    pub message: Arc<Message>,
    /// The QoS to deliver with.
    pub qos: QoS,
    /// The RETAIN flag to deliver with.
    pub retain: bool,
    /// The identifiers of the matching subscriptions.
    pub identifiers: SmallVec<u32, 1>,
    /// Whether a shared subscription picked this client.
    pub group: bool,
}

impl QueuedMessage {
    pub(super) fn new(queued: Queued, message: Arc<Message>) -> Self {
        let Queued { position, qos, retain, identifiers, group, .. } = queued;
        Self { position, message, qos, retain, identifiers, group }
    }
}
