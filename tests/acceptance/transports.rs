//! Clients on TLS, WebSocket and Socket.IO exchange messages with a TCP client on another node.

use anyhow::{Context, Result, ensure};
use futures::{SinkExt as _, StreamExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::{ClientRequestBuilder, Message};
use tokio_tungstenite::{WebSocketStream, client_async};
use zwerm_harness::raw::{self, Connect, Frame, Publish};
use zwerm_harness::{Client, Cluster, DEADLINE, Node, Options, QoS, Transport, Version};

use crate::{expect_sequence, options, publish_sequence};

/// Connects the TCP client to node 1. It receives the topic `up`.
async fn backend(cluster: &Cluster) -> Result<Client> {
    let mut backend = Client::connect(options(cluster, 1, "backend")).await?;
    backend.subscribe("up", QoS::One).await?;
    Ok(backend)
}

#[tokio::test]
async fn mqtt_over_tls() -> Result<()> {
    let (cluster, certificates) = Cluster::start_with_transports(3, &[]).await?;
    let mut backend = backend(&cluster).await?;
    let options = Options::new(cluster.node(2).address(Transport::Tls), "device", Version::V5);
    let mut device = Client::connect(options.over_tls(certificates.rustls()?)).await?;
    device.subscribe("down", QoS::One).await?;

    publish_sequence(&mut backend, "down", QoS::One).await?;
    expect_sequence(&mut device, "down", QoS::One).await?;
    publish_sequence(&mut device, "up", QoS::One).await?;
    expect_sequence(&mut backend, "up", QoS::One).await?;
    drop((backend, device));
    cluster.finish().await
}

#[tokio::test]
async fn mqtt_over_websocket() -> Result<()> {
    const VERSION: Version = Version::V311;
    let (cluster, _certificates) = Cluster::start_with_transports(3, &[]).await?;
    let mut backend = backend(&cluster).await?;
    let mut page = WebSocket::open(cluster.node(2), "/mqtt", Some("mqtt")).await?;
    page.send(Connect::new(VERSION, "page").encode()).await?;
    assert_eq!(page.next_mqtt().await?, Frame { first_byte: raw::CONNACK, body: vec![0, 0] });
    page.send(raw::subscribe(VERSION, 1, &["down"], QoS::Zero)).await?;
    assert_eq!(page.next_mqtt().await?, Frame { first_byte: raw::SUBACK, body: vec![0, 1, 0] });

    backend.publish("down", b"question", QoS::One, false).await?;
    assert_eq!(page.next_mqtt().await?.message(VERSION)?.text(), "question");
    page.send(Publish::new("up", b"answer", QoS::One, 2).encode(VERSION)).await?;
    assert_eq!(page.next_mqtt().await?, Frame { first_byte: raw::PUBACK, body: vec![0, 2] });
    assert_eq!(backend.next().await?.text(), "answer");
    drop((backend, page));
    cluster.finish().await
}

/// A packet starts with its type: `0` is the handshake, `40` joins a namespace, `42` is an event and `43` acknowledges one.
#[tokio::test]
async fn socketio() -> Result<()> {
    let (cluster, _certificates) = Cluster::start_with_transports(3, &[]).await?;
    let mut backend = backend(&cluster).await?;
    let mut page = WebSocket::open(cluster.node(3), "/socket.io/?EIO=4&transport=websocket", None).await?;
    page.expect_socketio("0{").await?;
    page.send("40/mqtt,").await?;
    page.expect_socketio("40/mqtt,{").await?;
    page.send(r#"42/mqtt,1["subscribe","down"]"#).await?;
    page.expect_socketio("43/mqtt,1[").await?;

    backend.publish("down", br#"{"question":1}"#, QoS::One, false).await?;
    page.expect_socketio(r#"42/mqtt,["message","down",{"question":1},"#).await?;
    page.send(r#"42/mqtt,2["publish","up",{"answer":2},{"qos":1}]"#).await?;
    page.expect_socketio("43/mqtt,2[").await?;
    assert_eq!(backend.next().await?.text(), r#"{"answer":2}"#);
    drop((backend, page));
    cluster.finish().await
}

struct WebSocket {
    stream: WebSocketStream<TcpStream>,
    /// MQTT packets need not be aligned with WebSocket messages.
    unparsed: Vec<u8>,
}

impl WebSocket {
    async fn open(node: &Node, path: &str, subprotocol: Option<&str>) -> Result<Self> {
        let address = node.address(Transport::Ws);
        let mut request = ClientRequestBuilder::new(format!("ws://{address}{path}").parse()?);
        if let Some(name) = subprotocol {
            request = request.with_sub_protocol(name);
        }
        let handshake = client_async(request, TcpStream::connect(address).await?);
        let (stream, _) = timeout(DEADLINE, handshake).await.context("the handshake timed out")??;
        Ok(Self { stream, unparsed: Vec::new() })
    }

    async fn send(&mut self, message: impl Into<Message>) -> Result<()> {
        Ok(self.stream.send(message.into()).await?)
    }

    async fn next(&mut self) -> Result<Message> {
        let next = timeout(DEADLINE, self.stream.next()).await.context("timed out waiting for a message")?;
        Ok(next.context("the WebSocket is closed")??)
    }

    async fn next_mqtt(&mut self) -> Result<Frame> {
        loop {
            if let Some(frame) = Frame::take(&mut self.unparsed)? {
                return Ok(frame);
            }
            let data = self.next().await?.into_data();
            self.unparsed.extend(data);
        }
    }

    async fn expect_socketio(&mut self, prefix: &str) -> Result<()> {
        const PING: &str = "2";
        const PONG: &str = "3";
        loop {
            let packet = self.next().await?.into_text()?;
            if packet != PING {
                ensure!(
                    packet.starts_with(prefix),
                    "expected a packet that starts with {prefix}, got {packet}"
                );
                return Ok(());
            }
            self.send(PONG).await?;
        }
    }
}
