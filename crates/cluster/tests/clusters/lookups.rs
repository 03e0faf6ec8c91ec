//! Tests of batched lookups of retained messages: their results, their calls, and failures of leaders.

use std::collections::BTreeMap;
use std::iter;

use futures::future::join_all;
use zwerm_cluster::NodeId;
use zwerm_wire::{TopicFilter, TopicName};

use crate::recorder::{App, Recorded as _};
use crate::retained::{read_as_of, retain};
use zwerm_fixture::{World, soon, until};

/// Reads a filter as a subscription does. Returns the topics and payloads, sorted by topic.
async fn subscribe(world: &World<App>, node: NodeId, filter: &str) -> Vec<(String, String)> {
    let retained = &world.cluster(node).data.retained;
    let filter = TopicFilter::new(filter).unwrap();
    let found = soon("a lookup", retained.look_up(std::slice::from_ref(&filter))).await.remove(0);
    if found.is_nothing() {
        return Vec::new();
    }
    let caught_up = retained.catch_up(iter::once((&filter, &found))).await;
    read_as_of(world, node, &filter, found, &caught_up).await
}

/// Returns how many calls of these kinds a node has sent.
fn calls(world: &World<App>, node: NodeId, kinds: &[&str]) -> u64 {
    let sent = world.cluster(node).traffic.snapshot().kinds;
    sent.iter().filter(|sent| kinds.contains(&sent.kind)).map(|sent| sent.calls).sum()
}

/// Subscribes to all filters at once, and compares the results with the reference implementation of matching.
async fn assert_found(
    world: &World<App>,
    node: NodeId,
    filters: &[String],
    stored: &BTreeMap<String, String>,
) {
    let results = join_all(filters.iter().map(|filter| subscribe(world, node, filter))).await;
    for (filter, found) in filters.iter().zip(results) {
        let filter = TopicFilter::new(filter.as_str()).unwrap();
        let mut expected = stored.clone();
        expected.retain(|topic, _| filter.matches(&TopicName::new(topic.as_str()).unwrap()));
        assert!(found == Vec::from_iter(expected), "{filter} on node {node}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_clients_share_a_few_calls_and_get_exactly_their_matches() {
    let world = World::formed_of(5).await;
    let small = ["cmnd/7/power", "cmnd/8", "cmnd", "config/7", "config/9", "tele/7/status", "$x/7", "/7"];
    let mut stored = BTreeMap::from(small.map(|topic| (topic.to_owned(), format!("of {topic}"))));
    // These exceed the limit of one filter, and the last is stored out of line.
    stored.extend((0..12).map(|number| (format!("large/{number}"), "v".repeat(3_000))));
    stored.insert("huge".to_owned(), "v".repeat(100_000));
    join_all(stored.iter().map(|(topic, payload)| retain(&world, 1, topic, payload))).await;

    let device =
        |id| [format!("cmnd/{id}/#"), format!("config/{id}"), format!("none/{id}/+"), "config/7".to_owned()];
    let mut filters: Vec<String> = (0..100).flat_map(device).collect();
    let special =
        ["+/7", "+/7/#", "/+", "/#", "$x/#", "$x/+", "$exclusive/config/9", "$exclusive/tele/#", "cmnd/#"];
    filters.extend(special.map(str::to_owned));
    let mixed = [&filters[..], &["#", "large/+", "large/3", "huge"].map(str::to_owned)].concat();
    for node in 1..=5 {
        assert_found(&world, node, &mixed, &stored).await;
        // An election adds retries, so repeat until there is none.
        let count = || [&["lookups"][..], &["retained"]].map(|kinds| calls(&world, node, kinds));
        let few_calls = async {
            loop {
                let before = count();
                assert_found(&world, node, &filters, &stored).await;
                let after = count();
                if after[0] - before[0] <= filters.len() as u64 / 20 && after[1] == before[1] {
                    break;
                }
            }
        };
        soon("twenty lookups share a call, and none needs a stream", few_calls).await;
    }
    assert!((1..=5).any(|node| calls(&world, node, &["lookups"]) > 0));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lookup_sees_every_earlier_write_under_load_and_when_leaders_fail() {
    let mut world = World::formed_of(4).await;
    let expected = |value: &str| [("state/x".to_owned(), value.to_owned())];
    // The other clients keep batches and confirmations in flight, which a later lookup must not join.
    let other_client = async |number: u64| {
        loop {
            assert!(subscribe(&world, number % 4 + 1, "other/#").await.is_empty());
        }
    };
    let writer = async {
        for round in 0..20 {
            retain(&world, round % 4 + 1, "state/x", &round.to_string()).await;
            for found in join_all((1..=4).map(|node| subscribe(&world, node, "state/+"))).await {
                assert_eq!(found, expected(&round.to_string()));
            }
        }
    };
    tokio::select! {
        _ = join_all((0..12).map(other_client)) => unreachable!(),
        () = writer => {}
    }

    let leader = async |world: &World<App>, topic: &str| {
        let leads = |node: &NodeId| {
            let replicas = &world.cluster(*node).replicas;
            let view = replicas.get(world.cluster(*node).shard_of(topic).unwrap());
            view.is_some_and(|view| replicas.led().iter().any(|led| std::sync::Arc::ptr_eq(led, &view)))
        };
        let mut leader = None;
        until("the shard has a leader", || {
            leader = world.nodes.keys().copied().find(leads);
            leader.is_some()
        })
        .await;
        leader.unwrap()
    };
    // A leader that is cut off does not know that it was deposed, and must not report that nothing matches.
    let old = leader(&world, "late").await;
    world.isolate(old);
    retain(&world, old % 4 + 1, "late", "v").await;
    assert_eq!(subscribe(&world, old % 4 + 1, "late/#").await.len(), 1);
    let late = [TopicFilter::new("late").unwrap()];
    assert!(
        !soon("the lookup gives up", world.cluster(old).data.retained.look_up(&late)).await[0].is_nothing()
    );
    world.rejoin(old);
    world.ready().await;

    let old = leader(&world, "state/x").await;
    world.kill(old).await;
    for found in join_all(world.nodes.keys().map(|node| subscribe(&world, *node, "state/#"))).await {
        assert_eq!(found, expected("19"));
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_finds_what_it_committed_before_a_restart() {
    let mut world = World::formed_of(1).await;
    for round in 0..3 {
        let value = round.to_string();
        retain(&world, 1, "a/b", &value).await;
        assert_eq!(subscribe(&world, 1, "a/#").await, [("a/b".to_owned(), value.clone())]);
        world.kill(1).await;
        // The node is not ready yet, and its replicas may not have applied their logs.
        world.start(1).await;
        assert_eq!(subscribe(&world, 1, "a/#").await, [("a/b".to_owned(), value)]);
        world.ready().await;
    }
    world.stop().await;
}
