//! A backlog drains completely although its batches fail, or its connector is edited.

use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;

use anyhow::{Result, ensure};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use serde_json::Value;
use tokio::time::interval;
use zwerm_api_types::ConnectorState;
use zwerm_harness::{DEADLINE, QoS, until_ok};

use super::{define, pipeline};
use crate::connectors::harness::{ConnectorCluster, Counters};
use crate::connectors::http_server::{HttpServer, Request};

/// Lets a webhook send a backlog, and waits until its queue is empty.
async fn drain(cluster: &ConnectorCluster, server: &HttpServer, payloads: &[&str]) -> Result<()> {
    define(cluster, "hook", &format!("url = 'http://127.0.0.1:{}/'\ntimeout_s = 1", server.port)).await?;
    cluster.pause_workers("hook").await?;
    let payloads = payloads.iter().map(|payload| payload.as_bytes().to_vec());
    cluster.client("sensor").await?.publish_all("hook/a", payloads, QoS::One).await?;
    cluster.set_paused("hook", false).await?;
    cluster.wait_for("hook", "an empty queue", |row| row.lag_messages == 0).await.map(drop)
}

#[tokio::test]
async fn a_batch_that_keeps_timing_out_is_split() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let respond = |request: Request| async move {
        let batch: Value = serde_json::from_slice(&request.body).unwrap();
        if batch["messages"].as_array().unwrap().len() > 50 {
            pending::<()>().await;
        }
        StatusCode::OK.into_response()
    };
    drain(&cluster, &HttpServer::start_async(0, None, respond).await?, &["good"; 100]).await?;
    cluster.wait_for_counters("hook", Counters { delivered: 100, ..Counters::default() }).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_message_that_crashes_the_receiver_does_not_block_its_batch() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let respond = |request: Request| {
        let is_poison = String::from_utf8_lossy(&request.body).contains("poison");
        if is_poison { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }.into_response()
    };
    let payloads = [&["poison"][..], &["good"; 7]].concat();
    drain(&cluster, &HttpServer::start(0, None, respond).await?, &payloads).await?;
    let counters = Counters { delivered: 7, skipped: 1, dead_letters: 1, ..Counters::default() };
    cluster.wait_for_counters("hook", counters).await?;
    let letter = cluster.dead_letters("hook").await?.remove(0);
    assert_eq!(
        [letter.payload.unwrap().text.unwrap(), letter.dead_letter.unwrap().reason],
        ["poison", "internal_error"]
    );
    cluster.finish().await
}

#[tokio::test]
async fn a_new_filter_and_fewer_workers_keep_the_backlog() -> Result<()> {
    const BACKLOG: usize = 600;
    let cluster = ConnectorCluster::start_small().await?;
    let (receiver, mut publisher) = pipeline(&cluster, "hook", "workers = 3").await?;
    cluster.pause_workers("hook").await?;
    publisher.publish_until(BACKLOG as u64).await?;
    let url = format!("http://127.0.0.1:{}/", receiver.port());
    let edited = format!("[[connector]]\nname = 'hook'\ntype = 'webhook'\nfrom = ['typo']\nurl = '{url}'");
    // With two changes, no worker has the old filter any more when the others are removed.
    for workers in [3, 1] {
        cluster.apply(&format!("{edited}\nworkers = {workers}")).await?;
    }
    cluster.set_paused("hook", false).await?;
    let is_complete = async || {
        let arrived: BTreeSet<_> =
            receiver.accepted().iter().map(|message| message["payload"].to_string()).collect();
        ensure!(arrived.len() == BACKLOG, "{} of {BACKLOG} messages have arrived", arrived.len());
        Ok(())
    };
    until_ok("the backlog", DEADLINE, is_complete).await?;
    cluster.finish().await
}

/// Only a later message shows that the held ones are at fault, so new messages must not avoid their worker.
#[tokio::test]
async fn one_of_several_workers_does_not_hold_rejected_messages_forever() -> Result<()> {
    let cluster = ConnectorCluster::start_small().await?;
    let _pipeline = pipeline(&cluster, "hook", "workers = 2").await?;
    let mut sensor = cluster.client("sensor").await?;
    sensor.publish_all("hook/a", vec![b"poison".to_vec(); 40], QoS::One).await?;
    let mut rate_limit = interval(Duration::from_millis(200));
    // A retry gives all of them to the first worker, while the second is healthy.
    for action in ["retry", "drop"] {
        cluster.wait_for_state("hook", ConnectorState::Failing).await?;
        let are_set_aside = async || {
            rate_limit.tick().await;
            sensor.publish("hook/a", b"good", QoS::One, false).await?;
            let counters = Counters::of(&cluster.connector("hook").await?);
            ensure!(counters.dead_letters == 40, "{counters:?}");
            Ok(())
        };
        until_ok(&format!("40 dead letters to {action}"), DEADLINE, are_set_aside).await?;
        cluster.call::<Value>("POST", &format!("/connectors/hook/dead-letters/{action}"), "{}").await?;
    }
    cluster.finish().await
}
