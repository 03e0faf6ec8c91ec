//! Keep alive (section 3.1.2.10): a client is disconnected only after 1.5 intervals without a packet.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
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

/// Retries if the host was too slow to send a ping in time.
async fn a_client_that_pings_stays(env: Env) -> Result<()> {
    loop {
        let (outcome, longest) = pings(&env, 2, Duration::from_secs(4)).await?;
        if outcome.is_ok() || longest < Duration::from_secs(2) {
            return outcome;
        }
    }
}

/// Pings for `time`, and returns the outcome and the longest gap between pings.
async fn pings(env: &Env, keep_alive: u16, time: Duration) -> Result<(Result<()>, Duration)> {
    let mut client = env.connect(&env.clean("a").keep_alive(keep_alive)).await?;
    let since = Instant::now();
    let mut last = Instant::now();
    let mut longest = Duration::ZERO;
    while since.elapsed() < time {
        // This test is about elapsed time, so it has to sleep.
        sleep(Duration::from_millis(100)).await;
        let outcome = client.expect_idle().await;
        longest = longest.max(last.elapsed());
        last = Instant::now();
        if outcome.is_err() {
            return Ok((outcome, longest));
        }
    }
    Ok((client.disconnect().await, longest))
}

async fn outbound_traffic_does_not_reset_keep_alive(env: Env) -> Result<()> {
    let topic = env.topic("t");
    let mut client = env.connect(&env.clean("a").keep_alive(1)).await?;
    client.subscribe(&[(&topic, 0)]).await?;
    let mut publisher = env.client("p").await?;
    let since = Instant::now();
    // Publish for longer than the keep alive timeout. Outbound messages must not reset it.
    while since.elapsed() < Duration::from_millis(1_700) {
        publisher.publish(Publish::new(&topic, "x"), 0).await?;
        sleep(Duration::from_millis(100)).await;
    }
    client.drain_until_disconnect(reason::KEEP_ALIVE).await
}
