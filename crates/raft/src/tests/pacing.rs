//! Tests of paced groups and held commit notifications. They count calls on a paused clock,
//! with heartbeats too rare to interfere.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::fixture::{Cluster, Disk, awaited_by, command};
use crate::commit_notify::MAX_HOLD;
use crate::{Config, DiskWork, GroupId, NodeId, Pace, ProposeError};

const INTERVAL: Duration = Pace::MAX_INTERVAL;

/// Returns an idle cluster of three nodes, and its leader.
async fn start() -> (Cluster, NodeId) {
    let config = Config {
        heartbeat: Duration::from_secs(5),
        election_min: Duration::from_secs(6),
        election_max: Duration::from_secs(8),
        disk_work: DiskWork::Inline(Arc::new(|| Duration::ZERO)),
        control_group: GroupId(9),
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
    let pace = Pace::new(INTERVAL);
    let calls = cluster.network.calls();
    let syncs = cluster.nodes[&leader].host.flush_stats().syncs;
    let mut last = 0;
    for round in 0..10_u64 {
        let propose = async |node: u8| {
            sleep(Duration::from_millis(node.into())).await;
            group.propose_paced(awaited_by(&[]), pace).await.unwrap()
        };
        let (proposed, ()) = tokio::join!(join_all((0..8).map(propose)), sleep(INTERVAL));
        for (node, proposed) in (0..).zip(proposed) {
            let count = round * 8 + node + 1;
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
    assert!(ended.elapsed() <= MAX_HOLD, "the last commit is announced without a heartbeat");
}

#[tokio::test(start_paused = true)]
async fn an_ordinary_command_waits_for_nothing_in_a_paced_group() {
    let (cluster, leader) = start().await;
    let group = cluster.group(leader);
    let began = Instant::now();
    let (paced, ordinary) = tokio::join!(biased; group.propose_paced(command(1, 8), Pace::new(INTERVAL)), group.propose(command(2, 8)));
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
    let index = group.propose_paced(awaited_by(&[]), Pace::new(INTERVAL)).await.unwrap().index;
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

#[tokio::test(start_paused = true)]
async fn only_the_followers_that_wait_are_notified_of_a_commit() {
    let (cluster, leader) = start().await;
    let [one, other] = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let without_replica = 7;
    for (waiting, notified) in [
        (vec![leader], vec![]),
        (vec![one], vec![one]),
        (vec![without_replica], vec![one, other]),
        (vec![], vec![]),
    ] {
        let calls = cluster.network.calls();
        let index = cluster.group(leader).propose(awaited_by(&waiting)).await.unwrap().index;
        sleep(Duration::from_millis(5)).await;
        let has_applied = |node: &NodeId| cluster.group(*node).status().applied == index;
        assert_eq!([one, other].into_iter().filter(has_applied).collect::<Vec<_>>(), notified);
        assert_eq!(cluster.network.calls() - calls, 2 + notified.len() as u64, "{waiting:?}");
    }
}
