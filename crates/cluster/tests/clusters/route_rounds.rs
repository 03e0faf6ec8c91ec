//! Tests of route rounds: the route changes of busy nodes share log entries, and each is still confirmed only once all
//! nodes have applied it (P4).

use std::time::Duration;

use futures::future::join_all;
use zwerm_cluster::NodeId;

use crate::members::{route, routes};
use crate::recorder::{App, Recorded as _};
use zwerm_fixture::World;

const NODES: u64 = 5;

/// Lets all nodes add routes at once. Returns the number of route commands, and of the log entries that they took.
async fn subscribe_everywhere(world: &World<App>) -> (u64, u64) {
    let control = &world.cluster(1).control;
    let commands = || (1..=NODES).map(|node| control.state().routes_version(node)).sum::<u64>();
    let entries = || *control.applied().borrow();
    let before = (commands(), entries());
    let subscriber = async |node: NodeId| {
        for number in 0..40 {
            let topic = format!("{node}/{number}");
            route(world, node, &topic, 1).await;
            assert!((1..=NODES).all(|other| routes(world, other, &topic) == [node]), "{topic}");
        }
    };
    join_all((1..=NODES).map(subscriber)).await;
    (commands() - before.0, entries() - before.1)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_nodes_share_log_entries() {
    let mut world = World::new(NODES);
    // No node may be declared down on a slow machine, because it would then miss routes.
    world.lease.ttl = Duration::from_secs(30);
    world.form().await;
    let (commands, entries) = subscribe_everywhere(&world).await;
    assert!(entries * 4 < commands * 3, "{commands} commands in {entries} entries");
    world.stop().await;
}
