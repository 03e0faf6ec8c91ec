//! A wrapper around the third-party client rumqttc, whose calls return when the broker has responded.
//!
//! The API is the same for MQTT 3.1.1 and 5.0. It never reconnects automatically, so a test sees a lost connection as
//! an error. Start at [`Client::connect`].

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rumqttc::v5::mqttbytes as m5;
use rumqttc::{self as v4, v5};
use rustls::ClientConfig;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::DEADLINE;

/// An MQTT QoS level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum QoS {
    /// At most once.
    Zero,
    /// At least once.
    One,
    /// Exactly once.
    Two,
}

impl QoS {
    /// All QoS levels.
    pub const ALL: [Self; 3] = [Self::Zero, Self::One, Self::Two];

    fn v4(self) -> v4::QoS {
        match self {
            Self::Zero => v4::QoS::AtMostOnce,
            Self::One => v4::QoS::AtLeastOnce,
            Self::Two => v4::QoS::ExactlyOnce,
        }
    }

    fn v5(self) -> m5::QoS {
        match self {
            Self::Zero => m5::QoS::AtMostOnce,
            Self::One => m5::QoS::AtLeastOnce,
            Self::Two => m5::QoS::ExactlyOnce,
        }
    }

    fn from_number(number: u8) -> Self {
        match number {
            0 => Self::Zero,
            1 => Self::One,
            _ => Self::Two,
        }
    }
}

/// An MQTT protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// MQTT 3.1.1.
    V311,
    /// MQTT 5.0.
    V5,
}

/// A will message.
#[derive(Debug, Clone)]
pub struct Will {
    /// The topic.
    pub topic: String,
    /// The payload.
    pub payload: String,
    /// The QoS.
    pub qos: QoS,
    /// The retain flag.
    pub retain: bool,
}

/// The options for a connection.
#[derive(Debug, Clone)]
pub struct Options {
    address: SocketAddr,
    id: String,
    version: Version,
    will: Option<Will>,
    durable: bool,
    manual_acks: bool,
    tls: Option<Arc<ClientConfig>>,
    publish_window: Option<u16>,
    receive_maximum: Option<u16>,
}

/// The session expiry of a persistent MQTT 5.0 session, in seconds. An hour is longer than any test. MQTT 3.1.1 has no
/// such setting.
const SESSION_EXPIRY: u32 = 3_600;

impl Options {
    /// Creates options for a clean session with a keep alive of 30 s.
    #[must_use]
    pub fn new(address: SocketAddr, id: &str, version: Version) -> Self {
        let will = None;
        let durable = false;
        let manual_acks = false;
        let tls = None;
        Self {
            address,
            id: id.to_owned(),
            version,
            will,
            durable,
            manual_acks,
            tls,
            publish_window: None,
            receive_maximum: None,
        }
    }

    /// Returns the same options with another address.
    fn with_address(self, address: SocketAddr) -> Self {
        Self { address, ..self }
    }

    /// Limits the unacknowledged messages that an MQTT 5 broker may send.
    #[must_use]
    pub fn with_receive_maximum(self, limit: u16) -> Self {
        Self { receive_maximum: Some(limit), ..self }
    }

    /// Connects over TLS.
    #[must_use]
    pub fn over_tls(mut self, config: Arc<ClientConfig>) -> Self {
        self.tls = Some(config);
        self
    }

    fn transport(&self) -> v4::Transport {
        let secured = |config: &Arc<ClientConfig>| {
            v4::Transport::tls_with_config(v4::TlsConfiguration::Rustls(Arc::clone(config)))
        };
        self.tls.as_ref().map_or_else(v4::Transport::tcp, secured)
    }

    /// Requests a persistent session, and resumes an existing one.
    #[must_use]
    pub fn durable(mut self) -> Self {
        self.durable = true;
        self
    }

    /// Makes the test acknowledge messages with [`Client::acknowledge`]. By default rumqttc acknowledges them
    /// immediately.
    #[must_use]
    pub fn manual_acks(mut self) -> Self {
        self.manual_acks = true;
        self
    }

    /// Sets the number of messages, at most 1,000, that [`Client::publish_all`] has in flight over MQTT 3.1.1, and turns
    /// off Nagle's algorithm.
    #[must_use]
    pub fn with_publish_window(mut self, messages: u16) -> Self {
        self.publish_window = Some(messages);
        self
    }

    /// Sets a will.
    #[must_use]
    pub fn with_will(mut self, will: Will) -> Self {
        self.will = Some(will);
        self
    }
}

/// A message as a subscriber received it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    /// The topic.
    pub topic: String,
    /// The payload.
    pub payload: Bytes,
    /// The QoS of the delivery.
    pub qos: QoS,
    /// The retain flag of the delivery.
    pub retain: bool,
    /// The DUP flag, which means that it may have been sent before.
    pub dup: bool,
    /// The packet ID, or 0 for QoS 0.
    pub packet_id: u16,
}

impl Message {
    /// Returns the payload as text.
    #[must_use]
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.payload).into_owned()
    }
}

/// An event from the connection's task.
enum Event {
    /// CONNACK, with the Session Present flag.
    Connected(bool),
    /// SUBACK, and whether all filters were granted.
    Subscribed(bool),
    Unsubscribed,
    /// PUBACK or PUBCOMP.
    Published,
    Message(Message),
    Closed(String),
}

enum Inner {
    V311(v4::AsyncClient),
    V5(v5::AsyncClient),
}

/// One connection. Dropping it closes the socket without a DISCONNECT, so its will is published.
pub struct Client {
    inner: Inner,
    events: mpsc::Receiver<Event>,
    waiting: VecDeque<Message>,
    session_present: bool,
    publish_window: u32,
    task: JoinHandle<()>,
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("waiting", &self.waiting.len()).finish_non_exhaustive()
    }
}

impl Client {
    /// Connects and waits for CONNACK.
    ///
    /// # Errors
    /// Fails if the broker does not respond or rejects the connection.
    pub async fn connect(options: Options) -> Result<Self> {
        let (sender, events) = mpsc::channel(64);
        let (inner, task) = match options.version {
            Version::V311 => connect_v311(&options, sender),
            Version::V5 => connect_v5(&options, sender),
        };
        let publish_window = options.publish_window.map_or(PUBLISH_WINDOW, u32::from);
        let mut client =
            Self { inner, events, waiting: VecDeque::new(), session_present: false, publish_window, task };
        let connected = client
            .expect("CONNACK", |event| matches!(event, Event::Connected(_)))
            .await
            .with_context(|| format!("connecting {} to {}", options.id, options.address))?;
        client.session_present = matches!(connected, Event::Connected(true));
        Ok(client)
    }

    /// Tries these nodes in turn, starting at index `first`, until one accepts the connection.
    ///
    /// # Errors
    /// Fails if none accepts it before the deadline.
    pub async fn connect_to_any(nodes: &[SocketAddr], first: usize, options: Options) -> Result<Self> {
        let started = Instant::now();
        for at in nodes.iter().cycle().skip(first) {
            if let Ok(client) = Self::connect(options.clone().with_address(*at)).await {
                return Ok(client);
            }
            ensure!(started.elapsed() < 2 * DEADLINE, "no node accepted client {}", options.id);
            sleep(RETRY_DELAY).await;
        }
        bail!("there are no nodes")
    }

    /// Leaves a persistent session with one subscription, and disconnects.
    ///
    /// # Errors
    /// Fails if the connection or the subscription is rejected.
    pub async fn leave_session(options: Options, filter: &str, qos: QoS) -> Result<()> {
        let mut client = Self::connect(options.durable()).await?;
        client.subscribe(filter, qos).await?;
        client.close().await
    }

    /// Returns whether the broker resumed a session.
    #[must_use]
    pub fn session_present(&self) -> bool {
        self.session_present
    }

    /// Subscribes and waits for SUBACK.
    ///
    /// # Errors
    /// Fails if the subscription is rejected or no SUBACK arrives.
    pub async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<()> {
        match &self.inner {
            Inner::V311(client) => client.subscribe(filter, qos.v4()).await?,
            Inner::V5(client) => client.subscribe(filter, qos.v5()).await?,
        }
        self.expect_granted(filter).await
    }

    /// Subscribes with QoS 1 and the No Local option, and waits for SUBACK.
    ///
    /// # Errors
    /// Fails like [`Client::subscribe`], and for MQTT 3.1.1, which has no such option.
    pub async fn subscribe_no_local(&mut self, filter: &str) -> Result<()> {
        let Inner::V5(client) = &self.inner else { bail!("No Local requires MQTT 5.0") };
        client
            .subscribe_many([m5::v5::Filter { nolocal: true, ..m5::v5::Filter::new(filter, QoS::One.v5()) }])
            .await?;
        self.expect_granted(filter).await
    }

    async fn expect_granted(&mut self, filter: &str) -> Result<()> {
        let suback = self.expect("SUBACK", |event| matches!(event, Event::Subscribed(_))).await?;
        ensure!(matches!(suback, Event::Subscribed(true)), "subscription to {filter} was rejected");
        Ok(())
    }

    /// Unsubscribes and waits for UNSUBACK.
    ///
    /// # Errors
    /// Fails if no UNSUBACK arrives.
    pub async fn unsubscribe(&mut self, filter: &str) -> Result<()> {
        match &self.inner {
            Inner::V311(client) => client.unsubscribe(filter).await?,
            Inner::V5(client) => client.unsubscribe(filter).await?,
        }
        self.expect("UNSUBACK", |event| matches!(event, Event::Unsubscribed)).await?;
        Ok(())
    }

    /// Publishes and, for QoS 1 and 2, waits for PUBACK or PUBCOMP.
    ///
    /// # Errors
    /// Fails if the acknowledgment does not arrive.
    pub async fn publish(&mut self, topic: &str, payload: &[u8], qos: QoS, retain: bool) -> Result<()> {
        match &self.inner {
            Inner::V311(client) => client.publish(topic, qos.v4(), retain, payload).await?,
            Inner::V5(client) => {
                client.publish(topic, qos.v5(), retain, Bytes::copy_from_slice(payload)).await?;
            }
        }
        if qos != QoS::Zero {
            self.expect("acknowledgment", |event| matches!(event, Event::Published))
                .await
                .with_context(|| format!("publishing to {topic}"))?;
        }
        Ok(())
    }

    /// Publishes all payloads in order, with a window of messages in flight, and waits for every acknowledgment.
    ///
    /// # Errors
    /// Fails if an acknowledgment does not arrive.
    pub async fn publish_all(
        &mut self,
        topic: &str,
        payloads: impl IntoIterator<Item = Vec<u8>>,
        qos: QoS,
    ) -> Result<()> {
        let mut waiting = 0;
        for payload in payloads {
            if waiting == self.publish_window {
                self.expect("acknowledgment", |event| matches!(event, Event::Published)).await?;
                waiting -= 1;
            }
            match &self.inner {
                Inner::V311(client) => client.publish(topic, qos.v4(), false, payload).await?,
                Inner::V5(client) => client.publish(topic, qos.v5(), false, payload).await?,
            }
            waiting += u32::from(qos != QoS::Zero);
        }
        for _ in 0..waiting {
            self.expect("acknowledgment", |event| matches!(event, Event::Published)).await?;
        }
        Ok(())
    }

    /// Sends PUBACK or PUBREC for a message, on a client with manual acknowledgments.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub async fn acknowledge(&mut self, message: &Message) -> Result<()> {
        match &self.inner {
            Inner::V311(client) => {
                let mut publish = v4::Publish::new(&message.topic, message.qos.v4(), Vec::new());
                publish.pkid = message.packet_id;
                client.ack(&publish).await?;
            }
            Inner::V5(client) => {
                let mut publish = m5::v5::Publish::new(&message.topic, message.qos.v5(), Bytes::new(), None);
                publish.pkid = message.packet_id;
                client.ack(&publish).await?;
            }
        }
        Ok(())
    }

    /// Returns the next message.
    ///
    /// # Errors
    /// Fails if none arrives in time, or the connection closes.
    pub async fn next(&mut self) -> Result<Message> {
        if let Some(message) = self.waiting.pop_front() {
            return Ok(message);
        }
        match self.expect("a message", |event| matches!(event, Event::Message(_))).await? {
            Event::Message(message) => Ok(message),
            _ => bail!("expected a message event"),
        }
    }

    /// Returns the messages that arrive before the one whose payload is `fence`.
    ///
    /// # Errors
    /// The same as for [`Client::next`].
    pub async fn until_fence(&mut self, fence: &str) -> Result<Vec<Message>> {
        let mut seen = Vec::new();
        loop {
            let message = self.next().await?;
            if message.payload == fence.as_bytes() {
                return Ok(seen);
            }
            seen.push(message);
        }
    }

    /// Waits until the connection closes, and returns the cause that rumqttc reports.
    ///
    /// # Errors
    /// Fails if it does not close in time.
    pub async fn expect_closed(&mut self) -> Result<String> {
        match self.expect("the connection to close", |event| matches!(event, Event::Closed(_))).await? {
            Event::Closed(cause) => Ok(cause),
            _ => bail!("expected a close event"),
        }
    }

    /// Sends DISCONNECT and waits until the socket is closed.
    ///
    /// # Errors
    /// Fails if it does not close in time.
    pub async fn close(mut self) -> Result<()> {
        match &self.inner {
            Inner::V311(client) => client.disconnect().await?,
            Inner::V5(client) => client.disconnect().await?,
        }
        self.expect_closed().await.map(drop)
    }

    /// Returns the next event that `is_expected` accepts, and buffers any messages that arrive before it.
    async fn expect(&mut self, what: &str, is_expected: impl Fn(&Event) -> bool) -> Result<Event> {
        timeout(DEADLINE, async {
            loop {
                let event = self.events.recv().await.context("connection closed")?;
                if is_expected(&event) {
                    return Ok(event);
                }
                match event {
                    Event::Message(message) => self.waiting.push_back(message),
                    Event::Closed(cause) => bail!("connection closed while waiting for {what}: {cause}"),
                    _ => {}
                }
            }
        })
        .await
        .with_context(|| format!("timed out after {} s waiting for {what}", DEADLINE.as_secs()))?
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The delay between two connection attempts.
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// The maximum number of messages that a client has in flight.
const MAX_INFLIGHT: u16 = 100;
const KEEP_ALIVE: Duration = Duration::from_secs(30);
const MAX_PACKET_SIZE: u32 = 8 << 20;
/// The capacity of rumqttc's request queue. It must exceed the number of messages that the broker sends unacknowledged,
/// or the event loop and a test that acknowledges manually could deadlock.
const REQUEST_QUEUE_CAPACITY: usize = 1_024;
/// The default number of published messages in flight. A window must fit into the request queue.
const PUBLISH_WINDOW: u32 = 32;

fn connect_v311(options: &Options, events: mpsc::Sender<Event>) -> (Inner, JoinHandle<()>) {
    let mut raw = v4::MqttOptions::new(&options.id, options.address.ip().to_string(), options.address.port());
    raw.set_keep_alive(KEEP_ALIVE).set_max_packet_size(MAX_PACKET_SIZE as usize, MAX_PACKET_SIZE as usize);
    raw.set_transport(options.transport());
    raw.set_clean_session(!options.durable).set_manual_acks(options.manual_acks);
    if let Some(will) = &options.will {
        raw.set_last_will(v4::LastWill::new(
            &will.topic,
            will.payload.as_bytes(),
            will.qos.v4(),
            will.retain,
        ));
    }
    raw.set_inflight(MAX_INFLIGHT.max(options.publish_window.unwrap_or_default()));
    let (client, mut eventloop) = v4::AsyncClient::new(raw, REQUEST_QUEUE_CAPACITY);
    eventloop.network_options.set_tcp_nodelay(options.publish_window.is_some());
    let task = tokio::spawn(async move {
        loop {
            let event = match eventloop.poll().await {
                Ok(v4::Event::Incoming(packet)) => from_v311(packet),
                Ok(v4::Event::Outgoing(_)) => None,
                Err(error) => Some(Event::Closed(error.to_string())),
            };
            if !forward(&events, event).await {
                return;
            }
        }
    });
    (Inner::V311(client), task)
}

fn connect_v5(options: &Options, events: mpsc::Sender<Event>) -> (Inner, JoinHandle<()>) {
    let mut raw = v5::MqttOptions::new(&options.id, options.address.ip().to_string(), options.address.port());
    raw.set_keep_alive(KEEP_ALIVE).set_max_packet_size(Some(MAX_PACKET_SIZE));
    // By default rumqttc preallocates space for 65,535 messages, which takes 11 MB.
    raw.set_outgoing_inflight_upper_limit(MAX_INFLIGHT);
    raw.set_transport(options.transport());
    raw.set_clean_start(!options.durable).set_manual_acks(options.manual_acks);
    raw.set_receive_maximum(options.receive_maximum);
    raw.set_session_expiry_interval(options.durable.then_some(SESSION_EXPIRY));
    if let Some(will) = &options.will {
        let topic = &will.topic;
        let qos = will.qos.v5();
        raw.set_last_will(m5::v5::LastWill::new(topic, will.payload.as_bytes(), qos, will.retain, None));
    }
    let (client, mut eventloop) = v5::AsyncClient::new(raw, REQUEST_QUEUE_CAPACITY);
    let task = tokio::spawn(async move {
        loop {
            let event = match eventloop.poll().await {
                Ok(v5::Event::Incoming(packet)) => from_v5(packet),
                Ok(v5::Event::Outgoing(_)) => None,
                Err(error) => Some(Event::Closed(error.to_string())),
            };
            if !forward(&events, event).await {
                return;
            }
        }
    });
    (Inner::V5(client), task)
}

/// Forwards an event. Returns `false` if the connection has closed or the receiver was dropped.
async fn forward(events: &mpsc::Sender<Event>, event: Option<Event>) -> bool {
    let Some(event) = event else { return true };
    let closed = matches!(event, Event::Closed(_));
    events.send(event).await.is_ok() && !closed
}

fn from_v311(packet: v4::Packet) -> Option<Event> {
    match packet {
        v4::Packet::ConnAck(ack) => Some(Event::Connected(ack.session_present)),
        v4::Packet::SubAck(ack) => Some(Event::Subscribed(
            ack.return_codes.iter().all(|code| matches!(code, v4::SubscribeReasonCode::Success(_))),
        )),
        v4::Packet::UnsubAck(_) => Some(Event::Unsubscribed),
        v4::Packet::PubAck(_) | v4::Packet::PubComp(_) => Some(Event::Published),
        v4::Packet::Publish(publish) => Some(Event::Message(Message {
            topic: publish.topic,
            payload: publish.payload,
            qos: QoS::from_number(publish.qos as u8),
            retain: publish.retain,
            dup: publish.dup,
            packet_id: publish.pkid,
        })),
        _ => None,
    }
}

fn from_v5(packet: m5::v5::Packet) -> Option<Event> {
    use m5::v5::{Packet, SubscribeReasonCode};
    match packet {
        Packet::ConnAck(ack) => Some(Event::Connected(ack.session_present)),
        Packet::SubAck(ack) => Some(Event::Subscribed(
            ack.return_codes.iter().all(|code| matches!(code, SubscribeReasonCode::Success(_))),
        )),
        Packet::UnsubAck(_) => Some(Event::Unsubscribed),
        Packet::PubAck(_) | Packet::PubComp(_) => Some(Event::Published),
        Packet::Publish(publish) => Some(Event::Message(Message {
            topic: String::from_utf8_lossy(&publish.topic).into_owned(),
            payload: publish.payload,
            qos: QoS::from_number(publish.qos as u8),
            retain: publish.retain,
            dup: publish.dup,
            packet_id: publish.pkid,
        })),
        _ => None,
    }
}
