//! Maximum packet size (5.0 sections 3.1.2.11.4 and 3.2.2.3.6). An oversized packet is dropped, or sent without its
//! optional properties.

use anyhow::{Result, ensure};

use crate::case;
use crate::case::{Case, Env};
use crate::client::Client;
use crate::packet::{
    Property, Publish, Value, Will, ack, block, first, four, id, packet, reason, text, unsubscribe, user,
};

pub(crate) const CASES: &[Case] = &[
    case!(a_message_that_is_too_large_is_dropped_as_if_sent, V5 ["MQTT-3.1.2-24", "MQTT-3.1.2-25"]),
    case!(acknowledgments_fit_the_client,
        V5 ["MQTT-3.1.2-24", "MQTT-3.4.2-2", "MQTT-3.4.2-3", "MQTT-3.5.2-2", "MQTT-3.5.2-3", "MQTT-3.6.2-2",
            "MQTT-3.6.2-3", "MQTT-3.7.2-2", "MQTT-3.7.2-3", "MQTT-3.9.2-1", "MQTT-3.9.2-2", "MQTT-3.11.2-1",
            "MQTT-3.11.2-2"]),
    case!(disconnect_fits_the_client, V5 ["MQTT-3.14.2-3", "MQTT-3.14.2-4"]),
    case!(a_refusal_fits_the_client, V5 ["MQTT-3.2.2-19", "MQTT-3.2.2-20"]),
    case!(client_whose_limit_is_below_connack_is_rejected, V5 ["MQTT-3.1.2-24", "MQTT-3.2.0-1", "MQTT-3.14.0-1"]),
    case!(acks_with_properties_are_accepted, V5 ["MQTT-3.4.2-2", "MQTT-3.5.2-2", "MQTT-3.6.2-2", "MQTT-3.7.2-2"]),
    case!(a_packet_that_is_too_large_ends_the_connection, V5["MQTT-3.2.2-15"]),
];

/// Returns a message that encodes to `size` bytes, including the fixed header, topic, identifier and empty properties.
fn message_of(topic: &str, size: usize) -> Publish {
    Publish::new(topic, vec![b'x'; size - 2 - 2 - topic.len() - 2 - 1])
}

async fn a_message_that_is_too_large_is_dropped_as_if_sent(env: Env) -> Result<()> {
    const MAX_SIZE: u16 = 100;
    let mut publisher = env.client("p").await?;
    for durable in [false, true] {
        let topic = env.topic(if durable { "d" } else { "t" });
        let hello = if durable { env.durable("d") } else { env.clean("s") };
        let mut client = env.connect(&hello.with(four(id::PACKET_SIZE, MAX_SIZE.into()))).await?;
        client.subscribe(&[(&topic, 2)]).await?;
        let mut large = env.client("large").await?;
        large.subscribe(&[(&topic, 0)]).await?;
        for qos in [1, 2] {
            publisher.publish(message_of(&topic, 100), qos).await?;
            publisher.publish(message_of(&topic, 101), qos).await?;
            publisher.publish(Publish::new(&topic, "x").with(user("k", &"v".repeat(90))), qos).await?;
            publisher.publish(Publish::new(&topic, "fence"), qos).await?;
            let message = client.receive().await?;
            ensure!(message.payload.len() == message_of(&topic, 100).payload.len(), "{message:?}");
            client.expect_payload("fence").await?;
            for _ in 0..4 {
                large.receive().await?; // others get what is too large for one
            }
        }
        client.expect_idle().await?;
        client.disconnect().await?;
        if durable {
            // The message counts as sent, so it is not redelivered.
            let mut client = env.connect(&env.durable("d")).await?;
            publisher.publish(Publish::new(&topic, "fence"), 1).await?;
            client.expect_payload("fence").await?;
        }
    }
    Ok(())
}

/// A client for which CONNACK just fits.
async fn tiny(env: &Env) -> Result<(Client, u32)> {
    let max_size = u32::try_from(env.client("probe").await?.connack.size)?;
    let hello = env.clean("tiny").with(four(id::PACKET_SIZE, max_size)).with(user("me", "tiny"));
    Ok((env.connect(&hello).await?, max_size))
}

/// No acknowledgment exceeds the limit, including the negative ones, which might carry a reason string.
async fn acknowledgments_fit_the_client(env: Env) -> Result<()> {
    let (mut client, max_size) = tiny(&env).await?;
    let topic = env.topic("t");
    let fits = |properties: &[Property]| {
        let size = 2 + 3 + block(properties).len();
        ensure!(size <= max_size as usize, "{size} bytes exceed the limit of {max_size}: {properties:?}");
        anyhow::Ok(())
    };
    client.send_publish(&Publish::new(&topic, "x").qos(2, 5)).await?;
    fits(&client.ack(first::PUBREC, 5).await?.properties)?;
    client.send_publish(&Publish::new(&topic, "x").qos(1, 5)).await?;
    fits(&client.ack(first::PUBACK, 5).await?.properties)?;
    client.send(ack(first::PUBREL, 5)).await?;
    fits(&client.ack(first::PUBCOMP, 5).await?.properties)?;
    client.send(ack(first::PUBREL, 99)).await?;
    fits(&client.ack(first::PUBCOMP, 99).await?.properties)?;
    client.send(ack(first::PUBREC, 99)).await?;
    fits(&client.ack(first::PUBREL, 99).await?.properties)?;
    client.send(unsubscribe(env.version, 6, &[&topic])).await?;
    fits(&client.unsuback(6).await?.properties)?;
    client.send(crate::packet::subscribe(env.version, 7, &[], &[(&topic, 0)])).await?;
    fits(&client.suback(7).await?.properties)
}

async fn disconnect_fits_the_client(env: Env) -> Result<()> {
    for bytes in [packet(first::PINGREQ, &[1]), packet(first::SUBSCRIBE, &[0, 1, 0])] {
        let (mut client, max_size) = tiny(&env).await?;
        client.send(bytes.clone()).await?;
        let disconnect = client.expect_disconnect_any(&[reason::MALFORMED, reason::PROTOCOL_ERROR]).await?;
        let size = disconnect.map_or(0, |disconnect| disconnect.size);
        ensure!(size <= max_size as usize, "DISCONNECT of {size} bytes exceeds the limit of {max_size}");
        // Without the limit, the DISCONNECT has a reason string.
        let mut client = env.client("roomy").await?;
        client.send(bytes).await?;
        let disconnect = client.expect_disconnect_any(&[reason::MALFORMED, reason::PROTOCOL_ERROR]).await?;
        let diagnostics = disconnect.map(|found| crate::packet::values(&found.properties, id::REASON_STRING));
        ensure!(diagnostics.is_some_and(|diagnostics| diagnostics.len() == 1), "no reason string");
    }
    Ok(())
}

/// The limit applies even if the CONNECT that sets it is rejected because of a later field.
async fn a_refusal_fits_the_client(env: Env) -> Result<()> {
    const MAX_SIZE: usize = 12;
    let limited = || env.clean("a").with(four(id::PACKET_SIZE, MAX_SIZE as u32));
    for connect in [
        limited().with(text(id::AUTH_METHOD, "no-such-method")),
        limited().will(Will::new("a/#", "words")),
        limited().with(crate::packet::two(id::RECEIVE_MAXIMUM, 0)),
        limited().flags(0x86),
    ] {
        let mut client = env.send_raw(connect.bytes()).await?;
        let connack = client.connack().await?;
        ensure!(connack.code >= 0x80, "{connack:?}");
        ensure!(
            connack.size <= MAX_SIZE,
            "CONNACK of {} bytes exceeds the limit of {MAX_SIZE}: {connack:?}",
            connack.size
        );
        client.expect_closed().await?;
    }
    Ok(())
}

/// The server sends a CONNACK that fits, or nothing. It never sends DISCONNECT without a preceding CONNACK.
async fn client_whose_limit_is_below_connack_is_rejected(env: Env) -> Result<()> {
    let granted = env.client("probe").await?.connack.size;
    for max_size in [granted - 1, 5, 4] {
        for connect in [env.clean("a"), env.durable("b")] {
            let connect = connect.with(four(id::PACKET_SIZE, u32::try_from(max_size)?));
            env.send_raw(connect.bytes()).await?.expect_rejected_or_closed(reason::TOO_LARGE).await?;
        }
    }
    env.connect(&env.durable("b")).await?.expect_idle().await
}

async fn acks_with_properties_are_accepted(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let mut client = env.client("s").await?;
    client.subscribe(&[(&topic, 2)]).await?;
    let diagnostics = [text(id::REASON_STRING, "because"), user("a", "b"), user("a", "b")];
    let ack_with_diagnostics =
        |first: u8, id: u16| packet(first, &[&id.to_be_bytes()[..], &[0], &block(&diagnostics)].concat());
    let mut publisher = env.client("p").await?;
    publisher.publish(Publish::new(&topic, "x"), 1).await?;
    let message = client.message().await?;
    client.send(ack_with_diagnostics(first::PUBACK, message.id)).await?;
    publisher.publish(Publish::new(&topic, "x"), 2).await?;
    let message = client.message().await?;
    client.send(ack_with_diagnostics(first::PUBREC, message.id)).await?;
    client.acked(first::PUBREL, message.id, 0).await?;
    client.send(ack_with_diagnostics(first::PUBCOMP, message.id)).await?;
    publisher.send_publish(&Publish::new(&topic, "x").qos(2, 9)).await?;
    publisher.ack(first::PUBREC, 9).await?;
    publisher.send(ack_with_diagnostics(first::PUBREL, 9)).await?;
    publisher.acked(first::PUBCOMP, 9, 0).await?;
    client.expect_payload("x").await?;
    client.expect_idle().await
}

/// The packet is rejected by its header, before the body is sent.
pub(crate) async fn a_packet_that_is_too_large_ends_the_connection(env: Env) -> Result<()> {
    let mut client = env.client("a").await?;
    let [Value::Four(max_size)] = client.connack.values(id::PACKET_SIZE)[..] else {
        anyhow::bail!("no maximum packet size in {:?}", client.connack);
    };
    let topic = env.topic("t");
    client.subscribe(&[(&topic, 0)]).await?;
    let header = |size: usize| 1 + crate::packet::varint(size).len();
    let rest = max_size as usize - header(max_size as usize - 4);
    let fits = Publish::new(&topic, vec![b'x'; rest - 2 - topic.len() - 1]);
    ensure!(fits.bytes(env.version).len() == max_size as usize, "not the largest packet");
    client.send_publish(&fits).await?;
    ensure!(
        client.message().await?.payload.len() == fits.payload.len(),
        "the largest packet came back shorter"
    );
    let head = [vec![first::PUBLISH], crate::packet::varint(rest + 1)].concat();
    client.send(head).await?;
    client.expect_disconnect(reason::TOO_LARGE).await
}
