//! Tests of a cluster with mixed feature levels under load. New features are rejected until all nodes support them, the
//! level rises automatically and never falls, and a node that is too old is rejected with a reason.

use zwerm_cluster::level::NEWEST;
use zwerm_cluster::{Failure, LevelError, LevelTooLow, NodeId, ReplicasError, StartError};
use zwerm_state_machine::records::Claim;

use crate::membership::{Load, Nodes, wait_converged};
use crate::recorder::Recorded as _;
use crate::retained::{read, retain};
use zwerm_fixture::{NodeAddress, soon, until};

/// Returns the cluster's feature level as seen by a node, and the highest level that each member supports.
fn levels(world: &Nodes, node: NodeId) -> (u32, Vec<u32>) {
    let control = world.cluster(node).control.state();
    (control.level(), control.nodes().map(zwerm_cluster::Node::max_level).collect())
}

/// Restarts a node as a version that supports levels up to `max_level`.
async fn restart(world: &mut Nodes, node: NodeId, max_level: Option<u32>) {
    world.kill(node).await;
    world.max_level = max_level;
    world.start(node).await;
    world.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_rises_once_the_last_node_is_upgraded() {
    let mut world = Nodes::new(3);
    for (node, max_level) in [(1, Some(1)), (2, Some(1)), (3, None)] {
        world.max_level = max_level;
        world.start(node).await;
    }
    world.ready().await;
    let load = Load::start(world.cluster(3));
    load.wait_for_progress().await;
    assert_eq!(levels(&world, 1), (1, vec![1, 1, NEWEST]));
    retain(&world, 1, "kept", "before").await;
    for node in 1..=3 {
        assert_eq!(read(&world, node, "kept").await, [("kept".to_owned(), "before".to_owned())]);
    }
    let too_low = |names: &[&str]| {
        let blocked_by = names.iter().map(ToString::to_string).collect();
        ReplicasError::Level(LevelTooLow { needed: 2, level: 1, blocked_by })
    };
    for node in 1..=3 {
        let refused = soon("the change is rejected", world.cluster(node).set_replicas(1)).await;
        assert_eq!(refused, Err(too_low(&["n1", "n2"])), "requested on node {node}");
    }
    assert_eq!(soon("never", world.cluster(3).set_replicas(4)).await, Err(ReplicasError::InvalidCount(4)));

    restart(&mut world, 1, None).await;
    until("the supported level is announced", || levels(&world, 3).1 == [NEWEST, 1, NEWEST]).await;
    assert_eq!(soon("refused", world.cluster(1).set_replicas(1)).await, Err(too_low(&["n2"])));
    load.wait_for_progress().await;
    // The last old node blocks the upgrade even while it is down, because it may return with the same version.
    let incarnation = world.cluster(2).own.incarnation();
    world.kill(2).await;
    until("the node is declared down", || !world.cluster(3).control.is_up(2, incarnation)).await;
    load.wait_for_progress().await;
    assert_eq!(levels(&world, 3), (1, vec![NEWEST, 1, NEWEST]));
    world.start(2).await;
    until("all nodes support the newest level", || levels(&world, 2).1 == [NEWEST; 3]).await;
    // The feature level may not have risen yet.
    soon("the replica count is changed", world.cluster(2).set_replicas(1)).await.unwrap();
    until("the level has risen", || (1..=3).all(|node| levels(&world, node).0 == NEWEST)).await;
    world.ready().await;

    world.replicas = 1;
    wait_converged(&world, &[1, 2, 3]).await;
    soon("the replica count is changed", world.cluster(1).set_replicas(3)).await.unwrap();
    world.replicas = 3;
    wait_converged(&world, &[1, 2, 3]).await;
    load.wait_for_progress().await;
    load.finish().await;

    // After a rollback, the node's own data directory prevents it from starting.
    world.kill(2).await;
    world.max_level = Some(1);
    let refused = world.try_start(2).await.unwrap_err();
    let too_old = LevelError::TooOld { cluster: NEWEST, newest: 1 };
    assert!(matches!(&refused, StartError::Level(error) if *error == too_old), "{refused}");
    // The members reject an old node with an empty data directory.
    world
        .addresses
        .insert(9, NodeAddress { name: "n9".to_owned(), address: "n9".to_owned(), resolves: true });
    world.start(9).await;
    let cause = format!("the cluster is at feature level {NEWEST}, but this node supports at most");
    until("the node is rejected", || {
        world.cluster(9).status().not_ready().iter().any(|reason| reason.contains(&cause))
    })
    .await;
    assert!(world.cluster(1).control.state().node(9).is_none());
    let gone = world.nodes.remove(&9).unwrap();
    soon("the node stops", gone.cluster.stop()).await;

    world.max_level = None;
    world.start(2).await;
    world.ready().await;
    wait_converged(&world, &[1, 2, 3]).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgraded_node_stops_when_it_learns_the_level_from_its_peers() {
    let mut world = Nodes::new(3);
    world.max_level = Some(1);
    for node in 1..=3 {
        world.start(node).await;
    }
    world.ready().await;
    // Node 3 announces support for the new level, and fails before the level rises.
    restart(&mut world, 3, None).await;
    world.kill(3).await;
    for node in [1, 2] {
        restart(&mut world, node, None).await;
    }
    until("the level rises while node 3 is down", || {
        [1, 2].iter().all(|node| levels(&world, *node).0 == NEWEST)
    })
    .await;
    world.max_level = Some(1);
    world.start(3).await;
    let cause = soon("the node fails", world.cluster(3).failed()).await;
    assert_eq!(cause, Failure::Level(LevelError::TooOld { cluster: NEWEST, newest: 1 }));
    assert!(!world.cluster(3).lease.is_valid());
    world.kill(3).await;
    world.max_level = None;
    world.start(3).await;
    world.ready().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_uses_the_configured_replicas_and_the_common_level() {
    let mut world = Nodes::new(5);
    world.replicas = 5;
    world.max_level = Some(1);
    world.start(1).await;
    world.max_level = None;
    for node in 2..=5 {
        world.start(node).await;
    }
    // The node with the smallest ID bootstraps the cluster, but it does not support five replicas.
    until("the node reports the reason", || {
        let reasons = world.cluster(1).status().not_ready();
        reasons
            .iter()
            .any(|reason| reason.contains("cluster.replicas = 5 needs feature level 2, but node n1"))
    })
    .await;
    let old = world.nodes.remove(&1).unwrap();
    soon("the node stops", old.cluster.stop()).await;
    world.start(1).await;
    world.ready().await;
    assert_eq!(levels(&world, 4), (NEWEST, vec![NEWEST; 5]));
    wait_converged(&world, &[1, 2, 3, 4, 5]).await;
    let load = Load::start(world.cluster(3));
    load.wait_for_progress().await;
    // With five replicas, a majority of the nodes is a quorum of every shard.
    world.isolate(4);
    world.isolate(5);
    for number in 0..16 {
        let client_id = format!("meanwhile-{number}");
        let cluster = world.cluster(1);
        let node = cluster.own.id;
        let incarnation = cluster.own.incarnation();
        let claim = Claim { client_id, node, incarnation, expiry_s: 3_600, ..Claim::default() };
        soon("a claim", cluster.shards.claim(claim)).await.unwrap();
    }
    load.wait_for_progress().await;
    world.rejoin(4);
    world.rejoin(5);
    load.finish().await;
    world.stop().await;
}
