//! A differential test: on a healthy cluster, every client sees what it would see on Mosquitto.
//!
//! A seed determines a script of ordinary operations ([`generate`]). It runs against Mosquitto, one node and three nodes
//! ([`run`]), and [`compare`] checks what each client received on each topic. [`accepted`] lists all differences that are
//! allowed. `ZWERM_TEST_SEED` selects other seeds, such as `17` or `300..900`. Start at [`check_seed`].

mod accepted;
mod barrier;
mod burst;
mod client;
mod compare;
mod generate;
mod run;
mod script;

use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context as _, Result, ensure};
use futures::{StreamExt as _, future, stream};
use zwerm_harness::{Cluster, Node};

use self::run::Broker;
use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::mosquitto;

/// The number of seeds that run at once. They share the brokers, and each has its own topics and client IDs.
const CONCURRENT_SEEDS: usize = 12;

#[tokio::test]
async fn clients_see_what_they_see_on_mosquitto() -> Result<()> {
    check_seeds(selected_seeds()?.unwrap_or(0..16)).await
}

// `clients_see_what_they_see_on_mosquitto` covers this in CI.
#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn three_hundred_seeds_agree_with_mosquitto() -> Result<()> {
    check_seeds(0..300).await
}

fn selected_seeds() -> Result<Option<Range<u64>>> {
    let Ok(text) = std::env::var("ZWERM_TEST_SEED") else { return Ok(None) };
    let parse = |number: &str| {
        number.parse::<u64>().with_context(|| {
            format!("invalid ZWERM_TEST_SEED {text:?}: expected a number, or a range such as 300..900")
        })
    };
    Ok(Some(match text.split_once("..") {
        Some((first, end)) => parse(first)?..parse(end)?,
        None => parse(&text)?..parse(&text)? + 1,
    }))
}

async fn check_seeds(seeds: Range<u64>) -> Result<()> {
    let settings = format!("set_tcp_nodelay true\n{}", accepted::MOSQUITTO_SETTINGS);
    let remote = Remote::start(|directory, ports| mosquitto(directory, ports, &settings)).await?;
    let shards = format!("cluster.shards={}", barrier::SHARDS);
    let settings = [shards.as_str()];
    let (one, three) =
        future::try_join(Cluster::start_with(1, &settings), Cluster::start_with(3, &settings)).await?;
    let reference = Broker { name: "Mosquitto", addresses: vec![remote.address()], api: None };
    let clusters = [
        Broker { name: "one node", addresses: addresses(&one), api: Some(one.node(1)) },
        Broker { name: "three nodes", addresses: addresses(&three), api: Some(three.node(1)) },
    ];

    let mut checks = stream::iter(seeds.clone())
        .map(async |seed| (seed, check_seed(seed, &reference, &clusters).await))
        .buffer_unordered(CONCURRENT_SEEDS);
    let mut failed = Vec::new();
    while let Some((seed, result)) = checks.next().await {
        if let Err(error) = result {
            println!("=== seed {seed} failed\n{error:#}");
            println!("Replay it with: ZWERM_TEST_SEED={seed} ./tests/run cluster::differential\n");
            failed.push(seed);
        }
    }
    failed.sort_unstable();
    ensure!(failed.is_empty(), "{} of the seeds {seeds:?} failed: {failed:?}", failed.len());
    drop(checks);
    future::try_join(one.finish(), three.finish()).await.map(drop)
}

fn addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes().iter().map(Node::mqtt).collect()
}

/// Runs one seed everywhere. The error lists its operations and every difference.
async fn check_seed(seed: u64, reference: &Broker<'_>, clusters: &[Broker<'_>]) -> Result<()> {
    let script = generate::script(seed);
    let expected = run::run(&script, reference).await.with_context(|| format!("{script}on Mosquitto"))?;
    let runs = future::join_all(clusters.iter().map(|cluster| run::run(&script, cluster))).await;
    let mut report = Vec::new();
    for (cluster, rounds) in clusters.iter().zip(runs) {
        let differences = match rounds {
            Ok(rounds) => compare::differences(&script, &expected, &rounds),
            Err(error) => vec![format!("{error:#}")],
        };
        report.extend(differences.iter().map(|difference| format!("On {}, {difference}", cluster.name)));
    }
    ensure!(report.is_empty(), "{script}{}", report.join("\n"));
    Ok(())
}
