//! Tests of routes to persistent sessions. They are confirmed once all nodes have applied them (P4), survive leader
//! changes, and are not blocked by the leader's other work.

use zwerm_cluster::{NodeId, OutboxMessage};
use zwerm_routing::{Destination, Interest};
use zwerm_state_machine::RouteDifference;
use zwerm_state_machine::records::{Claim, Message, Release, Subscribe, Subscription, Unsubscribe, Will};
use zwerm_wire::TopicFilter;

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, soon, until};

/// A persistent session and the node that owns it.
struct Session {
    client_id: String,
    node: NodeId,
    shard: u32,
    epoch: u64,
}

impl Session {
    async fn claimed(world: &World<App>, node: NodeId, client_id: &str, will: Option<Will>) -> Self {
        let cluster = world.cluster(node);
        let claim = Claim {
            client_id: client_id.to_owned(),
            node,
            incarnation: cluster.own.incarnation(),
            expiry_s: 1_000,
            will,
            ..Claim::default()
        };
        let epoch = soon("a claim", cluster.shards.claim(claim)).await.unwrap().epoch;
        Self { client_id: client_id.to_owned(), node, shard: cluster.shard_of(client_id).unwrap(), epoch }
    }

    /// Subscribes with QoS 1 and returns the `since` value of each filter's route.
    async fn subscribe(&self, world: &World<App>, filters: &[TopicFilter]) -> Vec<u64> {
        let subscription = |filter: &TopicFilter| Subscription {
            filter: filter.as_str().to_owned(),
            qos: 1,
            ..Subscription::default()
        };
        let subscribe = Subscribe {
            client_id: self.client_id.clone(),
            epoch: self.epoch,
            subscriptions: filters.iter().map(subscription).collect(),
            replay: false,
            only_keeps: false,
        };
        let subscribed =
            soon("a subscription", world.cluster(self.node).shards.subscribe(subscribe)).await.unwrap();
        subscribed.filters.iter().map(|filter| filter.since).collect()
    }

    /// Subscribes to one filter and waits until its route is confirmed.
    async fn subscribe_routed(&self, world: &World<App>, text: &str) -> u64 {
        let filter = filter(text);
        let since = self.subscribe(world, std::slice::from_ref(&filter)).await[0];
        assert!(since > 0, "the subscription must need a route");
        let routed = world.cluster(self.node).routed.wait(self.shard, &filter, since);
        assert!(soon("the route is confirmed", routed).await);
        since
    }

    async fn unsubscribe(&self, world: &World<App>, text: &str) {
        let filters = vec![text.to_owned()];
        let unsubscribe = Unsubscribe { client_id: self.client_id.clone(), epoch: self.epoch, filters };
        soon("the session unsubscribes", world.cluster(self.node).shards.unsubscribe(unsubscribe))
            .await
            .unwrap();
    }

    /// Releases the session as after a lost connection, which triggers the will.
    async fn disconnect_abnormally(&self, world: &World<App>) {
        let client_id = self.client_id.clone();
        let epoch = self.epoch;
        let release = Release { client_id, epoch, fire_will: true, ..Release::default() };
        soon("a release", world.cluster(self.node).shards.release(release)).await.unwrap();
    }
}

fn filter(text: &str) -> TopicFilter {
    TopicFilter::new(text.to_owned()).unwrap()
}

/// Returns a node's route for a filter to a shard.
fn interest(world: &World<App>, node: NodeId, shard: u32, text: &str) -> Interest {
    world.cluster(node).control.routes().interest(Destination::Shard(shard), &filter(text))
}

/// Returns whether a node's route table matches the routes in the shards that it hosts.
fn routes_match_shards(world: &World<App>, node: NodeId) -> bool {
    let cluster = world.cluster(node);
    let table = cluster.control.routes();
    cluster.replicas.all().iter().all(|(shard, view)| {
        RouteDifference::from_table(&table, *shard, view.state().routes()) == RouteDifference::default()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmed_shard_route_is_applied_on_every_node() {
    let world = World::formed().await;
    for round in 0..12_u64 {
        let owner = round % 3 + 1;
        let text = format!("r/{round}/+");
        let session = Session::claimed(&world, owner, &format!("c{round}"), None).await;
        session.subscribe_routed(&world, &text).await;
        for node in 1..=3 {
            assert_eq!(interest(&world, node, session.shard, &text).members, 1);
        }
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_route_needs_no_confirmation_and_disappears_everywhere() {
    let world = World::formed().await;
    let session = Session::claimed(&world, 1, "c", None).await;
    let since = session.subscribe_routed(&world, "a").await;
    session.unsubscribe(&world, "a").await;
    let is_gone = |node| interest(&world, node, session.shard, "a") == Interest::NONE;
    until("the route is removed", || (1..=3).all(is_gone)).await;
    let gone = filter("a");
    let routed = world.cluster(1).routed.wait(session.shard, &gone, since);
    assert!(soon("the confirmation of a removed route", routed).await);
    let again = session.subscribe_routed(&world, "a").await;
    assert!(again > since, "a route that is added again must be confirmed again");
    assert_eq!(interest(&world, 3, session.shard, "a").members, 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_that_span_several_commands_all_arrive() {
    let world = World::formed().await;
    let session = Session::claimed(&world, 2, "c", None).await;
    let filters: Vec<TopicFilter> = (0..5_000).map(|number| filter(&format!("many/{number}"))).collect();
    let since = session.subscribe(&world, &filters).await;
    let cluster = world.cluster(2);
    let confirmations = filters.iter().zip(&since);
    let confirmations =
        confirmations.map(|(filter, since)| cluster.routed.wait(session.shard, filter, *since));
    let routed = soon("all routes are confirmed", futures::future::join_all(confirmations)).await;
    assert!(routed.iter().all(|routed| *routed));
    for node in 1..=3 {
        assert_eq!(world.cluster(node).control.routes().len(), 5_000);
    }
    until("all tables agree", || (1..=3).all(|node| routes_match_shards(&world, node))).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn confirmation_waits_until_a_partitioned_node_is_fenced() {
    let world = World::formed().await;
    let session = Session::claimed(&world, 1, "c", None).await;
    let incarnation = world.cluster(3).own.incarnation();
    world.isolate(3);
    session.subscribe_routed(&world, "a").await;
    // The control leader has applied the change; the other node applies it a moment later.
    let is_inactive = |node| !world.cluster(node).control.state().is_active(3);
    assert!(
        [1, 2].into_iter().any(is_inactive),
        "confirmed while node 3 could still acknowledge messages without the route"
    );
    assert!(!world.cluster(3).lease.is_valid());
    assert_eq!(
        interest(&world, 3, session.shard, "a"),
        Interest::NONE,
        "the partitioned node cannot have the route"
    );

    until("the node is down", || !world.cluster(1).control.is_up(3, incarnation)).await;
    world.rejoin(3);
    let partitioned = world.cluster(3);
    until("the node rejoins", || partitioned.own.incarnation() > incarnation).await;
    until("the node can route again", || partitioned.lease.routing() == Some(partitioned.own.incarnation()))
        .await;
    assert_eq!(interest(&world, 3, session.shard, "a").members, 1);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_survive_leader_changes_and_stale_leaders() {
    let mut world = World::formed().await;
    let mut sessions = Vec::new();
    for number in 0..8 {
        let session = Session::claimed(&world, 2, &format!("c{number}"), None).await;
        session.subscribe_routed(&world, &format!("before/{number}")).await;
        sessions.push(session);
    }
    for cut in [1, 3] {
        // The partitioned node still considers itself the leader of its groups, while the others elect new leaders.
        world.isolate(cut);
        for (number, session) in sessions.iter().enumerate() {
            session.subscribe_routed(&world, &format!("cut-{cut}/{number}")).await;
            session.unsubscribe(&world, &format!("before/{number}")).await;
        }
        world.rejoin(cut);
        world.ready().await;
        until("all tables agree", || (1..=3).all(|node| routes_match_shards(&world, node))).await;
        for (number, session) in sessions.iter().enumerate() {
            session.subscribe_routed(&world, &format!("before/{number}")).await;
        }
    }
    world.kill(1).await;
    for (number, session) in sessions.iter().enumerate() {
        session.subscribe_routed(&world, &format!("killed/{number}")).await;
        assert_eq!(interest(&world, 3, session.shard, &format!("cut-1/{number}")).members, 1);
    }
    world.start(1).await;
    world.ready().await;
    until("all tables agree", || (1..=3).all(|node| routes_match_shards(&world, node))).await;
    assert_eq!(world.cluster(1).control.routes().len(), 4 * 8);
    world.stop().await;
}

/// Returns the next outbox message from any node.
async fn next_outbox_message(world: &World<App>) -> OutboxMessage {
    let mut found = None;
    until("an outbox message", || {
        found = world.nodes.values().find_map(|node| node.app.outbox.lock().try_recv().ok());
        found.is_some()
    })
    .await;
    found.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unconfirmed_will_blocks_neither_routes_nor_timers() {
    let world = World::formed().await;
    let will = |topic: &str, delay_s| {
        let message = Message { topic: topic.to_owned(), payload: "gone".into(), ..Message::default() };
        Some(Will { message: Some(message), delay_s, ..Will::default() })
    };
    let slow = Session::claimed(&world, 1, "slow", will("will/slow", 0)).await;
    let is_same_shard = |number: &u32| world.cluster(1).shard_of(&format!("n{number}")) == Some(slow.shard);
    let mut same_shard_ids = (0..).filter(is_same_shard).map(|number| format!("n{number}"));
    slow.disconnect_abnormally(&world).await;
    let mut held = next_outbox_message(&world).await;
    assert_eq!(held.message.topic, "will/slow");

    let subscriber = Session::claimed(&world, 2, &same_shard_ids.next().unwrap(), None).await;
    subscriber.subscribe_routed(&world, "a").await;
    // This delayed will fires only if the shard's clock keeps advancing.
    let late = Session::claimed(&world, 3, &same_shard_ids.next().unwrap(), will("will/late", 1)).await;
    late.disconnect_abnormally(&world).await;
    let mut next = next_outbox_message(&world).await;
    // Leadership may still be rebalancing, and a new leader republishes the unconfirmed message.
    while next.origin == held.origin {
        assert!(next.is_restart);
        held = std::mem::replace(&mut next, next_outbox_message(&world).await);
    }
    assert_eq!(next.message.topic, "will/late");
    assert!(next.origin.sequence > held.origin.sequence);

    // The first will was never confirmed, so it is republished, followed by the second.
    next.published.send(()).unwrap();
    drop(held.published);
    for (topic, origin) in [("will/slow", held.origin), ("will/late", next.origin)] {
        let again = next_outbox_message(&world).await;
        assert_eq!((again.message.topic.as_str(), again.origin), (topic, origin));
        again.published.send(()).unwrap();
    }
    let is_drained = || world.cluster(1).replicas.get(slow.shard).unwrap().state().outbox_len() == 0;
    until("the outbox is empty", is_drained).await;
    world.stop().await;
}
