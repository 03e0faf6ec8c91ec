//! Tests that a cluster bootstraps only once and keeps its identity across restarts.

use std::collections::BTreeSet;

use crate::recorder::{App, Recorded as _};
use crate::retained::{read, retain};
use zwerm_fixture::{World, soon, until};

type Cluster = World<App>;

async fn ids(world: &Cluster) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    for node in world.nodes.values() {
        ids.insert(soon("the node has a cluster ID", node.cluster.data.cluster_id()).await);
    }
    ids
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_bootstraps_once_in_any_order_and_survives_a_total_power_loss() {
    let mut world = Cluster::new(3);
    world.start(3).await;
    until("one node waits for bootstrap", || world.cluster(3).status().not_ready() == waiting(1)).await;
    world.start(1).await;
    until("two nodes wait for bootstrap", || world.cluster(3).status().not_ready() == waiting(2)).await;
    world.start(2).await;
    world.ready().await;
    let formed = ids(&world).await;
    assert_eq!(formed.len(), 1);
    retain(&world, 2, "kept", "value").await;

    for order in [[2, 1, 3], [3, 2, 1]] {
        world.kill_all().await;
        for node in order {
            world.start(node).await;
        }
        world.ready().await;
        assert_eq!(ids(&world).await, formed);
        for node in 1..=3 {
            assert_eq!(read(&world, node, "#").await, [("kept".to_owned(), "value".to_owned())]);
        }
    }
    world.stop().await;
}

fn waiting(present: usize) -> Vec<String> {
    vec![format!("waiting for nodes to form a cluster: {present} of 3 discovered")]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn initial_members_keep_their_boot_incarnation() {
    let world = Cluster::formed().await;
    for node in 1..=3 {
        let cluster = world.cluster(node);
        assert_eq!(cluster.own.incarnation(), cluster.own.boot_incarnation);
        assert_eq!(world.recorder(node).fenced.load(std::sync::atomic::Ordering::SeqCst), 0);
    }
    world.stop().await;
}
