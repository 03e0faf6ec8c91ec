//! Tests of the guarantees for persistent sessions while the client is offline or the owning node is unavailable.

use zwerm_broker::{Config, Delivery, Identity, Stage};
use zwerm_wire::{PacketId, QoS, ReasonCode};

use crate::client::{
    Brokers, Client, WithBrokers as _, connect, connect_durable, numbers, publish, sub_filter,
};
use zwerm_fixture::{soon, until};

fn ids(deliveries: &[Delivery]) -> Vec<Option<u16>> {
    deliveries.iter().map(|delivery| delivery.packet_id.map(PacketId::get)).collect()
}

async fn publish_numbers(publisher: &mut Client, topic: &str, range: std::ops::Range<u16>, qos: QoS) {
    for number in range {
        let publish = publish(topic, &number.to_string(), qos, number + 1);
        assert_eq!(publisher.publish_accepted(publish).await, ReasonCode::Success);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resume_does_not_create_a_session() {
    let world = Brokers::formed(Config::default()).await;
    let resume = async |node| {
        let connect = connect_durable("s");
        let resumed = world.app(node).resume(&connect, Identity::default());
        soon("the session is resumed", resumed).await.unwrap()
    };
    assert!(resume(1).await.is_none() && resume(2).await.is_none());
    world.durable(1, "s").await.disconnect().await;
    assert!(resume(3).await.is_some_and(|attached| attached.session_present));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn offline_queue_is_delivered_in_order_on_another_node() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    assert!(!subscriber.session_present);
    assert_eq!(
        subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 7).await,
        [ReasonCode::GrantedQoS1]
    );
    subscriber.disconnect().await;
    let mut publisher = world.client(2, "p").await;
    publish_numbers(&mut publisher, "t", 0..30, QoS::AtLeastOnce).await;

    let mut subscriber = world.durable(3, "s").await;
    assert!(subscriber.session_present);
    assert_eq!(subscriber.payloads(30).await, numbers(0..30));
    let first = &subscriber.taken[0];
    assert_eq!((first.dup, first.qos, first.subscription_ids[0].get()), (false, QoS::AtLeastOnce, 7));
    subscriber.acknowledge(30);
    publish_numbers(&mut publisher, "t", 30..33, QoS::AtLeastOnce).await;
    assert_eq!(subscriber.payloads(33).await, numbers(0..33));
    subscriber.acknowledge(33);
    subscriber.disconnect().await;
    let mut subscriber = world.durable(2, "s").await;
    publish_numbers(&mut publisher, "t", 33..34, QoS::AtLeastOnce).await;
    assert_eq!(subscriber.payloads(1).await, ["33"], "acknowledged messages must not be redelivered");
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacked_messages_are_redelivered_with_dup_and_the_same_packet_id() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(2, "p").await;
    publish_numbers(&mut publisher, "t", 0..10, QoS::AtLeastOnce).await;
    subscriber.payloads(10).await;
    let sent = ids(&subscriber.taken);
    subscriber.acknowledge(4);
    until("the acknowledgments are committed", || {
        world.cluster(1).replicas.all().values().map(|view| view.state().queued_messages()).sum::<u64>() == 6
    })
    .await;

    // Take the session over while the first connection is still open.
    let mut next = world.durable(3, "s").await;
    assert_eq!(subscriber.kicked().await, ReasonCode::SessionTakenOver);
    next.payloads(6).await;
    assert_eq!(ids(&next.taken), sent[4..]);
    assert!(next.taken.iter().all(|delivery| delivery.dup));
    publish_numbers(&mut publisher, "t", 10..11, QoS::AtLeastOnce).await;
    next.payloads(7).await;
    assert!(!next.taken[6].dup, "it was never sent before");
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redelivery_after_owner_failure_is_bounded() {
    const STEP: usize = 10;
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    subscriber.disconnect().await;
    let mut publisher = world.client(2, "p").await;
    for number in 0..900 {
        publisher.offer(publish("t", &number.to_string(), QoS::AtLeastOnce, number + 1));
    }
    publisher.until("all are acknowledged", |client| client.accepted.len() == 900).await;

    let mut subscriber = world.durable(1, "s").await;
    // From now on the client's acknowledgments cannot be committed, but node 1 keeps delivering until its lease
    // expires.
    world.isolate(1);
    while world.cluster(1).lease.is_valid() {
        let before = subscriber.taken.len();
        subscriber.attachment.take(STEP, &mut subscriber.taken);
        for delivery in &subscriber.taken[before..] {
            subscriber.attachment.acknowledged(delivery.packet_id.unwrap(), Stage::Done);
        }
        assert_eq!(subscriber.attachment.next_received(), None);
        tokio::time::sleep(std::time::Duration::from_millis(1)).await;
    }
    let ahead = subscriber.taken.len();
    assert!(ahead <= 256 + STEP, "{ahead} messages would be redelivered");

    let mut next = world.durable(2, "s").await;
    assert_eq!(next.payloads(ahead).await[..ahead], subscriber.taken_payloads()[..]);
    world.rejoin(1);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_2_message_is_not_resent_after_its_pubrec_is_committed() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::ExactlyOnce)], 0).await;
    let mut publisher = world.client(2, "p").await;
    publish_numbers(&mut publisher, "t", 0..3, QoS::ExactlyOnce).await;
    subscriber.payloads(3).await;
    let sent: Vec<PacketId> = subscriber.taken.iter().filter_map(|delivery| delivery.packet_id).collect();
    for packet_id in &sent[..2] {
        subscriber.attachment.acknowledged(*packet_id, Stage::Received);
    }
    let mut committed = Vec::new();
    while committed.len() < 2 {
        match subscriber.attachment.next_received() {
            Some(packet_id) => committed.push(packet_id),
            None => subscriber.attachment.wait().await,
        }
    }
    assert_eq!(committed, sent[..2]);
    subscriber.attachment.acknowledged(sent[0], Stage::Done);
    subscriber.disconnect().await;

    let mut subscriber = world.durable(3, "s").await;
    assert_eq!(subscriber.released, sent[1..2], "PUBREL must be resent");
    assert_eq!(subscriber.payloads(1).await, ["2"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pubrel_on_any_node_publishes_a_qos_2_message_once() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.client(2, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::ExactlyOnce)], 0).await;
    let mut persistent = world.durable(2, "kept").await;
    persistent.subscribe(vec![sub_filter("#", QoS::ExactlyOnce)], 0).await;
    let mut publisher = world.durable(1, "p").await;
    publish_numbers(&mut publisher, "t", 0..3, QoS::ExactlyOnce).await;
    publisher.disconnect().await;

    let mut publisher = world.durable(3, "p").await;
    assert_eq!(publisher.received.iter().map(|id| id.get()).collect::<Vec<_>>(), [1, 2, 3]);
    for packet_id in publisher.received.clone() {
        publisher.attachment.complete(packet_id);
        publisher.attachment.complete(packet_id);
        let mut answers = Vec::new();
        while answers.len() < 2 {
            match publisher.attachment.next_completed() {
                Some(answer) => answers.push(answer),
                None => publisher.attachment.wait().await,
            }
        }
        let again = ReasonCode::PacketIdentifierNotFound;
        assert_eq!(answers, [(packet_id, ReasonCode::Success), (packet_id, again)]);
    }
    assert_eq!(subscriber.payloads(3).await, numbers(0..3));
    assert_eq!(persistent.payloads(3).await, numbers(0..3));
    publish_numbers(&mut world.client(1, "last").await, "t", 3..4, QoS::AtLeastOnce).await;
    assert_eq!(subscriber.payloads(4).await, numbers(0..4), "no duplicate may precede the last message");
    assert_eq!(persistent.payloads(4).await, numbers(0..4));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn qos_0_is_not_queued_for_an_offline_session() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.client(2, "p").await;
    publisher.offer(publish("t", "fast", QoS::AtMostOnce, 0));
    assert_eq!(subscriber.payloads(1).await, ["fast"]);
    assert_eq!(subscriber.taken[0].packet_id, None);
    subscriber.disconnect().await;
    publisher.offer(publish("t", "nobody", QoS::AtMostOnce, 0));
    publish_numbers(&mut publisher, "t", 0..1, QoS::AtLeastOnce).await;
    let mut subscriber = world.durable(2, "s").await;
    assert_eq!(subscriber.payloads(1).await, ["0"]);
    publisher.offer(publish("t", "fast again", QoS::AtMostOnce, 0));
    assert_eq!(subscriber.payloads(2).await, ["0", "fast again"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retained_messages_are_queued_before_the_suback() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(2, "p").await;
    for (topic, qos) in [("r/0", QoS::AtMostOnce), ("r/1", QoS::AtLeastOnce), ("r/2", QoS::ExactlyOnce)] {
        let mut retained = publish(topic, topic, qos, 1);
        retained.retain = true;
        publisher.offer(retained);
    }
    publisher.until("both are stored", |client| client.accepted.len() == 2).await;
    let mut subscriber = world.durable(3, "s").await;
    subscriber.subscribe(vec![sub_filter("r/+", QoS::AtLeastOnce)], 0).await;
    subscriber.disconnect().await;
    let mut subscriber = world.durable(1, "s").await;
    let mut found = subscriber.payloads(2).await;
    found.sort_unstable();
    assert_eq!(found, ["r/1", "r/2"], "the QoS 1 deliveries must have been queued");
    assert!(subscriber.taken.iter().all(|delivery| delivery.retain && delivery.qos == QoS::AtLeastOnce));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clean_start_discards_the_session_and_its_routes() {
    let world = Brokers::formed(Config::default()).await;
    let mut subscriber = world.durable(1, "s").await;
    subscriber.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    subscriber.disconnect().await;
    let mut publisher = world.client(2, "p").await;
    publish_numbers(&mut publisher, "t", 0..1, QoS::AtLeastOnce).await;
    Client::attach(world.app(3), connect("s")).await.disconnect().await;
    let subscriber = world.durable(1, "s").await;
    assert!(!subscriber.session_present);
    let mut number = 1;
    loop {
        number += 1;
        if publisher.publish_accepted(publish("t", "x", QoS::AtLeastOnce, number)).await
            == ReasonCode::NoMatchingSubscribers
        {
            break;
        }
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_subscription_prefers_online_members() {
    let world = Brokers::formed(Config::default()).await;
    let group = || vec![sub_filter("$share/g/t", QoS::AtLeastOnce)];
    let mut offline = world.durable(1, "away").await;
    offline.subscribe(group(), 0).await;
    offline.disconnect().await;
    let mut online = world.client(2, "there").await;
    online.subscribe(group(), 0).await;
    until("the routes show the persistent member as offline", || {
        let routes = world.cluster(3).control.routes();
        let filter = zwerm_wire::TopicFilter::new("$share/g/t").unwrap();
        let shards = routes.destinations().map(|destination| routes.interest(destination, &filter));
        shards.into_iter().filter(|interest| interest.since > 0).all(|interest| interest.online == 0)
    })
    .await;
    let mut publisher = world.client(3, "p").await;
    publish_numbers(&mut publisher, "t", 0..5, QoS::AtLeastOnce).await;
    assert_eq!(online.payloads(5).await, numbers(0..5));
    online.disconnect().await;
    publish_numbers(&mut publisher, "t", 5..10, QoS::AtLeastOnce).await;
    let mut offline = world.durable(3, "away").await;
    // The first message may have been redispatched from the node of the member that left. Shared subscriptions do not
    // guarantee order.
    let mut found = offline.payloads(5).await;
    found.sort_unstable();
    assert_eq!(found, numbers(5..10));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unacked_shared_messages_are_redispatched() {
    let world = Brokers::formed(Config::default()).await;
    let group = || vec![sub_filter("$share/g/t", QoS::AtLeastOnce)];
    let mut first = world.client(1, "first").await;
    first.subscribe(group(), 0).await;
    let mut publisher = world.client(1, "p").await;
    publish_numbers(&mut publisher, "t", 0..6, QoS::AtLeastOnce).await;
    // The member receives three messages and acknowledges one. Three more are still in its queue.
    first.attachment.take(3, &mut first.taken);
    let mut second = world.client(3, "second").await;
    second.subscribe(group(), 0).await;
    let unacknowledged = first.taken.split_off(1);
    assert!(unacknowledged.iter().all(|delivery| delivery.group.is_some()));
    first.attachment.return_unacknowledged(unacknowledged);
    first.disconnect().await;
    let mut found = second.payloads(5).await;
    found.sort_unstable();
    assert_eq!(found, numbers(1..6));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovered_socket_request_waits_for_its_reply_route() {
    let mut world = Brokers::new(3);
    // This is longer than a resumed session waits for its routes.
    world.lease.ttl = std::time::Duration::from_secs(4);
    world.form(&Config::default()).await;
    let id = zwerm_broker::recoverable_socket(&[7; 32]);
    let answer = format!("$io/main/to/{id}/save/1");
    let mut socket = world.durable(1, &id).await;
    socket.subscribe(vec![sub_filter(&answer, QoS::AtMostOnce)], 0).await;
    socket.disconnect().await;
    let mut back_end = world.client(3, "back end").await;
    back_end.subscribe(vec![sub_filter("question", QoS::AtLeastOnce)], 0).await;

    // Node 2 cannot announce further routes until this one is applied on all nodes, which requires node 1 to be
    // declared down.
    let mut other = world.client(2, "other").await;
    world.kill(1).await;
    let exchange = async {
        let mut socket = world.durable(2, &id).await;
        socket.publish_accepted(publish("question", "?", QoS::AtLeastOnce, 1)).await;
        assert_eq!(back_end.payloads(1).await, ["?"]);
        let answered = back_end.publish_accepted(publish(&answer, "!", QoS::AtLeastOnce, 1)).await;
        assert_eq!(answered, ReasonCode::Success);
        assert_eq!(socket.payloads(1).await, ["!"]);
    };
    tokio::join!(other.subscribe(vec![sub_filter("other", QoS::AtMostOnce)], 0), exchange);
    world.shutdown().await;
}
