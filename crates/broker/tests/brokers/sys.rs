//! Tests of the `$SYS` topics that a node publishes to its own clients and to the whole cluster.

use zwerm_broker::{AttachError, Config, DeniedOperation, Identity, SysPublisher, SysScope};
use zwerm_wire::{Connect, PacketId, Protocol, Publish, QoS, ReasonCode, Subscribe, TopicName, Will};

use crate::client::{Brokers, Client, WithBrokers as _, connect, publish, sub_filter, will};

fn values(uptime: &str) -> Vec<(TopicName, SysScope, String)> {
    let value = |topic, reach, value: &str| (TopicName::new(topic).unwrap(), reach, value.to_owned());
    vec![
        value("$SYS/broker/uptime", SysScope::Node, uptime),
        value("$SYS/broker/version", SysScope::Node, "zwerm"),
        value("$SYS/brokers/n1/uptime", SysScope::Cluster, uptime),
    ]
}

async fn subscribe(client: &mut Client, filter: &str) {
    client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await;
}

/// Returns the last topic level, the payload and the retain flag of each delivery.
fn seen(client: &Client) -> Vec<(String, String, bool)> {
    let seen = client.taken.iter().map(|delivery| {
        let topic = delivery.message.topic().rsplit('/').next().unwrap().to_owned();
        (topic, String::from_utf8(delivery.message.payload().to_vec()).unwrap(), delivery.retain)
    });
    seen.collect()
}

fn live(topic: &str, payload: &str) -> (String, String, bool) {
    (topic.into(), payload.into(), false)
}

fn retained(topic: &str, payload: &str) -> (String, String, bool) {
    (topic.into(), payload.into(), true)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_get_current_values_and_then_changes() {
    let world = Brokers::formed(Config::default()).await;
    let mut sys = SysPublisher::new(world.app(1));
    for durable in [false, true] {
        let mut early =
            if durable { world.durable(1, "early").await } else { world.client(1, "early").await };
        sys.publish(values("0"));
        subscribe(&mut early, "$SYS/broker/#").await;
        early.payloads(2).await;
        assert_eq!(seen(&early), [retained("uptime", "0"), retained("version", "zwerm")]);
        sys.publish(values("10"));
        early.payloads(3).await;
        assert_eq!(
            seen(&early)[2..],
            [live("uptime", "10")],
            "the unchanged version must not be republished"
        );
    }
    let mut all = world.client(1, "all").await;
    subscribe(&mut all, "#").await;
    subscribe(&mut all, "$SYS/broker/version").await;
    all.payloads(1).await;
    assert_eq!(
        seen(&all),
        [retained("version", "zwerm")],
        "a wildcard does not match the first level (4.7.2)"
    );
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_value_that_changes_during_a_subscribe_is_not_followed_by_a_replayed_one() {
    let world = Brokers::formed(Config::default()).await;
    let mut sys = SysPublisher::new(world.app(1));
    sys.publish(values("0"));
    let mut client = world.client(1, "client").await;
    let filters = vec![sub_filter("$SYS/broker/#", QoS::AtMostOnce)];
    let subscribe = Subscribe { packet_id: PacketId::MIN, subscription_id: None, user: Vec::new(), filters };
    let mut subscribed = Box::pin(client.attachment.subscribe(subscribe));
    // The replay waits for the route, so it cannot begin in the poll that adds the subscription.
    while world.app(1).subscriptions() == 0 {
        client.take_accepted();
        assert!(futures::poll!(&mut subscribed).is_pending());
        tokio::task::yield_now().await;
    }
    sys.publish(values("10"));
    client.await_reply("a SUBACK", subscribed).await;
    client.until("the live value", |client| seen(client).contains(&live("uptime", "10"))).await;
    assert_eq!(seen(&client), [retained("uptime", "10"), retained("version", "zwerm"), live("uptime", "10")]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_wide_values_reach_other_nodes() {
    let world = Brokers::formed(Config::default()).await;
    let mut sys = SysPublisher::new(world.app(1));
    let mut remote = world.client(2, "far").await;
    subscribe(&mut remote, "$SYS/#").await;
    let mut shared = world.client(1, "shared").await;
    subscribe(&mut shared, "$share/g/$SYS/broker/uptime").await;
    sys.publish(values("0"));
    remote.payloads(1).await;
    assert_eq!(seen(&remote), [live("uptime", "0")]);
    assert_eq!(&**remote.taken[0].message.topic(), "$SYS/brokers/n1/uptime");
    shared.payloads(1).await;
    assert_eq!(seen(&shared), [live("uptime", "0")]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_publish_to_sys() {
    let world = Brokers::formed(Config::default()).await;
    let mut watcher = world.client(1, "watcher").await;
    subscribe(&mut watcher, "$SYS/#").await;
    subscribe(&mut watcher, "fence").await;
    let mut transient = world.client(1, "transient").await;
    let mut durable = world.durable(2, "durable").await;
    for client in [&mut transient, &mut durable] {
        client.offer(publish("$SYS/broker/uptime", "lie", QoS::AtMostOnce, 0));
        for (id, qos) in [(1, QoS::AtLeastOnce), (2, QoS::ExactlyOnce)] {
            let reason = client.publish_accepted(publish("$SYS/broker/uptime", "lie", qos, id)).await;
            assert_eq!(reason, ReasonCode::NotAuthorized);
        }
    }
    for (node, client) in [(1, "transient"), (2, "durable")] {
        let refused = world.app(node).denials();
        let short: Vec<_> =
            refused.iter().map(|one| (&*one.client_id, one.operation, &*one.topic, one.count)).collect();
        assert_eq!(short, [(client, DeniedOperation::Publish, "$SYS/broker/uptime", 3)]);
        assert_eq!(refused[0].reason, "only the broker may publish to $SYS");
    }
    transient.publish_accepted(publish("fence", "fence", QoS::AtLeastOnce, 3)).await;
    watcher.payloads(1).await;
    assert_eq!(watcher.taken_payloads(), ["fence"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bridge_can_publish_its_connection_state() {
    let world = Brokers::formed(Config::default()).await;
    let state = "$SYS/broker/connection/edge.bridge/state";
    let mut watcher = world.client(2, "watcher").await;
    subscribe(&mut watcher, "$SYS/broker/connection/#").await;
    let bridge = Connect { will: Some(Will { retain: true, ..will(state) }), ..connect("bridge") };
    let mut bridge = Client::attach(world.app(1), bridge).await;
    let connected = Publish { retain: true, ..publish(state, "1", QoS::AtLeastOnce, 1) };
    assert_eq!(bridge.publish_accepted(connected).await, ReasonCode::Success);
    bridge.disconnect().await;
    watcher.payloads(2).await;
    assert_eq!(watcher.taken_payloads(), ["1", "gone"]);
    let mut late = world.client(3, "late").await;
    subscribe(&mut late, "$SYS/#").await;
    late.payloads(1).await;
    assert_eq!(seen(&late), [retained("state", "gone")]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wills_cannot_publish_to_sys() {
    let world = Brokers::formed(Config::default()).await;
    let liar = Connect { will: Some(will("$SYS/broker/uptime")), ..connect("liar") };
    assert_eq!(world.app(1).attach(&liar, Identity::default()).await.unwrap_err(), AttachError::ReservedWill);
    let mut watcher = world.client(1, "watcher").await;
    subscribe(&mut watcher, "$SYS/#").await;
    subscribe(&mut watcher, "fence").await;
    let old = Connect { protocol: Protocol::V311, ..liar };
    Client::attach(world.app(1), old).await.disconnect().await;
    let mut other = world.client(1, "other").await;
    other.publish_accepted(publish("fence", "fence", QoS::AtLeastOnce, 1)).await;
    watcher.payloads(1).await;
    assert_eq!(watcher.taken_payloads(), ["fence"]);
    world.shutdown().await;
}
