//! Tests of state machines with records: catching up, interrupted transfers, crashes, and disk usage.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use zwerm_store::Engine;
use zwerm_store::keyspace::{KeySpace, RaftLog};

use super::archive::{Archive, check_records, forget, store};
use super::fixture::{Cluster, Disk, GROUP, fast_config, with_timeout};
use crate::{Config, DiskWork, NodeId};

fn small() -> Config {
    Config {
        snapshot_after_entries: 30,
        keep_entries: 5,
        max_request_bytes: 4_000,
        log_cache_bytes: 0,
        ..fast_config()
    }
}

async fn start(count: u64, config: Config) -> Cluster {
    Cluster::start_with(count, 1, config, Disk::memory, Archive::make).await
}

/// Stores five messages of about 300 bytes per round, and deletes two thirds of the older ones.
async fn rounds(cluster: &Cluster, rounds: std::ops::Range<u64>) -> u64 {
    let mut index = 0;
    for round in rounds {
        index = cluster.propose(&store(5, 300 + round % 7)).await.index;
        for number in [round * 3, round * 3 + 1] {
            if number % 3 != 2 {
                index = cluster.propose(&forget(number)).await.index;
            }
        }
    }
    index
}

/// Asserts that all running nodes have the same state at `index`, and have its records on disk.
async fn assert_all_have_records(cluster: &Cluster, index: u64) {
    let leader = cluster.leader().await;
    let expected = cluster.wait_applied(leader, index).await;
    for node in cluster.nodes.keys() {
        let view = cluster.wait_applied(*node, index).await;
        assert_eq!(view.commands.len(), expected.commands.len(), "node {node}");
        assert!(view.commands == expected.commands, "node {node} has a different state");
        check_records(&cluster.stores(*node).state, GROUP, &view);
    }
}

/// Makes a follower need a snapshot, by keeping it offline while the others purge their logs.
async fn lagging(cluster: &mut Cluster) -> (NodeId, NodeId) {
    let leader = cluster.leader().await;
    let lagging = leader % 3 + 1;
    let index = rounds(cluster, 0..10).await;
    cluster.wait_applied(lagging, index).await;
    cluster.kill(lagging).await;
    let index = rounds(cluster, 10..50).await;
    cluster.wait_status(leader, "purges", |status| status.purged + 40 > index).await;
    (leader, lagging)
}

async fn wait_for_blocked_page(cluster: &Cluster, pages: usize) {
    let waits = async {
        while cluster.tolls.pages() <= pages {
            tokio::task::yield_now().await;
        }
    };
    with_timeout("a page waits", waits).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_node_receives_records_while_the_group_keeps_writing() {
    let mut cluster = start(3, small()).await;
    let (_, lagging) = lagging(&mut cluster).await;
    cluster.tolls.limit(3);
    cluster.start_node(lagging).await;
    wait_for_blocked_page(&cluster, 3).await;
    // Delete both sent and unsent messages, store more, and purge the log beyond the snapshot in flight.
    rounds(&cluster, 50..90).await;
    cluster.tolls.limit(usize::MAX >> 4);
    let index = rounds(&cluster, 90..95).await;
    assert_all_have_records(&cluster, index).await;

    cluster.kill(lagging).await;
    cluster.start_node(lagging).await;
    assert_all_have_records(&cluster, index).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_restarts_after_the_receiver_loses_power() {
    let mut cluster = start(3, small()).await;
    let (_, lagging) = lagging(&mut cluster).await;
    for pages in [2, 5] {
        let before = cluster.tolls.pages();
        cluster.tolls.limit(pages);
        cluster.start_node(lagging).await;
        wait_for_blocked_page(&cluster, before + pages).await;
        cluster.kill(lagging).await;
    }
    cluster.tolls.limit(usize::MAX >> 4);
    cluster.start_node(lagging).await;
    let index = rounds(&cluster, 50..55).await;
    assert_all_have_records(&cluster, index).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_finishes_an_interrupted_transfer() {
    let mut cluster = start(3, small()).await;
    let (leader, lagging) = lagging(&mut cluster).await;
    cluster.tolls.limit(4);
    cluster.start_node(lagging).await;
    wait_for_blocked_page(&cluster, 4).await;
    cluster.kill(leader).await;
    cluster.tolls.limit(usize::MAX >> 4);
    let index = rounds(&cluster, 50..55).await;
    assert_all_have_records(&cluster, index).await;
    cluster.start_node(leader).await;
    assert_all_have_records(&cluster, index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn power_loss_at_any_commit_keeps_acknowledged_records() {
    let config = Config {
        disk_work: DiskWork::Inline(Arc::new(|| Duration::from_millis(1))),
        snapshot_after_entries: 17,
        ..small()
    };
    let mut cluster = start(1, config).await;
    let mut dice = 7_u64;
    for round in 0..60 {
        let index = rounds(&cluster, round * 3..round * 3 + 3).await;
        let before = cluster.wait_applied(1, index).await;
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        cluster.kill_keeping(1, |unsynced| (dice >> 33) as usize % (unsynced + 1)).await;
        cluster.start_node(1).await;
        let after = cluster.wait_applied(1, index).await;
        assert!(after.commands == before.commands, "round {round}");
        check_records(&cluster.stores(1).state, GROUP, &after);
    }
    cluster.shutdown().await;
}

/// Returns a node's number of state machine records, number of log records, and bytes on disk.
fn held(cluster: &Cluster) -> (usize, usize, u64) {
    let stores = cluster.stores(1);
    let count =
        |engine: &dyn Engine, from: &[u8], to: &[u8]| engine.keys(from, to, usize::MAX).unwrap().len();
    let keys = zwerm_store::MessageLog::keys(GROUP.0);
    let log = count(stores.log.as_ref(), &[RaftLog::PREFIX], &[RaftLog::PREFIX + 1]);
    let messages = count(stores.state.as_ref(), &keys.start, &keys.end);
    (messages, log, stores.state.size_on_disk().unwrap())
}

#[tokio::test(start_paused = true)]
async fn disk_usage_is_proportional_to_live_data() {
    // The journal reclaims space in segments of 64 KiB.
    check_disk_usage(100, 200_000).await;
    check_disk_usage(1_000, 200_000).await;
}

async fn check_disk_usage(size: u64, max_bytes: u64) {
    let config = Config { disk_work: DiskWork::Inline(Arc::new(|| Duration::ZERO)), ..small() };
    let cluster = start(1, config).await;
    let mut next = 0;
    for round in 1..=4_u64 {
        for _ in 0..200 {
            cluster.propose(&store(4, size)).await;
            // Ten messages are live at any time.
            for number in (next..next + 4).filter_map(|number: u64| number.checked_sub(10)) {
                cluster.propose(&forget(number)).await;
            }
            next += 4;
        }
        let last: Bytes = forget(u64::MAX);
        let index = cluster.propose(&last).await.index;
        cluster.wait_status(1, "purges", |status| status.purged + 40 > index).await;
        let purged = async {
            while held(&cluster).1 > 50 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        with_timeout("the log is short", purged).await;
        let (records, log, bytes) = held(&cluster);
        assert!(records <= 10, "{records} records after {round} rounds");
        assert!(bytes < max_bytes, "{log} log records, {bytes} bytes after {round} rounds");
    }
    cluster.shutdown().await;
}
