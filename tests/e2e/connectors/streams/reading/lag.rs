//! The operator's tools show how far a reader is behind.

use anyhow::{Result, ensure};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{DEADLINE, until_ok};

use super::client::{Client, anonymous, publish_numbers};
use super::why::expect_cause;
use super::{add_stream, start};
use crate::security::backends::expect_ctl;

const METRIC: &str = "zwerm_stream_reader_lag_messages{stream=\"s\"}";

#[tokio::test]
async fn a_stalled_reader_is_listed_with_its_lag_until_it_has_caught_up() -> Result<()> {
    const WINDOW: u32 = 4;
    let cluster = start(&[&format!("mqtt.max_inflight={WINDOW}")]).await?;
    let node = cluster.mqtt(1);
    add_stream(&cluster, "s t --reader everyone").await?;
    let expect_lag = async |expected: u32| {
        let check = async || {
            let stream = ctl_json(&cluster, 1, &["connector", "show", "s"]).await?;
            let reader = &stream["stream_readers"][0];
            ensure!(reader["client_id"] == "loader" && reader["lag_messages"] == expected, "{stream}");
            ensure!(cluster.node(1).metric(METRIC).await? == f64::from(expected), "the metric differs");
            Ok(())
        };
        until_ok(&format!("a lag of {expected}"), DEADLINE, check).await.map(drop)
    };
    publish_numbers(node, "t", 1_000).await?;
    let mut reader = Client::reading(node, anonymous("loader"), "$SYS/stream/s/earliest/t").await?;
    expect_lag(1_000 - WINDOW).await?;
    // The lag grows although the reader does not read.
    publish_numbers(node, "t", 500).await?;
    expect_lag(1_500 - WINDOW).await?;
    expect_ctl(&cluster, "top slow", true, "lags in the stream s").await?;
    expect_ctl(&cluster, "connector show s", true, "loader").await?;
    expect_cause(&cluster, "loader", "t", "queued", "1,496 messages behind").await?;
    let why = ctl_json(&cluster, 1, &["why", "loader", "t"]).await?.to_string();
    ensure!(!why.contains("connect it with a persistent session"), "{why}");

    for _ in 0..1_500 {
        reader.receive().await?;
    }
    expect_lag(0).await?;
    cluster.finish().await
}
