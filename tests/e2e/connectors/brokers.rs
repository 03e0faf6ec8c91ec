//! The bridge against real brokers. Each test applies that broker's example from `docs/guides/bridging.md`.
//!
//! Start at [`scenario::run`]. [`systems`] describes the brokers. Set `ZWERM_TEST_MESSAGES` to send fewer messages.

mod acknowledger;
mod bench;
mod guide;
mod load;
mod mosquitto;
pub(crate) mod remote;
mod scenario;
pub(crate) mod systems;

use anyhow::{Context, Result};

/// Returns the number of messages to send: `ZWERM_TEST_MESSAGES`, or the default.
fn message_count(default: u64) -> Result<u64> {
    let Ok(value) = std::env::var("ZWERM_TEST_MESSAGES") else { return Ok(default) };
    value.parse().context("ZWERM_TEST_MESSAGES must be a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bridge_to_mosquitto_loses_nothing() -> Result<()> {
    scenario::run(&systems::MOSQUITTO).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bridge_to_aedes_loses_nothing() -> Result<()> {
    scenario::run(&systems::AEDES).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other system is slow to install and start; run with ./tests/run --peers"]
async fn the_bridge_to_mosca_loses_nothing() -> Result<()> {
    scenario::run(&systems::MOSCA).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other system is slow to install and start; run with ./tests/run --peers"]
async fn the_bridge_to_hivemq_loses_nothing() -> Result<()> {
    scenario::run(&systems::HIVEMQ).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other system is slow to install and start; run with ./tests/run --peers"]
async fn the_bridge_to_activemq_classic_loses_nothing() -> Result<()> {
    scenario::run(&systems::ACTIVEMQ).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other system is slow to install and start; run with ./tests/run --peers"]
async fn the_bridge_to_artemis_loses_nothing() -> Result<()> {
    scenario::run(&systems::ARTEMIS).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "the other system is slow to install and start; run with ./tests/run --peers"]
async fn the_bridge_to_rabbitmq_loses_nothing() -> Result<()> {
    scenario::run(&systems::RABBITMQ).await
}
