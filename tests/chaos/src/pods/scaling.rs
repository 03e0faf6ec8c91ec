//! Emulates `kubectl scale` under load. New pods join the cluster, surplus pods leave it (one is killed before it has
//! left), and a pod that is only restarted stays a member.
//!
//! The scenario runs twice. The first time, surplus pods stop one after the other, highest ordinal first, as with
//! `podManagementPolicy: OrderedReady`. The second time they stop together, as with the chart's `Parallel`, and the new
//! pods find the volumes of those that left. Start at `scale`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use tokio::time::Instant;
use zwerm_harness::QoS;

use super::backlog::Backlog;
use super::stateful_set::{StatefulSet, Termination, pod_name};
use super::stream::{PublishStats, Stream};
use super::{REPLICAS, arrivals, check_delivery, describe_arrivals};

/// The number of replicas after scaling out from `REPLICAS`.
const SCALED_REPLICAS: usize = 5;

/// Scales the set out and in again while messages flow between the remaining pods.
///
/// # Errors
/// A pod does not join, a desired pod leaves, a surplus pod stays, or a message is missing.
pub(super) async fn scale(set: &mut StatefulSet, random: &mut StdRng) -> Result<()> {
    let mut streams = Vec::new();
    for from in 0..REPLICAS {
        let to = (from + 1) % REPLICAS;
        streams.push(stream(set, "stays", QoS::Two, from, &[to]).await?);
    }
    let mut ids = BTreeSet::new();
    for batch_size in [1, SCALED_REPLICAS - REPLICAS] {
        let small = Backlog::create(&format!("small-{batch_size}"), &set.brokers()).await?;
        scale_out(set, random, &mut ids).await?;
        small.verify(&set.brokers()).await?;
        let grown = Backlog::create(&format!("grown-{batch_size}"), &set.brokers()).await?;
        restart(set, random).await?;
        kill_while_leaving(set, random, &mut ids).await?;
        scale_in(set, batch_size).await?;
        grown.verify(&set.brokers()).await?;
    }
    let PublishStats { acknowledged, max_latency } = finish(streams).await?;
    let (queued, _) = Backlog::SIZE;
    println!(
        "scaled under load: {acknowledged} QoS 2 messages between the remaining pods, each delivered once and in \
         order, maximum latency {:.2} s; so were {queued} messages queued for persistent sessions across each change",
        max_latency.as_secs_f64(),
    );
    Ok(())
}

/// Starts a stream from one pod to a subscriber that moves through the pods in `to`.
async fn stream(set: &StatefulSet, name: &str, qos: QoS, from: usize, to: &[usize]) -> Result<Stream> {
    let name = format!("{name}-{from}-{to:?}");
    let to = to.iter().map(|pod| Ok(set.pod(*pod)?.mqtt())).collect::<Result<Vec<_>>>()?;
    Stream::start(&name, qos, set.pod(from)?.mqtt(), &to).await
}

/// Finishes the streams, and returns their total message count and maximum latency.
async fn finish(streams: Vec<Stream>) -> Result<PublishStats> {
    let mut all = PublishStats { acknowledged: 0, max_latency: Duration::ZERO };
    for stream in streams {
        let one = stream.finish().await?;
        all.acknowledged += one.acknowledged;
        all.max_latency = all.max_latency.max(one.max_latency);
    }
    Ok(all)
}

/// Starts the new pods, and checks that each has a new node ID, votes and leads its share of the shards.
async fn scale_out(set: &mut StatefulSet, random: &mut StdRng, ids: &mut BTreeSet<String>) -> Result<()> {
    let before = set.cluster().await?;
    let new: Vec<usize> = (REPLICAS..SCALED_REPLICAS).collect();
    set.scale(SCALED_REPLICAS)?;
    let arrivals = arrivals(&new, random);
    set.rollout(&arrivals).await?;
    let ready = set.ready().await?;
    let begin = Instant::now();
    ensure!(set.cluster().await? == before, "the cluster ID has changed");
    for pod in new {
        let old = set.pod(0)?.mqtt();
        let new = set.pod(pod)?.mqtt();
        check_delivery(new, old, "from-new").await?;
        check_delivery(old, new, "to-new").await?;
        ensure_new_member(set, pod, ids).await?;
    }
    let reached = begin.elapsed();
    let leader_counts = set.wait_balanced().await?;
    println!(
        "scaled from {REPLICAS} to {SCALED_REPLICAS}: {}; joined and ready {:.1} s after the last step, messages to \
         and from the new pods within {:.1} s, rebalanced after {:.1} s; shards led: {leader_counts:?}",
        describe_arrivals(&arrivals),
        ready.as_secs_f64(),
        reached.as_secs_f64(),
        begin.elapsed().as_secs_f64(),
    );
    Ok(())
}

/// Restarts the pod with the highest ordinal. It is still desired, so it must keep its node ID.
async fn restart(set: &mut StatefulSet, random: &mut StdRng) -> Result<()> {
    let pod = SCALED_REPLICAS - 1;
    let before = set.members(0).await?;
    let begin = Instant::now();
    set.stop_pods(&[pod], Termination::Deleted).await?;
    let ended = begin.elapsed();
    ensure!(
        set.members(0).await? == before,
        "{} left the cluster although it was only restarted",
        pod_name(pod)
    );
    set.rollout(&arrivals(&[pod], random)).await?;
    let took = set.ready().await?;
    set.cluster().await?;
    ensure!(set.members(0).await? == before, "the node ID of {} has changed", pod_name(pod));
    println!(
        "{} restarted with {SCALED_REPLICAS} desired replicas ({:.1} s): it stayed a member; ready after {:.1} s",
        pod_name(pod),
        ended.as_secs_f64(),
        took.as_secs_f64(),
    );
    Ok(())
}

/// Kills a pod while it is leaving, as when its grace period expires. The others complete its removal, and its volume
/// no longer belongs to a member.
async fn kill_while_leaving(
    set: &mut StatefulSet,
    random: &mut StdRng,
    ids: &mut BTreeSet<String>,
) -> Result<()> {
    let pod = SCALED_REPLICAS - 1;
    let before = set.cluster().await?;
    set.scale(pod)?;
    set.begin_to_leave(pod, 0).await?;
    set.stop_pods_now(&[pod], Termination::Lost).await?;
    let begin = Instant::now();
    ensure!(set.cluster().await? == before, "the cluster ID has changed");
    let gone = begin.elapsed();
    set.scale(SCALED_REPLICAS)?;
    set.rollout(&arrivals(&[pod], random)).await?;
    set.wait_rejoined(pod).await?;
    ensure!(set.cluster().await? == before, "the cluster ID has changed");
    ensure_new_member(set, pod, ids).await?;
    set.wait_balanced().await?;
    println!(
        "{} killed while leaving: removed {:.1} s later; with its old volume it rejoined as a new member",
        pod_name(pod),
        gone.as_secs_f64(),
    );
    Ok(())
}

/// Checks that a pod is a member with a node ID that has not been seen before.
async fn ensure_new_member(set: &StatefulSet, pod: usize, ids: &mut BTreeSet<String>) -> Result<()> {
    let id = set.members(0).await?.remove(&pod_name(pod)).context("the new pod is not a member")?;
    ensure!(ids.insert(id), "{} has reused an earlier node ID", pod_name(pod));
    Ok(())
}

/// Stops the surplus pods in batches, highest ordinals first. Each must leave the cluster, and its clients must
/// continue elsewhere.
async fn scale_in(set: &mut StatefulSet, batch_size: usize) -> Result<()> {
    let before = set.cluster().await?;
    set.scale(REPLICAS)?;
    let gone: Vec<usize> = (REPLICAS..SCALED_REPLICAS).rev().collect();
    let mut streams = Vec::new();
    for &pod in &gone {
        let name = format!("moves-{batch_size}");
        streams.push(stream(set, &name, QoS::One, 0, &[pod, pod % REPLICAS]).await?);
    }
    let mut summary = String::new();
    for pods in gone.chunks(batch_size) {
        let begin = Instant::now();
        set.stop_pods(pods, Termination::Deleted).await?;
        let took = begin.elapsed().as_secs_f64();
        ensure!(set.cluster().await? == before, "the cluster ID has changed");
        let names: Vec<String> = pods.iter().map(|pod| pod_name(*pod)).collect();
        write!(summary, "{} left after {took:.1} s, ", names.join(" and "))?;
    }
    let begin = Instant::now();
    let leader_counts = set.wait_balanced().await?;
    ensure!(set.members(0).await?.len() == REPLICAS, "expected {REPLICAS} members");
    let moved = begin.elapsed();
    let PublishStats { acknowledged, max_latency } = finish(streams).await?;
    println!(
        "scaled from {SCALED_REPLICAS} to {REPLICAS}, {batch_size} at a time: {summary}rebalanced {:.1} s later; \
         {REPLICAS} members lead {leader_counts:?} shards; {acknowledged} messages to clients that moved off the \
         removed pods, complete and in order, maximum latency {:.2} s",
        moved.as_secs_f64(),
        max_latency.as_secs_f64(),
    );
    Ok(())
}
