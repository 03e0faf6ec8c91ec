//! Backup and restore under load. Every message that was acknowledged before `zwerm ctl backup` is in the restored
//! cluster, once and in order.
//!
//! QoS 2 publishers and half-finished exchanges are driven packet by packet, over MQTT 3.1.1.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use tokio::task::JoinSet;
use zwerm_harness::cli::{zwerm, zwerm_json};
use zwerm_harness::raw::{self, Connect, Connection, PUBCOMP, PUBREC, PUBREL, Publish, SUBACK, ack};
use zwerm_harness::rolling_load::version;
use zwerm_harness::{Client, Cluster, DEADLINE, Message, Options, QoS, Version, Will, until};

/// The number of offline subscribers with persistent sessions.
const READERS: usize = 5;
const PUBLISHERS: usize = 8;
/// The number of publishers that use QoS 1 when a test mixes QoS 1 and QoS 2.
const QOS1_PUBLISHERS: usize = 4;
/// The number of backups taken, and then restored, while messages move between shards.
const BACKUPS: usize = 5;
/// The numbers of shards that they are restored with. The cluster has 16.
const SHARD_COUNTS: [u32; BACKUPS] = [16, 1, 3, 21, 16];
/// Messages per publisher that are acknowledged before the backup. `MESSAGES_AFTER` more follow it.
const MESSAGES_BEFORE: usize = 100;
const MESSAGES_AFTER: usize = 30;
const RETAINED: usize = 40;
/// The payload of the last message in a queue.
const FENCE: &str = "fence";

/// Returns a retained payload. Most are large enough to be stored out of line.
fn retained_value(number: usize) -> String {
    format!("value {number}{}", ".".repeat(2_000 * number))
}

async fn expect_failure(arguments: &[&str], expected: &str) -> Result<()> {
    let done = zwerm(arguments).await?;
    let stderr = String::from_utf8_lossy(&done.stderr);
    ensure!(done.status.code() == Some(1), "{arguments:?} exited with {}: {stderr}", done.status);
    ensure!(
        stderr.contains(expected) && stderr.trim_end().lines().count() == 1,
        "expected one line containing {expected:?}, got: {stderr}"
    );
    Ok(())
}

fn http(cluster: &Cluster, node: usize) -> String {
    format!("http://{}", cluster.node(node).http())
}

/// Connects the raw client with a new persistent session.
async fn connect_raw(cluster: &Cluster, node: usize, id: &str) -> Result<Connection> {
    Connection::connect(cluster.mqtt(node), &Connect::new(Version::V311, id).durable()).await
}

/// Sends a QoS 2 message and waits for its PUBREC.
async fn publish_raw(client: &mut Connection, publish: Publish<'_>) -> Result<()> {
    client.send(&publish.encode(Version::V311)).await?;
    client.expect_ack(PUBREC, publish.packet_id).await
}

/// Receives the first transmission of a QoS 2 message with this payload, and returns its packet ID.
async fn receive_raw(client: &mut Connection, payload: &str) -> Result<u16> {
    let message = client.next().await?.message(Version::V311)?;
    ensure!(
        message.qos == QoS::Two && !message.dup && !message.retain && message.text() == payload,
        "{message:?}"
    );
    Ok(message.packet_id)
}

fn durable(cluster: &Cluster, node: usize, id: &str, version: Version) -> Options {
    Options::new(cluster.mqtt(node), id, version).durable()
}

fn reader_id(reader: usize) -> String {
    format!("reader-{reader}")
}

/// Subscribes with a persistent session, and disconnects.
async fn subscribe(cluster: &Cluster, id: &str, version: Version, filter: &str) -> Result<()> {
    Client::leave_session(Options::new(cluster.mqtt(1), id, version), filter, QoS::Two).await
}

/// Publishers that run until they are stopped. The first few use QoS 1, and the others QoS 2 with a persistent session.
struct Load {
    /// The number of acknowledged messages per publisher.
    acknowledged: Arc<Vec<AtomicUsize>>,
    stop: Arc<AtomicBool>,
    publishers: JoinSet<Result<()>>,
}

fn topic(publisher: usize) -> String {
    format!("load/{publisher}")
}

fn publisher_id(publisher: usize) -> String {
    format!("publisher-{publisher}")
}

/// The number of packet IDs that a publisher cycles through.
const PACKET_IDS: u16 = 4;

fn packet_id(number: usize) -> u16 {
    1 + u16::try_from(number).unwrap_or_default() % PACKET_IDS
}

impl Load {
    async fn start(cluster: &Cluster, qos1_publishers: usize) -> Result<Self> {
        let acknowledged: Vec<AtomicUsize> = (0..PUBLISHERS).map(|_| AtomicUsize::new(0)).collect();
        let acknowledged = Arc::new(acknowledged);
        let stop = Arc::new(AtomicBool::new(false));
        let mut publishers = JoinSet::new();
        for publisher in 0..PUBLISHERS {
            let acknowledged = Arc::clone(&acknowledged);
            let stop = Arc::clone(&stop);
            let node = 1 + publisher % 3;
            if publisher < qos1_publishers {
                let options = Options::new(cluster.mqtt(node), &publisher_id(publisher), Version::V5);
                let mut client = Client::connect(options).await?;
                publishers.spawn(async move {
                    for number in (0..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                        let payload = number.to_string();
                        client.publish(&topic(publisher), payload.as_bytes(), QoS::One, false).await?;
                        acknowledged[publisher].store(number + 1, Ordering::SeqCst);
                    }
                    client.close().await
                });
            } else {
                let mut client = connect_raw(cluster, node, &publisher_id(publisher)).await?;
                publishers.spawn(async move {
                    for number in (0_usize..).take_while(|_| !stop.load(Ordering::SeqCst)) {
                        let payload = number.to_string();
                        let id = packet_id(number);
                        publish_raw(
                            &mut client,
                            Publish::new(&topic(publisher), payload.as_bytes(), QoS::Two, id),
                        )
                        .await?;
                        client.release(id).await?;
                        acknowledged[publisher].store(number + 1, Ordering::SeqCst);
                    }
                    Ok(())
                });
            }
        }
        Ok(Self { acknowledged, stop, publishers })
    }

    fn counts(&self) -> Vec<usize> {
        self.acknowledged.iter().map(|count| count.load(Ordering::SeqCst)).collect()
    }

    /// Waits until each publisher's count of acknowledged messages is at least `by` above its entry in `from`.
    async fn advance(&mut self, from: &[usize], by: usize) -> Result<()> {
        until("the publishers to make progress", 4 * DEADLINE, async || {
            self.counts().iter().zip(from).all(|(now, from)| *now >= from + by).then_some(())
        })
        .await?;
        if let Some(ended) = self.publishers.try_join_next() {
            bail!("a publisher exited: {ended:?}");
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<()> {
        self.stop.store(true, Ordering::SeqCst);
        while let Some(ended) = self.publishers.join_next().await {
            ended??;
        }
        Ok(())
    }
}

/// Leaves a half-finished QoS 2 exchange in each direction before the backup.
async fn begin_exchanges(cluster: &Cluster) -> Result<()> {
    // Inbound: the broker has sent PUBREC and has not received PUBREL.
    let mut half = connect_raw(cluster, 1, "half-in").await?;
    publish_raw(&mut half, Publish::new("half/in", b"once", QoS::Two, 7)).await?;
    // Outbound: the broker has sent PUBREL and has not received PUBCOMP.
    let mut receiver = connect_raw(cluster, 2, "half-out").await?;
    receiver.send(&raw::subscribe(Version::V311, 1, &["half/out"], QoS::Two)).await?;
    receiver.expect(SUBACK).await?;
    let mut sender = Client::connect(Options::new(cluster.mqtt(3), "giver", Version::V5)).await?;
    sender.publish("half/out", b"taken", QoS::Two, false).await?;
    let id = receive_raw(&mut receiver, "taken").await?;
    receiver.send(&ack(PUBREC, id)).await?;
    receiver.expect_ack(PUBREL, id).await?;
    sender.close().await
}

/// Completes both exchanges after the restore, and checks that nothing is duplicated.
async fn finish_exchanges(cluster: &Cluster) -> Result<()> {
    let mut half = Connection::resume(cluster.mqtt(2), Version::V311, "half-in").await?;
    publish_raw(&mut half, Publish { dup: true, ..Publish::new("half/in", b"once", QoS::Two, 7) }).await?;
    half.release(7).await?;
    let mut receiver = Connection::resume(cluster.mqtt(3), Version::V311, "half-out").await?;
    let id = receiver.expect(PUBREL).await?.packet_id()?;
    receiver.send(&ack(PUBCOMP, id)).await?;
    let mut sender = Client::connect(Options::new(cluster.mqtt(1), "giver", Version::V5)).await?;
    sender.publish("half/out", FENCE.as_bytes(), QoS::Two, false).await?;
    receive_raw(&mut receiver, FENCE).await?;
    sender.close().await
}

/// Returns all messages queued for a persistent session.
async fn drain_queue(cluster: &Cluster, node: usize, id: &str, version: Version) -> Result<Vec<Message>> {
    let mut client = Client::connect(durable(cluster, node, id, version)).await?;
    ensure!(client.session_present(), "the session of {id} is gone");
    let seen = client.until_fence(FENCE).await.with_context(|| id.to_owned())?;
    client.close().await?;
    Ok(seen)
}

/// Checks that each publisher's messages form a gapless, ordered prefix that includes all those acknowledged before the
/// backup.
fn check_load(reader: &str, seen: &[Message], before: &[usize]) -> Result<()> {
    for (publisher, before) in before.iter().enumerate() {
        let topic = topic(publisher);
        let on_topic = seen.iter().filter(|message| message.topic == topic);
        let numbers: Vec<String> = on_topic.map(Message::text).collect();
        let expected: Vec<String> = (0..numbers.len()).map(|number| number.to_string()).collect();
        ensure!(numbers == expected, "{reader}: messages of {topic}: {numbers:?}");
        ensure!(
            numbers.len() >= *before,
            "{reader}: received {} of {before} acknowledged messages on {topic}",
            numbers.len()
        );
    }
    Ok(())
}

/// Deletes the data directory of a node, and returns its path.
fn wipe_data_dir(cluster: &Cluster, node: usize) -> Result<PathBuf> {
    let dir = cluster.node(node).data_dir();
    std::fs::remove_dir_all(&dir)?;
    Ok(dir)
}

/// Waits until no shard has outbox or delayed messages, as reported by the summary of another backup.
async fn wait_until_published(cluster: &Cluster, node: usize) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("glance");
    until("the shards to publish all pending messages", 4 * DEADLINE, async || {
        let summary =
            zwerm_json(&["ctl", "backup", file.to_str()?, "--http", &http(cluster, node)]).await.ok()?;
        std::fs::remove_file(&file).ok()?;
        (summary["outbox"] == 0 && summary["delayed"] == 0).then_some(())
    })
    .await?;
    Ok(())
}

/// Waits until every Raft group has `voters` voters.
async fn wait_for_voters(cluster: &Cluster, voters: usize) -> Result<()> {
    let is_placed = |group: &Value| group["voters"].as_array().is_some_and(|all| all.len() == voters);
    let all_placed =
        |status: &Value| status["groups"].as_array().is_some_and(|groups| groups.iter().all(is_placed));
    cluster.node(1).wait_for_status("all shards to be placed", 4 * DEADLINE, all_placed).await.map(drop)
}

async fn prepare(cluster: &Cluster) -> Result<()> {
    for reader in 0..READERS {
        subscribe(cluster, &reader_id(reader), version(reader), "load/#").await?;
    }
    for (id, filter) in [("half-reader", "half/in"), ("later-reader", "later/#"), ("will-reader", "wills/#")]
    {
        subscribe(cluster, id, Version::V5, filter).await?;
    }
    let mut client = Client::connect(Options::new(cluster.mqtt(1), "keeper", Version::V5)).await?;
    for number in 0..RETAINED {
        let payload = retained_value(number);
        client.publish(&format!("retained/{number}"), payload.as_bytes(), QoS::One, true).await?;
    }
    client.close().await?;
    begin_exchanges(cluster).await
}

fn will(id: &str) -> Will {
    Will { topic: format!("wills/{id}"), payload: "gone".into(), qos: QoS::One, retain: false }
}

/// Completes any QoS 2 exchanges that the publishers had in flight.
async fn release_all(cluster: &Cluster, node: usize, qos1_publishers: usize) -> Result<()> {
    for publisher in qos1_publishers..PUBLISHERS {
        let mut client =
            Connection::resume(cluster.mqtt(node), Version::V311, &publisher_id(publisher)).await?;
        for id in 1..=PACKET_IDS {
            client.release(id).await?;
        }
    }
    Ok(())
}

async fn check_restored(cluster: &Cluster, before: &[usize]) -> Result<()> {
    finish_exchanges(cluster).await?;
    release_all(cluster, 2, QOS1_PUBLISHERS).await?;
    let mut late = Client::connect(Options::new(cluster.mqtt(3), "late", Version::V5)).await?;
    late.subscribe("retained/#", QoS::One).await?;
    let mut values = Vec::new();
    for _ in 0..RETAINED {
        let message = late.next().await?;
        ensure!(message.retain, "{message:?}");
        values.push((message.topic.clone(), message.text()));
    }
    for number in 0..RETAINED {
        let expected = (format!("retained/{number}"), retained_value(number));
        ensure!(values.contains(&expected), "{expected:?} is missing");
    }
    wait_until_published(cluster, 2).await?;
    for topic in ["load", "half/in", "wills"] {
        late.publish(topic, FENCE.as_bytes(), QoS::One, false).await?;
    }
    for reader in 0..READERS {
        let id = reader_id(reader);
        let seen = drain_queue(cluster, 1 + reader % 3, &id, version(reader)).await?;
        check_load(&id, &seen, before)?;
    }
    let halves = drain_queue(cluster, 1, "half-reader", Version::V5).await?;
    ensure!(halves.iter().map(Message::text).eq(["once"]), "{halves:?}");
    let mut wills: Vec<String> = drain_queue(cluster, 2, "will-reader", Version::V5)
        .await?
        .into_iter()
        .map(|will| will.topic)
        .collect();
    wills.sort_unstable();
    ensure!(wills == ["wills/durable", "wills/transient"], "{wills:?}");
    let mut client = Client::connect(durable(cluster, 3, "later-reader", Version::V5)).await?;
    let message = client.next().await?;
    ensure!((message.topic.as_str(), message.text().as_str()) == ("later/x", "later"), "{message:?}");
    client.close().await?;
    late.close().await
}

#[tokio::test]
async fn a_backup_taken_under_load_restores_on_new_nodes() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("cluster.zwermbak");
    let file = file.to_str().context("non-UTF-8 path")?;
    prepare(&cluster).await?;
    // These clients are connected during the backup, and lose their connections when the cluster is killed.
    let transient = Options::new(cluster.mqtt(1), "transient", Version::V311).with_will(will("transient"));
    let transient = Client::connect(transient).await?;
    let online = durable(&cluster, 3, "online", Version::V5).with_will(will("durable"));
    let online = Client::connect(online).await?;
    let mut load = Load::start(&cluster, QOS1_PUBLISHERS).await?;
    load.advance(&[0; PUBLISHERS], MESSAGES_BEFORE).await?;
    // The delay must outlast the backup, and the restored cluster waits for the rest of it.
    let mut delayer = Client::connect(Options::new(cluster.mqtt(1), "delayer", Version::V5)).await?;
    delayer.publish("$delayed/10/later/x", b"later", QoS::One, false).await?;
    delayer.close().await?;
    let before = load.counts();
    let backup = zwerm_json(&["ctl", "backup", file, "--http", &http(&cluster, 2)]).await?;
    let after = load.counts();
    load.advance(&after, MESSAGES_AFTER).await?;
    load.finish().await?;
    println!("acknowledged before the backup: {before:?}, after it: {after:?}: {backup}");
    ensure!(backup["retained"] == RETAINED && backup["nodes"].as_array().is_some_and(|all| all.len() == 3));
    ensure!(backup["delayed"] == 1, "{backup}");
    // The readers, the other persistent clients of this test, and the QoS 2 publishers.
    ensure!(backup["sessions"] == READERS + 3 + 2 + 1 + (PUBLISHERS - QOS1_PUBLISHERS), "{backup}");
    ensure!(
        zwerm_json(&["ctl", "backup", "verify", file]).await? == backup,
        "verify reports a different summary"
    );
    check_invalid_backups(&cluster, dir.path(), file).await?;

    for node in 1..=3 {
        cluster.node_mut(node).kill().await?;
    }
    drop((transient, online));
    for node in 2..=3 {
        wipe_data_dir(&cluster, node)?;
    }
    let data = wipe_data_dir(&cluster, 1)?;
    let data = data.to_str().context("non-UTF-8 path")?;
    let restored = zwerm_json(&["restore", file, "--data-dir", data]).await?;
    ensure!(restored["new_cluster_id"] != restored["cluster_id"], "{restored}");
    expect_failure(&["restore", file, "--data-dir", data], "is not empty").await?;
    cluster.node_mut(1).start()?;
    cluster.all_ready().await?;
    for node in 2..=3 {
        cluster.node_mut(node).start()?;
    }
    cluster.all_ready().await?;
    wait_for_voters(&cluster, 3).await?;
    let status = cluster.node(3).status().await?;
    ensure!(status["cluster_id"] == restored["new_cluster_id"], "{}", status["cluster_id"]);
    check_restored(&cluster, &before).await?;
    // The restored cluster can be backed up like any other.
    let again = dir.path().join("again");
    let again = again.to_str().context("non-UTF-8 path")?;
    let second_backup = zwerm_json(&["ctl", "backup", again, "--http", &http(&cluster, 3)]).await?;
    // The subscriber of the half-finished exchange did not acknowledge its last message.
    ensure!(
        second_backup["sessions"] == backup["sessions"] && second_backup["queued"] == 1,
        "{second_backup}"
    );
    cluster.finish().await
}

#[tokio::test]
// In CI, the other test in this file restores a backup that was taken under load.
#[ignore = "slow: ./tests/run --full"]
async fn backups_during_cross_shard_delivery_lose_and_duplicate_nothing() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let dir = tempfile::tempdir()?;
    for reader in 0..READERS {
        subscribe(&cluster, &reader_id(reader), version(reader), "load/#").await?;
    }
    // Each message passes through its publisher's shard, that shard's outbox, and then the readers' shards.
    let mut load = Load::start(&cluster, 0).await?;
    let mut backup = Vec::new();
    let mut last = vec![0; PUBLISHERS];
    for number in 0..BACKUPS {
        load.advance(&last, MESSAGES_AFTER).await?;
        last = load.counts();
        let file = dir.path().join(number.to_string()).to_str().context("non-UTF-8 path")?.to_owned();
        let summary =
            zwerm_json(&["ctl", "backup", &file, "--http", &http(&cluster, 1 + number % 3)]).await?;
        println!("{} messages of {last:?} or more were in outboxes", summary["outbox"]);
        backup.push((file, last.clone()));
    }
    load.finish().await?;
    for node in 1..=3 {
        cluster.node_mut(node).kill().await?;
    }
    for ((file, before), shards) in backup.into_iter().zip(SHARD_COUNTS) {
        let data = wipe_data_dir(&cluster, 1)?;
        let data = data.to_str().context("non-UTF-8 path")?;
        let restored =
            zwerm_json(&["restore", &file, "--data-dir", data, "--shards", &shards.to_string()]).await?;
        cluster.node_mut(1).start()?;
        cluster.all_ready().await?;
        let running = &cluster.node(1).status().await?["shards"]["all"];
        ensure!(
            restored["shards"] == 16 && restored["new_shards"] == shards && *running == shards,
            "{restored}"
        );
        release_all(&cluster, 1, 0).await?;
        wait_until_published(&cluster, 1).await?;
        let mut late = Client::connect(Options::new(cluster.mqtt(1), "late", Version::V5)).await?;
        late.publish("load", FENCE.as_bytes(), QoS::One, false).await?;
        late.close().await?;
        let mut last = None;
        for reader in 0..READERS {
            let id = reader_id(reader);
            let seen = drain_queue(&cluster, 1, &id, version(reader)).await?;
            check_load(&id, &seen, &before)?;
            // A message reaches either all readers or none, so their counts must be equal.
            let count = seen.len();
            ensure!(*last.get_or_insert(count) == count, "{id} got {count}, another {last:?}");
        }
        cluster.node_mut(1).kill().await?;
    }
    cluster.finish().await
}

/// Checks that invalid, truncated and damaged backups are rejected, and that nothing is overwritten.
async fn check_invalid_backups(cluster: &Cluster, dir: &Path, file: &str) -> Result<()> {
    let at = &http(cluster, 1);
    expect_failure(&["ctl", "backup", file, "--http", at], "already exists").await?;
    let missing_dir = dir.join("missing/cluster.zwermbak");
    expect_failure(
        &["ctl", "backup", missing_dir.to_str().context("non-UTF-8 path")?, "--http", at],
        "cannot write",
    )
    .await?;
    let bytes = std::fs::read(file)?;
    let mut newer = bytes.clone();
    newer[8] += 1;
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 1;
    let truncated = &bytes[..bytes.len() - 10];
    let files = [
        (&b"hello"[..], "not a zwerm backup archive"),
        (&newer, "unsupported archive format 2: this version reads up to 1"),
        (truncated, "the archive is truncated at byte"),
        (&flipped, "the archive is damaged at byte"),
    ];
    let wrong = dir.join("wrong");
    let data = dir.join("data");
    let wrong_path = wrong.to_str().context("non-UTF-8 path")?;
    let data_path = data.to_str().context("non-UTF-8 path")?;
    for (bytes, expected) in files {
        std::fs::write(&wrong, bytes)?;
        expect_failure(&["ctl", "backup", "verify", wrong_path], expected).await?;
        expect_failure(&["restore", wrong_path, "--data-dir", data_path], expected).await?;
        ensure!(!data.exists(), "a failed restore left a data directory behind");
    }
    for shards in ["0", "1025", "many"] {
        let done = zwerm(&["restore", file, "--data-dir", data_path, "--shards", shards]).await?;
        let stderr = String::from_utf8_lossy(&done.stderr);
        ensure!(done.status.code() == Some(2) && stderr.contains("--shards") && !data.exists(), "{stderr}");
    }
    expect_failure(&["restore", file, "--data-dir", dir.to_str().context("non-UTF-8 path")?], "is not empty")
        .await?;
    let left: Vec<_> =
        std::fs::read_dir(dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok()).collect();
    ensure!(left.len() == 2, "unexpected files: {left:?}");
    Ok(())
}
