//! Tests of the two paths of a persistent session: which one a message takes, and the order between them. The clock is
//! paused, so a message that waited for a time limit shows in the elapsed time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use tokio::time::{Instant, sleep};
use zwerm_broker::{
    ClientProtocol, Config, ConnectionInfo, Overlapping, QueueLimits, SessionQueue, Transport,
};
use zwerm_cluster::forward::LaneBarrier;
use zwerm_wire::QoS::{AtLeastOnce, AtMostOnce};
use zwerm_wire::{
    PacketId, Protocol, Publish, QoS, ReasonCode, RetainHandling, Subscribe, SubscribeFilter, TopicFilter,
    Unsubscribe,
};

use crate::client::{Brokers, Client, WithBrokers as _, publish, sub_filter};

async fn start(config: Config) -> (Brokers, Client, Client) {
    let world = Brokers::formed(config).await;
    let (subscriber, publisher) = (world.durable(1, "s").await, world.client(2, "p").await);
    (world, subscriber, publisher)
}

/// Publishes back to back, and waits until the messages have arrived everywhere. The subscriber takes none meanwhile.
async fn send(publisher: &mut Client, retain: bool, messages: &[(&str, &str, QoS)]) {
    for (topic, payload, qos) in messages {
        publisher.offer(Publish { retain, ..publish(topic, payload, *qos, 1) });
    }
    publisher.await_reply("the messages have arrived", sleep(Duration::from_millis(500))).await;
}

/// Takes all that is due now, and returns each payload with its QoS and subscription identifiers.
fn copies(client: &mut Client) -> Vec<(String, QoS, Vec<u32>)> {
    client.take();
    let payloads = client.taken_payloads();
    let copy = |(payload, taken): (String, zwerm_broker::Delivery)| {
        (payload, taken.qos, taken.subscription_ids.iter().map(|id| id.get()).collect())
    };
    payloads.into_iter().zip(client.taken.drain(..)).map(copy).collect()
}

/// Waits for `count` deliveries in all, and returns their payloads with the whole seconds that this took.
async fn timed(client: &mut Client, count: usize) -> (String, u64) {
    let start = Instant::now();
    (client.payloads(count).await.join(" "), start.elapsed().as_secs())
}

/// Waits for `count` deliveries in all, none of which may wait for a time limit. Returns the payloads of each topic.
async fn by_topic(client: &mut Client, count: usize) -> Vec<String> {
    assert_eq!(timed(client, count).await.1, 0);
    let mut topics = BTreeMap::<_, Vec<_>>::new();
    for (payload, taken) in client.taken_payloads().into_iter().zip(&client.taken) {
        topics.entry(taken.message.topic().to_string()).or_default().push(payload);
    }
    topics.into_iter().map(|(topic, payloads)| format!("{topic}: {}", payloads.join(" "))).collect()
}

/// Begins a SUBSCRIBE, which makes no progress unless the future is polled.
fn begin_subscribe(client: &mut Client, filter: SubscribeFilter) -> BoxFuture<'static, Vec<ReasonCode>> {
    let filters = vec![filter];
    let subscribe = Subscribe { packet_id: PacketId::MIN, subscription_id: None, user: Vec::new(), filters };
    client.attachment.subscribe(subscribe)
}

#[tokio::test(start_paused = true)]
async fn a_downgraded_filter_stays_behind_its_backlog_until_the_connection_ends() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("t", AtMostOnce)], 0).await;
    send(&mut publisher, false, &[("t", "b", AtLeastOnce)]).await;
    assert_eq!(timed(&mut subscriber, 2).await, ("a b".into(), 0));
    assert_eq!((subscriber.taken[1].qos, subscriber.taken[1].packet_id), (AtMostOnce, None));
    subscriber.acknowledge(1);
    subscriber.disconnect().await;

    send(&mut publisher, false, &[("t", "offline", AtLeastOnce)]).await;
    let mut subscriber = world.durable(3, "s").await;
    send(&mut publisher, false, &[("t", "c", AtLeastOnce)]).await;
    assert_eq!(copies(&mut subscriber), [("c".into(), AtMostOnce, vec![])]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn overlapping_filters_share_the_queued_copy() {
    for overlapping in [Overlapping::Each, Overlapping::Merged] {
        let (world, mut subscriber, mut publisher) = start(Config { overlapping, ..Config::default() }).await;
        subscriber.subscribe(vec![sub_filter("home/#", AtMostOnce)], 1).await;
        let mut lock = sub_filter("home/lock", AtLeastOnce);
        lock.options.no_local = true;
        subscriber.subscribe(vec![lock], 2).await;
        send(&mut publisher, false, &[("home/lamp", "on", AtLeastOnce), ("home/lock", "open", AtLeastOnce)])
            .await;
        send(&mut subscriber, false, &[("home/lock", "own", AtLeastOnce)]).await;
        let mailbox = |payload: &str| (payload.into(), AtMostOnce, vec![1]);
        assert_eq!(
            copies(&mut subscriber),
            [mailbox("on"), mailbox("own"), ("open".into(), AtLeastOnce, vec![1, 2])]
        );

        send(&mut publisher, false, &[("home/lock", "before", AtLeastOnce)]).await;
        subscriber.unsubscribe("home/lock").await;
        send(&mut publisher, false, &[("home/lock", "after", AtLeastOnce)]).await;
        let expected = [("before".into(), AtLeastOnce, vec![1, 2]), ("after".into(), AtMostOnce, vec![1])];
        assert_eq!(copies(&mut subscriber), expected);
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_unsubscribe_that_switches_other_filters_is_not_overtaken_by_the_next() {
    let (world, mut subscriber, _) = start(Config::default()).await;
    let filters = [("t/#", AtMostOnce), ("t/a", AtLeastOnce), ("other", AtMostOnce)];
    subscriber.subscribe(filters.map(|(filter, qos)| sub_filter(filter, qos)).into(), 0).await;
    let replies = ["t/a", "other"].map(|filter| {
        let filters = vec![TopicFilter::new(filter).unwrap()];
        let unsubscribe = Unsubscribe { packet_id: PacketId::MIN, user: Vec::new(), filters };
        subscriber.attachment.unsubscribe(unsubscribe).map(move |_| filter)
    });
    let order: Vec<_> =
        subscriber.await_reply("both UNSUBACKs", FuturesUnordered::from_iter(replies).collect()).await;
    assert_eq!(order, ["t/a", "other"]);
    world.shutdown().await;
}

/// Returns how often node 1 has asked another node to flush its lane.
fn flushes(world: &Brokers) -> u64 {
    let kinds = world.cluster(1).traffic.snapshot().kinds;
    kinds.iter().find(|kind| kind.kind == "flush").unwrap().calls
}

#[tokio::test(start_paused = true)]
async fn only_a_subscription_that_takes_messages_from_the_mailbox_flushes_the_lanes() {
    let (world, mut subscriber, _) = start(Config::default()).await;
    for (filter, qos, is_flushed) in [
        ("a", AtLeastOnce, false),
        ("b/+", AtMostOnce, false),
        ("c", AtMostOnce, false),
        ("d", AtLeastOnce, false),
        ("a", QoS::ExactlyOnce, false),
        ("$share/g/b/1", AtLeastOnce, false),
        ("b/1", AtLeastOnce, true),
        ("c", AtLeastOnce, true),
        ("c", AtMostOnce, false),
        ("c", AtLeastOnce, false),
    ] {
        let before = flushes(&world);
        subscriber.subscribe(vec![sub_filter(filter, qos)], 0).await;
        assert_eq!(flushes(&world) - before, 2 * u64::from(is_flushed), "{filter} with {qos:?}");
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_values_that_replace_one_with_qos_0_flush_the_lanes_and_a_backlog_of_them_does_so_once() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("#", AtLeastOnce)], 0).await;
    let topics = ["a", "b", "c"];
    let mut count = 0;
    for (qos, expected) in
        [(AtMostOnce, 0), (AtLeastOnce, 2), (AtLeastOnce, 0), (AtMostOnce, 0), (AtLeastOnce, 2)]
    {
        let before = flushes(&world);
        send(&mut publisher, true, &topics.map(|topic| (topic, "value", qos))).await;
        count += topics.len();
        assert_eq!(timed(&mut subscriber, count).await.1, 0);
        assert_eq!(flushes(&world) - before, expected, "up to message {count}");
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_switches_share_their_flushes() {
    let world = Brokers::formed(Config::default()).await;
    let barrier = &world.cluster(1).lane_barrier;
    join_all((0..100).map(|_| barrier.passed())).await;
    assert!((2..=4).contains(&flushes(&world)), "{} calls to two peers", flushes(&world));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_lane_delays_only_the_first_switch_and_is_flushed_again_when_it_recovers() {
    let world = Brokers::formed(Config::default()).await;
    let pass = async || {
        let (start, before) = (Instant::now(), flushes(&world));
        world.cluster(1).lane_barrier.passed().await;
        (start.elapsed() >= LaneBarrier::TIMEOUT, flushes(&world) - before)
    };
    assert_eq!(pass().await, (false, 2));
    world.isolate(3);
    assert_eq!([pass().await, pass().await], [(true, 2), (false, 1)]);
    world.rejoin(3);
    sleep(Duration::from_millis(100)).await;
    assert_eq!(pass().await, (false, 2));
    world.shutdown().await;
}

/// The shard's leader fixes the destinations of such a message, and must count its own node among them.
#[tokio::test(start_paused = true)]
async fn no_local_on_a_queued_filter_leaves_an_own_outbox_message_to_the_mailbox() {
    let world = Brokers::formed(Config::default()).await;
    for node in 1..=3 {
        let mut client = world.durable(node, "s").await;
        let mut filters = vec![sub_filter("t", AtMostOnce), sub_filter("#", AtLeastOnce)];
        filters.iter_mut().for_each(|filter| filter.options.retain_handling = RetainHandling::DoNotSend);
        filters[1].options.no_local = true;
        client.subscribe(filters, 0).await;
        client.publish_accepted(Publish { retain: true, ..publish("t", "own", QoS::ExactlyOnce, 1) }).await;
        client.attachment.complete(PacketId::MIN);
        assert_eq!(client.payloads(1).await, ["own"]);
        client.disconnect().await;
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn retained_values_keep_their_order_across_qos_in_batches_of_any_size() {
    for batch in [1, 2, 128] {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
        let values = [("a", 1), ("b", 0), ("c", 0), ("d", 1), ("", 1), ("e", 0), ("f", 1), ("g", 0)];
        let qos = |qos| if qos == 0 { AtMostOnce } else { AtLeastOnce };
        send(&mut publisher, true, &values.map(|(payload, level)| ("t", payload, qos(level)))).await;
        let start = Instant::now();
        while subscriber.taken.len() < values.len() {
            let before = subscriber.taken.len();
            subscriber.attachment.take(batch, &mut subscriber.taken);
            if subscriber.taken.len() - before < batch && subscriber.taken.len() < values.len() {
                zwerm_fixture::soon("a wake-up", subscriber.attachment.wait()).await;
            }
        }
        assert_eq!(subscriber.taken_payloads(), values.map(|(payload, _)| payload), "batches of {batch}");
        assert_eq!(start.elapsed().as_secs(), 0);
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_resumed_session_gets_its_backlog_before_new_messages_and_a_replay() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    subscriber.disconnect().await;
    send(&mut publisher, true, &[("t", "offline", AtLeastOnce), ("t", "online", AtMostOnce)]).await;
    let mut subscriber = world.durable(3, "s").await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "live", AtMostOnce)]).await;
    assert_eq!(timed(&mut subscriber, 3).await, ("offline online live".into(), 0));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_replay_follows_what_was_queued_before_its_subscribe_and_precedes_the_rest() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce), sub_filter("other", AtMostOnce)], 0).await;
    send(&mut publisher, false, &[("t", "before", AtLeastOnce)]).await;
    send(&mut publisher, true, &[("t", "old", AtLeastOnce), ("t", "new", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("t", AtMostOnce)], 0).await;
    send(&mut publisher, false, &[("t", "after", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("another", AtMostOnce)], 0).await;
    assert_eq!(timed(&mut subscriber, 5).await, ("before old new new after".into(), 0));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_qos_0_subscription_follows_the_values_that_a_removed_one_has_queued() {
    let cases = [
        (RetainHandling::Send, "before old replayed live after"),
        (RetainHandling::DoNotSend, "before old live after"),
    ];
    for (retain_handling, expected) in cases {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
        send(&mut publisher, false, &[("t", "before", AtLeastOnce)]).await;
        send(&mut publisher, true, &[("t", "old", AtLeastOnce)]).await;
        subscriber.unsubscribe("t").await;
        send(&mut publisher, true, &[("t", "replayed", AtLeastOnce)]).await;
        let mut filter = sub_filter("t", AtMostOnce);
        filter.options.retain_handling = retain_handling;
        subscriber.subscribe(vec![filter], 0).await;
        send(&mut publisher, true, &[("t", "live", AtLeastOnce)]).await;
        send(&mut publisher, false, &[("t", "after", AtLeastOnce)]).await;
        assert_eq!(timed(&mut subscriber, expected.split(' ').count()).await, (expected.into(), 0));
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_message_on_another_topic_does_not_release_a_value_that_waits() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce), sub_filter("other", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("other", "before", AtLeastOnce)]).await;
    subscriber.unsubscribe("other").await;
    subscriber.subscribe(vec![sub_filter("other", AtMostOnce)], 0).await;
    send(&mut publisher, true, &[("t", "old", AtLeastOnce), ("t", "new", AtMostOnce)]).await;
    send(&mut publisher, false, &[("other", "after", AtLeastOnce)]).await;
    assert_eq!(timed(&mut subscriber, 4).await, ("before old new after".into(), 0));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_value_follows_what_a_subscription_has_queued_before_an_administrator_removed_it() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    let info = ConnectionInfo {
        protocol: ClientProtocol::Mqtt(Protocol::V5),
        transport: Transport::Tcp,
        port: 0,
        keep_alive: 0,
        window: 0,
        session_expiry: 60,
    };
    subscriber.attachment.monitor().connected(info, false);
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, true, &[("t", "old", AtLeastOnce)]).await;
    let removal = world.app(1).remove_subscription("s", true, TopicFilter::new("t").unwrap());
    assert_eq!(removal.await, Some(true));
    let mut filter = sub_filter("t", AtMostOnce);
    filter.options.retain_handling = RetainHandling::DoNotSend;
    subscriber.subscribe(vec![filter], 0).await;
    send(&mut publisher, true, &[("t", "new", AtLeastOnce)]).await;
    assert_eq!(timed(&mut subscriber, 2).await, ("old new".into(), 0));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_value_follows_the_queue_if_its_marked_predecessor_was_missed_between_two_subscriptions() {
    for qos in [AtMostOnce, AtLeastOnce] {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
        send(&mut publisher, true, &[("t", "old", AtLeastOnce)]).await;
        subscriber.unsubscribe("t").await;
        send(&mut publisher, true, &[("t", "missed", AtMostOnce)]).await;
        let mut filter = sub_filter("t", qos);
        filter.options.retain_handling = RetainHandling::DoNotSend;
        subscriber.subscribe(vec![filter], 0).await;
        send(&mut publisher, true, &[("t", "new", AtMostOnce)]).await;
        assert_eq!(timed(&mut subscriber, 2).await, ("old new".into(), 0));
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_filter_keeps_its_order_behind_a_value_that_waits() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("unrelated", AtMostOnce)], 0).await;
    subscriber.unsubscribe("unrelated").await;
    subscriber.subscribe(vec![sub_filter("value", AtLeastOnce), sub_filter("t", AtMostOnce)], 0).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "b", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("other", AtMostOnce)], 0).await;
    assert_eq!(by_topic(&mut subscriber, 4).await, ["t: a b", "value: old new"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_filter_keeps_its_order_if_its_queued_messages_count_as_left_over() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("value", AtLeastOnce), sub_filter("t", AtMostOnce)], 0).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "b", AtLeastOnce)]).await;
    subscriber.unsubscribe("value").await;
    subscriber.subscribe(vec![sub_filter("other", AtMostOnce)], 0).await;
    assert_eq!(by_topic(&mut subscriber, 4).await, ["t: a b", "value: old new"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_filter_keeps_its_order_in_a_long_mailbox() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    let filters = [("value", AtLeastOnce), ("t", AtMostOnce), ("other", AtMostOnce)];
    subscriber.subscribe(filters.map(|(filter, qos)| sub_filter(filter, qos)).into(), 0).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
    for payload in ["a", "b"] {
        send(&mut publisher, false, &[("other", "x", AtMostOnce); 600]).await;
        send(&mut publisher, false, &[("t", payload, AtLeastOnce)]).await;
    }
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "c", AtLeastOnce)]).await;
    assert_eq!(by_topic(&mut subscriber, 1_205).await[1..], ["t: a b c", "value: old new"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_message_that_takes_both_paths_does_not_release_a_value_that_waits() {
    for retain_handling in [RetainHandling::DoNotSend, RetainHandling::Send] {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("value", AtLeastOnce), sub_filter("t", AtMostOnce)], 0).await;
        let mut filter = sub_filter("t", AtLeastOnce);
        filter.options.retain_handling = retain_handling;
        let mut reply = begin_subscribe(&mut subscriber, filter);
        // The switch begins with the first poll, and cannot end without the next.
        assert!((&mut reply).now_or_never().is_none());
        sleep(Duration::from_millis(500)).await;
        send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
        send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
        send(&mut publisher, false, &[("t", "b", AtLeastOnce)]).await;
        subscriber.await_reply("the SUBACK", reply).await;
        assert_eq!(by_topic(&mut subscriber, 6).await, ["t: a b a b", "value: old new"]);
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_upgraded_filter_keeps_its_order_behind_a_replay_that_waits() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("value", AtLeastOnce), sub_filter("t", AtMostOnce)], 0).await;
    let mut filter = sub_filter("t", AtLeastOnce);
    filter.options.retain_handling = RetainHandling::DoNotSend;
    let mut reply = begin_subscribe(&mut subscriber, filter);
    assert!((&mut reply).now_or_never().is_none());
    sleep(Duration::from_millis(500)).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("value", AtMostOnce)], 0).await;
    // These are held behind the replay.
    send(
        &mut publisher,
        false,
        &[("t", "b", AtLeastOnce), ("value", "live", AtMostOnce), ("t", "c", AtLeastOnce)],
    )
    .await;
    subscriber.await_reply("the SUBACK", reply).await;
    assert_eq!(by_topic(&mut subscriber, 10).await, ["t: a b c a b c", "value: old new new live"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_left_over_message_does_not_release_the_replay_of_another_topic() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("#", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce)]).await;
    subscriber.unsubscribe("#").await;
    send(&mut publisher, true, &[("value", "new", AtLeastOnce)]).await;
    subscriber.subscribe(vec![sub_filter("#", AtMostOnce)], 0).await;
    // These are held behind the replay.
    send(&mut publisher, false, &[("t", "b", AtLeastOnce), ("t", "c", AtLeastOnce)]).await;
    assert_eq!(by_topic(&mut subscriber, 5).await, ["t: a b c", "value: old new"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn the_copy_for_a_shared_subscription_does_not_release_a_value_that_waits() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    let filters = [("value", AtLeastOnce), ("$share/g/t", AtLeastOnce), ("t", AtMostOnce)];
    subscriber.subscribe(filters.map(|(filter, qos)| sub_filter(filter, qos)).into(), 0).await;
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
    send(&mut publisher, false, &[("t", "b", AtLeastOnce)]).await;
    let mut values = subscriber.payloads(6).await;
    values.retain(|payload| payload == "old" || payload == "new");
    assert_eq!(values, ["old", "new"]);
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_message_that_waits_for_a_suback_does_not_release_a_value() {
    let (world, mut subscriber, _) = start(Config::default()).await;
    let mut publisher = world.client(1, "local").await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce), sub_filter("value", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", "before", AtLeastOnce)]).await;
    subscriber.unsubscribe("t").await;
    let mut reply = begin_subscribe(&mut subscriber, sub_filter("t", AtMostOnce));
    // One poll adds the subscription on its node, but does not see the commit.
    assert!((&mut reply).now_or_never().is_none());
    send(&mut publisher, true, &[("value", "old", AtLeastOnce), ("value", "new", AtMostOnce)]).await;
    send(&mut publisher, false, &[("t", "after", AtLeastOnce)]).await;
    // A further UNSUBSCRIBE must not make these messages count as older than the first one.
    let filters = vec![TopicFilter::new("unrelated").unwrap()];
    let _second = subscriber.attachment.unsubscribe(Unsubscribe {
        packet_id: PacketId::MIN,
        user: Vec::new(),
        filters,
    });
    for _ in 0..2 {
        subscriber.take();
    }
    subscriber.await_reply("the SUBACK", reply).await;
    assert_eq!(timed(&mut subscriber, 4).await, ("before old new after".into(), 0));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn only_matching_messages_wait_for_a_suback_and_only_for_a_second() {
    for qos in [AtMostOnce, AtLeastOnce] {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("#", AtLeastOnce)], 0).await;
        let _reply = begin_subscribe(&mut subscriber, sub_filter("config", AtLeastOnce));
        send(&mut publisher, false, &[("other", "a", qos), ("config", "b", qos)]).await;
        assert_eq!(timed(&mut subscriber, 1).await, ("a".into(), 0));
        assert_eq!(timed(&mut subscriber, 2).await, ("a b".into(), 1));
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_suback_is_bounded_on_a_node_without_a_replica() {
    let mut world = Brokers::new(3);
    world.replicas = 1;
    world.form(&Config::default()).await;
    let shard = world.cluster(1).shard_of("s").unwrap();
    let node = (1..=3).find(|node| world.cluster(*node).replicas.readable(shard).is_none()).unwrap();
    let (mut subscriber, mut publisher) = (world.durable(node, "s").await, world.client(2, "p").await);
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    let _reply = begin_subscribe(&mut subscriber, sub_filter("t", AtLeastOnce));
    send(&mut publisher, false, &[("t", "a", AtLeastOnce)]).await;
    assert_eq!(timed(&mut subscriber, 1).await, ("a".into(), 1));
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_value_waits_a_second_for_its_predecessor_also_after_an_earlier_timeout() {
    let queue = QueueLimits { messages: 1, ..QueueLimits::default() };
    let world = Brokers::formed(Config { queue, ..Config::default() }).await;
    let (mut slow, mut publisher) = (world.client(2, "slow").await, world.client(1, "p").await);
    slow.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    for _ in 0..2 {
        for qos in [AtLeastOnce, AtLeastOnce, AtMostOnce] {
            publisher.offer(Publish { retain: true, ..publish("t", "x", qos, 1) });
        }
        let start = Instant::now();
        while !publisher.attachment.is_flushed() {
            zwerm_fixture::soon("a wake-up", publisher.attachment.wait()).await;
        }
        assert_eq!(start.elapsed().as_secs(), 1);
        slow.take();
        publisher.until("all is accepted", |publisher| publisher.attachment.is_idle()).await;
    }
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_new_value_follows_its_predecessor_deep_in_a_replay() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    let topics: Vec<String> = (0..1_200).map(|number| format!("t/{number}")).collect();
    let values = |payload, qos| topics.iter().map(|topic| (&**topic, payload, qos)).collect::<Vec<_>>();
    send(&mut publisher, true, &values("old", AtMostOnce)).await;
    subscriber.subscribe(vec![sub_filter("t/#", AtLeastOnce)], 0).await;
    // The replay is in the order of the shards, so some of these are near its end.
    send(&mut publisher, true, &values("new", AtLeastOnce)[1_100..]).await;
    while subscriber.taken.len() < 1_300 {
        subscriber.attachment.take(16, &mut subscriber.taken);
        tokio::task::yield_now().await;
    }
    let mut changed = BTreeSet::new();
    for delivery in &subscriber.taken {
        let topic = delivery.message.topic();
        assert!(!changed.contains(topic), "{topic} went backward");
        changed.extend((delivery.message.payload() == "new").then_some(topic));
    }
    world.shutdown().await;
}

/// A read of this size asks for the next one at once, so repeating it would keep the paused clock from advancing.
#[tokio::test(start_paused = true)]
async fn a_large_backlog_is_not_read_again_while_it_waits() {
    let (world, mut subscriber, mut publisher) = start(Config::default()).await;
    subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
    send(&mut publisher, false, &[("t", &*"x".repeat(60_000), AtLeastOnce); 20]).await;
    let _reply = begin_subscribe(&mut subscriber, sub_filter("t", AtLeastOnce));
    let mut rounds = 0;
    let has_all = |subscriber: &Client| {
        rounds += 1;
        assert!(rounds < 100, "the connection is in a busy loop");
        subscriber.taken.len() == 20
    };
    subscriber.until("the backlog", has_all).await;
    world.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_before_a_path_overflows() {
    let defaults = Config::default();
    let queue = QueueLimits { messages: 8, ..defaults.queue };
    let session_queue = SessionQueue { messages: 8, ..defaults.session_queue };
    for qos in [AtMostOnce, AtLeastOnce] {
        let (world, mut subscriber, mut publisher) =
            start(Config { queue, session_queue, ..Config::default() }).await;
        subscriber.subscribe(vec![sub_filter("t", AtLeastOnce)], 0).await;
        let _reply = begin_subscribe(&mut subscriber, sub_filter("t", AtLeastOnce));
        send(&mut publisher, false, &[("t", "x", qos)]).await;
        // The subscriber waits before the rest arrives, so it has to be woken.
        let rest = async {
            sleep(Duration::from_millis(100)).await;
            send(&mut publisher, false, &[("t", "x", qos); 3]).await;
        };
        assert_eq!(tokio::join!(timed(&mut subscriber, 4), rest).0, ("x x x x".into(), 0));
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_retained_message_waits_for_a_long_backlog_and_only_for_five_seconds() {
    for (retain, expected) in [(false, 1), (true, 6)] {
        let (world, mut subscriber, mut publisher) = start(Config::default()).await;
        subscriber.subscribe(vec![sub_filter("#", AtLeastOnce)], 0).await;
        subscriber.disconnect().await;
        send(&mut publisher, false, &[("job", "old", AtLeastOnce); 20]).await;
        let mut subscriber = world.durable(1, "s").await;
        send(&mut publisher, retain, &[("command", "stop", AtMostOnce)]).await;
        for _ in 0..10 {
            subscriber.attachment.take(1, &mut subscriber.taken);
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(subscriber.taken_payloads().iter().position(|payload| payload == "stop"), Some(expected));
        world.shutdown().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_only_member_of_a_group_loses_nothing_while_it_changes_its_qos() {
    const COUNT: u16 = 300;
    for node in 1..=3 {
        let world = Brokers::formed(Config::default()).await;
        let (mut member, mut publisher) = (world.durable(1, "s").await, world.client(node, "p").await);
        member.subscribe(vec![sub_filter("$share/g/t", AtMostOnce)], 0).await;
        let publish_all = async {
            for number in 0..COUNT {
                publisher.offer(publish("t", &number.to_string(), AtLeastOnce, number + 1));
                publisher.await_reply("a pause", sleep(Duration::from_millis(1))).await;
            }
            send(&mut publisher, false, &[]).await;
        };
        let change = async {
            for qos in [AtLeastOnce, AtMostOnce, AtLeastOnce, AtMostOnce] {
                sleep(Duration::from_millis(20)).await;
                member.subscribe(vec![sub_filter("$share/g/t", qos)], 0).await;
            }
        };
        tokio::join!(publish_all, change);
        let mut received = member.payloads(COUNT.into()).await;
        received.sort_by_key(|payload| payload.parse::<u16>().unwrap());
        assert_eq!(received, crate::client::numbers(0..COUNT), "published on node {node}");
        world.shutdown().await;
    }
}
