//! A tenant whose subscriber acknowledges nothing, while messages for it keep coming. `isolation.rs` runs others beside it.

use zwerm_fixture::until;
use zwerm_wire::{Connect, Packet, Protocol, QoS};

use crate::acl::set_policy;
use crate::client::{Client, Server, durable, publish, transient};
use crate::isolation::wait_for_outboxes;
use crate::mounts::{TENANTS, as_user};

/// The size of a mailbox without a role.
pub const MAILBOX: u16 = 100;

#[derive(Debug, Clone, Copy)]
pub struct Flood {
    /// The limits of the subscriber's role.
    limits: &'static str,
    /// The topic in the view of a back end for all tenants if it has `bob`, and otherwise in that of the tenant.
    topic: &'static str,
    qos: QoS,
    messages: u16,
}

impl Flood {
    pub fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for limits in ["", "max_queued_messages = 20", "max_queued_bytes = 700"] {
            for topic in ["x", "$delayed/0/x", "bob/x", "$delayed/0/bob/x"] {
                // The first is a burst that the subscriber survives.
                for (qos, messages) in [(QoS::AtLeastOnce, 2), (QoS::AtLeastOnce, 9), (QoS::ExactlyOnce, 9)] {
                    all.push(Self { limits, topic, qos, messages: messages * MAILBOX });
                }
            }
        }
        all
    }

    /// Fills the mailbox, and returns the connections that are still open.
    pub async fn start(self, server: &Server) -> Vec<Client> {
        let Self { limits, topic, qos, messages } = self;
        println!("{self:?}");
        let broker = server.broker();
        set_policy(&broker, &format!("{TENANTS}limits = {{ {limits} }}")).await;
        let mut connect = as_user("bob", transient(Protocol::V5, "slow"));
        connect.properties.receive_maximum = 1.try_into().ok();
        let (mut slow, _) = Client::connect(server, connect).await;
        slow.subscribe("x", QoS::AtLeastOnce).await;
        set_policy(&broker, TENANTS).await;

        let username = (!topic.contains("bob")).then(|| "bob".into());
        let (mut publisher, _) =
            Client::connect(server, Connect { username, ..durable(Protocol::V311, "flood") }).await;
        // Only the tenant's own publisher waits for its subscriber.
        let is_held = (topic, qos) == ("x", QoS::AtLeastOnce);
        for first in (1..=messages).step_by(MAILBOX.into()) {
            let burst = first..first + MAILBOX;
            publisher.send_all(burst.map(|number| Packet::Publish(publish(topic, "", qos, number)))).await;
            let mut unfinished = if is_held { 0 } else { MAILBOX };
            while unfinished > 0 {
                match publisher.next().await {
                    Packet::PubRec(received) => publisher.send(Packet::PubRel(received)).await,
                    _ => unfinished -= 1,
                }
            }
        }
        until("the mailbox is full", || broker.counters().queued.get() > MAILBOX.into()).await;
        wait_for_outboxes(server).await;

        let is_kicked = !is_held && messages > 3 * MAILBOX;
        let counts = [&broker.counters().kicked_slow, &broker.counters().limited_queues]
            .map(|counter| counter.get() == 1);
        assert_eq!(counts, [is_kicked, is_kicked && !limits.is_empty()], "{self:?}");
        let open: Vec<_> = [publisher].into_iter().chain((!is_kicked).then_some(slow)).collect();
        server.wait_for_connections(open.len() as u64).await;
        open
    }
}
