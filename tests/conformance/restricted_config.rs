//! Cases for a node with a restricted configuration. It announces its limits and rejects requests that exceed them.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use crate::aliases::an_alias_out_of_range_ends_the_connection;
use crate::case;
use crate::case::{Case, Env};
use crate::flow::allowed;
use crate::header::expect_disconnect_after;
use crate::packet::{
    Connect, Publish, Will, byte, field, first, four, id, packet, reason, subscribe, two, variable,
};
use crate::size::a_packet_that_is_too_large_ends_the_connection;

/// The node's configuration.
pub(crate) const SETTINGS: &[&str] = &[
    "mqtt.max_qos=1",
    "mqtt.retain_available=false",
    "mqtt.wildcard_subscriptions=false",
    "mqtt.shared_subscriptions=false",
    "mqtt.exclusive_subscriptions=false",
    "mqtt.subscription_identifiers=false",
    "mqtt.keep_alive_maximum=2",
    "mqtt.receive_maximum=5",
    "mqtt.max_packet_size=1024",
    "mqtt.topic_alias_maximum=3",
    "mqtt.allow_zero_length_client_id=false",
    "mqtt.strict_utf8=true",
];

pub(crate) const CASES: &[Case] = &[
    case!(connack_announces_the_limits, V5["MQTT-3.2.2-9"]),
    case!(a_higher_qos_is_granted_as_the_highest, V311["MQTT-3.8.4-5"], V5["MQTT-3.2.2-10"]),
    case!(a_message_above_the_maximum_qos_ends_the_connection, V311 [], V5 ["MQTT-3.2.2-11"]),
    case!(a_will_above_the_maximum_qos_is_refused, V311["MQTT-3.2.2-6"], V5["MQTT-3.2.2-12"]),
    case!(a_retained_will_is_refused, V311["MQTT-3.2.2-6"], V5["MQTT-3.2.2-13"]),
    case!(a_retained_message_ends_the_connection, V311 [], V5 ["MQTT-3.2.2-14"]),
    case!(wildcards_are_refused, V311["MQTT-3.8.3-2"], V5["MQTT-3.8.4-7"]),
    case!(shared_subscriptions_are_refused, V311 [], V5 ["MQTT-3.8.4-7"]),
    case!(exclusive_subscriptions_fail_without_a_disconnect, V311[], V5[]),
    case!(subscription_identifiers_are_refused, V5["MQTT-4.13.1-1"]),
    case!(a_client_must_have_an_id, V311["MQTT-3.1.3-9"], V5["MQTT-3.1.3-8"]),
    case!(server_keep_alive_is_enforced, V5 ["MQTT-3.1.2-21", "MQTT-3.2.2-21", "MQTT-3.2.2-22"]),
    case!(server_receive_maximum_is_enforced, V5["MQTT-3.3.4-7"]),
    case!(a_packet_that_is_too_large_ends_the_connection, V5["MQTT-3.2.2-15"]),
    case!(an_alias_out_of_range_ends_the_connection, V5["MQTT-3.2.2-17"]),
    case!(a_large_packet_of_3_1_1_ends_the_connection, V311["MQTT-4.8.0-1"]),
    case!(control_characters_are_refused, V311["MQTT-1.5.3-1"], V5["MQTT-1.5.4-1"]),
];

async fn connack_announces_the_limits(env: Env) -> Result<()> {
    let client = env.connect(&env.clean("a").keep_alive(1)).await?;
    for expected in [
        byte(id::MAXIMUM_QOS, 1),
        byte(id::RETAIN_AVAILABLE, 0),
        byte(id::WILDCARDS, 0),
        byte(id::SHARED, 0),
        byte(id::SUBSCRIPTION_IDS, 0),
        two(id::RECEIVE_MAXIMUM, 5),
        four(id::PACKET_SIZE, 1024),
        two(id::ALIAS_MAXIMUM, 3),
    ] {
        ensure!(
            client.connack.values(expected.0) == [expected.1.clone()],
            "{expected:?}: {:?}",
            client.connack
        );
    }
    ensure!(client.connack.values(id::SERVER_KEEP_ALIVE).is_empty(), "{:?}", client.connack);
    Ok(())
}

async fn a_higher_qos_is_granted_as_the_highest(env: Env) -> Result<()> {
    let mut client = env.client("a").await?;
    let topics = [env.topic("0"), env.topic("1"), env.topic("2")];
    let filters = [(topics[0].as_str(), 0), (topics[1].as_str(), 1), (topics[2].as_str(), 2)];
    let codes = client.subscribe_codes(&[], &filters).await?;
    ensure!(codes == [0, 1, 1], "codes {codes:02x?}");
    client.publish(Publish::new(&topics[2], "x"), 1).await?;
    let message = client.expect_payload("x").await?;
    ensure!(message.qos == 1, "{message:?}");
    Ok(())
}

async fn a_message_above_the_maximum_qos_ends_the_connection(env: Env) -> Result<()> {
    let bytes = Publish::new(env.topic("t"), "x").qos(2, 1).bytes(env.version);
    expect_disconnect_after(&env, "QoS 2", bytes, &[reason::QOS]).await
}

async fn a_will_above_the_maximum_qos_is_refused(env: Env) -> Result<()> {
    let connect = env.clean("a").will(Will::new(env.topic("w"), "w").qos(2));
    env.send_raw(connect.bytes()).await?.expect_rejected(reason::QOS, None).await
}

async fn a_retained_will_is_refused(env: Env) -> Result<()> {
    let connect = env.clean("a").will(Will::new(env.topic("w"), "w").retain());
    env.send_raw(connect.bytes()).await?.expect_rejected(reason::RETAIN, None).await
}

async fn a_retained_message_ends_the_connection(env: Env) -> Result<()> {
    for qos in 0..=1 {
        let bytes = Publish::new(env.topic("t"), "x").qos(qos, 1).retain().bytes(env.version);
        expect_disconnect_after(&env, "retain", bytes, &[reason::RETAIN]).await?;
    }
    Ok(())
}

/// A 3.1.1 client gets a failure code for this filter in SUBACK. For 5.0 the request is an error, because CONNACK
/// announced the restriction.
async fn expect_filter_rejected(env: &Env, filter: &str, code: u8) -> Result<()> {
    let fine = env.topic("fine");
    let bytes = subscribe(env.version, 1, &[], &[(&fine, 1), (filter, 1), (&fine, 0)]);
    if env.is_v5() {
        return expect_disconnect_after(env, filter, bytes, &[code]).await;
    }
    let mut client = env.client("a").await?;
    client.send(bytes).await?;
    let codes = client.suback(1).await?.codes;
    ensure!(codes == [1, 0x80, 0], "{filter}: codes {codes:02x?}");
    let codes = client.subscribe_codes(&[], &[(filter, 1)]).await?;
    ensure!(codes == [0x80], "{filter}: codes {codes:02x?}");
    Ok(())
}

async fn wildcards_are_refused(env: Env) -> Result<()> {
    for filter in [env.topic("#"), env.topic("+"), "#".to_owned()] {
        expect_filter_rejected(&env, &filter, reason::WILDCARDS).await?;
    }
    Ok(())
}

async fn shared_subscriptions_are_refused(env: Env) -> Result<()> {
    expect_filter_rejected(&env, &format!("$share/g/{}", env.topic("t")), reason::SHARED).await
}

/// CONNACK cannot announce this restriction, so the request is not a protocol error.
async fn exclusive_subscriptions_fail_without_a_disconnect(env: Env) -> Result<()> {
    let fine = env.topic("fine");
    let exclusive = format!("$exclusive/{}", env.topic("t"));
    let mut client = env.client("a").await?;
    let codes = client.subscribe_codes(&[], &[(&fine, 1), (&exclusive, 1), (&fine, 0)]).await?;
    let refused = if env.is_v5() { reason::TOPIC_FILTER } else { 0x80 };
    ensure!(codes == [1, refused, 0], "codes {codes:02x?}");
    Ok(())
}

async fn subscription_identifiers_are_refused(env: Env) -> Result<()> {
    let bytes = subscribe(env.version, 1, &[variable(id::SUBSCRIPTION_ID, 1)], &[(&env.topic("t"), 0)]);
    expect_disconnect_after(&env, "subscription identifier", bytes, &[reason::SUBSCRIPTION_IDS]).await
}

async fn a_client_must_have_an_id(env: Env) -> Result<()> {
    env.send_raw(Connect::new(env.version, "").bytes())
        .await?
        .expect_rejected(reason::CLIENT_ID, Some(2))
        .await
}

async fn server_keep_alive_is_enforced(env: Env) -> Result<()> {
    // A client that requests a shorter keep alive keeps it.
    let client = env.connect(&env.clean("short").keep_alive(1)).await?;
    ensure!(client.connack.values(id::SERVER_KEEP_ALIVE).is_empty(), "{:?}", client.connack);
    for requested in [0, 3, 60] {
        let mut client = env.connect(&env.clean("a").keep_alive(requested)).await?;
        let announced = client.connack.values(id::SERVER_KEEP_ALIVE);
        ensure!(announced == [two(id::SERVER_KEEP_ALIVE, 2).1], "asked for {requested}: {announced:?}");
        if requested == 60 {
            // A client that ignores the server's keep alive is disconnected when it expires.
            let since = Instant::now();
            client.expect_idle().await?;
            client.expect_disconnect(reason::KEEP_ALIVE).await?;
            let silent = since.elapsed();
            ensure!(silent >= Duration::from_millis(2_990), "disconnected after only {silent:?}");
        }
    }
    Ok(())
}

/// QoS 1 messages occupy slots only until they are acknowledged, so all six must arrive in one read.
async fn server_receive_maximum_is_enforced(env: Env) -> Result<()> {
    let topic = env.topic("t");
    for _ in 0..100 {
        let mut client = env.client("a").await?;
        let max = allowed(&client);
        let publish = |id: u16| Publish::new(&topic, "x").qos(1, id).bytes(env.version);
        client.send((1..=max + 1).flat_map(publish).collect::<Vec<u8>>()).await?;
        if client.refused_after_acks(reason::RECEIVE_MAXIMUM).await? {
            return Ok(());
        }
        // The packets arrived in several reads, and the first were acknowledged before the last arrived. Retry.
    }
    anyhow::bail!("six messages of one write never exceeded a receive maximum of five")
}

async fn a_large_packet_of_3_1_1_ends_the_connection(env: Env) -> Result<()> {
    let body = [field(env.topic("t")), vec![b'x'; 1024]].concat();
    expect_disconnect_after(&env, "too large", packet(first::PUBLISH, &body), &[reason::TOO_LARGE]).await
}

async fn control_characters_are_refused(env: Env) -> Result<()> {
    for string in ["a\u{1}", "\u{1f}", "a\u{7f}b", "\u{9f}", "\u{fdd0}", "\u{ffff}", "\u{1fffe}"] {
        let bytes = Publish::new(format!("{}{string}", env.prefix), "x").bytes(env.version);
        expect_disconnect_after(
            &env,
            &format!("{string:?}"),
            bytes,
            &[reason::MALFORMED, reason::TOPIC_NAME],
        )
        .await?;
    }
    // The byte order mark and other non-ASCII characters are not control characters.
    let topic = env.topic("\u{feff}\u{e9}\u{4e2d}\u{1f41d}");
    let mut client = env.client("a").await?;
    client.subscribe(&[(&topic, 0)]).await?;
    client.publish(Publish::new(&topic, "x"), 0).await?;
    client.expect_payload("x").await.map(drop)
}
