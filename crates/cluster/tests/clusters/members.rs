//! Tests of nodes that are partitioned, rejoin or stop, and that a route is confirmed only when all nodes have applied
//! it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use zwerm_cluster::NodeId;
use zwerm_routing::{Destination, Interest, Matches};
use zwerm_wire::{TopicFilter, TopicName};

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, soon, until};

/// Sets a route and waits until it is confirmed.
pub async fn route(world: &World<App>, node: NodeId, filter: &str, members: u32) {
    let permit = world.cluster(node).routes.permit().await.unwrap();
    let routed = permit.set(TopicFilter::new(filter).unwrap(), Interest::new(members));
    soon("the route is confirmed", routed).await.unwrap();
}

/// Returns the nodes to which `node` would forward a topic.
pub fn routes(world: &World<App>, node: NodeId, topic: &str) -> Vec<NodeId> {
    let mut found = Matches::new();
    world.cluster(node).control.routes().matches(&TopicName::new(topic).unwrap(), &mut found);
    let mut nodes: Vec<NodeId> = found.plain.iter().filter_map(|(to, _)| node_of(*to)).collect();
    nodes.sort_unstable();
    nodes
}

fn node_of(destination: Destination) -> Option<NodeId> {
    match destination {
        Destination::Node(node) => Some(node),
        Destination::Shard(_) => None,
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_route_is_applied_on_every_node() {
    let world = World::formed().await;
    for round in 0..30 {
        let owner = round % 3 + 1;
        route(&world, owner, &format!("r/{round}"), 1).await;
        for node in 1..=3 {
            assert_eq!(routes(&world, node, &format!("r/{round}")), [owner]);
        }
    }
    route(&world, 1, "r/0", 0).await;
    for node in 1..=3 {
        assert!(routes(&world, node, "r/0").is_empty());
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_concurrent_routes_are_all_applied() {
    let world = World::formed().await;
    let mut pending = Vec::new();
    for number in 0..5_000 {
        let permit = world.cluster(2).routes.permit().await.unwrap();
        pending.push(permit.set(TopicFilter::new(format!("many/{number}")).unwrap(), Interest::new(1)));
    }
    for routed in pending {
        soon("the route is confirmed", routed).await.unwrap();
    }
    for node in 1..=3 {
        assert_eq!(world.cluster(node).control.routes().len(), 5_000);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_node_is_fenced_and_rejoins_without_its_routes() {
    let world = World::formed().await;
    route(&world, 3, "a/b", 1).await;
    route(&world, 3, "$share/g/c", 4).await;
    let partitioned = world.cluster(3);
    let before = partitioned.own.incarnation();
    world.isolate(3);
    until("the lease is lost", || !partitioned.lease.is_valid()).await;
    until("the node is declared down", || !world.cluster(1).control.is_up(3, before)).await;
    assert!(routes(&world, 1, "a/b").is_empty());
    // Confirmation does not wait for a node that is down.
    route(&world, 1, "meanwhile", 1).await;
    assert_eq!(partitioned.own.incarnation(), before, "the node cannot know yet that it was fenced");
    let late = partitioned.routes.permit().await.unwrap();
    drop(late.set(TopicFilter::new("late").unwrap(), Interest::new(1)));

    world.rejoin(3);
    until("the node rejoins", || partitioned.own.incarnation() > before).await;
    world.ready().await;
    assert_eq!(world.recorder(3).fenced.load(Ordering::SeqCst), 1);
    until("the node can route again", || partitioned.lease.routing() == Some(partitioned.own.incarnation()))
        .await;
    assert_eq!(routes(&world, 3, "meanwhile"), [1], "the node must catch up before it routes");
    route(&world, 3, "$share/g/c", 2).await;
    assert_eq!(routes_of_group(&world, 1), [(3, 2)]);
    // The subscribers of these routes were disconnected when the node was fenced.
    assert!(["a/b", "late"].iter().all(|topic| routes(&world, 1, topic).is_empty()));
    world.stop().await;
}

fn routes_of_group(world: &World<App>, node: NodeId) -> Vec<(NodeId, u32)> {
    let mut found = Matches::new();
    world.cluster(node).control.routes().matches(&TopicName::new("c").unwrap(), &mut found);
    let members = found.shared.iter().flat_map(|group| group.members.iter());
    members.filter_map(|(to, interest)| Some((node_of(*to)?, interest.members))).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_node_announces_it_and_transfers_leadership() {
    let mut world = World::new(3);
    // With such a long lease, a node can be marked down only by announcing it.
    world.lease.ttl = Duration::from_hours(1);
    world.form().await;
    // Stop each node in turn, so that one of them is the control leader.
    for node in 1..=3 {
        let incarnation = world.cluster(node).own.incarnation();
        let stopped = world.nodes.remove(&node).unwrap();
        soon("the node stops", stopped.cluster.stop()).await;
        let all_agree = || world.nodes.values().all(|other| !other.cluster.control.is_up(node, incarnation));
        until("the other nodes see the node as down", all_agree).await;
        let after = world.nodes.values().next().unwrap().cluster.control.state().node(node).cloned().unwrap();
        assert_eq!((after.incarnation, after.up), (incarnation, false), "the node must not have rejoined");
        route(&world, node % 3 + 1, &format!("without/{node}"), 1).await;
        world.start(node).await;
        world.ready().await;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_stops_despite_constant_route_changes() {
    let mut world = World::formed().await;
    let changing = world.cluster(1).clone();
    let changes = tokio::spawn(async move {
        for number in 0.. {
            let Some(permit) = changing.routes.permit().await else { return };
            let filter = TopicFilter::new(format!("busy/{}", number % 50)).unwrap();
            if permit.set(filter, Interest::new(number % 2)).await.is_err() {
                return;
            }
        }
    });
    let stopped = world.nodes.remove(&3).unwrap();
    soon("the node stops", stopped.cluster.stop()).await;
    changes.abort();
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_node_leads_only_as_a_last_resort() {
    let mut world = World::formed().await;
    let groups = 1 + usize::try_from(world.cluster(1).control.state().shards()).unwrap();
    let all_agree = |world: &World<App>, draining: bool| {
        let mut states = world.nodes.values().map(|node| node.cluster.control.state());
        states.all(|state| state.node(1).is_some_and(|node| node.draining == draining))
    };
    world.cluster(1).set_draining(true);
    until("the draining node leads no group", || world.cluster(1).groups_led() == 0).await;
    until("all nodes see node 1 as draining", || all_agree(&world, true)).await;
    let elsewhere: Vec<NodeId> = world.cluster(2).alternatives().iter().map(|node| node.id).collect();
    assert_eq!(elsewhere, [3], "a draining node must not be an alternative for clients or leadership");

    // Node 1 may be elected when node 2 fails, but it transfers the leadership soon after.
    world.kill(2).await;
    until("node 3 leads all groups", || world.cluster(3).groups_led() == groups).await;
    until("node 1 leads no group", || world.cluster(1).groups_led() == 0).await;

    // A draining node leads if no other can, and is a normal candidate once it stops draining.
    world.cluster(3).set_draining(true);
    until("node 1 has no alternatives", || world.cluster(1).alternatives().is_empty()).await;
    assert!(world.cluster(3).groups_led() + world.cluster(1).groups_led() >= groups);
    world.cluster(1).set_draining(false);
    until("node 1 leads all groups", || world.cluster(1).groups_led() == groups).await;
    until("all nodes see node 1 as not draining", || all_agree(&world, false)).await;
    world.stop().await;
}
