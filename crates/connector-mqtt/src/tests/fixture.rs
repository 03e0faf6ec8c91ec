//! A running bridge, with the test in the roles of both the runtime and the remote broker.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use zwerm_connector::*;
use zwerm_wire::*;

use crate::connection::packet_id;

/// Waits for something that must happen.
pub(super) async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(60), future).await.expect("timed out")
}

/// Moves the clock forward. It does not stay paused, because it would then skip ahead while a socket is idle.
pub(super) async fn advance(duration: Duration) {
    tokio::time::pause();
    tokio::time::advance(duration).await;
    tokio::time::resume();
}

/// Parses the settings of a bridge, which may replace the default name and address.
pub(super) fn parse(settings: &Value) -> Result<Definition, Invalid> {
    let mut document = json!({ "name": "site", "type": "mqtt", "address": "mqtt://127.0.0.1:1" });
    let document = document.as_object_mut().unwrap();
    document.extend(settings.as_object().unwrap().clone());
    Definition::parse(document, &[crate::TYPE])
}

pub(super) fn metadata(number: u16, topic: &str) -> Metadata {
    Metadata {
        id: MessageId(number.into()),
        topic: TopicName::new(topic).unwrap(),
        qos: QoS::ExactlyOnce,
        retain: false,
        client: "sensor".into(),
        user: None,
        received_ms: 0,
        properties: None,
    }
}

pub(super) fn via(hops: &str) -> Option<Box<MessageProperties>> {
    let user = vec![(via::PROPERTY.into(), hops.into())];
    Some(Box::new(MessageProperties { user, ..MessageProperties::default() }))
}

/// Returns a PUBLISH whose payload and packet ID are `number`.
pub(super) fn numbered(number: u16, topic: &str, qos: QoS) -> Publish {
    crate::translate::publish(
        TopicName::new(topic).unwrap(),
        number.to_string().into(),
        qos,
        packet_id(number),
    )
}

pub(super) fn ack(number: u16) -> Ack {
    Ack::success(packet_id(number))
}

pub(super) struct Fixture {
    pub(super) runtime: RuntimeEnd,
    pub(super) listener: TcpListener,
    pub(super) definition: Definition,
    pub(super) context: Context,
    pub(super) task: JoinHandle<Failure>,
    /// The events that have been read so far.
    pub(super) events: Vec<Event>,
    _secrets: TempDir,
}

impl Fixture {
    /// Starts a bridge in the cluster `here`. The fixture's address follows those in the list `address`, if there is one.
    pub(super) async fn start(settings: Value) -> Self {
        Self::start_with(settings, None).await
    }

    pub(super) async fn start_with(mut settings: Value, retained: Option<Arc<dyn RetainedSource>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut addresses = settings["address"].as_array().cloned().unwrap_or_default();
        addresses.push(format!("mqtt://{}", listener.local_addr().unwrap()).into());
        settings["address"] = addresses.into();
        settings.as_object_mut().unwrap().entry("connect_timeout_s").or_insert(60.into());
        // The second SUBSCRIBE would arrive at any point of a script.
        settings.as_object_mut().unwrap().entry("sync_retained").or_insert(false.into());
        let definition = parse(&settings).unwrap();
        let directory = TempDir::new().unwrap();
        std::fs::write(directory.path().join("secret"), "c2VjcmV0\n").unwrap();
        let secrets = Secrets::new(directory.path());
        let context = Context { name: "site".to_owned(), worker: 0, cluster_id: "here".to_owned(), secrets };
        let (link, runtime) = Link::new(definition.common.on_rejected);
        let endpoint = definition.endpoint.clone();
        let copy = context.clone();
        let task = tokio::spawn(async move { endpoint.run(&copy, Link { retained, ..link }).await });
        Self { runtime, listener, definition, context, task, events: Vec::new(), _secrets: directory }
    }

    /// Offers a message whose payload and ID are `number`.
    pub(super) fn offer(&self, number: u16, topic: &str) {
        self.offer_message(metadata(number, topic), number.to_string());
    }

    pub(super) fn offer_message(&self, metadata: Metadata, payload: impl Into<Bytes>) {
        self.runtime.outbound.try_send(Arc::new(Message::new(metadata, payload.into()))).unwrap();
    }

    /// Accepts a connection and reads its CONNECT.
    pub(super) async fn incoming(&self) -> (Remote, Connect) {
        let (stream, _) = soon(self.listener.accept()).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let decoder = Decoder::new(Role::Server, 1 << 24);
        let mut remote = Remote { stream, decoder, input: BytesMut::new() };
        let Some(Packet::Connect(connect)) = remote.next().await else { panic!("expected CONNECT") };
        (remote, *connect)
    }

    /// Accepts a connection and completes its handshake.
    pub(super) async fn accept(&self, session_present: bool) -> Remote {
        let (mut remote, _) = self.incoming().await;
        remote.connack(ReasonCode::Success, session_present, ConnAckProperties::default()).await;
        remote
    }

    /// Reads events until `select` picks one.
    pub(super) async fn event<T>(&mut self, select: impl Fn(&Event) -> Option<T>) -> T {
        loop {
            let event = soon(self.runtime.events.recv()).await.expect("the bridge has stopped");
            let selected = select(&event);
            self.events.push(event);
            if let Some(selected) = selected {
                return selected;
            }
        }
    }

    pub(super) async fn connected(&mut self) -> String {
        self.event(|event| if let Event::Connected(remote) = event { Some(remote.clone()) } else { None })
            .await
    }

    pub(super) async fn failure(&mut self) -> Failure {
        self.event(|event| if let Event::Retrying(failure) = event { Some(failure.clone()) } else { None })
            .await
    }

    /// Waits for a failure, and moves the clock past the longest delay before the next attempt.
    pub(super) async fn skip_backoff(&mut self) -> Failure {
        let failure = self.failure().await;
        advance(Duration::from_secs(60)).await;
        failure
    }

    /// Waits until `count` messages have an outcome, and returns the outcomes by message ID.
    pub(super) async fn outcomes(&mut self, count: usize) -> Vec<&'static str> {
        loop {
            let outcomes = self.events.iter().flat_map(|event| match event {
                Event::Delivered(ids) => ids.iter().map(|id| (*id, "delivered")).collect(),
                Event::Filtered(id) => vec![(*id, "filtered")],
                Event::Unconfirmed(ids) => ids.iter().map(|id| (*id, "unconfirmed")).collect(),
                Event::Skipped(id, rejection) | Event::DeadLetter(id, rejection) => {
                    vec![(*id, rejection.reason)]
                }
                _ => Vec::new(),
            });
            let mut outcomes: Vec<_> = outcomes.collect();
            if outcomes.len() >= count {
                outcomes.sort_unstable();
                return outcomes.into_iter().map(|(_, outcome)| outcome).collect();
            }
            self.event(|_| Some(())).await;
        }
    }
}

/// The remote broker's end of a connection.
pub(super) struct Remote {
    pub(super) stream: TcpStream,
    decoder: Decoder,
    input: BytesMut,
}

impl Remote {
    /// Returns the next packet, or `None` if the connection has ended.
    pub(super) async fn next(&mut self) -> Option<Packet> {
        loop {
            if let Some(packet) = self.decoder.decode(&mut self.input).unwrap() {
                return Some(packet);
            }
            soon(self.stream.read_buf(&mut self.input)).await.ok().filter(|count| *count > 0)?;
        }
    }

    /// Works like [`next`](Self::next), but answers PINGREQ.
    pub(super) async fn receive(&mut self) -> Option<Packet> {
        loop {
            match self.next().await {
                Some(Packet::PingReq) => self.send(Packet::PingResp).await,
                other => return other,
            }
        }
    }

    pub(super) async fn send(&mut self, packet: Packet) {
        let mut output = BytesMut::new();
        encode(&packet, self.decoder.protocol().unwrap(), &mut output).unwrap();
        soon(self.stream.write_all(&output)).await.unwrap();
    }

    pub(super) async fn connack(
        &mut self,
        reason: ReasonCode,
        session_present: bool,
        properties: ConnAckProperties,
    ) {
        self.send(Packet::ConnAck(Box::new(ConnAck { session_present, reason, properties }))).await;
    }

    pub(super) async fn publish(&mut self) -> Publish {
        match self.receive().await {
            Some(Packet::Publish(publish)) => publish,
            other => panic!("expected PUBLISH, found {other:?}"),
        }
    }

    /// Reads the message with this number, and returns its acknowledgment.
    pub(super) async fn expect(&mut self, number: u16) -> Ack {
        let publish = self.publish().await;
        assert_eq!(publish.payload, number.to_string());
        Ack::success(publish.packet_id.unwrap())
    }

    /// Reads the message with this number, and answers with a PUBACK.
    pub(super) async fn answer(&mut self, number: u16, reason: ReasonCode) {
        let ack = self.expect(number).await;
        self.send(Packet::PubAck(Ack { reason, ..ack })).await;
    }

    pub(super) async fn subscribe(&mut self) -> Subscribe {
        match self.receive().await {
            Some(Packet::Subscribe(subscribe)) => subscribe,
            other => panic!("expected SUBSCRIBE, found {other:?}"),
        }
    }

    pub(super) async fn suback(&mut self, subscribe: &Subscribe, reason: ReasonCode) {
        let reasons = vec![reason; subscribe.filters.len()];
        self.send(Packet::SubAck(SubAck { packet_id: subscribe.packet_id, reasons, properties: None })).await;
    }

    pub(super) async fn grant(&mut self) -> Subscribe {
        let subscribe = self.subscribe().await;
        self.suback(&subscribe, ReasonCode::GrantedQoS1).await;
        subscribe
    }

    /// Checks that the bridge has handled all earlier packets and has sent nothing, with two unknown PUBRELs.
    pub(super) async fn expect_silence(&mut self) {
        for _ in 0..2 {
            self.send(Packet::PubRel(ack(60_000))).await;
            assert_eq!(self.receive().await, Some(Packet::PubComp(ack(60_000))));
        }
    }

    pub(super) async fn expect_disconnect(mut self) {
        assert_eq!(
            self.receive().await,
            Some(Packet::Disconnect(Disconnect::with_reason(ReasonCode::Success)))
        );
    }
}
