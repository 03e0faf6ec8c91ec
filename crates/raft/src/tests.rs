//! Tests of whole groups in one process: elections, replication, node loss, restarts and catching up.

mod archive;
mod blocking;
mod fixture;
mod pacing;
mod power_cuts;
mod records;
mod seeded;
mod slow_disks;
mod throttle;
mod ticker;
mod transfers;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use zwerm_store::{MemoryEngine, Stores};

use crate::{
    Config, DiskWork, GroupId, HandleError, Host, HostError, MemoryNetwork, NodeId, ProposeError, Role,
};
use fixture::{Cluster, Disk, GROUP, command, fast_config, inline_config, with_timeout};

/// Asserts that every node has applied exactly these commands.
async fn assert_all_applied(cluster: &Cluster, commands: &[Bytes], index: u64) {
    for node in cluster.nodes.keys() {
        let view = cluster.wait_applied(*node, index).await;
        assert!(*view.commands == commands, "node {node} has other commands");
    }
}

async fn survives_leader_loss_and_full_restart(config: Config, disk: fn() -> Disk) {
    let mut cluster = Cluster::start(3, 1, config, disk).await;
    let first = cluster.leader().await;
    let mut commands = vec![command(0, 10), command(1, 100_000)];
    for (count, command) in (1_u64..).zip(&commands) {
        let proposed = cluster.propose(command).await;
        assert_eq!(proposed.reply.as_ref(), count.to_be_bytes());
    }

    cluster.kill(first).await;
    let second = cluster.leader().await;
    assert_ne!(first, second);
    commands.push(command(2, 10));
    let index = cluster.propose(&command(2, 10)).await.index;
    assert_all_applied(&cluster, &commands, index).await;
    cluster.start_node(first).await;
    assert_all_applied(&cluster, &commands, index).await;

    for order in [[3, 1, 2], [2, 3, 1]] {
        for node in 1..=3 {
            cluster.kill(node).await;
        }
        for node in order {
            cluster.start_node(node).await;
        }
        cluster.leader().await;
        let next = command(u32::try_from(commands.len()).unwrap(), 10);
        let index = cluster.propose(&next).await.index;
        commands.push(next);
        assert_all_applied(&cluster, &commands, index).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn survives_leader_loss_and_power_loss_in_memory() {
    survives_leader_loss_and_full_restart(inline_config(), Disk::memory).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn survives_leader_loss_and_full_restart_on_sled() {
    survives_leader_loss_and_full_restart(fast_config(), Disk::sled).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn linearizable_read_sees_the_last_commit_after_a_full_power_loss() {
    let mut cluster = Cluster::start(3, 1, fast_config(), Disk::memory).await;
    let mut proposed = 0;
    for round in 0..3 {
        for number in 0..10 {
            proposed = cluster.propose(&command(100 * round + number, 10)).await.index;
        }
        for node in 1..=3 {
            cluster.kill(node).await;
        }
        for node in 1..=3 {
            cluster.start_node(node).await;
        }
        let (node, index) = cluster.linearize().await;
        assert!(index >= proposed, "node {node} reads at {index}, {proposed} was committed");
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_node_that_missed_a_purge_gets_a_snapshot_in_chunks_and_keeps_it() {
    let config = Config {
        snapshot_after_entries: 30,
        keep_entries: 5,
        max_request_bytes: 20_000,
        log_cache_bytes: 0,
        ..inline_config()
    };
    let mut cluster = Cluster::start(3, 1, config, Disk::memory).await;
    let leader = cluster.leader().await;
    let lagging = leader % 3 + 1;
    let mut commands = vec![command(0, 3_000)];
    cluster.propose(&commands[0]).await;
    cluster.kill(lagging).await;
    for number in 1..100 {
        let command = command(number, 3_000);
        cluster.propose(&command).await;
        commands.push(command);
    }
    cluster.wait_status(leader, "purges", |status| status.purged >= 60).await;

    cluster.start_node(lagging).await;
    let index = cluster.group(leader).status().applied;
    assert_all_applied(&cluster, &commands, index).await;
    let status = cluster.wait_status(lagging, "has the snapshot", |status| status.snapshot >= 60).await;
    assert!(status.purged >= 55, "the log before the snapshot is not kept: {status:?}");

    cluster.kill(lagging).await;
    cluster.start_node(lagging).await;
    assert_all_applied(&cluster, &commands, index).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn filling_a_group_writes_snapshots_in_proportion_to_its_state() {
    const COMMANDS: u64 = 400;
    let config = Config { snapshot_after_entries: 10, max_deferred_bytes: u64::MAX, ..inline_config() };
    let cluster = Cluster::start(1, 1, config, Disk::memory).await;
    // The state consists of all commands, so the index of a snapshot is also its size in commands.
    let mut snapshots = BTreeSet::new();
    for number in 0..COMMANDS {
        cluster.propose(&command(number.try_into().unwrap(), 1_000)).await;
        snapshots.extend(Some(cluster.group(1).status().snapshot).filter(|index| *index > 0));
    }
    assert!((4..=7).contains(&snapshots.len()), "{snapshots:?}");
    assert!(snapshots.iter().sum::<u64>() < 3 * COMMANDS, "{snapshots:?}");
    assert!(snapshots.last().unwrap() * 5 > 2 * COMMANDS, "a restart replays too much: {snapshots:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_alone_make_a_snapshot_due() {
    let config = Config { snapshot_after_bytes: 100_000, keep_entries: 1, ..fast_config() };
    let cluster = Cluster::start(1, 1, config, Disk::memory).await;
    cluster.leader().await;
    for number in 0..12 {
        cluster.propose(&command(number, 10_000)).await;
    }
    cluster.wait_status(1, "takes a snapshot", |status| status.snapshot > 0 && status.purged > 0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_purges_its_log_when_another_group_writes() {
    let config =
        Config { snapshot_after_bytes: 400_000, keep_bytes: 50_000, keep_entries: 1_000, ..fast_config() };
    let cluster = Cluster::start(1, 2, config, Disk::memory).await;
    for (group, _) in cluster.nodes[&1].groups.values() {
        with_timeout("it leads", group.watch().wait_for(|status| status.applied > 0)).await.unwrap();
        for number in 0..12 {
            group.propose(command(number, 10_000)).await.unwrap();
        }
    }
    cluster.wait_status(1, "purges old entries", |status| status.purged >= 12).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_kept_after_a_snapshot_are_limited_in_bytes() {
    let config =
        Config { snapshot_after_bytes: 4 << 20, keep_bytes: 2 << 20, keep_entries: 1_000, ..fast_config() };
    let cluster = Cluster::start(3, 1, config, Disk::memory).await;
    cluster.leader().await;
    for number in 0..40 {
        cluster.propose(&command(number, 500_000)).await;
    }
    for node in 1..=3 {
        cluster.wait_status(node, "purges old entries", |status| status.purged > 15).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn partitioned_leader_commits_nothing_and_follows_after_healing() {
    let cluster = Cluster::start(
        3,
        1,
        Config { propose_timeout: Duration::from_millis(300), ..inline_config() },
        Disk::memory,
    )
    .await;
    let old = cluster.leader().await;
    cluster.propose(&command(0, 10)).await;
    cluster.network.isolate(old, 1..=3);
    let others: Vec<NodeId> = (1..=3).filter(|node| *node != old).collect();
    let is_new = |leader: Option<NodeId>| leader.is_some_and(|leader| leader != old);
    cluster.wait_status(others[0], "has a new leader", |status| is_new(status.leader)).await;

    let error = cluster.group(old).propose(command(1, 10)).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unavailable { .. }), "{error:?}");
    let error = cluster.group(old).linearize().await.unwrap_err();
    assert!(matches!(error, ProposeError::Unavailable { .. }), "{error:?}");

    let new = cluster.group(others[0]).leader().unwrap();
    let taken = async {
        while cluster.group(new).propose(command(2, 10)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    with_timeout("the majority keeps committing", taken).await;
    cluster.network.heal();
    cluster
        .wait_status(old, "follows", |status| status.state == Role::Follower && is_new(status.leader))
        .await;
    let error = cluster.group(old).propose(command(3, 10)).await.unwrap_err();
    assert_eq!(error, ProposeError::NotLeader { leader: cluster.group(old).leader() });
    let index = cluster.group(new).status().applied;
    let view = cluster.wait_applied(old, index).await;
    assert!(view.commands.contains(&command(2, 10)), "the command that the majority committed is present");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_proposals_of_many_groups_share_syncs() {
    const GROUPS: u32 = 8;
    let cluster = Cluster::start(1, GROUPS, fast_config(), Disk::sled).await;
    let node = &cluster.nodes[&1];
    for (group, _) in node.groups.values() {
        with_timeout("leads", group.watch().wait_for(|status| status.state == Role::Leader)).await.unwrap();
    }
    let before = node.host.flush_stats();
    let mut work = tokio::task::JoinSet::new();
    for (group, _) in node.groups.values() {
        for number in 0..50 {
            let group = group.clone();
            work.spawn(async move { while group.propose(command(number, 100)).await.is_err() {} });
        }
    }
    with_timeout("all proposals are committed", work.join_all()).await;
    let after = node.host.flush_stats();
    let syncs = after.syncs - before.syncs;
    let proposals = u64::from(GROUPS) * 50;
    // How many proposals share a sync depends on the hardware. `log::store` tests the exact behavior.
    assert!(syncs * 2 < proposals, "{syncs} syncs for {proposals} proposals");
    for (_, view) in node.groups.values() {
        assert_eq!(view.borrow().commands.len(), 50);
    }
    cluster.shutdown().await;
}

/// The route barrier (P4) waits until the followers have applied an entry that the leader has committed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_apply_right_after_the_leader_and_not_at_the_next_heartbeat() {
    let slow = Config {
        heartbeat: Duration::from_secs(2),
        election_min: Duration::from_secs(6),
        election_max: Duration::from_secs(8),
        ..Config::default()
    };
    let cluster = Cluster::start(3, 1, slow, Disk::sled).await;
    let leader = cluster.leader().await;
    let mut lags = Vec::new();
    for number in 0..40 {
        let index = cluster.propose(&command(number, 200)).await.index;
        let start = Instant::now();
        for node in (1..=3).filter(|node| *node != leader) {
            cluster.wait_applied(node, index).await;
        }
        lags.push(start.elapsed());
    }
    lags.sort_unstable();
    let median = lags[lags.len() / 2];
    let worst = lags[lags.len() - 1];
    println!("both followers applied {median:?} (median), {worst:?} (worst) after propose returned");
    assert!(median < Duration::from_millis(200), "{lags:?}");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn leadership_is_handed_over_on_request() {
    let cluster = Cluster::start(3, 1, inline_config(), Disk::memory).await;
    let from = cluster.leader().await;
    cluster.propose(&command(0, 10)).await;
    let to = from % 3 + 1;
    cluster.group(from).transfer_leader(to).await.unwrap();
    cluster.wait_status(to, "leads", |status| status.state == Role::Leader).await;
    let error = cluster.group(from).transfer_leader(to).await.unwrap_err();
    assert!(matches!(error, ProposeError::NotLeader { .. }));
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_member_is_added_as_a_learner_made_a_voter_and_another_removed() {
    let mut cluster = Cluster::start(3, 1, inline_config(), Disk::memory).await;
    let leader = cluster.leader().await;
    let index = cluster.propose(&command(0, 10)).await.index;
    cluster.start_node(4).await;
    assert!(!cluster.group(4).is_initialized().await);
    cluster.group(leader).add_learner(4).await.unwrap();
    cluster.wait_applied(4, index).await;
    let removed = leader % 3 + 1;
    let voters: BTreeSet<NodeId> = (1..=4).filter(|node| *node != removed).collect();
    cluster.group(leader).change_voters(voters.clone(), false).await.unwrap();
    let status = cluster.wait_status(4, "is a voter", |status| status.voters == voters).await;
    assert!(status.learners.is_empty());
    let refused = cluster.group(leader).change_voters(BTreeSet::new(), false).await;
    assert!(matches!(refused, Err(crate::MembershipError::Rejected(_))), "{refused:?}");
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_is_replaced_as_the_only_voter_hands_its_group_over() {
    let mut cluster = Cluster::start(1, 1, inline_config(), Disk::memory).await;
    let mut index = cluster.propose(&command(0, 10)).await.index;
    cluster.start_node(2).await;
    cluster.group(1).add_learner(2).await.unwrap();
    cluster.wait_applied(2, index).await;
    let known = cluster.group(1).change_voters(BTreeSet::from([2]), false).await.unwrap();
    cluster.wait_applied(2, known).await;
    cluster.wait_status(2, "leads", |status| status.leader == Some(2)).await;
    index = cluster.group(2).propose(command(0, 10)).await.unwrap().index.max(index);

    // The node returns empty, and receives a log in which it once was the only voter.
    cluster.reopen_as_learner(1).await;
    for number in 1..50 {
        let leader = cluster.group(2).add_learner(1);
        leader.await.unwrap();
        index = cluster.group(2).propose(command(number, 10)).await.unwrap().index;
    }
    cluster.wait_applied(1, index).await;
    cluster.group(2).change_voters(BTreeSet::from([1, 2]), false).await.unwrap();
    let term = cluster.group(2).watch().borrow().term;
    let view = cluster.wait_applied(1, index).await;
    assert_eq!((view.commands.len(), cluster.group(1).leader()), (51, Some(2)));
    assert_eq!(cluster.group(1).watch().borrow().term, term, "it never stood for election");
    cluster.group(1).enable_elections();
    cluster.group(2).transfer_leader(1).await.unwrap();
    cluster.wait_status(1, "leads again", |status| status.leader == Some(1)).await;
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_group_that_was_closed_and_erased_is_an_empty_learner_when_it_comes_back() {
    let mut cluster = Cluster::start(3, 2, inline_config(), Disk::memory).await;
    let leader = cluster.leader().await;
    let index = cluster.propose(&command(0, 10)).await.index;
    let gone = leader % 3 + 1;
    let rest: BTreeSet<NodeId> = (1..=3).filter(|node| *node != gone).collect();
    cluster.wait_applied(gone, index).await;
    cluster.group(leader).change_voters(rest.clone(), false).await.unwrap();
    let host = cluster.nodes[&gone].host.clone();
    let nothing = Vec::new()..Vec::new();
    let refused = host.erase(GROUP, nothing.clone()).await;
    assert!(matches!(refused, Err(HostError::Group(0, _))), "it is open: {refused:?}");
    host.close(GROUP).await;
    assert!(host.group(GROUP).is_none() && host.known_groups().contains(&GROUP));
    host.erase(GROUP, nothing).await.unwrap();
    assert_eq!(host.known_groups(), [GroupId(1)], "the other group stays");
    cluster.kill(gone).await;
    cluster.start_node(gone).await;
    assert!(!cluster.group(gone).is_initialized().await, "nothing is left, not even a vote");
    cluster.group(leader).add_learner(gone).await.unwrap();
    cluster.wait_applied(gone, index).await;
    cluster.group(leader).change_voters((1..=3).collect(), false).await.unwrap();
    cluster.wait_status(gone, "votes again", |status| status.voters.len() == 3).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn linearize_waits_for_what_was_committed_and_initialize_is_idempotent() {
    let cluster = Cluster::start(1, 1, fast_config(), Disk::memory).await;
    cluster.leader().await;
    let index = cluster.propose(&command(0, 10)).await.index;
    assert!(cluster.group(1).linearize().await.unwrap() >= index);
    cluster.group(1).initialize(BTreeSet::from([1])).await.unwrap();
    cluster.group(1).initialize(BTreeSet::from([1, 2, 3])).await.unwrap();
    assert_eq!(cluster.group(1).watch().borrow().voters, BTreeSet::from([1]), "initialized only once");
    cluster.shutdown().await;
}

#[tokio::test]
async fn host_rejects_invalid_requests_and_finds_its_groups_after_a_restart() {
    let stores = Stores::single(Arc::new(MemoryEngine::new()));
    let network = MemoryNetwork::new();
    let start = async |config| Host::start(1, config, stores.clone(), network.socket(1)).await;
    let inverted = Config { heartbeat: Duration::from_secs(9), ..Config::default() };
    assert!(matches!(start(inverted).await, Err(HostError::Config(_))));

    let mut cluster = Cluster::start(1, 3, fast_config(), Disk::memory).await;
    let host = cluster.nodes[&1].host.clone();
    let groups = [0, 1, 2].map(GroupId);
    assert_eq!(host.known_groups(), groups);
    assert!(host.group(GroupId(9)).is_none());
    let unknown = host.handle(2, GroupId(9), Bytes::new()).await;
    assert_eq!(unknown, Err(HandleError::UnknownGroup(9)));
    let malformed = host.handle(2, GroupId(0), Bytes::from_static(b"\xff\xff")).await;
    assert!(matches!(malformed, Err(HandleError::Malformed(_))));
    let group = cluster.group(1).clone();
    cluster.kill(1).await;
    assert_eq!(group.propose(command(0, 1)).await, Err(ProposeError::Closed));
    assert!(!group.watch().borrow().running);
    cluster.start_node(1).await;
    assert_eq!(cluster.nodes[&1].host.known_groups(), groups);
    cluster.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn inline_nodes_elect_replicate_and_restart() {
    let delay: crate::DiskDelay = Arc::new(|| Duration::from_millis(2));
    let config = Config { disk_work: DiskWork::Inline(delay), snapshot_after_entries: 20, ..fast_config() };
    let mut cluster = Cluster::start(3, 1, config, Disk::memory).await;
    let mut commands = Vec::new();
    for round in 0..3 {
        for number in 0..15 {
            cluster.linearize().await;
            commands.push(command(round * 15 + number, 10));
            let index = cluster.propose(&commands[commands.len() - 1]).await.index;
            assert_all_applied(&cluster, &commands, index).await;
        }
        for node in 1..=3 {
            cluster.kill(node).await;
        }
        for node in 1..=3 {
            cluster.start_node(node).await;
        }
    }
    cluster.shutdown().await;
}
