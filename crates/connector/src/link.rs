//! The channels between the runtime and one run of an endpoint.
//!
//! All of them are bounded, and a full one makes its sender wait. The runtime always reads the events, so reporting
//! cannot deadlock with the flow of messages.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use zwerm_wire::{MessageProperties, QoS, TopicName};

use crate::definition::OnRejected;
use crate::failure::{Failure, Rejection};
use crate::message::{Message, MessageId};
use crate::retained::{RetainedSource, RetainedState};

/// The capacity of each channel. The runtime also limits the number and size of the unacknowledged messages.
const CAPACITY: usize = 1_024;

/// An endpoint's end of the link.
#[derive(Debug)]
pub struct Link {
    /// The messages to deliver, in order. Each must be reported as delivered or skipped, in any order.
    pub outbound: mpsc::Receiver<Arc<Message>>,
    /// Reports outcomes and the state of the connection.
    pub reporter: Reporter,
    /// Takes the messages to publish in the cluster, in order.
    pub inbound: mpsc::Sender<Inbound>,
    /// How many of this link's inbound messages the cluster has accepted, or has rejected permanently and counted. Only
    /// these may be acknowledged to the remote system.
    pub accepted: watch::Receiver<u64>,
    /// The retained messages, unless several workers share the topics.
    pub retained: Option<Arc<dyn RetainedSource>>,
}

/// The runtime's end of the link. The fields correspond to those of [`Link`].
#[derive(Debug)]
pub struct RuntimeEnd {
    /// Takes the messages to deliver.
    pub outbound: mpsc::Sender<Arc<Message>>,
    /// What the endpoint reports.
    pub events: mpsc::Receiver<Event>,
    /// The messages to publish.
    pub inbound: mpsc::Receiver<Inbound>,
    /// The number of finished inbound messages.
    pub accepted: watch::Sender<u64>,
    /// The answer to [`Event::Blocked`].
    pub sample: watch::Sender<Option<Arc<Message>>>,
}

impl Link {
    /// Creates both ends of a link.
    #[must_use]
    pub fn new(on_rejected: OnRejected) -> (Self, RuntimeEnd) {
        let (outbound_tx, outbound_rx) = mpsc::channel(CAPACITY);
        let (events_tx, events_rx) = mpsc::channel(CAPACITY);
        let (inbound_tx, inbound_rx) = mpsc::channel(CAPACITY);
        let (accepted_tx, accepted_rx) = watch::channel(0);
        let (sample_tx, sample_rx) = watch::channel(None);
        let reporter = Reporter { events: events_tx, sample: sample_rx, on_rejected };
        (
            Self {
                outbound: outbound_rx,
                reporter,
                inbound: inbound_tx,
                accepted: accepted_rx,
                retained: None,
            },
            RuntimeEnd {
                outbound: outbound_tx,
                events: events_rx,
                inbound: inbound_rx,
                accepted: accepted_tx,
                sample: sample_tx,
            },
        )
    }
}

/// A message to publish in the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Inbound {
    /// The local topic.
    pub topic: TopicName,
    /// The payload.
    pub payload: Bytes,
    /// The QoS.
    pub qos: QoS,
    /// The RETAIN flag.
    pub retain: bool,
    /// The MQTT 5 properties.
    pub properties: Option<Box<MessageProperties>>,
    /// The outbound message that this is a copy of. If the cluster rejects the copy, `on_rejected` applies to that one.
    pub original: Option<MessageId>,
}

/// What an endpoint reports to the runtime.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The remote system is usable. The text describes it, for example by its address and protocol version.
    Connected(String),
    /// The endpoint is disconnected on purpose, until it has messages to send.
    Idle,
    /// An operation failed, and the endpoint retries it by itself. `Connected` follows when it has succeeded.
    Retrying(Failure),
    /// The remote system has acknowledged these messages.
    Delivered(Vec<MessageId>),
    /// These messages were sent with QoS 0, so nothing shows whether they have arrived.
    Unconfirmed(Vec<MessageId>),
    /// The message is not meant for the remote system, for example because it came from there.
    Filtered(MessageId),
    /// The message cannot be delivered, and is removed from the queue.
    Skipped(MessageId, Rejection),
    /// The message cannot be delivered, and is moved to the dead letters.
    DeadLetter(MessageId, Rejection),
    /// The remote system has rejected all messages that the endpoint has. This asks for a [sample](Reporter::sample).
    Blocked,
    /// A message from the remote system, with this topic, was discarded.
    Discarded(String, Rejection),
    /// The state of the retained messages has changed.
    Retained(RetainedState),
    /// Something happened that only needs counting. The name is the label of a metric, such as `loop_detected`.
    Counted(&'static str),
}

/// Sends [`Event`]s to the runtime.
#[derive(Debug, Clone)]
pub struct Reporter {
    events: mpsc::Sender<Event>,
    sample: watch::Receiver<Option<Arc<Message>>>,
    on_rejected: OnRejected,
}

impl Reporter {
    /// Reports an event.
    ///
    /// # Errors
    /// Fails if the runtime has closed the link.
    pub async fn report(&self, event: Event) -> Result<(), Failure> {
        self.events.send(event).await.map_err(|_| Self::closed())
    }

    /// Applies `on_rejected` to a message that cannot be delivered.
    ///
    /// # Errors
    /// Fails if the connector must stop instead of skipping the message. The endpoint returns that failure.
    pub async fn reject(&self, message: &Message, rejection: Rejection) -> Result<(), Failure> {
        match self.on_rejected {
            OnRejected::DeadLetter => self.report(Event::DeadLetter(message.id, rejection)).await,
            OnRejected::Skip => self.report(Event::Skipped(message.id, rejection)).await,
            OnRejected::Stop => Err(Failure::stop(&message.topic, &rejection)),
        }
    }

    /// Takes the message that the runtime has found further back in the queue since [`Event::Blocked`]. Sending it shows
    /// whether the remote system rejects everything. It needs no report, because it is offered again in its turn.
    pub fn sample(&mut self) -> Option<Arc<Message>> {
        let sample = self.sample.borrow_and_update();
        sample.clone().filter(|_| sample.has_changed())
    }

    /// Returns whether a rejected message becomes a dead letter.
    pub(crate) fn keeps_dead_letters(&self) -> bool {
        self.on_rejected == OnRejected::DeadLetter
    }

    /// Returns whether a rejected message stops the connector. Earlier messages should be delivered first.
    #[must_use]
    pub fn stops_on_rejection(&self) -> bool {
        self.on_rejected == OnRejected::Stop
    }

    /// Returns the failure with which an endpoint ends when the runtime has closed the link.
    #[must_use]
    pub fn closed() -> Failure {
        Failure::temporary("the connector is stopping")
    }
}
