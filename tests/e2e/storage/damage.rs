//! Nodes whose files are damaged, deleted or rolled back (P12).
//!
//! `ZWERM_DAMAGE_ROUNDS` sets the rounds of the long random test, and `ZWERM_DAMAGE_SEED` chooses other faults.

mod files;
mod traffic;

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use files::{Fault, Rng};
use rustix::process::Signal;
use traffic::{Subscriber, Traffic};
use zwerm_harness::{Cluster, DEADLINE, Node, get, send_signal, until};

/// Few entries between snapshots, so that messages are soon in the queue files alone.
const SETTINGS: [&str; 2] = ["cluster.shards=4", "cluster.snapshot_entries=200"];

fn from_env(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Returns the MQTT addresses of all nodes, starting with node `first`.
fn addresses_from(cluster: &Cluster, first: usize) -> Vec<SocketAddr> {
    let count = cluster.nodes().len();
    (0..count).map(|offset| cluster.mqtt((first - 1 + offset) % count + 1)).collect()
}

async fn node_id(node: &Node) -> Option<String> {
    Some(node.status().await.ok()?["node"]["id"].as_str()?.to_owned())
}

/// Waits until a node is ready under another ID.
async fn wait_until_rebuilt(node: &mut Node, old_id: Option<&String>) -> Result<()> {
    until("the node to have a new ID", 2 * DEADLINE, async || {
        node_id(node).await.filter(|id| Some(id) != old_id)
    })
    .await?;
    node.ready(2 * DEADLINE).await.map(drop)
}

/// The largest file of a journal.
fn largest_file(node: &Node, journal: &str) -> Result<PathBuf> {
    let dir = node.data_dir().join("db").join(journal);
    let paths = files::files(&dir)?.into_iter().map(|file| dir.join(file));
    paths.max_by_key(|path| path.metadata().map_or(0, |found| found.len())).context("the journal has no file")
}

/// Runs one round: snapshots the node's files, lets it continue, damages it, and restarts it. Returns a description of
/// the fault.
async fn damage(node: &mut Node, snapshot: &Path, rng: &mut Rng) -> Result<String> {
    let dir = node.data_dir();
    let pid = node.pid().context("the node is not running")?;
    send_signal(pid, Signal::STOP)?;
    files::copy(&dir, snapshot)?;
    send_signal(pid, Signal::CONT)?;
    // These pauses only vary where the load is when something happens.
    tokio::time::sleep(Duration::from_millis(200 + rng.below(600))).await;
    let moment = rng.pick(&["running", "killed", "stopped"]);
    match moment {
        "killed" => node.kill().await?,
        "stopped" => drop(node.terminate(2 * DEADLINE).await?),
        _ => {}
    }
    let description = if moment != "running" && rng.below(6) == 0 {
        fs::remove_dir_all(&dir)?;
        files::copy(snapshot, &dir)?;
        "RollBack of the whole directory".to_owned()
    } else {
        // Three of four times it is a file with data.
        let mut candidates = files::files(&dir)?;
        if rng.below(4) > 0 {
            candidates.retain(|file| file.starts_with("db"));
        }
        let file = rng.pick(&candidates);
        let fault = rng.pick(&[Fault::Flip, Fault::Zero, Fault::Truncate, Fault::Delete, Fault::RollBack]);
        let at = files::harm(&dir.join(&file), fault, &snapshot.join(&file), rng)?;
        format!("{fault:?} of {} at {at}", file.display())
    };
    if moment == "running" {
        tokio::time::sleep(Duration::from_millis(rng.below(1_000))).await;
        node.kill().await?;
    }
    node.start()?;
    node.ready(2 * DEADLINE).await.with_context(|| format!("{description} while {moment}"))?;
    Ok(format!("{description} while {moment}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_damage_to_one_node_loses_nothing_and_stops_nothing() -> Result<()> {
    damage_at_random(3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: ./tests/run --full"]
async fn many_rounds_of_random_damage_lose_nothing_and_stop_nothing() -> Result<()> {
    damage_at_random(from_env("ZWERM_DAMAGE_ROUNDS", 10)).await
}

async fn damage_at_random(rounds: u64) -> Result<()> {
    let mut rng = Rng(from_env("ZWERM_DAMAGE_SEED", 1));
    let mut cluster = Cluster::start_with(3, &SETTINGS).await?;
    let traffic = Traffic::default();
    let mut subscribers = Vec::new();
    for number in 0..6 {
        subscribers.push(Subscriber::subscribe(cluster.mqtt(1), &format!("subscriber-{number}")).await?);
    }
    traffic.burst(cluster.mqtt(1), 2_000).await?;
    let mut longest = Duration::ZERO;
    let mut rebuilds = 0;
    for round in 0..rounds {
        let victim = 1 + rng.below(3) as usize;
        let nodes = addresses_from(&cluster, victim);
        let id = node_id(cluster.node(victim)).await;
        let snapshot = tempfile::tempdir()?;
        let is_over = AtomicBool::new(false);
        let damaging = async {
            let description = damage(cluster.node_mut(victim), snapshot.path(), &mut rng).await;
            is_over.store(true, Ordering::Relaxed);
            description
        };
        let publishing = |node| traffic.publish_until(node, |_| is_over.load(Ordering::Relaxed));
        let (description, one, other) =
            tokio::try_join!(damaging, publishing(nodes[1]), publishing(nodes[2]))?;
        // Each subscriber is offline for several rounds, and then reads from the node that was damaged.
        let subscriber = round as usize % subscribers.len();
        subscribers[subscriber].drain(&nodes, &traffic).await?;
        cluster.all_ready().await?;
        let is_rebuilt = node_id(cluster.node(victim)).await != id;
        longest = longest.max(one).max(other);
        rebuilds += u32::from(is_rebuilt);
        println!(
            "round {round}: node {victim}, {description}; rebuilt: {is_rebuilt}; longest pause {:.2?}",
            one.max(other)
        );
    }
    for subscriber in &mut subscribers {
        subscriber.drain(&addresses_from(&cluster, 1), &traffic).await?;
    }
    let messages = traffic.acknowledged();
    println!(
        "{rounds} rounds, {rebuilds} rebuilds, {messages} messages, none lost; longest pause {longest:.2?}"
    );
    // sled panics on some damaged files, which the node handles.
    cluster.finish_despite_panics().await
}

#[tokio::test]
// In CI, the membership tests of `zwerm-cluster` and the simulated scenarios replace a disk.
#[ignore = "slow: ./tests/run --full"]
async fn replacing_every_node_with_an_empty_one_loses_nothing() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &SETTINGS).await?;
    let traffic = Traffic::default();
    let mut subscriber = Subscriber::subscribe(cluster.mqtt(1), "away").await?;
    traffic.burst(cluster.mqtt(1), 3_000).await?;
    for number in 1..=3 {
        let node = cluster.node_mut(number);
        node.kill().await?;
        fs::remove_dir_all(node.data_dir())?;
        node.start()?;
        node.ready(2 * DEADLINE).await?;
    }
    subscriber.drain(&addresses_from(&cluster, 1), &traffic).await?;
    for node in cluster.nodes() {
        let log = node.log()?;
        let changes = log.lines().filter(|line| line.contains("changing the voters of the control group"));
        let voters = changes.filter_map(|line| Some(line.split_once("to=")?.1.matches(',').count() + 1));
        ensure!(voters.into_iter().all(|voters| voters == 3), "the control group has shrunk");
    }
    cluster.finish().await
}

/// A cluster with one shard, and a queue that is too large to be in memory.
async fn with_backlog(more: &[&str]) -> Result<(Cluster, Traffic, Subscriber)> {
    let settings = [&["cluster.shards=1", "cluster.snapshot_entries=100"], more].concat();
    let cluster = Cluster::start_with(3, &settings).await?;
    let traffic = Traffic::default();
    let subscriber = Subscriber::subscribe(cluster.mqtt(1), "away").await?;
    traffic.burst(cluster.mqtt(1), 12_000).await?;
    Ok((cluster, traffic, subscriber))
}

/// Flips bits in several of the older queued messages of a running node.
fn damage_queue(node: &Node, offset: u64) -> Result<()> {
    let file = largest_file(node, "queues")?;
    (0..8).try_for_each(|step| files::flip(&file, offset + step * 1_000))
}

#[tokio::test]
async fn a_client_is_served_from_another_replica_while_its_node_cannot_be_rebuilt() -> Result<()> {
    let (mut cluster, traffic, mut subscriber) = with_backlog(&[]).await?;
    let id = node_id(cluster.node(1)).await;
    cluster.node_mut(3).terminate(DEADLINE).await?;
    damage_queue(cluster.node(1), 1 << 20)?;
    // One connection to one node.
    subscriber.drain(&[cluster.mqtt(1)], &traffic).await?;
    traffic.burst(cluster.mqtt(1), 100).await?;
    ensure!(node_id(cluster.node(1)).await == id && !cluster.node(1).data_dir().join("damaged").exists());
    cluster.node_mut(3).start()?;
    wait_until_rebuilt(cluster.node_mut(1), id.as_ref()).await?;
    subscriber.drain(&addresses_from(&cluster, 1), &traffic).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_scrub_finds_damage_on_two_nodes_and_they_are_rebuilt_one_at_a_time() -> Result<()> {
    let (mut cluster, traffic, mut subscriber) = with_backlog(&["storage.scrub_interval=1"]).await?;
    let ids = [node_id(cluster.node(1)).await, node_id(cluster.node(2)).await];
    damage_queue(cluster.node(1), 1 << 20)?;
    damage_queue(cluster.node(2), 2 << 20)?;
    for (number, id) in (1..).zip(&ids) {
        wait_until_rebuilt(cluster.node_mut(number), id.as_ref()).await?;
        ensure!(
            cluster.node(number).data_dir().join("damaged/db/db").exists(),
            "the damaged data was not kept"
        );
    }
    subscriber.drain(&addresses_from(&cluster, 1), &traffic).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_damaged_node_keeps_its_data_until_the_others_have_a_majority() -> Result<()> {
    let mut cluster = Cluster::start_with(3, &SETTINGS).await?;
    let traffic = Traffic::default();
    let mut subscriber = Subscriber::subscribe(cluster.mqtt(1), "away").await?;
    traffic.burst(cluster.mqtt(1), 100).await?;
    let id = node_id(cluster.node(3)).await;
    for number in [2, 3] {
        cluster.node_mut(number).kill().await?;
    }
    let log = largest_file(cluster.node(3), "log")?;
    let dir = cluster.node(3).data_dir();
    fs::File::options().write(true).open(&log)?.set_len(5_000)?;
    cluster.node_mut(3).start()?;
    let http = cluster.node(3).http();
    let waits =
        async || get(http, "/readyz").await.ok().filter(|answer| answer.body.contains("waits to be rebuilt"));
    let (answer, _) = until("the node to report why it is waiting", DEADLINE, waits).await?;
    ensure!(answer.status == 503 && answer.body.contains(&log.display().to_string()), "{}", answer.body);
    ensure!(get(http, "/healthz").await?.status == 200);
    ensure!(log.metadata()?.len() == 5_000 && !dir.join("damaged").exists());
    cluster.node_mut(2).start()?;
    wait_until_rebuilt(cluster.node_mut(3), id.as_ref()).await?;
    subscriber.drain(&addresses_from(&cluster, 3), &traffic).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_single_node_refuses_damaged_data_and_names_the_file_and_the_remedy() -> Result<()> {
    for (file, cause) in [("db/db", "db/db"), ("node.toml", "node.toml"), ("db/log/00000000.log", "db/log")] {
        let mut cluster = Cluster::start_with(1, &SETTINGS).await?;
        let traffic = Traffic::default();
        Subscriber::subscribe(cluster.mqtt(1), "away").await?;
        traffic.burst(cluster.mqtt(1), 100).await?;
        let node = cluster.node_mut(1);
        node.terminate(DEADLINE).await?;
        let dir = node.data_dir();
        let before = tempfile::tempdir()?;
        files::flip(&dir.join(file), if file == "db/db" { 9 } else { 30 })?;
        files::copy(&dir.join("db"), before.path())?;
        node.start()?;
        ensure!(node.wait_for_exit(DEADLINE).await?.code() == Some(1));
        let error = node.log_tail(1);
        ensure!(error.contains(cause) && error.contains("zwerm recover"), "{error}");
        for original in files::files(before.path())? {
            ensure!(
                fs::read(dir.join("db").join(&original))? == fs::read(before.path().join(&original))?,
                "{original:?} has changed"
            );
        }
        cluster.finish().await?;
    }
    Ok(())
}
