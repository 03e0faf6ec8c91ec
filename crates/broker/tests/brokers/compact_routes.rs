//! Tests of compact routes and publishers' caches in a cluster: routes that are added under load, and routes that change
//! while a topic is cached.

use zwerm_broker::{Broker, Config};
use zwerm_routing::{Interest, RouteTable};
use zwerm_wire::{QoS, ReasonCode, TopicFilter};

use crate::client::{Brokers, Client, WithBrokers as _, connect, connect_durable, publish, sub_filter};
use zwerm_fixture::{soon, until};

async fn subscribed(mut client: Client, filter: &str) -> Client {
    assert_eq!(
        client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await,
        [ReasonCode::GrantedQoS1]
    );
    client
}

async fn send(publisher: &mut Client, topic: &str, payload: &str) {
    publisher.publish_accepted(publish(topic, payload, QoS::AtLeastOnce, 1)).await;
}

/// Lets devices join one by one. Each one, and the first, must get a message that is sent after its SUBACK.
async fn join_devices(brokers: &[Broker; 2], is_persistent: bool) -> Vec<(Client, String)> {
    let kind = if is_persistent { "persistent" } else { "clean" };
    let mut publisher = Client::attach(&brokers[1], connect(kind)).await;
    let mut devices: Vec<(Client, String)> = Vec::new();
    for number in 0..12 {
        let id = format!("{kind}-{number}");
        let device =
            Client::attach(&brokers[0], if is_persistent { connect_durable(&id) } else { connect(&id) });
        let filter = format!("cmnd/{id}/#");
        devices.push((subscribed(device.await, &filter).await, filter));
        for index in [0, number] {
            let (device, filter) = &mut devices[index];
            device.taken.clear();
            send(&mut publisher, &filter.replace('#', "power"), &id).await;
            assert_eq!(device.payloads(1).await, [id.as_str()]);
            if is_persistent {
                device.acknowledge(1);
            }
        }
    }
    devices
}

fn has_text(table: &RouteTable) -> bool {
    table.destinations().any(|destination| table.routes_of(destination).next().is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn routes_are_compact_and_no_message_is_lost_while_devices_join() {
    let world = Brokers::formed(Config::default()).await;
    let brokers = [world.app(1).clone(), world.app(2).clone()];
    let (clean, persistent) = tokio::join!(join_devices(&brokers, false), join_devices(&brokers, true));

    // A connected persistent session has a route to its shard, and one to its node for QoS 0.
    let routes = clean.len() + 2 * persistent.len();
    let tables = || (1..=3).map(|node| world.cluster(node).control.routes());
    until("every route is counted once", || tables().all(|table| table.len() == routes)).await;
    assert!(tables().all(|table| !has_text(&table) && table.shapes() == 1));
    let leave = |(mut device, filter): (Client, String)| async move { device.unsubscribe(&filter).await };
    futures::future::join_all(clean.into_iter().chain(persistent).map(leave)).await;
    until("all routes are gone", || tables().all(|table| table.is_empty() && table.shapes() == 0)).await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cached_topic_follows_its_routes_and_a_surplus_route_delivers_nothing() {
    let world = Brokers::formed(Config::default()).await;
    let mut bystander = subscribed(world.client(3, "bystander").await, "other").await;
    // To its destination, a hash collision looks like this route without a subscriber.
    let surplus = world
        .cluster(3)
        .routes
        .permit()
        .await
        .unwrap()
        .set(TopicFilter::new("a/b").unwrap(), Interest::new(1));
    soon("the route is applied", surplus).await.unwrap();
    let mut publisher = world.client(1, "publisher").await;
    let mut subscribers = Vec::new();
    let joins = [
        (2, "a/#", false),
        (1, "+/b", false),
        (3, "a/+", true),
        (2, "$share/g/a/b", false),
        (1, "$share/h/#", false),
    ];
    for (number, (node, filter, is_persistent)) in joins.into_iter().enumerate() {
        // A topic is cached when it is used for the second time.
        for _ in 0..2 {
            send(&mut publisher, "a/b", filter).await;
        }
        let id = number.to_string();
        let client =
            if is_persistent { world.durable(node, &id).await } else { world.client(node, &id).await };
        subscribers.push(subscribed(client, filter).await);
    }
    send(&mut publisher, "a/b", "last").await;
    for (number, subscriber) in subscribers.iter_mut().enumerate() {
        let later = joins[number + 1..].iter().flat_map(|(_, filter, _)| [*filter; 2]);
        let expected: Vec<_> = later.chain(["last"]).collect();
        assert_eq!(subscriber.payloads(expected.len()).await, expected);
    }
    send(&mut publisher, "other", "marker").await;
    assert_eq!(bystander.payloads(1).await, ["marker"]);
    world.shutdown().await;
}
