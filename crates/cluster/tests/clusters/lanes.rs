//! Tests of forwarding between nodes: messages arrive in order, and are acknowledged only after the receiver has
//! accepted them.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use zwerm_cluster::NodeId;
use zwerm_cluster::ack::{AckWaiter, Notifier};
use zwerm_cluster::forward::{Body, Provenance, Record, Target};
use zwerm_wire::{QoS, TopicFilter, TopicName};

use crate::recorder::{App, Recorded as _};
use zwerm_fixture::{World, until};

/// Forwards one QoS 1 message and returns the waiter for its acknowledgment.
pub fn forward(world: &World<App>, from: NodeId, to: NodeId, payload: &str) -> AckWaiter {
    forward_with(world, from, to, payload, QoS::AtLeastOnce, Vec::new())
}

/// Forwards one message to the given shared subscriptions, or to plain subscriptions if `groups` is empty. Returns the
/// waiter for its acknowledgment.
fn forward_with(
    world: &World<App>,
    from: NodeId,
    to: NodeId,
    payload: &str,
    qos: QoS,
    groups: Vec<TopicFilter>,
) -> AckWaiter {
    let target = Target { plain: groups.is_empty(), groups: groups.into_iter().map(Into::into).collect() };
    let record = Record {
        target: target.clone(),
        publisher: "p".into(),
        topic: TopicName::new("t").unwrap(),
        qos,
        retain: false,
        origin: None,
        version: 0,
        follows_queued: false,
        expires_in_ms: None,
        properties: None,
        payload: Bytes::copy_from_slice(payload.as_bytes()),
    };
    let waiter = AckWaiter::new(Notifier::new());
    let lane = world.cluster(from).lanes.get(to).unwrap();
    lane.push(qos, &target, Body::encode(&record.outgoing()), Provenance::default(), || Some(waiter.guard()))
        .unwrap();
    lane.wake();
    waiter
}

fn numbers(range: std::ops::Range<u32>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_preserves_order_and_acks_only_after_the_receiver_accepts() {
    let world = World::formed().await;
    let receiver = world.recorder(2);
    receiver.withholds.store(true, Ordering::SeqCst);
    let waiters: Vec<_> = numbers(0..2_000).iter().map(|payload| forward(&world, 1, 2, payload)).collect();
    until("all arrive", || receiver.payloads() == numbers(0..2_000)).await;
    assert!(waiters.iter().all(|waiter| !waiter.is_complete()));

    // Accept out of order, starting with the second half.
    let mut withheld = std::mem::take(&mut *receiver.withheld.lock());
    drop(withheld.split_off(1_000));
    until("half are accepted", || waiters[1_000..].iter().all(AckWaiter::is_complete)).await;
    assert!(waiters[..1_000].iter().all(|waiter| !waiter.is_complete()));
    drop(withheld);
    until("all are accepted", || waiters.iter().all(AckWaiter::is_complete)).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lane_that_breaks_delivers_each_message_once_and_in_order() {
    let world = World::formed().await;
    let mut waiters = Vec::new();
    for round in 0..6 {
        for number in 0..500 {
            waiters.push(forward(&world, 1, 2, &(round * 500 + number).to_string()));
        }
        world.net.cut("n1", "n2");
        world.net.heal("n1", "n2");
    }
    until("all are accepted", || waiters.iter().all(AckWaiter::is_complete)).await;
    assert_eq!(world.recorder(2).payloads(), numbers(0..3_000));
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_to_a_partitioned_peer_is_released_when_it_is_down_and_reset_on_rejoin() {
    let world = World::formed().await;
    let receiver = world.cluster(3);
    for payload in numbers(0..100) {
        forward(&world, 1, 3, &payload);
    }
    until("all arrive", || world.recorder(3).payloads() == numbers(0..100)).await;

    let before = receiver.own.incarnation();
    world.isolate(3);
    let lost = forward(&world, 1, 3, "lost");
    until("the acknowledgment is released", || lost.is_complete()).await;
    assert!(world.cluster(1).lanes.get(3).is_none(), "released while the peer is still up");

    world.rejoin(3);
    until("the node rejoins", || receiver.own.incarnation() > before).await;
    world.ready().await;
    until("there is a lane", || world.cluster(1).lanes.get(3).is_some()).await;
    world.recorder(3).delivered.lock().clear();
    // The sequence numbers restart, and these messages must not be mistaken for duplicates.
    let waiters: Vec<_> = numbers(0..100).iter().map(|payload| forward(&world, 1, 3, payload)).collect();
    until("all are accepted", || waiters.iter().all(AckWaiter::is_complete)).await;
    assert_eq!(world.recorder(3).payloads(), numbers(0..100));
    world.stop().await;
}

fn forward_shared_qos2(world: &World<App>, to: NodeId, payload: &str) -> AckWaiter {
    let group = TopicFilter::new("$share/g/t").unwrap();
    forward_with(world, 1, to, payload, QoS::ExactlyOnce, vec![group])
}

fn returned(world: &World<App>, node: NodeId) -> Vec<String> {
    let returned = world.recorder(node).returned.lock();
    returned.iter().map(|record| String::from_utf8(record.payload.to_vec()).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_doubt_qos_2_is_returned_only_if_the_peer_did_not_accept_it() {
    let world = World::formed().await;
    world.recorder(3).withholds.store(true, Ordering::SeqCst);
    let taken = forward_shared_qos2(&world, 3, "taken");
    until("the message arrives", || world.recorder(3).payloads() == ["taken"]).await;
    let before = world.cluster(3).own.incarnation();
    world.isolate(3);
    let untaken = forward_shared_qos2(&world, 3, "untaken");
    until("both are released", || taken.is_complete() && untaken.is_complete()).await;
    assert!(!taken.has_failed(), "the message may have been delivered to a member");
    assert!(!untaken.has_failed(), "the message was sent, and its outcome is still unknown");
    assert_eq!(world.cluster(1).in_doubt.counts(), (2, 0));

    world.rejoin(3);
    until("the node rejoins", || world.cluster(3).own.incarnation() > before).await;
    until("all in-doubt deliveries are resolved", || world.cluster(1).in_doubt.counts() == (0, 0)).await;
    // The message that stayed in flight is either accepted once the link heals or returned, but never both.
    let everywhere = || [world.recorder(3).payloads(), returned(&world, 1)].concat();
    until("each message is delivered or returned", || everywhere() == ["taken", "untaken"]).await;
    assert_eq!(world.recorder(3).payloads()[0], "taken");
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_doubt_qos_2_is_not_redispatched_after_the_peer_crashes() {
    let mut world = World::formed().await;
    world.recorder(3).withholds.store(true, Ordering::SeqCst);
    let taken = forward_shared_qos2(&world, 3, "taken");
    until("the message arrives", || world.recorder(3).payloads() == ["taken"]).await;
    world.kill(3).await;
    until("the acknowledgment is released", || taken.is_complete()).await;
    assert!(!taken.has_failed());
    world.start(3).await;
    until("the in-doubt delivery is dropped", || world.cluster(1).in_doubt.counts() == (0, 1)).await;
    assert!(returned(&world, 1).is_empty());
    world.stop().await;
}
