//! Tests of presence events: what produces none, who may read them, and that clients cannot forge them.

use zwerm_broker::{AttachError, Config, Detach, Identity};
use zwerm_wire::{Connect, QoS, ReasonCode};

use crate::acl::WithPolicy as _;
use crate::client::{Brokers, Client, WithBrokers as _, connect, publish, sub_filter, will};
use zwerm_fixture::{soon, until};

async fn leased() -> Brokers {
    let world = Brokers::formed(Config::default()).await;
    for node in 1..=3 {
        until("the node has a lease", || world.cluster(node).lease.is_valid()).await;
    }
    world
}

async fn subscribe(client: &mut Client, filter: &str) -> ReasonCode {
    client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await[0]
}

fn topics(client: &Client) -> Vec<String> {
    client.taken.iter().map(|delivery| delivery.message.topic().to_string()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_requested_only_while_somebody_subscribes() {
    let world = leased().await;
    let mut watcher = world.client(1, "watcher").await;
    subscribe(&mut watcher, "#").await;
    let is_idle = || (1..=3).all(|node| world.cluster(node).data.presence().is_none());
    until("no node asks for events", is_idle).await;
    subscribe(&mut watcher, "$events/connected/#").await;
    assert!((1..=3).all(|node| world.cluster(node).data.presence().is_some()));
    watcher.unsubscribe("$events/connected/#").await;
    until("no node asks for events again", is_idle).await;
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_the_broker_itself_produce_no_events() {
    let world = leased().await;
    let mut watcher = world.client(1, "watcher").await;
    for filter in ["$events/connected/#", "$events/disconnected/#"] {
        subscribe(&mut watcher, filter).await;
    }
    // Each internal connection is followed by a client of the same shard, whose events would come after its own.
    let cluster = world.cluster(2);
    let fence = (0..).map(|number| format!("fence{number}"));
    let mut fence = fence.filter(|id| cluster.shard_of(id) == cluster.shard_of("$connector/c"));
    let id = fence.next().unwrap();
    let last = fence.next().unwrap();
    let connector =
        soon("a connector attaches", world.app(2).attach_connector("$connector/c", true, false)).await;
    soon("it detaches", connector.unwrap().attachment.detach(Detach::default())).await;
    let internal = Identity { is_internal: true, ..Identity::default() };
    Client::attach_as(world.app(2), connect(&id), internal).await.disconnect().await;
    soon("a session is deleted", cluster.data.delete_session(&id)).await.unwrap();
    world.client(2, &last).await.disconnect().await;
    watcher.payloads(2).await;
    assert_eq!(topics(&watcher), ["connected", "disconnected"].map(|kind| format!("$events/{kind}/{last}")));
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn clients_cannot_forge_events_and_need_a_rule_that_names_them() {
    let world = leased().await;
    let mut forger = world.client(1, "forger").await;
    let forged = |topic| publish(topic, "{}", QoS::AtLeastOnce, 1);
    for (topic, expected) in [
        ("$events/connected/pump", ReasonCode::NotAuthorized),
        ("$delayed/1/$events/disconnected/pump", ReasonCode::TopicNameInvalid),
        ("$events/mine", ReasonCode::NoMatchingSubscribers),
    ] {
        assert_eq!(forger.publish_accepted(forged(topic)).await, expected, "{topic}");
    }
    let testator = Connect { will: Some(will("$events/disconnected/pump")), ..connect("testator") };
    assert_eq!(
        world.app(1).attach(&testator, Identity::default()).await.unwrap_err(),
        AttachError::ReservedWill
    );

    // A delayed will is stored like any will, and its target is checked when it fires.
    let mut watcher = world.client(3, "watcher").await;
    subscribe(&mut watcher, "$events/+/pump").await;
    subscribe(&mut watcher, "fence").await;
    for topic in ["$delayed/0/$events/disconnected/pump", "$delayed/0/fence"] {
        let testator = Connect { will: Some(will(topic)), ..connect("testator") };
        if let Ok(attached) = world.app(1).attach(&testator, Identity::default()).await {
            soon("it detaches", attached.attachment.detach(Detach { fire_will: true, ..Detach::default() }))
                .await;
        }
    }
    watcher.payloads(1).await;
    assert_eq!(topics(&watcher), ["fence"]);

    let rules =
        r##"rules = [{ allow = "all", topic = "#" }, { allow = "subscribe", topic = "$events/+/%c" }]"##;
    world.set_policy(&format!("[role.everyone]\n{rules}")).await;
    assert_eq!(subscribe(&mut forger, "$events/+/#").await, ReasonCode::NotAuthorized);
    assert_eq!(subscribe(&mut forger, "$events/+/forger").await, ReasonCode::GrantedQoS1);
    world.shutdown().await;
}
