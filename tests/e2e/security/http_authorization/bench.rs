//! The rate of a back end that uses the topics of all devices.

use std::time::Instant;

use anyhow::{Result, ensure};
use axum::response::IntoResponse as _;
use zwerm_harness::raw::{self, Connection, PUBACK, Publish};
use zwerm_harness::{Cluster, QoS, Version};

use crate::connectors::http_server::HttpServer;
use crate::security::backends::{Device, OK, backend_metric, login, start};

const TOPICS: usize = 100_000;
/// The messages in flight, which fit into the subscriber's window.
const BATCH: usize = 20;
const BATCHES_IN_FLIGHT: usize = 25;

/// Sends a message to each topic, and returns the rate at which they arrive.
async fn round(publisher: &mut Connection, subscriber: &mut Connection) -> Result<f64> {
    let encode = |device: usize| {
        let id = u16::try_from(device % 60_000 + 1).unwrap_or(1);
        Publish::new(&format!("devices/{device}/state"), &[0; 64], QoS::One, id).encode(Version::V5)
    };
    let devices: Vec<_> = (0..TOPICS).collect();
    let bursts: Vec<Vec<_>> = devices
        .chunks(BATCH * BATCHES_IN_FLIGHT)
        .map(|burst| burst.iter().copied().flat_map(encode).collect())
        .collect();
    let started = Instant::now();
    for burst in bursts {
        publisher.send(&burst).await?;
        for _ in 0..BATCHES_IN_FLIGHT {
            let mut acknowledgments = Vec::new();
            for _ in 0..BATCH {
                acknowledgments
                    .extend(raw::ack(PUBACK, subscriber.next().await?.message(Version::V5)?.packet_id));
            }
            subscriber.send(&acknowledgments).await?;
        }
        for _ in 0..BATCH * BATCHES_IN_FLIGHT {
            ensure!(publisher.expect(PUBACK).await?.reason_code()? == OK);
        }
    }
    Ok(TOPICS as f64 / started.elapsed().as_secs_f64())
}

async fn back_ends(cluster: &Cluster) -> Result<[Connection; 2]> {
    let mut subscriber = Device::connect(cluster.mqtt(1), &login("reader")).await?;
    ensure!(subscriber.subscribe("devices/#").await? == OK);
    Ok([Connection::connect(cluster.mqtt(1), &login("writer")).await?, subscriber.connection])
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_back_end_with_many_topics() -> Result<()> {
    let service = HttpServer::start(0, None, |_| ().into_response()).await?;
    let settings = format!(
        "[auth.http]\nresponse = 'status'\nacl_url = 'http://127.0.0.1:{}/'\nacl_cache = 3600",
        service.port
    );
    let (usual, checked) = tokio::try_join!(start(1, ""), start(1, &settings))?;
    let ([publisher, subscriber], [asking, reading]) =
        (&mut back_ends(&usual).await?, &mut back_ends(&checked).await?);
    println!("cold: {:.0} messages/s", round(asking, reading).await?);
    let requests = backend_metric(&checked, "requests_total", "http_acl").await?;
    for number in 1..=5 {
        let (usual, warm) = (round(publisher, subscriber).await?, round(asking, reading).await?);
        println!(
            "round {number}: {usual:.0} messages/s, and {warm:.0} with the service, ratio {:.2}",
            warm / usual
        );
    }
    ensure!(
        backend_metric(&checked, "requests_total", "http_acl").await? == requests,
        "the cache has missed"
    );
    tokio::try_join!(usual.finish(), checked.finish()).map(drop)
}
