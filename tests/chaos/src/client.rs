//! An MQTT client with client-side session state and one connection at a time.
//!
//! Each connection is polled by its own task, which records every packet in the history and sends events to the
//! client's owner. Start at `Client::connect`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use tokio::select;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::timeout;
use zwerm_oracle::{Ending, EventKind, Filter, Granted, RetainedRead, Stage, Will};

use crate::library::{Failure, Incoming, Library, Options, Packet, Requests};
use crate::network::Side;
use crate::world::World;

/// The number of events that a connection's task may queue for the client's owner.
const EVENT_CAPACITY: usize = 1024;
/// How long to wait for the server to close the connection after a DISCONNECT.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the SUBACKs.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of released QoS 2 packet IDs that a client remembers. It exceeds what any server has in flight.
const MAX_RELEASED: usize = 1024;
/// The number of padding bytes after the message number in a payload.
const PADDING_BYTES: usize = 100;

/// An event that is reported to the owner of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientEvent {
    /// A CONNACK arrived, with its Session Present flag.
    Connected(bool),
    /// A SUBACK arrived; `true` if the subscription was granted.
    Subscribed(bool),
    /// A publish completed with a PUBACK, a PUBCOMP or a rejection.
    Acknowledged,
    /// A PUBLISH arrived.
    Message,
    /// The connection has closed.
    Ended,
}

/// A published message that has not been acknowledged yet.
#[derive(Debug)]
struct InflightMessage {
    message: u64,
    packet_id: Option<u16>,
    topic: Arc<str>,
    qos: u8,
    retain: bool,
}

/// The client-side state of a session.
#[derive(Debug, Default)]
struct SessionState {
    /// The in-flight messages, in publish order.
    sent: VecDeque<InflightMessage>,
    /// Filters whose SUBSCRIBE is queued.
    subscribing: VecDeque<Filter>,
    /// The packet IDs of QoS 2 messages that were received but not yet released.
    received: BTreeSet<u16>,
    /// The most recently released packet IDs. The server resends PUBREL if it did not receive the PUBCOMP.
    released: VecDeque<u16>,
}

impl SessionState {
    fn position(&self, packet_id: u16) -> Option<usize> {
        self.sent.iter().position(|sent| sent.packet_id == Some(packet_id))
    }

    fn release(&mut self, packet_id: u16) {
        self.received.remove(&packet_id);
        self.released.push_back(packet_id);
        if self.released.len() > MAX_RELEASED {
            self.released.pop_front();
        }
    }
}

/// A client. While it is connected, its owner also holds the `Connection`.
pub(crate) struct Client {
    world: Rc<World>,
    options: Options,
    library: Option<(Library, Requests)>,
    session: Rc<RefCell<SessionState>>,
    connections: Rc<Cell<u32>>,
}

/// An accepted connection.
pub(crate) struct Connection {
    /// The Session Present flag of the CONNACK.
    pub(crate) present: bool,
    recorder: ConnectionRecorder,
    requests: Requests,
    events: mpsc::Receiver<ClientEvent>,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Library>,
}

/// Records the events of one connection in the history.
#[derive(Clone)]
struct ConnectionRecorder {
    world: Rc<World>,
    id: Arc<str>,
    number: u32,
    is_transient: bool,
    session: Rc<RefCell<SessionState>>,
}

impl Client {
    /// Creates a client that has not connected yet.
    pub(crate) fn new(world: &Rc<World>, options: Options) -> Self {
        let world = Rc::clone(world);
        let session = Rc::default();
        Self { world, options, library: None, session, connections: Rc::default() }
    }

    /// Creates an independent client with the same client ID.
    pub(crate) fn duplicate(&self) -> Self {
        let connections = Rc::clone(&self.connections);
        Self { connections, ..Self::new(&self.world, self.options.clone()) }
    }

    /// Returns the client ID.
    pub(crate) fn id(&self) -> &Arc<str> {
        &self.options.id
    }

    /// Returns whether there are in-flight messages that a later connection of this session must complete.
    pub(crate) fn has_inflight(&self) -> bool {
        !self.session.borrow().sent.is_empty()
    }

    /// Connects to a node with the given will. Returns `None` if the attempt fails for any reason.
    pub(crate) async fn connect(&mut self, node: Side, will: Option<Will>) -> Option<Connection> {
        let address = self.world.address(node).ok()?;
        self.options.will = will;
        let (mut library, requests) =
            self.library.take().unwrap_or_else(|| Library::new(&self.options, address));
        {
            let mut session = self.session.borrow_mut();
            session.subscribing.clear();
            let known = session.received.iter().chain(&session.released).copied().collect();
            library.prepare(&self.options, address, |packet_id| session.position(packet_id), &known);
        }
        self.connections.set(self.connections.get() + 1);
        let recorder = ConnectionRecorder {
            world: Rc::clone(&self.world),
            id: Arc::clone(&self.options.id),
            number: self.connections.get(),
            is_transient: self.options.clean && self.options.expiry == 0,
            session: Rc::clone(&self.session),
        };
        let Options { clean, expiry, will, .. } = self.options.clone();
        let number = recorder.number;
        self.world.record_target(&recorder.id, number, node);
        self.world.record(&recorder.id, number, EventKind::Connect { clean, expiry, will });
        let (events, mut seen) = mpsc::channel(EVENT_CAPACITY);
        let (stop, stopped) = oneshot::channel();
        let task = spawn_local(drive(recorder.clone(), library, events, stopped));
        match seen.recv().await {
            Some(ClientEvent::Connected(present)) => {
                Some(Connection { present, recorder, requests, events: seen, stop, task })
            }
            _ => {
                self.library = task.await.ok().map(|library| (library, requests));
                None
            }
        }
    }

    /// Closes a connection without a DISCONNECT, or cleans up after one that has already closed.
    pub(crate) async fn abort(&mut self, connection: Connection) {
        // Sending fails if the task has already finished.
        let _ = connection.stop.send(());
        drop(connection.events);
        self.library = connection.task.await.ok().map(|library| (library, connection.requests));
    }

    /// Sends a DISCONNECT and waits until the server has closed the connection.
    pub(crate) async fn disconnect(&mut self, mut connection: Connection) {
        if connection.requests.disconnect().is_ok() {
            let closed = async { while connection.next().await != ClientEvent::Ended {} };
            // Close the connection even if the server does not respond.
            let _ = timeout(DISCONNECT_TIMEOUT, closed).await;
        }
        self.abort(connection).await;
    }
}

impl Connection {
    /// Returns the next event. Once the connection has closed, it always returns `ClientEvent::Ended`.
    pub(crate) async fn next(&mut self) -> ClientEvent {
        self.events.recv().await.unwrap_or(ClientEvent::Ended)
    }

    /// Publishes a new message. `ClientEvent::Acknowledged` follows when it completes.
    ///
    /// # Errors
    /// The request queue is full.
    pub(crate) fn publish(&self, topic: &Arc<str>, qos: u8, retain: bool) -> Result<()> {
        let message = self.recorder.world.next_message_number();
        self.requests.publish(topic, qos, retain, format!("{message} {:PADDING_BYTES$}", ""))?;
        let sent = InflightMessage { message, packet_id: None, topic: Arc::clone(topic), qos, retain };
        self.recorder.session.borrow_mut().sent.push_back(sent);
        Ok(())
    }

    /// Returns the number of unacknowledged messages.
    pub(crate) fn unacknowledged(&self) -> usize {
        self.recorder.session.borrow().sent.len()
    }

    /// Sends one SUBSCRIBE for each filter, and returns whether all were granted in time.
    pub(crate) async fn subscribe(&mut self, filters: &[(Arc<str>, u8)]) -> bool {
        timeout(SUBSCRIBE_TIMEOUT, self.subscribe_without_timeout(filters)).await.unwrap_or(false)
    }

    /// Sends one SUBSCRIBE for each filter, and returns whether all were granted before the connection closed.
    pub(crate) async fn subscribe_without_timeout(&mut self, filters: &[(Arc<str>, u8)]) -> bool {
        for (filter, qos) in filters {
            if self.requests.subscribe(filter, *qos).is_err() {
                return false;
            }
            let filter = Arc::clone(filter);
            let qos = *qos;
            let retained = RetainedRead::Always;
            let filter = Filter { filter, qos, no_local: false, retained };
            self.recorder.session.borrow_mut().subscribing.push_back(filter);
        }
        let mut missing = filters.len();
        while missing > 0 {
            match self.next().await {
                ClientEvent::Subscribed(true) => missing -= 1,
                ClientEvent::Subscribed(false) | ClientEvent::Ended => return false,
                _ => {}
            }
        }
        true
    }
}

/// Returns the number with which every payload starts. Any other payload is message 0, which no client publishes.
pub(crate) fn message_number(payload: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(payload);
    text.split(' ').next().and_then(|number| number.parse().ok()).unwrap_or_default()
}

/// Polls a connection until it closes.
async fn drive(
    recorder: ConnectionRecorder,
    mut library: Library,
    events: mpsc::Sender<ClientEvent>,
    mut stop: oneshot::Receiver<()>,
) -> Library {
    let mut disconnecting = None;
    let failure = loop {
        let packet = select! {
            biased;
            _ = &mut stop => break None,
            packet = library.poll() => packet,
        };
        match packet {
            Ok(Some(Packet::SentDisconnect)) => disconnecting = Some(recorder.world.fault_free_epoch()),
            Ok(Some(packet)) => {
                if let Some(seen) = recorder.packet(packet) {
                    // If the owner has dropped the receiver, it either wants the connection to continue or is about to
                    // stop it.
                    let _ = events.send(seen).await;
                }
            }
            Ok(None) => {}
            Err(failure) => break Some(failure),
        }
    };
    for packet in library.drain_packets() {
        recorder.packet(packet);
    }
    library.close();
    recorder.record_end(failure.as_ref(), disconnecting);
    library
}

impl ConnectionRecorder {
    fn record(&self, what: EventKind) {
        self.world.record(&self.id, self.number, what);
    }

    /// Records a packet and returns the event for the owner, if any.
    fn packet(&self, packet: Packet) -> Option<ClientEvent> {
        match packet {
            Packet::ConnAck { present, expiry } => {
                if !present {
                    *self.session.borrow_mut() = SessionState::default();
                }
                self.record(EventKind::ConnAck { present, expiry });
                Some(ClientEvent::Connected(present))
            }
            Packet::SentPublish(packet_id) => {
                self.published(packet_id);
                None
            }
            Packet::SentSubscribe(packet_id) => {
                let filters = self.session.borrow_mut().subscribing.pop_front().into_iter().collect();
                self.record(EventKind::Subscribe { packet_id, filters });
                None
            }
            Packet::SentDisconnect => None,
            Packet::SubAck { packet_id, granted } => {
                let is_granted = granted.iter().all(|granted| *granted != Granted::Refused);
                self.record(EventKind::SubAck { packet_id, granted });
                Some(ClientEvent::Subscribed(is_granted))
            }
            Packet::Acknowledged { packet_id, stage, success } => {
                self.record(EventKind::Acknowledged { packet_id, stage, success });
                if stage == Stage::PubRec && success {
                    return None;
                }
                let mut session = self.session.borrow_mut();
                let position = session.position(packet_id)?;
                session.sent.remove(position);
                Some(ClientEvent::Acknowledged)
            }
            Packet::Publish(incoming) => Some(self.delivered(&incoming)),
            Packet::PubRel(packet_id) => {
                self.session.borrow_mut().release(packet_id);
                self.record(EventKind::Released { packet_id });
                None
            }
        }
    }

    /// Records an outgoing PUBLISH. It is either a retransmission or the oldest message that has no packet ID yet.
    fn published(&self, packet_id: u16) {
        let mut session = self.session.borrow_mut();
        let again = session.position(packet_id);
        let position = again.or_else(|| session.sent.iter().position(|sent| sent.packet_id.is_none()));
        let Some(sent) = position.and_then(|position| session.sent.get_mut(position)) else { return };
        sent.packet_id = Some(packet_id);
        let what = EventKind::Publish {
            message: sent.message,
            packet_id: Some(packet_id),
            topic: Arc::clone(&sent.topic),
            qos: sent.qos,
            retain: sent.retain,
            empty: false,
            expires: false,
        };
        self.record(what);
    }

    fn delivered(&self, incoming: &Incoming) -> ClientEvent {
        if incoming.qos == 2 {
            self.session.borrow_mut().received.insert(incoming.packet_id);
        }
        self.record(EventKind::Delivered {
            message: message_number(&incoming.payload),
            topic: incoming.topic.as_str().into(),
            qos: incoming.qos,
            retain: incoming.retain,
            dup: incoming.dup,
            packet_id: (incoming.qos > 0).then_some(incoming.packet_id),
        });
        ClientEvent::Message
    }

    /// Records the end of the connection. If a DISCONNECT was sent, `disconnecting` contains the result of `World::fault_free_epoch` at
    /// that time.
    fn record_end(&self, failure: Option<&Failure>, disconnecting: Option<Option<u64>>) {
        let ending = match disconnecting {
            None => Ending::Lost,
            Some(calm) => {
                let confirmed = matches!(failure, Some(Failure::Closed))
                    && calm.is_some()
                    && calm == self.world.fault_free_epoch();
                Ending::Disconnected { confirmed, expiry: None }
            }
        };
        let how = match (failure, disconnecting) {
            (_, Some(_)) => "left".to_owned(),
            (None, None) => "aborted by the client".to_owned(),
            (Some(Failure::Closed), None) => "closed by the server".to_owned(),
            (Some(Failure::Refused(reason)), None) => {
                self.record(EventKind::Refused { reason: 0x80 });
                format!("refused: {reason}")
            }
            (Some(Failure::Broken(cause)), None) => cause.clone(),
        };
        self.world.record_ending(how);
        self.record(EventKind::End(ending));
        if self.is_transient {
            *self.session.borrow_mut() = SessionState::default();
        }
    }
}
