//! Nodes whose volumes run out of space, and the operator's view of their storage.

mod publisher;
mod volumes;

use std::fs;
use std::os::unix::fs::FileExt as _;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, Will, cli, skip};

use self::publisher::{Publisher, QOS_1, QOS_2, QUOTA_EXCEEDED, RETAINED};
use self::volumes::Volumes;

/// More MiB than a volume has.
const EVERYTHING: usize = 100;

const NO_VOLUMES: &str = "mounting a tmpfs needs root, unshare and nsenter";

/// Starts nodes on small volumes, or returns `None` if they cannot be mounted.
async fn start(nodes: u16, settings: &[&str]) -> Result<Option<(Cluster, Volumes)>> {
    let mut cluster = Cluster::configure(nodes, &[&["mqtt.receive_maximum=1000"], settings].concat())?;
    let Some(volumes) = Volumes::mount(&mut cluster).await? else {
        return Ok(None);
    };
    cluster.run().await?;
    wait_for_all(&cluster, "the ballast", |status| space(status, "ballast_bytes") > 0).await?;
    Ok(Some((cluster, volumes)))
}

fn space(status: &Value, field: &str) -> u64 {
    status["storage"]["space"][field].as_u64().unwrap_or(0)
}

/// The messages in all queues of a node.
fn queued(status: &Value) -> u64 {
    status["groups"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|group| group["queued_messages"].as_u64())
        .sum()
}

async fn wait_for(
    cluster: &Cluster,
    node: usize,
    what: &str,
    condition: impl Fn(&Value) -> bool,
) -> Result<Value> {
    cluster.node(node).wait_for_status(what, 2 * DEADLINE, condition).await
}

async fn wait_for_all(cluster: &Cluster, what: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
    for node in 1..=cluster.nodes().len() {
        wait_for(cluster, node, what, &condition).await?;
    }
    Ok(())
}

async fn wait_until_full(cluster: &Cluster) -> Result<()> {
    wait_for_all(cluster, "full shards", |status| status["shards"]["all"] == space(status, "full_shards"))
        .await
}

async fn wait_until_writable(cluster: &Cluster) -> Result<()> {
    let is_writable =
        |status: &Value| status["readiness"]["ready"] == true && space(status, "full_shards") == 0;
    wait_for_all(cluster, "writable shards", is_writable).await
}

/// Runs the binary against node 1, and returns its exit code and all its output.
async fn zwerm(cluster: &Cluster, arguments: &[&str]) -> Result<(Option<i32>, String)> {
    let http = format!("http://{}", cluster.node(1).http());
    let output = cli::zwerm(&[arguments, &["--http", &http]].concat()).await?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

async fn resume(cluster: &Cluster, id: &str) -> Result<Client> {
    Client::connect(Options::new(cluster.mqtt(1), id, Version::V311).durable()).await
}

/// Leaves a persistent session that is subscribed to the topic of its name.
async fn go_offline(cluster: &Cluster, id: &str) -> Result<()> {
    Client::leave_session(Options::new(cluster.mqtt(1), id, Version::V311), id, QoS::Two).await
}

fn payload(number: usize, size: usize) -> Vec<u8> {
    let mut payload = format!("{number:08}").into_bytes();
    payload.resize(size, number as u8);
    payload
}

/// Publishes to the topics in turn, with `window` messages in flight, until one is rejected or `limit` were sent. Returns the
/// numbers of the accepted ones.
async fn flood(
    cluster: &Cluster,
    topics: &[&str],
    size: usize,
    window: usize,
    limit: usize,
) -> Result<Vec<usize>> {
    let mut publisher = Publisher::connect(cluster.mqtt(1), "flood", Version::V5, false).await?;
    let mut sent = 0;
    let mut answered = 0;
    let mut accepted = Vec::new();
    loop {
        while accepted.len() == answered && sent < limit.min(answered + window) {
            publisher.send(QOS_1, topics[sent % topics.len()], &payload(sent, size)).await?;
            sent += 1;
        }
        if answered == sent {
            return Ok(accepted);
        }
        match publisher.acknowledgment().await? {
            0 => accepted.push(answered),
            reason => ensure!(reason == QUOTA_EXCEEDED, "message {answered} was answered with {reason:#x}"),
        }
        answered += 1;
    }
}

/// Floods until the limit is reached. Then it takes more space than compaction can free, so that the nodes stay full.
async fn fill(
    cluster: &Cluster,
    volumes: &Volumes,
    topics: &[&str],
    size: usize,
    window: usize,
) -> Result<Vec<usize>> {
    let accepted = flood(cluster, topics, size, window, usize::MAX).await?;
    let free = space(&cluster.node(1).status().await?, "free_bytes");
    println!("accepted {} messages of {} bytes; {free} bytes are free", accepted.len(), size);
    ensure!(accepted.len() * size > 5_000_000, "too little of the volume was usable");
    (1..=cluster.nodes().len()).try_for_each(|node| volumes.occupy(node, 6))?;
    wait_until_full(cluster).await?;
    Ok(accepted)
}

async fn expect_messages(
    client: &mut Client,
    numbers: impl IntoIterator<Item = usize>,
    size: usize,
) -> Result<()> {
    for number in numbers {
        let message = client.next().await.with_context(|| format!("waiting for message {number}"))?;
        ensure!(
            message.payload == payload(number, size),
            "expected {number}, got {:?}",
            message.payload.get(..8)
        );
    }
    Ok(())
}

/// Checks what a full cluster rejects, and that everything else works.
async fn expect_only_stored_data_to_be_rejected(cluster: &Cluster) -> Result<()> {
    let last = cluster.mqtt(cluster.nodes().len());
    let mut live = Client::connect(Options::new(last, "live", Version::V5)).await?;
    live.subscribe("#", QoS::One).await?;
    let mut publisher = Publisher::connect(cluster.mqtt(1), "probe", Version::V5, false).await?;
    for (flags, topic) in [(QOS_1, "away"), (QOS_2, "away"), (RETAINED, "state"), (QOS_1, "$delayed/1/later")]
    {
        let reason = publisher.publish(flags, topic, b"rejected").await?;
        ensure!(reason == QUOTA_EXCEEDED, "{flags:?} to {topic} was answered with {reason:#x}");
    }
    ensure!(publisher.publish(QOS_1, "live", b"live").await? == 0);
    ensure!(live.until_fence("live").await?.is_empty(), "a rejected message was delivered");
    ensure!(publisher.publish(RETAINED, "state", b"").await? == 0, "a deletion was rejected");
    live.close().await
}

async fn full_volumes_stop_nothing_else(nodes: u16, size: usize, window: usize) -> Result<()> {
    let Some((mut cluster, volumes)) = start(nodes, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    // Tiny messages would take minutes to fill and drain a whole volume.
    let occupied = if size < 1_000 { 22 } else { 0 };
    (1..=nodes.into()).try_for_each(|node| volumes.occupy(node, occupied))?;
    let accepted = fill(&cluster, &volumes, &["away"], size, window).await?;
    expect_only_stored_data_to_be_rejected(&cluster).await?;
    let (_, status) = zwerm(&cluster, &["status"]).await?;
    ensure!(
        status.contains("the volume is full") && status.contains(r#"largest queues are "away""#),
        "{status}"
    );
    ensure!(cluster.node(1).metric("zwerm_messages_rejected_no_space_total").await? >= 5.0);

    for node in 1..=nodes.into() {
        cluster.node_mut(node).kill().await?;
    }
    cluster.run().await?;
    wait_until_full(&cluster).await?;
    expect_only_stored_data_to_be_rejected(&cluster).await?;
    let mut old = Publisher::connect(cluster.mqtt(1), "old", Version::V311, false).await?;
    old.send(QOS_1, "away", b"waited").await?;
    old.expect_only_pings().await?;

    let mut away = resume(&cluster, "away").await?;
    expect_messages(&mut away, accepted, size).await?;
    old.acknowledgment().await?;
    ensure!(away.until_fence("waited").await?.is_empty(), "a rejected message was queued");
    wait_until_writable(&cluster).await?;
    wait_for_all(&cluster, "free space", |status| space(status, "free_bytes") > (56 - occupied as u64) << 20)
        .await?;
    for node in cluster.nodes() {
        let log = node.log_tail(usize::MAX);
        ensure!(
            !log.contains("deleted the ballast") && !log.contains("storage fault"),
            "the reserve was used up"
        );
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_cluster_full_of_large_messages_keeps_running() -> Result<()> {
    full_volumes_stop_nothing_else(3, 60_000, 1_000).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_cluster_full_of_medium_messages_keeps_running() -> Result<()> {
    full_volumes_stop_nothing_else(3, 1_500, 1_000).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_cluster_full_of_tiny_messages_keeps_running() -> Result<()> {
    full_volumes_stop_nothing_else(3, 100, 1_000).await
}

#[tokio::test]
async fn a_single_node_full_of_large_messages_keeps_running() -> Result<()> {
    full_volumes_stop_nothing_else(1, 60_000, 1_000).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn a_single_node_full_of_unbatched_tiny_messages_keeps_running() -> Result<()> {
    full_volumes_stop_nothing_else(1, 100, 3).await
}

#[tokio::test]
async fn deleting_a_client_frees_its_share_of_interleaved_queues() -> Result<()> {
    delete_one_of_two_queues(60_000).await
}

#[tokio::test]
#[ignore = "slow: ./tests/run --full"]
async fn deleting_a_client_frees_its_share_of_interleaved_queues_of_medium_messages() -> Result<()> {
    delete_one_of_two_queues(1_500).await
}

async fn delete_one_of_two_queues(size: usize) -> Result<()> {
    let Some((cluster, volumes)) = start(3, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "kept").await?;
    go_offline(&cluster, "deleted").await?;
    // Ordinary compaction would tolerate this much garbage.
    let topics = ["kept", "deleted", "kept"];
    let accepted = fill(&cluster, &volumes, &topics, size, 100).await?;
    let (code, output) = zwerm(&cluster, &["ctl", "client", "delete", "deleted", "--json"]).await?;
    ensure!(code == Some(0) && serde_json::from_str::<Value>(&output)?["was_connected"] == false, "{output}");
    wait_until_writable(&cluster).await?;
    let (code, output) = zwerm(&cluster, &["ctl", "client", "delete", "deleted"]).await?;
    ensure!(code == Some(1) && output.contains(r#"unknown client "deleted""#), "{output}");

    let mut subscriber = resume(&cluster, "kept").await?;
    expect_messages(&mut subscriber, accepted.into_iter().filter(|number| number % 3 != 1), size).await?;
    let (_, output) = zwerm(&cluster, &["ctl", "client", "delete", "kept"]).await?;
    ensure!(output.contains("and disconnected the client"), "{output}");
    subscriber.expect_closed().await?;
    ensure!(!resume(&cluster, "kept").await?.session_present());
    cluster.finish().await
}

#[tokio::test]
async fn wills_are_stored_and_qos_2_stays_exactly_once_at_the_limit() -> Result<()> {
    let Some((cluster, volumes)) = start(3, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    let will = Will { topic: "away".into(), payload: "will".into(), qos: QoS::One, retain: false };
    let dying = Client::connect(Options::new(cluster.mqtt(2), "dying", Version::V5).with_will(will)).await?;
    (1..=3).try_for_each(|node| volumes.occupy(node, 70))?;
    wait_until_full(&cluster).await?;
    let mut new = Publisher::connect(cluster.mqtt(2), "new", Version::V5, true).await?;
    ensure!(new.publish(QOS_2, "away", b"retried").await? == QUOTA_EXCEEDED);
    let mut old = Publisher::connect(cluster.mqtt(3), "old", Version::V311, true).await?;
    old.send(QOS_2, "away", b"waited").await?;
    old.expect_only_pings().await?;
    drop(dying);
    let mut away = resume(&cluster, "away").await?;
    ensure!(away.until_fence("will").await?.is_empty());

    (1..=3).try_for_each(|node| volumes.vacate(node))?;
    old.acknowledgment().await?;
    ensure!(away.until_fence("waited").await?.is_empty());
    wait_until_writable(&cluster).await?;
    for payload in ["retried", "last"] {
        ensure!(new.publish(QOS_2, "away", payload.as_bytes()).await? == 0);
        ensure!(away.until_fence(payload).await?.is_empty(), "a message was duplicated");
    }
    cluster.finish().await
}

#[tokio::test]
async fn a_retransmission_waits_for_space_instead_of_being_rejected() -> Result<()> {
    let Some((cluster, volumes)) = start(1, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    for (flags, payload) in [(QOS_1, "at least once"), (QOS_2, "exactly once")] {
        volumes.occupy(1, 70)?;
        wait_until_full(&cluster).await?;
        let mut publisher = Publisher::connect(cluster.mqtt(1), payload, Version::V5, true).await?;
        ensure!(publisher.publish(flags, "away", b"new").await? == QUOTA_EXCEEDED);
        publisher.send(flags.retransmitted(), "away", payload.as_bytes()).await?;
        publisher.expect_only_pings().await?;
        volumes.vacate(1)?;
        ensure!(publisher.acknowledgment().await? == 0);
    }
    let earlier = resume(&cluster, "away").await?.until_fence("exactly once").await?;
    ensure!(earlier.len() == 1, "expected only the other retransmission, got {earlier:?}");
    cluster.finish().await
}

#[tokio::test]
async fn trimming_drops_the_oldest_messages_of_the_largest_queue_and_rejects_nothing() -> Result<()> {
    let Some((cluster, _volumes)) = start(3, &["storage.when_full=trim_largest_queues"]).await? else {
        return skip(NO_VOLUMES);
    };
    go_offline(&cluster, "small").await?;
    go_offline(&cluster, "large").await?;
    let size = 60_000;
    let count = 2_000;
    flood(&cluster, &["small"], size, 10, 10).await?;
    ensure!(flood(&cluster, &["large"], size, 100, count).await?.len() == count, "a message was rejected");
    wait_until_writable(&cluster).await?;
    expect_messages(&mut resume(&cluster, "small").await?, 0..10, size).await?;
    let mut large = resume(&cluster, "large").await?;
    let first: usize = String::from_utf8_lossy(&large.next().await?.payload[..8]).parse()?;
    ensure!(first > 0 && first < count - 200, "{first} messages were dropped");
    expect_messages(&mut large, first + 1..count, size).await?;
    let mut trimmed = 0.0;
    for node in 1..=3 {
        trimmed += cluster.node(node).metric(r#"zwerm_messages_dropped_total{reason="trimmed"}"#).await?;
    }
    ensure!(trimmed >= first as f64, "{first} messages were dropped, and {trimmed} counted");
    ensure!(
        cluster.nodes().iter().any(|node| node.log_tail(usize::MAX).contains("dropped the oldest messages"))
    );
    cluster.finish().await
}

#[tokio::test]
async fn the_ballast_keeps_a_node_running_when_another_program_fills_the_volume() -> Result<()> {
    let Some((mut cluster, volumes)) = start(1, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    let accepted = flood(&cluster, &["away"], 1_500, 10, 100).await?;
    for is_stopped in [false, true] {
        if is_stopped {
            cluster.node_mut(1).kill().await?;
        }
        volumes.occupy(1, EVERYTHING)?;
        if is_stopped {
            cluster.run().await?;
        }
        let is_released =
            |status: &Value| space(status, "full_shards") > 0 && space(status, "ballast_bytes") == 0;
        wait_for(&cluster, 1, "the release of the ballast", is_released).await?;
        cluster.all_ready().await?;
        expect_only_stored_data_to_be_rejected(&cluster).await?;
        volumes.vacate(1)?;
        wait_for(&cluster, 1, "a new ballast", |status| space(status, "ballast_bytes") == 12 << 20).await?;
        wait_until_writable(&cluster).await?;
    }
    expect_messages(&mut resume(&cluster, "away").await?, accepted, 1_500).await?;
    cluster.finish().await
}

#[tokio::test]
async fn one_full_node_gives_up_leadership_drops_out_and_catches_up() -> Result<()> {
    let Some((mut cluster, volumes)) = start(3, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    let before = wait_for(&cluster, 3, "leadership", |status| status["drain"]["groups_led"] != 0).await?;
    volumes.occupy(3, 65)?;
    wait_for(&cluster, 3, "the end of leadership", |status| status["drain"]["groups_led"] == 0).await?;
    let accepted = flood(&cluster, &["away"], 60_000, 20, 700).await?;
    ensure!(accepted.len() == 700, "one full node stopped the cluster");
    cluster.node(3).wait_for_log(&["this node keeps trying"]).await?;

    volumes.vacate(3)?;
    cluster.all_ready().await?;
    let after = wait_for(&cluster, 3, "catching up", |status| queued(status) == 700).await?;
    ensure!(after["node"]["id"] == before["node"]["id"], "a full volume was mistaken for damage");
    let mut away = Client::connect(Options::new(cluster.mqtt(3), "away", Version::V311).durable()).await?;
    expect_messages(&mut away, accepted, 60_000).await?;
    cluster.finish().await
}

/// Overwrites a part of the queued messages of a node.
fn damage_queues(volumes: &Volumes, node: usize) -> Result<()> {
    let files = fs::read_dir(volumes.path(node, "db/queues"))?.map(|entry| Ok(entry?.path()));
    let oldest = files.collect::<Result<Vec<_>>>()?.into_iter().min().context("there are no files")?;
    Ok(fs::File::options().write(true).open(oldest)?.write_all_at(&[0xa5; 4_096], 100_000)?)
}

#[tokio::test]
async fn verify_reports_damage_also_after_the_rebuild_and_low_space_deletes_the_copy() -> Result<()> {
    let Some((cluster, volumes)) = start(3, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    flood(&cluster, &["away"], 1_500, 100, 4_000).await?;
    wait_for_all(&cluster, "the queue", |status| queued(status) == 4_000).await?;
    let (code, output) = zwerm(&cluster, &["ctl", "node", "verify", "node-2"]).await?;
    ensure!(code == Some(0) && output.contains("the data is intact"), "{output}");
    ensure!(cluster.node(2).metric("zwerm_scrub_passes_total").await? == 2.0);

    damage_queues(&volumes, 2)?;
    let (code, output) = zwerm(&cluster, &["ctl", "node", "verify", "node-2"]).await?;
    ensure!(
        code == Some(1) && output.contains("storage is damaged: ") && output.contains("db/queues"),
        "{output}"
    );
    let has_copy = |status: &Value| status["storage"]["rebuilt"]["damaged_copy"].is_string();
    wait_for(&cluster, 2, "the rebuild", |status| has_copy(status) && status["readiness"]["ready"] == true)
        .await?;
    let (_, status) = zwerm(&cluster, &["status"]).await?;
    ensure!(status.contains("node-2 was rebuilt after storage damage"), "{status}");
    volumes.occupy(2, 45)?;
    wait_for(&cluster, 2, "the deletion of the damaged copy", |status| !has_copy(status)).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_status_reports_why_a_damaged_node_is_not_rebuilt() -> Result<()> {
    let Some((mut cluster, volumes)) = start(3, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    flood(&cluster, &["away"], 1_500, 100, 4_000).await?;
    wait_for_all(&cluster, "the queue", |status| queued(status) == 4_000).await?;
    cluster.node_mut(3).kill().await?;
    // A node that is only suspended also puts its shards at minimum quorum.
    let is_lost = |status: &Value| {
        status["shards"]["one_failure_away"] != 0
            && status["nodes"].as_array().into_iter().flatten().any(|node| node["state"] == "down")
    };
    wait_for(&cluster, 1, "the loss of node 3", is_lost).await?;
    damage_queues(&volumes, 1)?;
    let (code, output) = zwerm(&cluster, &["ctl", "node", "verify"]).await?;
    ensure!(code == Some(1) && output.contains("storage is damaged: "), "{output}");
    wait_for(&cluster, 1, "the reason", |status| status["storage"]["damage"]["rebuild_blocked"].is_string())
        .await?;
    let (_, status) = zwerm(&cluster, &["status"]).await?;
    ensure!(
        status.contains("PROBLEM: storage is damaged: ") && status.contains("cannot be rebuilt yet"),
        "{status}"
    );
    ensure!(cluster.node(1).metric("zwerm_storage_damaged").await? == 1.0);
    cluster.finish().await
}

#[tokio::test]
async fn verify_names_the_damage_of_a_single_node_before_it_exits() -> Result<()> {
    let Some((mut cluster, volumes)) = start(1, &[]).await? else { return skip(NO_VOLUMES) };
    go_offline(&cluster, "away").await?;
    flood(&cluster, &["away"], 1_500, 100, 4_000).await?;
    damage_queues(&volumes, 1)?;
    let (code, output) = zwerm(&cluster, &["ctl", "node", "verify", "--json"]).await?;
    ensure!(
        code == Some(1) && output.contains(r#""intact": false"#) && output.contains("db/queues"),
        "{output}"
    );
    cluster.node_mut(1).kill().await?;
    cluster.finish().await
}
