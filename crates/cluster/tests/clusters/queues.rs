//! Tests of the queues of persistent sessions: any node can read them, and each message is queued once despite
//! failures.

use std::sync::atomic::Ordering;

use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::{GroupStatus, NodeId, QueueReader, QueuedMessage};
use zwerm_state_machine::records::{
    Acknowledge, Claim, Claimed, Deliver, Enqueue, Message, Refusal, Subscribe, Subscription,
};
use zwerm_wire::QoS;

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, soon, until};

pub type Cluster = World<App>;

pub const CLIENT: &str = "c";

fn new_claim(world: &Cluster, node: NodeId) -> Claim {
    Claim {
        client_id: CLIENT.to_owned(),
        node,
        incarnation: world.cluster(node).own.incarnation(),
        expiry_s: 3_600,
        ..Claim::default()
    }
}

/// Claims the session for a node and returns the epoch.
pub async fn claim(world: &Cluster, node: NodeId) -> u64 {
    let claim = new_claim(world, node);
    soon("a claim", world.cluster(node).shards.claim(claim)).await.unwrap().epoch
}

/// Claims the session for a node, subscribes to `t` with QoS 1, and returns the epoch.
pub async fn subscribed(world: &Cluster, node: NodeId) -> u64 {
    let epoch = claim(world, node).await;
    let subscription = Subscription { filter: "t".to_owned(), qos: 1, ..Subscription::default() };
    let subscribe = Subscribe {
        client_id: CLIENT.to_owned(),
        epoch,
        subscriptions: vec![subscription],
        replay: false,
        only_keeps: false,
    };
    soon("a subscription", world.cluster(node).shards.subscribe(subscribe)).await.unwrap();
    epoch
}

pub fn shard(world: &Cluster) -> u32 {
    let any = world.nodes.values().next().unwrap();
    any.cluster.shard_of(CLIENT).unwrap()
}

/// Waits until all replicas of the session's shard are open, and returns the nodes with and without a replica.
pub async fn split_by_replica(world: &Cluster) -> (Vec<NodeId>, Vec<NodeId>) {
    let shard = shard(world);
    let mut split = (Vec::new(), Vec::new());
    until("three nodes have opened the shard", || {
        split = world.nodes.keys().partition(|node| world.cluster(**node).replicas.get(shard).is_some());
        split.0.len() == 3
    })
    .await;
    split
}

/// Returns the status of the session's shard on a node, if the node has opened it.
fn group(world: &Cluster, node: NodeId) -> Option<GroupStatus> {
    let shard = shard(world);
    let groups = world.cluster(node).status().groups;
    groups.into_iter().find(|group| group.id.0 == shard + 1)
}

/// Returns the leader of the session's shard, as seen by a node that hosts a replica.
pub async fn leader(world: &Cluster, node: NodeId) -> NodeId {
    let mut leader = None;
    until("the shard has a leader", || {
        leader = group(world, node).and_then(|group| group.leader);
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

fn payload(number: u64) -> String {
    // Every tenth payload spans several engine values, and a few hundred messages exceed what is kept in memory.
    let size = if number.is_multiple_of(10) { 100_000 } else { 10 };
    format!("{}{number:010}", "0".repeat(size - 10))
}

fn message(number: u64) -> Option<Message> {
    Some(Message { topic: "t".to_owned(), payload: payload(number).into(), qos: 1, ..Message::default() })
}

/// Proposes messages to the shard in order. It waits for capacity, but not for the commit.
async fn enqueue(world: &Cluster, node: NodeId, numbers: std::ops::Range<u64>, waiter: &AckWaiter) {
    let cluster = world.cluster(node);
    let shard = shard(world);
    for number in numbers {
        let enqueue = || Enqueue { message: message(number), plain: true, ..Enqueue::default() };
        while cluster.shards.enqueue(shard, enqueue, || waiter.guard()).is_err() {
            soon("the queue has capacity", cluster.shards.wait_capacity(shard)).await;
        }
    }
}

/// Proposes messages and waits until they are committed.
pub async fn publish(world: &Cluster, node: NodeId, numbers: std::ops::Range<u64>) {
    let waiter = AckWaiter::new(Notifier::new());
    enqueue(world, node, numbers, &waiter).await;
    until("all are queued", || waiter.is_complete()).await;
    assert_eq!(waiter.refusal(), None);
}

/// Reads until `taken` contains `count` messages.
async fn read_until(
    reader: &mut QueueReader,
    notifier: &Notifier,
    taken: &mut Vec<QueuedMessage>,
    count: usize,
) {
    const BATCH_SIZE: usize = 32;
    while taken.len() < count {
        let before = taken.len();
        let after = taken.last().map_or(0, |last| last.position);
        reader.read(after, BATCH_SIZE, taken);
        if taken.len() < before + BATCH_SIZE && taken.len() < count {
            soon("there is more to read", notifier.wait()).await;
        }
    }
}

/// Reads `count` messages from the start of the queue.
pub async fn take(world: &Cluster, node: NodeId, epoch: u64, count: usize) -> Vec<QueuedMessage> {
    let notifier = Notifier::new();
    let mut taken = Vec::new();
    let mut reader =
        world.cluster(node).data.queues.open(CLIENT, zwerm_cluster::Fence::Owner(epoch), notifier.clone());
    read_until(&mut reader, &notifier, &mut taken, count).await;
    taken
}

/// Asserts that the messages are exactly `0..count`, in order.
pub fn assert_complete(taken: &[QueuedMessage], count: u64) {
    let found = taken.iter().map(|queued| queued.message.payload.clone());
    let expected = (0..count).map(payload);
    let different = found.zip(expected).position(|(found, expected)| found != expected.as_bytes());
    assert_eq!((taken.len() as u64, different), (count, None));
    assert!(taken.is_sorted_by(|one, next| one.position < next.position));
    assert!(taken.iter().all(|queued| queued.qos == QoS::AtLeastOnce && !queued.group));
}

pub async fn acknowledge(world: &Cluster, node: NodeId, epoch: u64, done: Vec<u64>) -> AckWaiter {
    let waiter = AckWaiter::new(Notifier::new());
    let acknowledge = || Acknowledge { client_id: CLIENT.to_owned(), epoch, done, received: Vec::new() };
    world.cluster(node).shards.acknowledge(shard(world), acknowledge, || Some(waiter.guard())).unwrap();
    until("the result of the acknowledgment", || waiter.is_complete()).await;
    waiter
}

/// Returns how many messages, up to 10, the reader yields without waiting.
fn available(reader: &mut QueueReader) -> usize {
    let mut taken = Vec::new();
    reader.read(0, 10, &mut taken);
    taken.len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_is_read_on_every_node_with_a_replica_and_without_one() {
    let world = Cluster::formed_of(5).await;
    let (hosts, others) = split_by_replica(&world).await;
    assert_eq!(others.len(), 2);
    subscribed(&world, 1).await;
    let mut queued = 0;
    for node in others.into_iter().chain(hosts) {
        let epoch = claim(&world, node).await;
        // The reader starts before the new messages arrive, and also rereads all earlier ones.
        let all = queued + 150;
        let waiter = AckWaiter::new(Notifier::new());
        let count = usize::try_from(all).unwrap();
        let publisher = node % 5 + 1;
        let (taken, ()) =
            tokio::join!(take(&world, node, epoch, count), enqueue(&world, publisher, queued..all, &waiter));
        assert_complete(&taken, all);
        queued = all;
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn previous_owner_cannot_read_or_acknowledge() {
    let world = Cluster::formed_of(5).await;
    let (hosts, others) = split_by_replica(&world).await;
    for (position, node) in [(1, hosts[0]), (2, others[0])] {
        let old = subscribed(&world, node).await;
        let notifier = Notifier::new();
        let mut reader =
            world.cluster(node).data.queues.open(CLIENT, zwerm_cluster::Fence::Owner(old), notifier.clone());
        assert_eq!(available(&mut reader), 0);
        let new = claim(&world, hosts[1]).await;
        soon("the previous owner is woken", notifier.wait()).await;
        publish(&world, 1, 0..1).await;
        until("the newer owner reads", || {
            available(&mut world.cluster(hosts[1]).data.queues.open(
                CLIENT,
                zwerm_cluster::Fence::Owner(new),
                Notifier::new(),
            )) > 0
        })
        .await;
        assert_eq!(available(&mut reader), 0);
        let refused = acknowledge(&world, node, old, vec![position]).await;
        assert_eq!(refused.refusal(), Some(Refusal::StaleEpoch));
        let taken = acknowledge(&world, hosts[1], new, vec![position]).await;
        assert_eq!(taken.refusal(), None);
    }
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn queue_survives_total_power_loss_and_leader_failure() {
    let mut world = Cluster::formed().await;
    subscribed(&world, 1).await;
    publish(&world, 2, 0..200).await;
    world.kill_all().await;
    for node in [2, 3, 1] {
        world.start(node).await;
    }
    world.ready().await;
    let leader = leader(&world, 1).await;
    world.kill(leader).await;
    let alive = leader % 3 + 1;
    let epoch = claim(&world, alive).await;
    publish(&world, alive, 200..300).await;
    assert_complete(&take(&world, alive, epoch, 300).await, 300);

    world.start(leader).await;
    world.ready().await;
    let epoch = claim(&world, leader).await;
    assert_complete(&take(&world, leader, epoch, 300).await, 300);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_after_a_lost_response_is_idempotent() {
    let world = Cluster::formed_of(5).await;
    let (hosts, others) = split_by_replica(&world).await;
    let publisher = others[0];
    let shard = shard(&world);
    let old = subscribed(&world, publisher).await;
    let leader = leader(&world, hosts[0]).await;
    let followers: Vec<NodeId> = hosts.iter().copied().filter(|node| *node != leader).collect();
    let link = |node: NodeId| (zwerm_fixture::address(leader), zwerm_fixture::address(node));

    // The leader appends the entries but cannot commit them yet.
    let last_log = || group(&world, leader).map(|group| group.last_log);
    let before = last_log();
    for (one, other) in followers.iter().map(|node| link(*node)) {
        world.net.stall(&one, &other);
    }
    let cluster = world.cluster(publisher);
    let waiter = AckWaiter::new(Notifier::new());
    let enqueue = || Enqueue { message: message(0), plain: true, ..Enqueue::default() };
    cluster.shards.enqueue(shard, enqueue, || waiter.guard()).unwrap();
    let claiming = cluster.clone();
    let again = new_claim(&world, publisher);
    let claiming = tokio::spawn(async move { claiming.shards.claim(again).await });
    until("the leader has appended the entry", || last_log() > before).await;
    // Cut the path of the response, and then let the entries commit.
    let (one, other) = link(publisher);
    world.net.cut(&one, &other);
    for (one, other) in followers.iter().map(|node| link(*node)) {
        world.net.heal(&one, &other);
    }
    let queued = |node: NodeId| world.cluster(node).replicas.get(shard).unwrap().state().queued_messages();
    until("the message is committed", || queued(followers[0]) > 0).await;
    world.net.heal(&one, &other);

    until("the response arrives", || waiter.is_complete()).await;
    assert_eq!(waiter.refusal(), None);
    let Claimed { epoch, previous, .. } = soon("the claim", claiming).await.unwrap().unwrap();
    assert_eq!(
        (epoch, previous.map(|owner| owner.epoch)),
        (old + 1, Some(old)),
        "the claim must be applied once"
    );
    publish(&world, publisher, 1..50).await;
    assert_complete(&take(&world, publisher, epoch, 50).await, 50);
    assert_eq!(queued(leader), 50);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_in_flight_over_links_that_break_are_queued_once_and_in_order() {
    const COUNT: u64 = 1_000;
    let world = Cluster::formed().await;
    let epoch = subscribed(&world, 1).await;
    let waiter = AckWaiter::new(Notifier::new());
    let breaking = async {
        for _ in 0..40 {
            for (one, other) in [("n1", "n2"), ("n1", "n3"), ("n2", "n3")] {
                world.net.cut(one, other);
                world.net.heal(one, other);
                tokio::task::yield_now().await;
            }
        }
    };
    tokio::join!(enqueue(&world, 1, 0..COUNT, &waiter), breaking);
    until("all are queued", || waiter.is_complete()).await;
    assert_eq!(waiter.refusal(), None);
    for node in 1..=3 {
        let epoch = if node == 1 { epoch } else { claim(&world, node).await };
        assert_complete(&take(&world, node, epoch, 1_000).await, COUNT);
    }
    assert_eq!(world.cluster(1).replicas.get(shard(&world)).unwrap().state().queued_messages(), COUNT);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broken_stream_resumes_from_another_replica() {
    let world = Cluster::formed_of(5).await;
    let (hosts, others) = split_by_replica(&world).await;
    let reader = others[0];
    let epoch = subscribed(&world, reader).await;
    let notifier = Notifier::new();
    let mut taken = Vec::new();
    let mut queue =
        world.cluster(reader).data.queues.open(CLIENT, zwerm_cluster::Fence::Owner(epoch), notifier.clone());
    for (round, node) in (0..15).zip(hosts.iter().cycle()) {
        // The reader is waiting for more messages when its stream breaks.
        let waiting = usize::try_from(round * 20).unwrap();
        read_until(&mut queue, &notifier, &mut taken, waiting).await;
        queue.read(taken.last().map_or(0, |last| last.position), 1, &mut taken);
        let one = zwerm_fixture::address(reader);
        let other = zwerm_fixture::address(*node);
        world.net.cut(&one, &other);
        world.net.heal(&one, &other);
        publish(&world, others[1], round * 20..(round + 1) * 20).await;
    }
    read_until(&mut queue, &notifier, &mut taken, 300).await;
    assert_complete(&taken, 300);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_messages_are_deleted_from_every_disk() {
    let world = Cluster::formed().await;
    let epoch = subscribed(&world, 1).await;
    publish(&world, 2, 0..100).await;
    let taken = take(&world, 1, epoch, 100).await;
    until("all disks have the messages", || world.disks.values().all(|disk| disk.messages() > 0)).await;
    let positions: Vec<u64> = taken.iter().map(|queued| queued.position).collect();
    assert_eq!(acknowledge(&world, 1, epoch, positions[..99].to_vec()).await.refusal(), None);
    let queued_here = || world.cluster(1).replicas.get(shard(&world)).unwrap().state().queued_messages();
    until("the local replica has applied the acknowledgment", || queued_here() == 1).await;
    let last = take(&world, 1, epoch, 1).await;
    assert_eq!(last[0].message.payload, payload(99));
    assert_eq!(acknowledge(&world, 1, epoch, positions[99..].to_vec()).await.refusal(), None);
    until("no disk has a message", || world.disks.values().all(|disk| disk.messages() == 0)).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_failed_disk_stops_and_the_others_continue() {
    let world = Cluster::formed().await;
    let shard = shard(&world);
    subscribed(&world, 1).await;
    publish(&world, 1, 0..10).await;
    let queued = |node: NodeId| world.cluster(node).replicas.get(shard).unwrap().state().queued_messages();
    until("all replicas have the messages", || (1..=3).all(|node| queued(node) == 10)).await;

    world.disks[&3].fails.store(true, Ordering::SeqCst);
    publish(&world, 1, 10..20).await;
    until("the replica stops", || group(&world, 3).is_none_or(|group| !group.running)).await;
    assert_eq!(queued(3), 10, "the replica reports messages that it has not stored");
    // A client that connects to this node is served from the other replicas.
    let epoch = claim(&world, 3).await;
    assert_complete(&take(&world, 3, epoch, 20).await, 20);
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_delivery_keeps_its_options() {
    let world = Cluster::formed().await;
    let epoch = subscribed(&world, 1).await;
    let waiter = AckWaiter::new(Notifier::new());
    let deliver = || Deliver {
        client_id: CLIENT.to_owned(),
        message: Some(Message { qos: 2, ..message(7).unwrap() }),
        qos: 2,
        retain: true,
        identifiers: vec![3, 5],
        ..Deliver::default()
    };
    world.cluster(2).shards.deliver(shard(&world), deliver, || waiter.guard()).unwrap();
    let taken = take(&world, 1, epoch, 1).await;
    let QueuedMessage { position, message, qos, retain, identifiers, group } = &taken[0];
    assert_eq!((*position, &*message.payload), (1, payload(7).as_bytes()));
    assert_eq!((*qos, *retain, identifiers.as_slice(), *group), (QoS::ExactlyOnce, true, &[3, 5][..], false));
    world.stop().await;
}
