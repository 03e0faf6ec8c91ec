//! The bridge against the brokers that take minutes to install and start. `./tests/run --peers` selects this module by name.

use anyhow::Result;

use super::{LONG_STREAM, scenario, systems};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_bridge_to_mosca_loses_nothing() -> Result<()> {
    scenario::run(&systems::MOSCA, LONG_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_bridge_to_hivemq_loses_nothing() -> Result<()> {
    scenario::run(&systems::HIVEMQ, LONG_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_bridge_to_activemq_classic_loses_nothing() -> Result<()> {
    scenario::run(&systems::ACTIVEMQ, LONG_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_bridge_to_artemis_loses_nothing() -> Result<()> {
    scenario::run(&systems::ARTEMIS, LONG_STREAM).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs another broker: ./tests/run --peers"]
async fn the_bridge_to_rabbitmq_loses_nothing() -> Result<()> {
    scenario::run(&systems::RABBITMQ, LONG_STREAM).await
}
