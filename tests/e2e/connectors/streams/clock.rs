//! A stream whose node has a wrong clock for a while, or whose messages are old.

use anyhow::{Result, ensure};
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::{FakeClock, skip};

use super::{define, expect_listed, page, publish, run, wait_for_stream};
use crate::connectors::harness::ConnectorCluster;

async fn start(max_age: &str) -> Result<Option<(ConnectorCluster, FakeClock)>> {
    let mut nodes = ConnectorCluster::configure(1, &["cluster.shards=1"])?;
    let Some(clock) = FakeClock::install(nodes.cluster.node_mut(1), "+0")? else { return Ok(None) };
    nodes.cluster.run().await?;
    define(&nodes, "orders", &format!("max_age = '{max_age}'")).await?;
    nodes.wait_for_state("orders", ConnectorState::Running).await?;
    Ok(Some((nodes, clock)))
}

#[tokio::test]
async fn a_backward_step_removes_no_message_early() -> Result<()> {
    let Some((nodes, clock)) = start("7d").await? else {
        return skip("faketime is not installed");
    };
    for (time, numbers) in [("+0", 1..=1), ("+167h", 2..=51), ("-30d", 52..=61), ("+167h", 62..=111)] {
        clock.set(time)?;
        publish(&nodes, "orders/1", numbers).await?;
    }
    let listed = expect_listed(&nodes, "orders", "from=-1h", 2..=111).await?;
    ensure!(listed.is_sorted_by_key(|message| message.received_ms), "the times decrease");
    clock.set("+0")?;
    let is_reported = |row: &ConnectorRow| format!("{row:?}").contains("behind the newest message");
    nodes.wait_for("orders", "the report", is_reported).await?;
    clock.set("+169h")?;
    wait_for_stream(&nodes, "orders", "the first removal", |stream| stream.usage.messages < 111).await?;
    expect_listed(&nodes, "orders", "", 2..=111).await?;
    // Both starts precede the oldest message, but the stream knows that it has removed nothing since the first.
    assert_eq!(page(&nodes, "orders", "from=-6d").await?.missing.len(), 0);
    assert_eq!(page(&nodes, "orders", "from=-8d").await?.missing.len(), 1);
    nodes.finish().await
}

#[tokio::test]
async fn replacing_keeps_an_omitted_max_age_by_the_clock_of_the_cluster() -> Result<()> {
    let Some((nodes, clock)) = start("365d").await? else { return skip("faketime is not installed") };
    publish(&nodes, "orders/1", 1..=3).await?;
    clock.set("+30d")?;
    let line = "connector add-stream orders orders/# --reader everyone --replace";
    run(&nodes, line, 0, &["changed", "kept max_age = \"365d\""]).await?;
    let limits = wait_for_stream(&nodes, "orders", "its status", |_| true).await?;
    assert_eq!(limits.max_age_ms, 365 * 86_400_000);
    nodes.finish().await
}
