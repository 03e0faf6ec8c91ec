//! A client that shows the properties and reason codes which the harness's clients hide. Start at [`Client::connect`].

use std::net::SocketAddr;

use anyhow::{Context, Result, bail, ensure};
use bytes::{Bytes, BytesMut};
use zwerm_harness::raw::{self, Connection};
use zwerm_wire::{
    Ack, Connect, ConnectProperties, Decoder, MessageProperties, Packet, PacketId, Protocol, Publish, QoS,
    Role, Subscribe, SubscribeFilter, SubscribeOptions, TopicFilter, TopicName, Unsubscribe, encode,
};

pub(crate) const GRANTED: u8 = 0x01;
/// Any rejection in MQTT 3.1.1, and an unspecified error in MQTT 5.
pub(crate) const FAILED: u8 = 0x80;
pub(crate) const DENIED: u8 = 0x87;
pub(crate) const INVALID: u8 = 0x8f;
pub(crate) const OVER_QUOTA: u8 = 0x97;

/// Returns the CONNECT of an anonymous MQTT 5 client with a clean session.
pub(crate) fn anonymous(client_id: &str) -> Connect {
    with_properties(client_id, ConnectProperties::default())
}

/// Like [`anonymous`], with properties.
pub(crate) fn with_properties(client_id: &str, properties: ConnectProperties) -> Connect {
    Connect {
        protocol: Protocol::V5,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        client_id: client_id.into(),
        will: None,
        username: None,
        password: None,
        properties,
    }
}

/// Like [`anonymous`], for MQTT 3.1.1.
pub(crate) fn version_3(client_id: &str) -> Connect {
    Connect { protocol: Protocol::V311, ..anonymous(client_id) }
}

/// Returns a CONNECT whose client ID is the user name.
pub(crate) fn login(user: &str, password: &str) -> Connect {
    let password = Some(Bytes::copy_from_slice(password.as_bytes()));
    Connect { username: Some(user.into()), password, ..anonymous(user) }
}

/// Returns a QoS 1 message.
pub(crate) fn message(topic: &str, payload: &str) -> Result<Publish> {
    Ok(Publish {
        dup: false,
        qos: QoS::AtLeastOnce,
        retain: false,
        packet_id: Some(PacketId::MIN),
        topic: Some(TopicName::new(topic)?),
        topic_alias: None,
        subscription_ids: Vec::new(),
        properties: None,
        payload: Bytes::copy_from_slice(payload.as_bytes()),
    })
}

/// Returns a SUBSCRIBE with the same options for all filters.
pub(crate) fn subscription(filters: &[&str], options: SubscribeOptions) -> Result<Subscribe> {
    let entry = |filter: &&str| Ok(SubscribeFilter { filter: TopicFilter::new(*filter)?, options });
    let filters = filters.iter().map(entry).collect::<Result<_>>()?;
    Ok(Subscribe { packet_id: PacketId::MIN, subscription_id: None, user: Vec::new(), filters })
}

/// Returns the default options with a QoS.
pub(crate) fn at(qos: QoS) -> SubscribeOptions {
    SubscribeOptions { qos, ..SubscribeOptions::default() }
}

/// A SUBACK.
#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) codes: Vec<u8>,
    pub(crate) reason: Option<String>,
    /// The values of the user property `zwerm-id`.
    pub(crate) ids: Vec<String>,
}

/// A message as the client has received it.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) topic: String,
    pub(crate) text: String,
    pub(crate) packet: Publish,
}

impl Delivery {
    /// Returns the values of the user properties with this name, in order.
    pub(crate) fn values(&self, name: &str) -> Vec<&str> {
        let all = self.packet.properties.iter().flat_map(|properties| &properties.user);
        all.filter(|(other, _)| *other == *name).map(|(_, value)| &**value).collect()
    }

    /// Returns the last user property with this name, which is the one that readers use.
    pub(crate) fn property(&self, name: &str) -> Option<&str> {
        self.values(name).pop()
    }

    pub(crate) fn id(&self) -> Result<&str> {
        self.property("zwerm-id").with_context(|| format!("{self:?} has no ID"))
    }
}

/// One connection. It fails on any packet that it does not expect, such as a message that precedes its SUBACK.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) connection: Connection,
    protocol: Protocol,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr, connect: Connect) -> Result<Self> {
        let mut client = Self { connection: Connection::open(address).await?, protocol: connect.protocol };
        let id = connect.client_id.clone();
        client.send(&Packet::Connect(Box::new(connect))).await?;
        let code = client.connection.expect(raw::CONNACK).await?.reason_code()?;
        ensure!(code == 0, "{id} was rejected with {code:#x}");
        Ok(client)
    }

    /// Connects, and subscribes with QoS 1.
    pub(crate) async fn reading(address: SocketAddr, connect: Connect, filter: &str) -> Result<Self> {
        let mut client = Self::connect(address, connect).await?;
        client.subscribe(filter).await?;
        Ok(client)
    }

    pub(crate) async fn send(&mut self, packet: &Packet) -> Result<()> {
        let mut bytes = BytesMut::new();
        encode(packet, self.protocol, &mut bytes)?;
        self.connection.send(&bytes).await
    }

    pub(crate) async fn packet(&mut self) -> Result<Packet> {
        let frame = self.connection.next().await?;
        let mut decoder = Decoder::new(Role::Client, u32::MAX);
        decoder.set_protocol(self.protocol);
        let mut bytes = BytesMut::from(&raw::packet(frame.first_byte, &[&frame.body])[..]);
        decoder.decode(&mut bytes)?.context("the packet is incomplete")
    }

    /// Sends a SUBSCRIBE, and returns the reply.
    pub(crate) async fn request(&mut self, subscribe: Subscribe) -> Result<Reply> {
        self.send(&Packet::Subscribe(subscribe)).await?;
        match self.packet().await? {
            Packet::SubAck(ack) => Ok(Reply {
                codes: ack.reasons.iter().map(|code| *code as u8).collect(),
                ids: (ack.properties.iter().flat_map(|it| &it.user))
                    .filter(|(name, _)| *name == "zwerm-id")
                    .map(|(_, id)| id.to_string())
                    .collect(),
                reason: ack.properties.and_then(|it| it.reason_string).map(|text| text.to_string()),
            }),
            other => bail!("expected SUBACK, got {other:?}"),
        }
    }

    /// Asks for a subscription with QoS 1.
    pub(crate) async fn try_subscribe(&mut self, filter: &str) -> Result<Reply> {
        self.request(subscription(&[filter], at(QoS::AtLeastOnce))?).await
    }

    pub(crate) async fn subscribe(&mut self, filter: &str) -> Result<()> {
        let reply = self.try_subscribe(filter).await?;
        ensure!(reply.codes == [GRANTED], "{filter}: {reply:x?}");
        Ok(())
    }

    /// Checks that a filter is rejected with a code, and with `words` in the Reason String.
    pub(crate) async fn expect_rejection(&mut self, filter: &str, code: u8, words: &str) -> Result<()> {
        let reply = self.try_subscribe(filter).await?;
        ensure!(
            reply.codes == [code] && reply.reason.as_ref().is_some_and(|reason| reason.contains(words)),
            "{filter}: expected {code:#x} with {words:?}, got {reply:x?}"
        );
        Ok(())
    }

    /// Removes a subscription that must exist.
    pub(crate) async fn unsubscribe(&mut self, filter: &str) -> Result<()> {
        let filters = vec![TopicFilter::new(filter)?];
        self.send(&Packet::Unsubscribe(Unsubscribe { packet_id: PacketId::MIN, user: Vec::new(), filters }))
            .await?;
        match self.packet().await? {
            Packet::UnsubAck(ack) if ack.reasons.iter().all(|code| *code as u8 == 0) => Ok(()),
            other => bail!("expected a successful UNSUBACK for {filter}, got {other:?}"),
        }
    }

    /// Publishes with QoS 1, and waits for the acknowledgment.
    pub(crate) async fn publish(&mut self, topic: &str, payload: &str) -> Result<()> {
        self.publish_message(message(topic, payload)?).await
    }

    /// Publishes a QoS 1 message with properties.
    pub(crate) async fn publish_with(
        &mut self,
        topic: &str,
        payload: &str,
        properties: MessageProperties,
    ) -> Result<()> {
        self.publish_message(Publish { properties: Some(Box::new(properties)), ..message(topic, payload)? })
            .await
    }

    /// Publishes with QoS 1 or 2, and completes the exchange.
    pub(crate) async fn publish_message(&mut self, message: Publish) -> Result<()> {
        let is_qos_2 = message.qos == QoS::ExactlyOnce;
        self.send(&Packet::Publish(message)).await?;
        if !is_qos_2 {
            return self.connection.expect_ack(raw::PUBACK, 1).await;
        }
        self.connection.expect_ack(raw::PUBREC, 1).await?;
        self.connection.release(1).await
    }

    /// Returns the next message without acknowledging it.
    pub(crate) async fn hold(&mut self) -> Result<Delivery> {
        let packet = match self.packet().await? {
            Packet::Publish(packet) => packet,
            other => bail!("expected PUBLISH, got {other:?}"),
        };
        let topic = packet.topic.as_ref().context("the message has no topic")?.to_string();
        Ok(Delivery { topic, text: String::from_utf8_lossy(&packet.payload).into_owned(), packet })
    }

    pub(crate) async fn acknowledge(&mut self, delivery: &Delivery) -> Result<()> {
        let Some(packet_id) = delivery.packet.packet_id else { return Ok(()) };
        self.send(&Packet::PubAck(Ack::success(packet_id))).await
    }

    /// Acknowledges and returns the next message.
    pub(crate) async fn receive(&mut self) -> Result<Delivery> {
        let delivery = self.hold().await?;
        self.acknowledge(&delivery).await?;
        Ok(delivery)
    }

    /// Checks the payloads of the next messages.
    pub(crate) async fn expect(&mut self, payloads: &[&str]) -> Result<()> {
        for payload in payloads {
            let delivery = self.receive().await.with_context(|| format!("waiting for {payload:?}"))?;
            ensure!(delivery.text == *payload, "expected {payload:?}, got {delivery:?}");
        }
        Ok(())
    }

    /// Checks that the next packet is a DISCONNECT with this code.
    pub(crate) async fn expect_disconnect(&mut self, code: u8) -> Result<()> {
        let found = self.connection.expect(raw::DISCONNECT).await?.reason_code()?;
        ensure!(found == code, "expected DISCONNECT {code:#x}, got {found:#x}");
        Ok(())
    }

    pub(crate) async fn disconnect(mut self) -> Result<()> {
        self.connection.send(&[raw::DISCONNECT, 0]).await?;
        self.connection.until_closed().await.map(drop)
    }
}

/// Publishes the numbers below `count` with QoS 1, with many in flight.
pub(crate) async fn publish_numbers(address: SocketAddr, topic: &str, count: u32) -> Result<()> {
    let options = zwerm_harness::Options::new(address, "counter", zwerm_harness::Version::V311);
    let mut publisher = zwerm_harness::Client::connect(options.with_publish_window(1_000)).await?;
    let payloads = (0..count).map(|number| number.to_string().into_bytes());
    publisher.publish_all(topic, payloads, zwerm_harness::QoS::One).await?;
    publisher.close().await
}
