//! Tests that each client ID has one owner, and of when its will is published.

use std::time::Duration;

use zwerm_cluster::NodeId;
use zwerm_state_machine::records::{Claim, Claimed, Message, Release, Will};

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, soon, until};

fn new_claim(world: &World<App>, node: NodeId, client_id: &str, will: Option<&str>) -> Claim {
    let message =
        |topic: &str| Message { topic: topic.to_owned(), payload: "gone".into(), ..Message::default() };
    Claim {
        client_id: client_id.to_owned(),
        node,
        incarnation: world.cluster(node).own.incarnation(),
        clean_start: true,
        expiry_s: 0,
        will: will.map(|topic| Will { message: Some(message(topic)), ..Will::default() }),
        ..Claim::default()
    }
}

pub async fn claim(world: &World<App>, node: NodeId, client_id: &str, will: Option<&str>) -> Claimed {
    let claim = new_claim(world, node, client_id, will);
    soon("a claim", world.cluster(node).shards.claim(claim)).await.unwrap()
}

async fn release(world: &World<App>, node: NodeId, client_id: &str, epoch: u64, fire_will: bool) {
    let release = Release { client_id: client_id.to_owned(), epoch, fire_will, ..Release::default() };
    soon("a release", world.cluster(node).shards.release(release)).await.unwrap();
}

/// Drains and confirms the outboxes of all nodes, and appends the topics of the wills.
pub fn take_wills(world: &World<App>, topics: &mut Vec<String>) {
    for node in world.nodes.values() {
        let mut outbox = node.app.outbox.lock();
        while let Ok(will) = outbox.try_recv() {
            topics.push(will.message.topic.clone());
            let _ = will.published.send(());
        }
    }
}

/// Returns whether every shard's outbox is empty.
pub fn outboxes_are_empty(world: &World<App>) -> bool {
    world
        .nodes
        .values()
        .all(|node| node.cluster.replicas.all().values().all(|view| view.state().outbox_len() == 0))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn takeover_returns_and_kicks_the_previous_owner() {
    let world = World::formed().await;
    let first = claim(&world, 1, "c", None).await;
    assert_eq!((first.previous, first.session_present), (None, false));
    let second = claim(&world, 2, "c", None).await;
    assert!(second.epoch > first.epoch);
    let previous = second.previous.unwrap();
    assert_eq!((previous.node, previous.epoch, previous.connected), (1, first.epoch, true));

    drop(world.cluster(2).data.takeovers.close_connection(1, previous.incarnation, "c", second.epoch));
    let kicked = ("c".to_owned(), second.epoch);
    until("the kick arrives", || *world.recorder(1).kicks.lock() == [kicked.clone()]).await;

    // The previous owner may have claimed with an incarnation that not all nodes have seen yet.
    drop(world.cluster(3).data.takeovers.close_connection(1, previous.incarnation + 1, "d", 9));
    until("the kick arrives", || world.recorder(1).kicks.lock().contains(&("d".to_owned(), 9))).await;

    release(&world, 1, "c", first.epoch, true).await;
    let third = claim(&world, 3, "c", None).await;
    assert_eq!(
        third.previous.map(|owner| owner.node),
        Some(2),
        "a release by a previous owner must have no effect"
    );
    release(&world, 3, "c", third.epoch, false).await;
    assert_eq!(claim(&world, 1, "c", None).await.previous, None);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_claim_is_released() {
    let world = World::formed().await;
    // While the node is partitioned, the claim is proposed but cannot be committed before it is abandoned.
    world.isolate(1);
    let abandoned = new_claim(&world, 1, "c", Some("will/c"));
    let waited =
        tokio::time::timeout(Duration::from_millis(100), world.cluster(1).shards.claim(abandoned)).await;
    assert!(waited.is_err());
    world.rejoin(1);
    world.ready().await;
    // This claim follows the abandoned one in the same shard's proposal queue.
    let next = claim(&world, 1, "c", None).await;
    let previous_is_live = next.previous.is_some_and(|owner| owner.connected);
    release(&world, 1, "c", next.epoch, false).await;
    let is_free = || {
        let views = world.cluster(2).replicas.all();
        views.values().all(|view| view.state().owner("c").is_none())
    };
    until("the client ID has no owner", is_free).await;
    assert!(!previous_is_live, "the next client found an owner that had never connected");
    let mut topics = Vec::new();
    take_wills(&world, &mut topics);
    assert!(topics.is_empty(), "published the will of a client that never connected: {topics:?}");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_fire_only_on_abnormal_disconnects() {
    let world = World::formed().await;
    let mut topics = Vec::new();
    let good = claim(&world, 1, "good", Some("will/good")).await;
    let bad = claim(&world, 2, "bad", Some("will/bad")).await;
    release(&world, 1, "good", good.epoch, false).await;
    release(&world, 2, "bad", bad.epoch, true).await;
    until("a will", || {
        take_wills(&world, &mut topics);
        !topics.is_empty() && outboxes_are_empty(&world)
    })
    .await;
    assert_eq!(topics, ["will/bad"]);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_wills_of_a_dead_node_fire_once_it_is_declared_down() {
    let mut world = World::formed().await;
    for number in 0..8 {
        claim(&world, 3, &format!("lost-{number}"), Some(&format!("will/{number}"))).await;
    }
    claim(&world, 1, "alive", Some("will/alive")).await;
    let incarnation = world.cluster(3).own.incarnation();
    world.kill(3).await;
    until("the node is declared down", || !world.cluster(1).control.is_up(3, incarnation)).await;
    let mut topics = Vec::new();
    until("all wills", || {
        take_wills(&world, &mut topics);
        let mut all: Vec<_> = topics.clone();
        all.sort_unstable();
        all.dedup();
        all.len() == 8 && outboxes_are_empty(&world)
    })
    .await;
    topics.sort_unstable();
    let expected: Vec<_> = (0..8).map(|number| format!("will/{number}")).collect();
    // A leader change may publish a will twice, but never the will of a connected client.
    topics.dedup();
    assert_eq!(topics, expected);
    world.stop().await;
}
