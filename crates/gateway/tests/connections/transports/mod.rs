//! Tests of the transports on a single-node cluster, with loopback sockets and third-party TLS and WebSocket clients.
//!
//! The clients are blocking, run on their own threads, and have a timeout on every read. Start at `Node::start`.

mod certificates;
pub mod log;
mod proxy;
mod revocation_lists;
mod tls;
mod unix;
mod websocket;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use bytes::BytesMut;
use zwerm_gateway::{Config, Gateway, ListenerConfig};
use zwerm_transport::{Bind, WebSocketPath};
use zwerm_wire::{ConnAck, Decoder, Packet, Protocol, Publish, QoS, ReasonCode, Role, encode};

use crate::client::{Server, id, publish, subscription, transient};
use zwerm_fixture::{soon, until};

/// The read timeout of the blocking clients.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);

/// A node with listeners.
pub struct Node {
    server: Server,
    gateway: Gateway,
}

impl Node {
    /// Starts a node with these listeners.
    pub async fn start(listeners: Vec<ListenerConfig>) -> Self {
        Self::start_with(Config { listeners, ..Config::default() }).await
    }

    pub async fn start_with(config: Config) -> Self {
        let server = Server::start().await;
        let quick = Duration::from_millis(10);
        let config = Config { close_timeout: Duration::from_millis(500), file_interval: quick, ..config };
        let gateway = server.start_gateway(config).unwrap();
        Self { server, gateway }
    }

    pub fn broker(&self) -> zwerm_broker::Broker {
        self.server.broker()
    }

    /// Returns the address of the first listener.
    pub fn address(&self) -> SocketAddr {
        self.gateway.addresses()[0].tcp().unwrap()
    }

    pub fn binds(&self) -> &[Bind] {
        self.gateway.addresses()
    }

    /// Returns the number of handshakes that were rejected for this reason.
    pub fn rejected(&self, reason: &str) -> u64 {
        let counters = self.gateway.counters();
        counters.handshakes_refused_total().find(|(name, _)| *name == reason).unwrap().1
    }

    /// Waits until `count` handshakes were rejected for this reason, and asserts that none was rejected for another.
    pub async fn assert_rejected(&self, reason: &str, count: u64) {
        until(&format!("{count} rejected: {reason}"), || self.rejected(reason) == count).await;
        let others = self.gateway.counters();
        let others = others.handshakes_refused_total().filter(|(name, count)| *name != reason && *count > 0);
        assert_eq!(others.collect::<Vec<_>>(), []);
    }

    pub fn counters(&self) -> std::sync::Arc<zwerm_gateway::Counters> {
        self.gateway.counters()
    }

    pub async fn shutdown(self) {
        self.server.stop.cancel();
        soon("the gateway stops", self.gateway.stopped()).await;
        self.server.shutdown().await;
    }
}

/// Returns a plain TCP listener on loopback, which is the base for the other kinds.
pub fn listener() -> ListenerConfig {
    ListenerConfig::new(LOOPBACK)
}

/// Runs a blocking client.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    soon("a client", tokio::task::spawn_blocking(work)).await.unwrap()
}

/// Connects a socket that has a read timeout.
pub fn dial(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(READ_TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// A blocking MQTT client. The stream handles the transport, such as TLS or WebSocket.
pub struct Mqtt<S> {
    pub stream: S,
    decoder: Decoder,
    bytes: BytesMut,
}

pub fn bytes_of(packet: &Packet) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    encode(packet, Protocol::V5, &mut bytes).unwrap();
    bytes.to_vec()
}

pub fn connect_packet(client_id: &'static str) -> Packet {
    Packet::Connect(Box::new(transient(Protocol::V5, client_id)))
}

impl<S: Read + Write> Mqtt<S> {
    pub fn new(stream: S) -> Self {
        let mut decoder = Decoder::new(Role::Client, u32::MAX);
        decoder.set_protocol(Protocol::V5);
        Self { stream, decoder, bytes: BytesMut::new() }
    }

    /// Connects and asserts that the CONNACK reports success.
    pub fn connect(stream: S, client_id: &'static str) -> Self {
        let mut client = Self::new(stream);
        client.send(&connect_packet(client_id));
        assert_eq!(client.connack().reason, ReasonCode::Success);
        client
    }

    /// Sends CONNECT and returns `false` if the connection closes before there is a response.
    pub fn try_connect(mut stream: S, client_id: &'static str) -> bool {
        let sent = stream.write_all(&bytes_of(&connect_packet(client_id))).and_then(|()| stream.flush());
        sent.and_then(|()| stream.read(&mut [0; 16])).is_ok_and(|count| count > 0)
    }

    pub fn connack(&mut self) -> ConnAck {
        match self.next() {
            Packet::ConnAck(connack) => *connack,
            other => panic!("expected CONNACK, got {other:?}"),
        }
    }

    pub fn send(&mut self, packet: &Packet) {
        self.stream.write_all(&bytes_of(packet)).unwrap();
        self.stream.flush().unwrap();
    }

    pub fn next(&mut self) -> Packet {
        let mut chunk = [0; 4096];
        loop {
            if let Some(packet) = self.decoder.decode(&mut self.bytes).unwrap() {
                return packet;
            }
            let count = self.stream.read(&mut chunk).unwrap();
            assert_ne!(count, 0, "expected a packet, got EOF");
            self.bytes.extend_from_slice(&chunk[..count]);
        }
    }

    pub fn ping(&mut self) {
        self.send(&Packet::PingReq);
        assert_eq!(self.next(), Packet::PingResp);
    }

    pub fn subscribe(&mut self, filter: &'static str) {
        assert!(self.may_subscribe(filter));
    }

    pub fn may_subscribe(&mut self, filter: &'static str) -> bool {
        self.send(&Packet::Subscribe(subscription(filter, QoS::AtLeastOnce)));
        let Packet::SubAck(suback) = self.next() else { panic!("expected SUBACK") };
        !suback.reasons[0].is_error()
    }

    /// Subscribes, publishes `size` bytes to itself and checks the echo. A large size exceeds the buffers in both
    /// directions.
    pub fn exchange(&mut self, topic: &'static str, size: usize) {
        self.subscribe(topic);
        let payload: String =
            (0..size).map(|index| char::from(b'a' + u8::try_from(index % 26).unwrap())).collect();
        self.send(&Packet::Publish(publish(topic, &payload, QoS::AtLeastOnce, 1)));
        let mut seen = [self.next(), self.next()];
        seen.sort_by_key(|packet| matches!(packet, Packet::Publish(_)));
        assert!(matches!(&seen[0], Packet::PubAck(ack) if ack.packet_id == id(1)), "{:?}", seen[0]);
        let Packet::Publish(Publish { payload: echoed, .. }) = &seen[1] else { panic!("expected PUBLISH") };
        assert!(*echoed == payload.as_bytes(), "{} bytes of {size}", echoed.len());
    }

    /// Sends DISCONNECT and returns the stream.
    pub fn disconnect(mut self) -> S {
        self.stream.write_all(&[0xe0, 0]).unwrap();
        self.stream.flush().unwrap();
        self.stream
    }
}

/// Reads until EOF or a connection reset.
pub fn read_until_closed(mut stream: impl Read) -> Vec<u8> {
    let mut seen = Vec::new();
    let mut chunk = [0; 1024];
    loop {
        match stream.read(&mut chunk) {
            Ok(0) => return seen,
            Ok(count) => seen.extend_from_slice(&chunk[..count]),
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
                panic!("timed out waiting for EOF; received {seen:?}")
            }
            Err(_) => return seen,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_transports_are_served_together() {
    let ca = certificates::TestCa::new("zwerm test");
    let files = certificates::Files::new(&ca.server());
    let websocket = || Some("/mqtt".into());
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start(vec![
        listener(),
        ListenerConfig { tls: Some(files.config()), ..listener() },
        ListenerConfig { websocket: websocket(), ..listener() },
        ListenerConfig { tls: Some(files.config()), websocket: websocket(), ..listener() },
        ListenerConfig::new(Bind::Unix(dir.path().join("mqtt.sock"))),
        ListenerConfig {
            websocket: websocket(),
            ..ListenerConfig::new(Bind::Unix(dir.path().join("ws.sock")))
        },
    ])
    .await;
    let binds = node.binds().to_vec();
    let unix = |bind: &Bind| match bind {
        Bind::Unix(path) => std::os::unix::net::UnixStream::connect(path).unwrap(),
        Bind::Tcp(_) => panic!("expected a Unix socket"),
    };
    blocking(move || {
        let tls = |bind: &Bind| ca.tls_client().dial(bind.tcp().unwrap());
        const SIZE: usize = 500_000;
        let mut tcp = Mqtt::connect(dial(binds[0].tcp().unwrap()), "mqtt");
        let mut mqtts = Mqtt::connect(tls(&binds[1]), "mqtts");
        let mut ws = Mqtt::connect(websocket::Ws::open(dial(binds[2].tcp().unwrap())), "ws");
        let mut wss = Mqtt::connect(websocket::Ws::open(tls(&binds[3])), "wss");
        let mut local = Mqtt::connect(unix(&binds[4]), "unix");
        let mut local_ws = Mqtt::connect(websocket::Ws::open(unix(&binds[5])), "unix-ws");
        tcp.exchange("mqtt", SIZE);
        mqtts.exchange("mqtts", SIZE);
        ws.exchange("ws", SIZE);
        wss.exchange("wss", SIZE);
        local.exchange("unix", SIZE);
        local_ws.exchange("unix-ws", SIZE);
        // Messages cross between transports.
        tcp.subscribe("all");
        mqtts.send(&qos0("from mqtts"));
        assert_eq!(text_of(&tcp.next()), "from mqtts");
        ws.send(&qos0("from ws"));
        assert_eq!(text_of(&tcp.next()), "from ws");
        wss.send(&qos0("from wss"));
        assert_eq!(text_of(&tcp.next()), "from wss");
        local.send(&qos0("from unix"));
        assert_eq!(text_of(&tcp.next()), "from unix");
        local_ws.send(&qos0("from unix-ws"));
        assert_eq!(text_of(&tcp.next()), "from unix-ws");
    })
    .await;
    assert_eq!(node.counters().connections_total.get(), 6);
    assert!(node.counters().handshakes_refused_total().all(|(_, count)| count == 0));
    node.shutdown().await;
}

/// Publishes 8 MB, which is more than the sockets and buffers can store, before the subscriber reads its first message.
fn read_slowly<S: Read + Write>(open: impl Fn() -> S) {
    const COUNT: usize = 400;
    let text = |number: usize| format!("{number} {}", "x".repeat(20_000));
    let mut slow = Mqtt::connect(open(), "slow");
    slow.subscribe("t");
    let mut fast = Mqtt::connect(open(), "fast");
    for number in 0..COUNT {
        fast.send(&Packet::Publish(publish("t", &text(number), QoS::AtMostOnce, 0)));
    }
    fast.ping();
    for number in 0..COUNT {
        let Packet::Publish(seen) = slow.next() else { panic!("expected PUBLISH") };
        assert!(seen.payload == text(number).as_bytes(), "{number}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_reads_slowly_gets_all_in_order() {
    let ca = certificates::TestCa::new("zwerm test");
    let files = certificates::Files::new(&ca.server());
    let tls = Some(files.config());
    let websocket = Some(WebSocketPath::from("/mqtt"));
    let node = Node::start(vec![
        ListenerConfig { tls: tls.clone(), ..listener() },
        ListenerConfig { websocket: websocket.clone(), ..listener() },
        ListenerConfig { tls, websocket, ..listener() },
    ])
    .await;
    let addresses: Vec<SocketAddr> = node.binds().iter().filter_map(Bind::tcp).collect();
    blocking(move || {
        let client = ca.tls_client();
        read_slowly(|| client.dial(addresses[0]));
        read_slowly(|| websocket::Ws::open(dial(addresses[1])));
        read_slowly(|| websocket::Ws::open(client.dial(addresses[2])));
    })
    .await;
    node.shutdown().await;
}

fn qos0(text: &str) -> Packet {
    Packet::Publish(publish("all", text, QoS::AtMostOnce, 0))
}

fn text_of(packet: &Packet) -> String {
    let Packet::Publish(publish) = packet else { panic!("expected PUBLISH, got {packet:?}") };
    String::from_utf8(publish.payload.to_vec()).unwrap()
}
