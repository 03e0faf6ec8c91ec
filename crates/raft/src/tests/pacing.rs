//! Tests of paced groups. They count calls on a paused clock, with heartbeats too rare to interfere.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::fixture::{Cluster, Disk, command};
use crate::{Config, DiskWork, NodeId, Pace, ProposeError};

const INTERVAL: Duration = Pace::MAX_INTERVAL;

/// Returns an idle cluster of three nodes, and its leader.
async fn start() -> (Cluster, NodeId) {
    let config = Config {
        heartbeat: Duration::from_secs(5),
        election_min: Duration::from_secs(6),
        election_max: Duration::from_secs(8),
        disk_work: DiskWork::Inline(Arc::new(|| Duration::ZERO)),
        ..Config::default()
    };
    let began = Instant::now();
    let heartbeat = config.heartbeat;
    let cluster = Cluster::start(3, 1, config, Disk::memory).await;
    let (leader, _) = cluster.linearize().await;
    let beats = u32::try_from(began.elapsed().as_secs() / heartbeat.as_secs()).unwrap() + 1;
    tokio::time::sleep_until(began + beats * heartbeat + INTERVAL).await;
    (cluster, leader)
}

#[tokio::test(start_paused = true)]
async fn paced_commands_share_one_append_and_need_no_commit_notification() {
    let (cluster, leader) = start().await;
    let group = cluster.group(leader);
    let pace = Pace::new(INTERVAL, 9);
    let calls = cluster.network.calls();
    let syncs = cluster.nodes[&leader].host.flush_stats().syncs;
    let mut last = 0;
    for round in 0..10 {
        let propose = async |node: u8| {
            sleep(Duration::from_millis(node.into())).await;
            group.propose_paced(vec![round, node].into(), pace).await.unwrap()
        };
        let (proposed, ()) = tokio::join!(join_all((0..8).map(propose)), sleep(INTERVAL));
        for (node, proposed) in (0..).zip(proposed) {
            let count = u64::from(round) * 8 + node + 1;
            assert_eq!(*proposed.reply, count.to_be_bytes(), "each proposer gets its own reply");
            last = proposed.index;
        }
    }
    assert_eq!(cluster.network.calls() - calls, 10 * 2, "one append per round and follower");
    assert_eq!(cluster.nodes[&leader].host.flush_stats().syncs - syncs, 10);

    let ended = Instant::now();
    for node in 1..=3 {
        assert_eq!(cluster.wait_applied(node, last).await.commands.len(), 80);
    }
    assert!(ended.elapsed() <= 3 * INTERVAL, "the last commit is announced without a heartbeat");
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_command_waits_for_nothing_in_a_paced_group() {
    let (cluster, leader) = start().await;
    let group = cluster.group(leader);
    let began = Instant::now();
    let (paced, ordinary) = tokio::join!(biased; group.propose_paced(command(1, 8), Pace::new(INTERVAL, 9)), group.propose(command(2, 8)));
    let index = ordinary.unwrap().index;
    assert_eq!(paced.unwrap().index + 1, index);
    for node in 1..=3 {
        cluster.wait_applied(node, index).await;
    }
    assert!(began.elapsed() < Pace::gather_time(INTERVAL), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn paced_reads_share_a_later_confirmation_and_reach_the_followers() {
    let (cluster, leader) = start().await;
    let group = cluster.group(leader);
    let index = group.propose_paced(command(1, 8), Pace::new(INTERVAL, 1)).await.unwrap().index;
    let began = Instant::now();
    assert_eq!(group.linearize().await, Ok(index));
    for node in 1..=3 {
        cluster.wait_applied(node, index).await;
    }
    assert!(began.elapsed() < INTERVAL / 4, "the first read does not wait");

    sleep(Duration::from_millis(1)).await;
    let read = async |delay| {
        sleep(Duration::from_millis(delay)).await;
        group.linearize().await
    };
    let calls = cluster.network.calls();
    assert!(join_all((0..20).map(read)).await.iter().all(|read| *read == Ok(index)));
    sleep(Duration::from_millis(1)).await;
    assert_eq!(cluster.network.calls() - calls, 2, "one heartbeat per follower");

    cluster.network.isolate(leader, 1..=3);
    let refused = group.linearize().await;
    assert!(matches!(refused, Err(ProposeError::Unavailable { .. })), "{refused:?}");
}
