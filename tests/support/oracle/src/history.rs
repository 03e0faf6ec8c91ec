//! The history: a totally ordered log of what the clients observed.
//!
//! A harness records an event whenever a client sends or receives something. A single process writes the history, so
//! the events are in the order in which they happened at the clients. Start at [`History::push`].

use std::sync::Arc;
use std::time::Duration;

/// Everything that clients sent and received in one run.
#[derive(Debug, Clone, Default)]
pub struct History {
    pub(crate) events: Vec<Event>,
}

/// One thing that a client sent or received, or one fault.
#[derive(Debug, Clone)]
pub struct Event {
    /// The time since the start of the run. It never decreases.
    pub at: Duration,
    /// The client ID, or for a fault the name of its source.
    pub client: Arc<str>,
    /// The number of the client's connection, counted from 1 in the order of the CONNECT packets.
    pub connection: u32,
    /// The kind of event and its details.
    pub kind: EventKind,
}

/// The kind of an event. A message is identified by a number in its payload. No two PUBLISH packets share a number,
/// except for retransmissions with DUP, and each will has its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The client sent CONNECT.
    Connect {
        /// Clean Session or Clean Start.
        clean: bool,
        /// The session expiry interval in seconds. `u32::MAX` means unlimited, as in MQTT 3.1.1 with Clean Session 0.
        expiry: u32,
        /// The will, if there is one.
        will: Option<Will>,
    },
    /// The client received a successful CONNACK.
    ConnAck {
        /// Session Present.
        present: bool,
        /// The session expiry interval, if the server overrode it.
        expiry: Option<u32>,
    },
    /// The client received a CONNACK that rejects the connection.
    Refused {
        /// The reason code.
        reason: u8,
    },
    /// The client sent SUBSCRIBE.
    Subscribe {
        /// The packet ID.
        packet_id: u16,
        /// The filters, in order.
        filters: Vec<Filter>,
    },
    /// The client received SUBACK.
    SubAck {
        /// The packet ID of the SUBSCRIBE.
        packet_id: u16,
        /// One result per filter, in order.
        granted: Vec<Granted>,
    },
    /// The client sent UNSUBSCRIBE.
    Unsubscribe {
        /// The filters, exactly as they were subscribed to.
        filters: Vec<Arc<str>>,
    },
    /// A client whose subscriptions change and overlap sent SUBSCRIBE or UNSUBSCRIBE for one filter, after its CONNACK.
    /// Such a client records no [`Subscribe`](Self::Subscribe) or [`Unsubscribe`](Self::Unsubscribe).
    ChangeSent {
        /// The packet ID.
        packet_id: u16,
        /// The filter.
        filter: Arc<str>,
        /// What it subscribes with, or `None` if it unsubscribes.
        subscription: Option<NewSubscription>,
    },
    /// The client received the SUBACK or UNSUBACK of a [`ChangeSent`](Self::ChangeSent).
    ChangeAnswered {
        /// The packet ID of the change.
        packet_id: u16,
        /// Whether the reason code is below 0x80.
        success: bool,
    },
    /// The subscription identifiers of a message. Record them directly after [`Delivered`](Self::Delivered).
    Identifiers(Vec<u32>),
    /// The client sent or retransmitted a PUBLISH.
    Publish {
        /// The number in its payload.
        message: u64,
        /// The packet ID, for QoS 1 and 2.
        packet_id: Option<u16>,
        /// The topic.
        topic: Arc<str>,
        /// The QoS: 0, 1 or 2.
        qos: u8,
        /// The retain flag.
        retain: bool,
        /// Whether the payload is empty. With `retain`, that deletes the retained message.
        empty: bool,
        /// Whether it has a message expiry, in which case its delivery is not required.
        expires: bool,
    },
    /// The client received PUBACK, PUBREC or PUBCOMP.
    Acknowledged {
        /// The packet ID of the PUBLISH.
        packet_id: u16,
        /// The type of the acknowledgment.
        stage: Stage,
        /// Whether the reason code is below 0x80.
        success: bool,
    },
    /// The client received a PUBLISH. Messages with an empty payload are not recorded.
    Delivered {
        /// The number in its payload.
        message: u64,
        /// The topic.
        topic: Arc<str>,
        /// The QoS: 0, 1 or 2.
        qos: u8,
        /// The retain flag.
        retain: bool,
        /// The DUP flag.
        dup: bool,
        /// The packet ID, for QoS 1 and 2.
        packet_id: Option<u16>,
    },
    /// The client received PUBREL, so the server will not retransmit this QoS 2 message.
    Released {
        /// The packet ID of the PUBLISH.
        packet_id: u16,
    },
    /// The packets of this connection began to be held up, by the network or by a paused process. What the server had
    /// already sent can arrive at any later time. Before the CONNACK, it means that the CONNECT may reach its node late.
    Stalled,
    /// The client received a DISCONNECT with the reason Session taken over.
    TakenOver,
    /// The connection ended, from the client's point of view.
    End(Ending),
    /// The server must have processed everything that the client sent on this connection before it left without waiting
    /// for acknowledgments. No fault was active from before its last packet until now, and there was enough time for
    /// everything to take effect.
    Taken,
    /// The client has been connected and idle long enough to have received every message due to it. Later events are
    /// not used to judge the time before this one.
    Drained,
    /// An ACL change begins that denies publishing and receiving on this topic. Its completion is not always observed.
    Forbidding {
        /// The topic.
        topic: Arc<str>,
    },
    /// An ACL change has returned, so no client may publish or receive on this topic.
    Forbidden {
        /// The topic.
        topic: Arc<str>,
    },
    /// An ACL change begins that allows the topic again.
    Allowed {
        /// The topic.
        topic: Arc<str>,
    },
    /// A Socket.IO back end published something for a socket.
    BackEndSent {
        /// The number that identifies the message.
        message: u64,
        /// The ID of the socket.
        socket: Arc<str>,
        /// The requested operation.
        action: Action,
    },
    /// The back end got a successful PUBACK for an event, or `{"ok":true}` for a `join` or `leave`.
    BackEndConfirmed {
        /// The number of the confirmed message.
        message: u64,
    },
    /// A Socket.IO client received an event or an answer of the back end.
    SocketReceived {
        /// The number in its argument.
        message: u64,
    },
    /// The client received a `connected` or `disconnected` event.
    PresenceReceived {
        /// The client ID that it is about.
        client: Arc<str>,
        /// The epoch of the connection.
        epoch: u64,
        /// What it says.
        presence: Presence,
    },
    /// Something happened to a stream, or to a client that reads it.
    Stream {
        /// The name of the stream.
        stream: Arc<str>,
        /// What happened.
        event: StreamEvent,
    },
    /// A fault was injected or healed, with its description.
    Fault(Arc<str>),
    /// This connection is a probe, whose requests P15 bounds. Record it directly after [`Connect`](Self::Connect). A
    /// probe waits for every answer, and the harness never cuts its connection.
    Probe {
        /// The node that it is connected to.
        node: u64,
    },
    /// This connection is a witness, which P15 protects from being closed. Record it directly after
    /// [`Connect`](Self::Connect). A witness never gives up, and the harness never cuts its connection.
    Witness {
        /// The node that it is connected to.
        node: u64,
    },
    /// The node of a connection that is neither a probe nor a witness. Record it directly after
    /// [`Connect`](Self::Connect), so that [`DeclaredDown`](Self::DeclaredDown) applies to the connection.
    ConnectedTo {
        /// The node.
        node: u64,
    },
    /// The Receive Maximum of this connection, which limits the messages of a shared subscription that may stay with
    /// it. Record it for every [`Connect`](Self::Connect) of the client.
    ReceiveMaximum(u16),
    /// The queue of this connection's persistent session holds only so many messages, and may overflow.
    QueueLimit(usize),
    /// All other running nodes know that a node was declared down.
    DeclaredDown {
        /// The node.
        node: u64,
    },
    /// The harness polled a node's readiness. Only changes need to be recorded. A node that does not answer is not
    /// ready, and neither is a node before its first such event.
    Readiness {
        /// The node.
        node: u64,
        /// Whether it reported that it is ready.
        ready: bool,
    },
    /// A fault began, or the active faults changed. The impairment describes all of them, and lasts until the next
    /// such event or [`Repaired`](Self::Repaired). Record every cycle of a flapping fault, or its beginning twice.
    Impaired(Impairment),
    /// No fault is active any more.
    Repaired,
}

/// The ID of a message in a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StreamId {
    /// The first half, which differs between streams.
    pub prefix: u64,
    /// The second half, which counts the stream's messages from 1.
    pub position: u64,
}

/// What happens to a stream or to a reader. A reader has one subscription per connection, whose filter matches everything.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StreamEvent {
    /// The request to create it has returned without a warning.
    Created {
        /// Its filters.
        filters: Vec<Arc<str>>,
        /// The number of the newest messages that its limits never remove. It is 0 if they may remove all.
        keeps: u64,
    },
    /// The request to delete it begins.
    Deleting,
    /// The client's subscription was granted.
    Subscribed {
        /// The ID after which it resumes, or `None` if it begins at the oldest message or at a time.
        after: Option<StreamId>,
    },
    /// The subscription was rejected, or the client disconnected, as if the stream or the ID did not exist.
    Refused,
    /// The client received a message.
    Read {
        /// Its ID.
        id: StreamId,
        /// The number in its payload.
        message: u64,
        /// Its original topic.
        topic: Arc<str>,
        /// The number of messages that the server reported as skipped.
        skipped: u64,
    },
    /// A client that began at the oldest message, and has always resumed by ID, has been idle long enough to be at the end.
    Drained,
}

/// What the active faults do to the cluster, as far as P15 is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impairment {
    /// Whether a majority of every group is still healthy and connected.
    pub has_majority: bool,
    /// Whether the faults only delay the nodes, as pauses, partitions and slow or hung disks do. A crash, a restart
    /// and a damaged or full disk are not interruptions.
    pub is_interruption: bool,
    /// For how long at a time most nodes may report that they are not ready, or `None` if there is no limit.
    pub max_unready: Option<Duration>,
    /// How long a request that a probe sends meanwhile may take, even without a healthy majority.
    pub max_wait: Option<Duration>,
}

/// What a presence event says about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Presence {
    /// It began.
    Connected {
        /// Whether it resumed a session.
        session_present: bool,
    },
    /// It ended.
    Disconnected,
}

/// What a Socket.IO back end does for a socket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Sends it an event.
    Emit,
    /// Sends an event to this room.
    EmitToRoom(Arc<str>),
    /// Answers one of its callbacks.
    Answer,
    /// Puts it into this room.
    Join(Arc<str>),
    /// Takes it out of this room.
    Leave(Arc<str>),
}

/// The will of a CONNECT packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Will {
    /// The number in its payload.
    pub message: u64,
    /// The topic.
    pub topic: Arc<str>,
    /// The QoS: 0, 1 or 2.
    pub qos: u8,
    /// The retain flag.
    pub retain: bool,
    /// The Will Delay Interval in seconds.
    pub delay: u32,
}

/// One filter of a SUBSCRIBE, with its options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Filter {
    /// The filter as sent, including any `$share/...` prefix.
    pub filter: Arc<str>,
    /// The requested QoS.
    pub qos: u8,
    /// No Local.
    pub no_local: bool,
    /// Retain Handling.
    pub retained: RetainedRead,
}

/// The options of a SUBSCRIBE that adds or replaces a subscription.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewSubscription {
    /// The requested QoS, which the server grants.
    pub qos: u8,
    /// The subscription identifier, which no other SUBSCRIBE of the client has.
    pub identifier: u32,
}

/// Which retained messages a SUBSCRIBE asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum RetainedRead {
    /// Send all matching retained messages.
    #[default]
    Always,
    /// Send them only if the subscription is new.
    IfNew,
    /// Send no retained messages.
    Never,
}

/// The result for one filter of a SUBSCRIBE.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Granted {
    /// The subscription was granted with this maximum QoS.
    QoS(u8),
    /// The subscription was rejected.
    Refused,
}

/// The type of an acknowledgment of a PUBLISH.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// PUBACK.
    PubAck,
    /// PUBREC.
    PubRec,
    /// PUBCOMP.
    PubComp,
}

/// How a connection ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ending {
    /// The client sent a DISCONNECT that discards its will.
    Disconnected {
        /// Whether the server is known to have read it, because it closed the connection while no fault was active.
        confirmed: bool,
        /// The session expiry that the DISCONNECT carried.
        expiry: Option<u32>,
    },
    /// The connection ended in any other way: it was cut, the server closed it for any reason, or the DISCONNECT
    /// requested the will.
    Lost,
}

/// The tolerances and options for checking a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CheckOptions {
    /// How long a packet may be in flight to a client. A superseded connection may still receive packets for this long, but
    /// none that were caused after the takeover.
    pub in_flight_grace: Duration,
    /// How late a will may arrive once all faults are healed.
    pub will_timeout: Duration,
    /// Whether messages published before their topic was denied must also be withheld. Disable it if lost packets can
    /// be retransmitted much later.
    pub check_older_messages: bool,
    /// The total amount by which node clocks were shifted, in either direction. Will delays and session expiry are
    /// checked with this tolerance.
    pub clock_slack: Duration,
    /// Which messages must go to the same member of a shared subscription.
    pub affinity: Option<Affinity>,
    /// The cluster's `cluster.failure_timeout`.
    pub failure_timeout: Duration,
    /// Whether the cluster has only one node, which must keep its connections through interruptions of any length.
    pub is_single_node: bool,
    /// Whether a publisher's messages must stay in order from one of its sessions to the next. Disable it if a fault can
    /// delay an unacknowledged message that is already routed.
    pub check_order_across_sessions: bool,
}

/// Which messages must go to the same member of a shared subscription while its members do not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Affinity {
    /// Messages with the same topic.
    Topic,
    /// Messages from the same publisher.
    Publisher,
    /// Messages from the same publisher, which may also stay with the member that it had before the last change.
    Sticky,
}

impl Default for CheckOptions {
    fn default() -> Self {
        Self {
            in_flight_grace: Duration::from_millis(100),
            will_timeout: Duration::from_secs(15),
            check_older_messages: true,
            clock_slack: Duration::from_secs(1),
            affinity: None,
            failure_timeout: Duration::from_secs(10),
            is_single_node: false,
            check_order_across_sessions: false,
        }
    }
}

impl History {
    /// Creates an empty history.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends an event.
    pub fn push(&mut self, at: Duration, client: impl Into<Arc<str>>, connection: u32, kind: EventKind) {
        self.events.push(Event { at, client: client.into(), connection, kind });
    }

    /// Returns all events in order.
    #[must_use]
    pub fn events(&self) -> &[Event] {
        &self.events
    }
}

impl EventKind {
    /// Returns whether the event is a packet that the client received from the server.
    pub(crate) fn is_received(&self) -> bool {
        use EventKind::{Acknowledged, ChangeAnswered, ConnAck, Delivered, Released, SubAck};
        matches!(
            self,
            ConnAck { .. }
                | SubAck { .. }
                | ChangeAnswered { .. }
                | Acknowledged { .. }
                | Delivered { .. }
                | Released { .. }
        )
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { at, client, connection, kind } = self;
        write!(f, "{:>10.6} s  {client}#{connection}  {kind:?}", at.as_secs_f64())
    }
}
