//! The bridge against real brokers. Each test applies that broker's example from `docs/guides/bridging.md`.
//!
//! Start at [`scenario::run`]. [`systems`] describes the brokers. Set `ZWERM_TEST_MESSAGES` to send fewer messages.

mod acknowledger;
mod bench;
mod guide;
mod load;
mod mosquitto;
pub(crate) mod remote;
mod retained;
mod scenario;
mod slow_to_start;
pub(crate) mod systems;

use anyhow::{Context, Result};

/// The numbers of messages in each direction. Both streams meet the same faults, but the long one has 500 messages in
/// flight instead of 50, which exceeds the window of most brokers.
const SHORT_STREAM: u64 = 2_000;
const LONG_STREAM: u64 = 20_000;

/// Returns the number of messages to send: `ZWERM_TEST_MESSAGES`, or the default.
fn message_count(default: u64) -> Result<u64> {
    let Ok(value) = std::env::var("ZWERM_TEST_MESSAGES") else { return Ok(default) };
    value.parse().context("ZWERM_TEST_MESSAGES must be a number")
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bridge_to_mosquitto_loses_nothing() -> Result<()> {
    scenario::run(&systems::MOSQUITTO, SHORT_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bridge_to_aedes_loses_nothing() -> Result<()> {
    scenario::run(&systems::AEDES, SHORT_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: ./tests/run --full"]
async fn the_bridge_to_mosquitto_loses_nothing_of_a_long_stream() -> Result<()> {
    scenario::run(&systems::MOSQUITTO, LONG_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: ./tests/run --full"]
async fn the_bridge_to_aedes_loses_nothing_of_a_long_stream() -> Result<()> {
    scenario::run(&systems::AEDES, LONG_STREAM).await
}
