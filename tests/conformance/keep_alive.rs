//! Keep alive (section 3.1.2.10): a client is disconnected only after 1.5 intervals without a packet.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::time::sleep;

use crate::case;
use crate::case::{Case, Env};
use crate::packet::{PINGREQ, Publish, id, reason};
use crate::response::ServerPacket;

pub(crate) const CASES: &[Case] = &[
    case!(silent_client_is_disconnected,
        V311 ["MQTT-3.1.2-24"],
        V5 ["MQTT-3.1.2-22", "MQTT-3.2.2-22"]),
    case!(a_client_that_pings_stays,
        V311 ["MQTT-3.1.2-23", "MQTT-3.12.4-1"],
        V5 ["MQTT-3.1.2-20", "MQTT-3.12.4-1"]),
    case!(outbound_traffic_does_not_reset_keep_alive, V311["MQTT-3.1.2-24"], V5["MQTT-3.1.2-22"]),
];

/// 1.5 times a keep alive of one second, minus an allowance for clock rounding.
const ONE_AND_A_HALF: Duration = Duration::from_millis(1_490);
/// The time between the packets of a steady stream.
const PACKET_INTERVAL: Duration = Duration::from_millis(100);

async fn silent_client_is_disconnected(env: Env) -> Result<()> {
    let mut client = env.connect(&env.clean("a").keep_alive(1)).await?;
    ensure!(client.connack.values(id::SERVER_KEEP_ALIVE).is_empty(), "{:?}", client.connack);
    client.expect_idle().await?;
    let since = Instant::now();
    client.send(PINGREQ).await?;
    client.expect(&ServerPacket::PingResp).await?;
    client.expect_disconnect(reason::KEEP_ALIVE).await?;
    let silent = since.elapsed();
    ensure!(silent >= ONE_AND_A_HALF, "disconnected after only {silent:?}");
    Ok(())
}

async fn a_client_that_pings_stays(env: Env) -> Result<()> {
    const KEEP_ALIVE_S: u16 = 3;
    let mut client = env.connect(&env.clean("a").keep_alive(KEEP_ALIVE_S)).await?;
    let since = Instant::now();
    while since.elapsed() < 2 * Duration::from_secs(KEEP_ALIVE_S.into()) {
        let last_ping = Instant::now();
        sleep(PACKET_INTERVAL).await;
        client
            .expect_idle()
            .await
            .with_context(|| format!("{:?} after the last ping", last_ping.elapsed()))?;
    }
    client.disconnect().await
}

/// The messages never stop, so the case times out if they reset the timer.
async fn outbound_traffic_does_not_reset_keep_alive(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let mut publisher = env.client("p").await?;
    // The timer also runs while the client waits for SUBACK, which may take 5 s (P15).
    let mut client = env.connect(&env.clean("a").keep_alive(4)).await?;
    client.subscribe(&[(&topic, 0)]).await?;
    let traffic = async {
        loop {
            publisher.publish(Publish::new(&topic, "x"), 0).await?;
            sleep(PACKET_INTERVAL).await;
        }
    };
    tokio::select! {
        outcome = client.drain_until_disconnect(reason::KEEP_ALIVE) => outcome,
        failure = traffic => failure,
    }
}
