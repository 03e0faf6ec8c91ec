//! Tests of a cluster with mixed feature levels under load, for which some nodes pretend to support the next level. The level
//! rises automatically and never falls, and a node that is too old is rejected with a reason. `tests/compat` opens older data.

use zwerm_cluster::level::{Level, NEWEST};
use zwerm_cluster::{Failure, LevelError, NodeId, StartError};
use zwerm_state_machine::records::Claim;

use crate::membership::{Load, Nodes, wait_converged};
use crate::recorder::Recorded as _;
use zwerm_fixture::{NodeAddress, soon, until};

const NEXT: Level = NEWEST + 1;

/// Returns the cluster's feature level as seen by a node, and the highest level that each member supports.
fn levels(world: &Nodes, node: NodeId) -> (u32, Vec<u32>) {
    let control = world.cluster(node).control.state();
    (control.level(), control.nodes().map(zwerm_cluster::Node::max_level).collect())
}

/// Restarts a node as a version that supports levels up to `newest`.
async fn restart(world: &mut Nodes, node: NodeId, newest: Level) {
    world.kill(node).await;
    world.levels.newest = newest;
    world.start(node).await;
    world.ready().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn level_rises_once_the_last_node_is_upgraded() {
    let mut world = Nodes::new(3);
    for (node, newest) in [(1, NEWEST), (2, NEWEST), (3, NEXT)] {
        world.levels.newest = newest;
        world.start(node).await;
    }
    world.ready().await;
    let load = Load::start(world.cluster(3));
    load.wait_for_progress().await;
    assert_eq!(levels(&world, 1), (NEWEST, vec![NEWEST, NEWEST, NEXT]));

    restart(&mut world, 1, NEXT).await;
    until("the supported level is announced", || levels(&world, 3).1 == [NEXT, NEWEST, NEXT]).await;
    assert_eq!(world.cluster(3).status().blocked_by, ["n2"]);
    load.wait_for_progress().await;
    // The last old node blocks the upgrade even while it is down, because it may return with the same version.
    let incarnation = world.cluster(2).own.incarnation();
    world.kill(2).await;
    until("the node is declared down", || !world.cluster(3).control.is_up(2, incarnation)).await;
    load.wait_for_progress().await;
    assert_eq!(levels(&world, 3), (NEWEST, vec![NEXT, NEWEST, NEXT]));
    world.start(2).await;
    until("all nodes support the newest level", || levels(&world, 2).1 == [NEXT; 3]).await;
    until("the level has risen", || (1..=3).all(|node| levels(&world, node).0 == NEXT)).await;
    world.ready().await;

    soon("the replica count is changed", world.cluster(2).set_replicas(1)).await.unwrap();
    world.replicas = 1;
    wait_converged(&world, &[1, 2, 3]).await;
    soon("the replica count is changed", world.cluster(1).set_replicas(3)).await.unwrap();
    world.replicas = 3;
    wait_converged(&world, &[1, 2, 3]).await;
    load.wait_for_progress().await;
    load.finish().await;

    // After a rollback, the node's own data directory prevents it from starting.
    world.kill(2).await;
    world.levels.newest = NEWEST;
    let refused = world.try_start(2).await.unwrap_err();
    let too_old = LevelError::TooOld { cluster: NEXT, newest: NEWEST };
    assert!(matches!(&refused, StartError::Level(error) if *error == too_old), "{refused}");
    // The members reject an old node with an empty data directory.
    world
        .addresses
        .insert(9, NodeAddress { name: "n9".to_owned(), address: "n9".to_owned(), resolves: true });
    world.start(9).await;
    let cause = format!("the cluster is at feature level {NEXT}, but this node supports at most");
    until("the node is rejected", || {
        world.cluster(9).status().not_ready().iter().any(|reason| reason.contains(&cause))
    })
    .await;
    assert!(world.cluster(1).control.state().node(9).is_none());
    let gone = world.nodes.remove(&9).unwrap();
    soon("the node stops", gone.cluster.stop()).await;

    world.levels.newest = NEXT;
    world.start(2).await;
    world.ready().await;
    wait_converged(&world, &[1, 2, 3]).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn downgraded_node_stops_when_it_learns_the_level_from_its_peers() {
    let mut world = Nodes::new(3);
    for node in 1..=3 {
        world.start(node).await;
    }
    world.ready().await;
    // Node 3 announces support for the new level, and fails before the level rises.
    restart(&mut world, 3, NEXT).await;
    world.kill(3).await;
    for node in [1, 2] {
        restart(&mut world, node, NEXT).await;
    }
    until("the level rises while node 3 is down", || {
        [1, 2].iter().all(|node| levels(&world, *node).0 == NEXT)
    })
    .await;
    world.levels.newest = NEWEST;
    world.start(3).await;
    let cause = soon("the node fails", world.cluster(3).failed()).await;
    assert_eq!(cause, Failure::Level(LevelError::TooOld { cluster: NEXT, newest: NEWEST }));
    assert!(!world.cluster(3).lease.is_valid());
    world.kill(3).await;
    world.levels.newest = NEXT;
    world.start(3).await;
    world.ready().await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_uses_the_configured_replicas_and_the_common_level() {
    let mut world = Nodes::new(5);
    world.replicas = 5;
    world.start(1).await;
    world.levels.newest = NEXT;
    for node in 2..=5 {
        world.start(node).await;
    }
    world.ready().await;
    assert_eq!(levels(&world, 4), (NEWEST, vec![NEWEST, NEXT, NEXT, NEXT, NEXT]));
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
