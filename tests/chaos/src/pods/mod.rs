//! Emulates the Helm chart's StatefulSet without Kubernetes. The pods are real processes in network namespaces, with
//! emulated DNS and API servers.
//!
//! Pods start in parallel, a name resolves only some time after its pod has started, and every start has a new address.
//! The name of a lost pod points to a dead address until the pod restarts elsewhere. The API reports the desired number
//! of replicas. Probes, the disruption budget and scheduling are not emulated. Start at `run`.

mod api;
mod backlog;
mod dns;
mod scaling;
mod stateful_set;
mod stream;

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::time::Instant;
use zwerm_harness::{Client, Options, QoS, Version, zwerm_binary};

use self::backlog::Backlog;
use self::stateful_set::{Arrival, StatefulSet, Termination, pod_name};
use self::stream::Stream;
use crate::bug::{self, Bug};
use crate::watchdog;

/// The number of pods, as in the rendered configuration.
const REPLICAS: usize = 3;
/// How many times a new cluster is bootstrapped.
const BOOTSTRAP_ROUNDS: usize = 3;
/// The maximum delay before a pod starts, and the maximum further delay before its name resolves, in milliseconds.
const MAX_DELAYS_MS: (u64, u64) = (1_500, 3_000);
/// The time within which clients must be served again after all pods were stopped.
const RECOVERY_LIMIT: Duration = Duration::from_secs(30);

/// Runs all scenarios.
///
/// # Errors
/// A scenario or the setup fails.
pub(crate) async fn run(seed: u64, keep: Option<&Path>, bug: Option<Bug>) -> Result<()> {
    println!("zwerm-chaos: an emulated StatefulSet of {REPLICAS} pods, --seed {seed}");
    let temporary = TempDir::with_prefix("zwerm-pods-")?;
    let dir = keep.unwrap_or(temporary.path());
    std::fs::create_dir_all(dir).with_context(|| format!("failed to create {}", dir.display()))?;
    let dir = dir.canonicalize()?;
    let mut set = StatefulSet::new(&dir, &zwerm_binary()?).await?;
    let result = scenarios(&mut set, &dir, &mut StdRng::seed_from_u64(seed), bug).await;
    watchdog::conclude(set.pods(), result)
}

async fn scenarios(
    set: &mut StatefulSet,
    dir: &Path,
    random: &mut StdRng,
    mut bug: Option<Bug>,
) -> Result<()> {
    for round in 0..BOOTSTRAP_ROUNDS {
        if round > 0 {
            set.stop_pods(&all(), Termination::Lost).await?;
        }
        set.create(REPLICAS, &dir.join(format!("set-{round}")))?;
        bootstrap(set, random).await?;
        bug::inject(set.pods(), bug.take())?;
    }
    for how in [Termination::Deleted, Termination::Lost] {
        restart_all(set, random, how).await?;
    }
    for (pod, how) in [(0, Termination::Lost), (1, Termination::Deleted), (2, Termination::Lost)] {
        restart_one_under_load(set, random, pod, how).await?;
    }
    wipe_each_volume(set, random).await?;
    scaling::scale(set, random).await?;
    watchdog::wait_serving(set.pods()).await
}

/// Restarts each pod in turn with an empty volume. The next one is stopped as soon as all are ready.
async fn wipe_each_volume(set: &mut StatefulSet, random: &mut StdRng) -> Result<()> {
    let backlog = Backlog::create("claims", &set.brokers()).await?;
    for pod in all() {
        set.stop_pods(&[pod], Termination::Deleted).await?;
        std::fs::remove_dir_all(set.pod(pod)?.data()).context("failed to delete a volume")?;
        set.rollout(&arrivals(&[pod], random)).await?;
        let took = set.ready().await?;
        println!("{} with an empty volume: ready after {:.1} s", pod_name(pod), took.as_secs_f64());
    }
    backlog.verify(&set.brokers()).await
}

/// Starts all pods, whose names resolve late and in any order, and checks that they bootstrap a single cluster.
async fn bootstrap(set: &mut StatefulSet, random: &mut StdRng) -> Result<()> {
    let arrivals = arrivals(&all(), random);
    set.rollout(&arrivals).await?;
    let took = set.ready().await?;
    let cluster = set.cluster().await?;
    println!(
        "bootstrapped once: {}; ready {:.1} s after the last step; cluster {cluster}",
        describe_arrivals(&arrivals),
        took.as_secs_f64()
    );
    Ok(())
}

/// Stops all pods at the same time, and restarts them in any order with new addresses.
async fn restart_all(set: &mut StatefulSet, random: &mut StdRng, how: Termination) -> Result<()> {
    let before = set.cluster().await?;
    let backlog = Backlog::create(&format!("{how:?}"), &set.brokers()).await?;
    let begin = Instant::now();
    set.stop_pods(&all(), how).await?;
    let ended = begin.elapsed();
    let arrivals = arrivals(&all(), random);
    set.rollout(&arrivals).await?;
    let started = begin.elapsed();
    set.ready().await?;
    for broker in set.brokers() {
        check_delivery(broker, broker, "again").await?;
    }
    let served = begin.elapsed();
    ensure!(set.cluster().await? == before, "the cluster ID has changed");
    backlog.verify(&set.brokers()).await?;
    let (messages, retained) = Backlog::SIZE;
    println!(
        "all pods {how:?} at once ({:.1} s): {}; all serving {:.1} s after the outage began, {:.1} s after the last \
         step; {messages} queued and {retained} retained messages were delivered, each once and in order",
        ended.as_secs_f64(),
        describe_arrivals(&arrivals),
        served.as_secs_f64(),
        (served - started).as_secs_f64(),
    );
    ensure!(served <= RECOVERY_LIMIT, "the pods did not serve clients within {} s", RECOVERY_LIMIT.as_secs());
    Ok(())
}

/// Restarts one pod with a new address while messages flow between the other two.
async fn restart_one_under_load(
    set: &mut StatefulSet,
    random: &mut StdRng,
    pod: usize,
    how: Termination,
) -> Result<()> {
    let from = (pod + 1) % REPLICAS;
    let to = (pod + 2) % REPLICAS;
    let broker = |set: &StatefulSet, pod| Ok::<_, anyhow::Error>(set.pod(pod)?.mqtt());
    let stream =
        Stream::start(&format!("past-{pod}"), QoS::One, broker(set, from)?, &[broker(set, to)?]).await?;
    set.stop_pods(&[pod], how).await?;
    let begin = Instant::now();
    set.rollout(&arrivals(&[pod], random)).await?;
    let after = begin.elapsed();
    let took = set.ready().await?;
    let back = Instant::now();
    for other in [from, to] {
        check_delivery(broker(set, pod)?, broker(set, other)?, "from").await?;
        check_delivery(broker(set, other)?, broker(set, pod)?, "to").await?;
    }
    let reached = back.elapsed();
    let published = stream.finish().await?;
    println!(
        "{} {how:?} under load, its name resolved {:.1} s later: ready after another {:.1} s; messages to and from \
         both other pods within {:.1} s; meanwhile {} messages between those two were acknowledged and delivered, \
         maximum latency {:.2} s",
        pod_name(pod),
        after.as_secs_f64(),
        took.as_secs_f64(),
        reached.as_secs_f64(),
        published.acknowledged,
        published.max_latency.as_secs_f64(),
    );
    Ok(())
}

/// Checks that a message from a client of one broker reaches a client of another.
async fn check_delivery(from: SocketAddr, to: SocketAddr, label: &str) -> Result<()> {
    let topic = format!("reach/{label}/{from}/{to}");
    let mut subscriber =
        Client::connect(Options::new(to, &format!("{topic}-subscriber"), Version::V5)).await?;
    subscriber.subscribe(&topic, QoS::One).await?;
    let mut publisher =
        Client::connect(Options::new(from, &format!("{topic}-publisher"), Version::V5)).await?;
    publisher.publish(&topic, b"here", QoS::One, false).await?;
    let message = subscriber
        .next()
        .await
        .with_context(|| format!("failed to deliver a message from {from} to {to}"))?;
    ensure!(message.text() == "here", "{message:?}");
    publisher.close().await?;
    subscriber.close().await
}

fn all() -> Vec<usize> {
    (0..REPLICAS).collect()
}

/// Generates random start times for the pods, and later times at which their names resolve.
fn arrivals(pods: &[usize], random: &mut StdRng) -> Vec<Arrival> {
    let mut pods = pods.to_vec();
    pods.shuffle(random);
    let mut arrival = |pod| {
        let starts = Duration::from_millis(random.random_range(0..=MAX_DELAYS_MS.0));
        let resolves = starts + Duration::from_millis(random.random_range(0..=MAX_DELAYS_MS.1));
        Arrival { pod, starts, resolves }
    };
    pods.into_iter().map(&mut arrival).collect()
}

fn describe_arrivals(arrivals: &[Arrival]) -> String {
    let mut arrivals = arrivals.to_vec();
    arrivals.sort_by_key(|it| it.starts);
    let each = arrivals.iter().map(|it| {
        let starts = it.starts.as_secs_f64();
        let resolves = it.resolves.as_secs_f64();
        format!("{} starts at {starts:.1} s, resolves at {resolves:.1} s", pod_name(it.pod))
    });
    each.collect::<Vec<_>>().join(", ")
}
