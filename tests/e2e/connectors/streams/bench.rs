//! Compares a stream with a persistent queue, and measures what cold readers cost the publishers of its shard.
//!
//! ```sh
//! ZWERM_BIN=$PWD/target/release/zwerm cargo test --profile system -p zwerm-tests --test e2e bench_streams -- --ignored --nocapture
//! ```
//!
//! `ZWERM_BENCH_ROWS` sets the number of messages in a round. The node has one shard. `bench_catching_up` measures how long a
//! hundred readers take to make up for a minute.

use std::env;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use tokio::process::Command;
use tokio::time::{interval, sleep};
use zwerm_harness::{Client, Options, QoS, Version};

use super::reading::client::{self, anonymous};
use crate::connectors::harness::ConnectorCluster;

const ROUNDS: usize = 5;
const PUBLISHERS: u32 = 10;
const COLD_READERS: usize = 10;
const PROBES: usize = 1_000;

#[tokio::test]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_streams() -> Result<()> {
    let count = env::var("ZWERM_BENCH_ROWS").map_or(Ok(200_000_u32), |count| count.parse())?;
    let count = count.next_multiple_of(PUBLISHERS);
    let nodes =
        ConnectorCluster::start_with(1, &["cluster.shards=1", "mqtt.session_queue_messages=1000000"]).await?;
    let session = |id| Options::new(nodes.mqtt()[0], id, Version::V311).durable();
    Client::leave_session(session("probed"), "probe", QoS::One).await?;
    let mut ratios: [Vec<f64>; 4] = Default::default();
    for round in 1..=ROUNDS {
        let stream = "[[connector]]\nname = 's'\ntype = 'stream'\nfrom = ['kept/#']\nreaders = ['everyone']";
        nodes.apply(stream).await?;
        Client::leave_session(session("queue"), "wait/#", QoS::One).await?;
        let mut rates = Vec::new();
        for (version, stream_reader) in [("311", "reader-3"), ("5", "reader-5")] {
            let queued = append(&nodes, "wait", count).await?;
            if version == "311" {
                rates.push([append(&nodes, "kept", count).await?, queued]);
            }
            let from_queue = read(&nodes, &format!("-V {version} -c -i queue -t wait/#"), count).await?;
            let line = format!("-V {version} -i {stream_reader} -t $SYS/stream/s/earliest/#");
            rates.push([read(&nodes, &line, count).await?, from_queue]);
            // The reader may leave its last acknowledgments unsent.
            Client::connect(Options::new(nodes.mqtt()[0], "queue", Version::V311)).await?.close().await?;
            Client::leave_session(session("queue"), "wait/#", QoS::One).await?;
        }
        let alone = puback_p99(&nodes).await?;
        let beside = tokio::select! {
            p99 = puback_p99(&nodes) => p99?,
            Err(error) = try_join_all((0..COLD_READERS).map(|reader| scan_repeatedly(&nodes, reader, count))) => return Err(error),
        };
        rates.push([beside, alone]);
        println!("round {round}: {rates:.0?}");
        for (ratios, [measured, base]) in ratios.iter_mut().zip(rates) {
            ratios.push(measured / base);
        }
        ensure!(
            nodes.request("DELETE", "/connectors/s", "").await?.status < 300,
            "the stream was not deleted"
        );
    }
    let names = ["appending", "reading with MQTT 3.1.1", "reading with MQTT 5.0", "p99 beside cold readers"];
    for (name, mut ratios) in names.into_iter().zip(ratios) {
        ratios.sort_by(f64::total_cmp);
        println!("{name}: median ratio {:.2} of {ratios:.2?}", ratios[ROUNDS / 2]);
    }
    nodes.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_catching_up() -> Result<()> {
    const READERS: u32 = 100;
    const BEHIND: Duration = Duration::from_secs(60);
    let nodes = ConnectorCluster::start_with(1, &["cluster.shards=1"]).await?;
    nodes
        .apply("[[connector]]\nname = 's'\ntype = 'stream'\nfrom = ['kept/#']\nreaders = ['everyone']")
        .await?;
    // Every 10 ms, one of a thousand devices sends 20 messages.
    let publishing = async {
        let (mut client, mut ticks) = (nodes.client("sensors").await?, interval(Duration::from_millis(10)));
        for device in (0..1_000).cycle() {
            ticks.tick().await;
            client.publish_all(&format!("kept/{device}"), vec![vec![b'x'; 100]; 20], QoS::One).await?;
        }
        anyhow::Ok(())
    };
    let reading = try_join_all((0..READERS).map(async |device| -> Result<()> {
        sleep(BEHIND).await;
        let filter = format!("$SYS/stream/s/earliest/kept/{device}");
        let mut reader = client::Client::reading(nodes.mqtt()[0], anonymous(""), &filter).await?;
        loop {
            reader.receive().await?;
        }
    }));
    let watching = async {
        sleep(BEHIND).await;
        let (started, node) = (Instant::now(), nodes.cluster.node(1));
        loop {
            sleep(Duration::from_secs(2)).await;
            let lag_s = node.metric("zwerm_stream_reader_lag_seconds{stream=\"s\"}").await?;
            let stored = node.metric("zwerm_stream_messages{stream=\"s\"}").await?;
            println!("after {:.0?}: {lag_s:.1} s behind {stored} messages", started.elapsed());
            if lag_s < 1.0 {
                return anyhow::Ok(());
            }
            ensure!(started.elapsed() < 5 * BEHIND, "the readers do not catch up");
        }
    };
    tokio::select! {
        done = watching => done?,
        Err(error) = publishing => return Err(error),
        Err(error) = reading => return Err(error),
    }
    nodes.finish().await
}

/// Returns the acknowledged messages per second. Only the last one has a topic that ends with `last`.
async fn append(nodes: &ConnectorCluster, prefix: &str, count: u32) -> Result<f64> {
    let started = Instant::now();
    try_join_all((0..PUBLISHERS).map(async |sensor| {
        let payloads = (0..count / PUBLISHERS).map(|n| format!("{n:0100}").into_bytes());
        let mut client = nodes.client(&format!("sensor-{sensor}")).await?;
        client.publish_all(&format!("{prefix}/{sensor}"), payloads, QoS::One).await
    }))
    .await?;
    let rate = f64::from(count) / started.elapsed().as_secs_f64();
    nodes.client("last").await?.publish(&format!("{prefix}/last"), b"", QoS::One, false).await?;
    Ok(rate)
}

/// Returns the messages per second that `mosquitto_sub` receives with QoS 1.
async fn read(nodes: &ConnectorCluster, options: &str, count: u32) -> Result<f64> {
    let mut reader = Command::new("mosquitto_sub");
    reader.args(format!("-p {} -q 1 -C {count} {options}", nodes.mqtt()[0].port()).split(' '));
    let started = Instant::now();
    ensure!(
        reader.stdout(Stdio::null()).kill_on_drop(true).status().await?.success(),
        "mosquitto_sub failed"
    );
    Ok(f64::from(count) / started.elapsed().as_secs_f64())
}

/// Scans the whole stream again and again. Half of the readers receive every message, and the others only the last.
async fn scan_repeatedly(nodes: &ConnectorCluster, reader: usize, count: u32) -> Result<()> {
    let (filter, count) = if reader.is_multiple_of(2) { ("#", count) } else { ("kept/last", 1) };
    loop {
        read(nodes, &format!("-i cold-{reader} -t $SYS/stream/s/earliest/{filter}"), count).await?;
    }
}

/// Returns the p99 latency of PUBACK in microseconds, with one message in flight.
async fn puback_p99(nodes: &ConnectorCluster) -> Result<f64> {
    let mut client = nodes.client("probe").await?;
    let mut latencies = Vec::new();
    for _ in 0..PROBES {
        sleep(Duration::from_millis(5)).await;
        let started = Instant::now();
        client.publish("probe", b"x", QoS::One, false).await?;
        latencies.push(started.elapsed());
    }
    latencies.sort();
    Ok(latencies[PROBES * 99 / 100].as_secs_f64() * 1e6)
}
