//! Tests of what the broker provides to connectors.

use zwerm_broker::{AttachError, Config, Identity};
use zwerm_cluster::NodeId;
use zwerm_wire::{Connect, QoS, ReasonCode};

use crate::acl::WithPolicy as _;
use crate::client::{Brokers, Client, WithBrokers as _, connect, connect_durable, publish, sub_filter, will};
use zwerm_fixture::soon;

const ID: &str = "$connector/history";

async fn connector(world: &Brokers, node: NodeId, clean_start: bool) -> Client {
    let attached =
        soon("the connector attaches", world.app(node).attach_connector(ID, clean_start, true)).await;
    Client::from_attached(attached.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn its_client_id_is_reserved_and_the_policy_does_not_apply() {
    let world = Brokers::formed(Config::default()).await;
    let refused = world.app(1).attach(&connect_durable(ID), Identity::default()).await.unwrap_err();
    assert_eq!(
        (refused, refused.reason()),
        (AttachError::ReservedClientId, ReasonCode::ClientIdentifierNotValid)
    );
    assert!(world.app(1).attach_connector("ordinary", false, true).await.is_err());

    world.set_policy("[role.everyone]\nrules = [{ deny = \"all\" }]").await;
    let mut client = connector(&world, 2, false).await;
    assert_eq!(client.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await, [ReasonCode::GrantedQoS1]);
    assert_eq!(client.publish_accepted(publish("t", "own", QoS::AtLeastOnce, 1)).await, ReasonCode::Success);
    assert_eq!(client.payloads(1).await, ["own"]);
    let to_sys = publish("$SYS/broker/uptime", "1", QoS::AtLeastOnce, 2);
    assert_eq!(client.publish_accepted(to_sys).await, ReasonCode::NotAuthorized);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_keep_their_position_user_and_time_when_the_connector_moves() {
    let world = Brokers::formed(Config::default()).await;
    let mut first = connector(&world, 1, false).await;
    first.subscribe(vec![sub_filter("t", QoS::AtLeastOnce)], 0).await;
    let mut publisher = world.user(2, Connect { will: Some(will("t")), ..connect("p") }, "anna").await;
    publisher.offer(publish("t", "0", QoS::AtMostOnce, 0));
    publisher.publish_accepted(publish("t", "1", QoS::AtLeastOnce, 1)).await;
    publisher.disconnect().await;
    let describe = async |client: &mut Client| {
        assert_eq!(client.payloads(3).await[..2], ["0", "1"]);
        let described = client.taken.iter().map(|delivery| {
            assert_eq!(delivery.message.user().map(|user| &**user), Some("anna"));
            let position = client.attachment.position_of(delivery.packet_id.unwrap()).unwrap();
            (position, delivery.message.received_ms().unwrap(), delivery.message.qos())
        });
        (client.attachment.session_number(), described.collect::<Vec<_>>())
    };
    let before = describe(&mut first).await;
    assert_eq!(before.1.iter().map(|message| message.0).collect::<Vec<_>>(), [1, 2, 3]);
    assert_eq!(before.1[0].2, QoS::AtMostOnce);
    first.disconnect().await;

    let mut second = connector(&world, 3, false).await;
    assert_eq!(describe(&mut second).await, before);
    second.disconnect().await;
    assert!(connector(&world, 1, true).await.attachment.session_number() > before.0);
    world.shutdown().await;
}
