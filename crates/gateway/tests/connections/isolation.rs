//! A property test: what a tenant observes does not depend on what another one does.
//!
//! Two tenants run random operations, interleaved and with the same client IDs and topics. Each then runs its own alone,
//! on a new node. The reason codes, session states and messages must be the same. On the shared node, a third tenant has
//! flooded its own subscriber. Every step waits for its result, so the test also checks that the others make progress.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::TestRunner;
use zwerm_fixture::until;
use zwerm_wire::{Connect, Disconnect, Packet, Protocol, Publish, QoS, ReasonCode, TopicFilter, Unsubscribe};

use crate::acl::set_policy;
use crate::client::{Client, Server, ack, durable, id, publish, subscription, transient};
use crate::flood::{Flood, MAILBOX};
use crate::mounts::{TENANTS, as_user, will};

/// A topic that starts with `a/` would reach the second tenant if the first one's prefix lacked its `/`.
const TOPICS: &[&str] = &["x", "a/x", "/x", "../x", "$x", "$SYS/x", "$delayed/0/x"];
/// The two clients of a tenant use different groups, because the choice of a member is random.
const FILTERS: [&[&str]; 2] = [
    &["#", "x", "+/x", "$share/g/#", "$exclusive/x", "$events/#"],
    &["#", "x", "../#", "$share/h/x", "$exclusive/x", "$SYS/#"],
];

#[derive(Debug, Clone, Copy)]
enum Operation {
    /// Connects, which takes over an open connection.
    Connect {
        clean_start: bool,
    },
    Disconnect {
        with_will: bool,
    },
    Subscribe(usize),
    Unsubscribe(usize),
    Publish {
        topic: &'static str,
        retain: bool,
    },
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        1 => any::<bool>().prop_map(|clean_start| Operation::Connect { clean_start }),
        1 => any::<bool>().prop_map(|with_will| Operation::Disconnect { with_will }),
        4 => (0..FILTERS[0].len()).prop_map(Operation::Subscribe),
        1 => (0..FILTERS[0].len()).prop_map(Operation::Unsubscribe),
        4 => (select(TOPICS), any::<bool>()).prop_map(|(topic, retain)| Operation::Publish { topic, retain }),
    ]
}

/// A connection, and the topic, payload and retain flag of each message that it has received.
struct Device(Client, Vec<String>);

impl Device {
    /// Returns the next packet, or records and acknowledges it if it is a message.
    async fn next(&mut self) -> Option<Packet> {
        let packet = self.0.next().await;
        let Packet::Publish(Publish { topic, payload, retain, packet_id, .. }) = packet else {
            return Some(packet);
        };
        self.1.push(format!("message {topic:?} {payload:?} {retain}"));
        self.0.send(Packet::PubAck(ack(packet_id?))).await;
        None
    }

    async fn request(&mut self, packet: Packet) -> Packet {
        self.0.send(packet).await;
        loop {
            if let Some(reply) = self.next().await {
                return reply;
            }
        }
    }

    /// Receives all messages that have been queued, and returns them.
    async fn drain(&mut self, marker: &str) -> Vec<String> {
        self.request(Packet::Publish(publish("fence", marker, QoS::AtLeastOnce, 1))).await;
        while !self.1.iter().any(|message| message.contains(marker)) {
            self.next().await;
        }
        let mut messages: Vec<_> = self.1.drain(..).filter(|message| !message.contains("fence")).collect();
        messages.sort();
        messages
    }
}

struct Tenant<'a> {
    server: &'a Server,
    name: &'static str,
    devices: BTreeMap<usize, Device>,
    observed: Vec<String>,
}

impl Tenant<'_> {
    /// Device 0 has a persistent session, and device 1 a clean one with a will.
    async fn connect(&mut self, number: usize, clean_start: bool, label: &str) {
        let connect = match number {
            0 => Connect { clean_start, ..durable(Protocol::V5, "c0") },
            _ => Connect { will: Some(will("x", label)), ..transient(Protocol::V5, "c1") },
        };
        let (client, connack) = Client::connect(self.server, as_user(self.name, connect)).await;
        self.observed.push(format!("present {}", connack.session_present));
        let mut device = Device(client, Vec::new());
        device.request(Packet::Subscribe(subscription("fence", QoS::AtLeastOnce))).await;
        self.devices.insert(number, device);
    }

    async fn run(&mut self, step: usize, number: usize, operation: Operation) {
        let label = format!("step {step}");
        if !self.devices.contains_key(&number) {
            self.connect(number, false, &label).await;
        }
        let request = match operation {
            Operation::Connect { clean_start } => {
                if number == 1 {
                    // The will of a connection that is taken over arrives at no definite point.
                    self.disconnect(number, false).await;
                }
                self.connect(number, clean_start, &label).await;
                None
            }
            Operation::Disconnect { with_will } => {
                self.disconnect(number, with_will).await;
                None
            }
            Operation::Subscribe(at) => {
                Some(Packet::Subscribe(subscription(FILTERS[number][at], QoS::AtLeastOnce)))
            }
            Operation::Unsubscribe(at) => {
                let filters = vec![TopicFilter::new(FILTERS[number][at]).unwrap()];
                Some(Packet::Unsubscribe(Unsubscribe { packet_id: id(1), user: Vec::new(), filters }))
            }
            Operation::Publish { topic, retain } => {
                Some(Packet::Publish(Publish { retain, ..publish(topic, &label, QoS::AtLeastOnce, 1) }))
            }
        };
        if let Some(request) = request {
            let reply = self.devices.get_mut(&number).unwrap().request(request).await;
            // A route outlives its subscription briefly, so "no matching subscribers" is only a hint.
            self.observed.push(format!("{reply:?}").replace("NoMatchingSubscribers", "Success"));
        }
        self.settle(step).await;
    }

    async fn disconnect(&mut self, number: usize, with_will: bool) {
        let Device(mut client, _) = self.devices.remove(&number).unwrap();
        let reason = if with_will { ReasonCode::DisconnectWithWill } else { ReasonCode::Success };
        let open = self.server.connections.counters().connections_current.get();
        client.send(Packet::Disconnect(Disconnect::with_reason(reason))).await;
        while client.next_or_eof().await.is_some() {}
        self.server.wait_for_connections(open - 1).await;
    }

    /// Waits until wills and delayed messages have been published, and records what each device has received.
    async fn settle(&mut self, step: usize) {
        wait_for_outboxes(self.server).await;
        for (number, device) in &mut self.devices {
            let messages = device.drain(&format!("<{step} {number}>")).await;
            self.observed.extend(messages.iter().map(|message| format!("{number}: {message}")));
        }
    }
}

pub async fn wait_for_outboxes(server: &Server) {
    let shards =
        || (0..).map_while(|shard| server.cluster().replicas.get(shard)).map(|replica| replica.state());
    until("the outboxes are empty", || {
        shards().all(|shard| shard.outbox_len() + shard.delayed_messages() == 0)
    })
    .await;
}

/// The tenant, its device, and what that does.
type Step = (usize, usize, Operation);

/// Runs the steps of the `active` tenants, and returns what each tenant has observed.
async fn observe(server: &Server, steps: &[Step], active: &[usize]) -> [Vec<String>; 2] {
    let mut tenants =
        ["ann", "anna"].map(|name| Tenant { server, name, devices: BTreeMap::new(), observed: Vec::new() });
    let others = server.connections.counters().connections_current.get();
    for (step, (tenant, number, operation)) in steps.iter().enumerate() {
        if active.contains(tenant) {
            tenants[*tenant].run(step, *number, *operation).await;
            let own: u64 = tenants.iter().map(|tenant| tenant.devices.len() as u64).sum();
            server.wait_for_connections(others + own).await;
        }
    }
    for tenant in &mut tenants {
        tenant.settle(steps.len()).await;
    }
    tenants.map(|tenant| tenant.observed)
}

/// Returns what each tenant observes beside the other, and what it observes alone.
async fn compare(policy: &str, flood: Option<Flood>, steps: &[Step]) -> [[Vec<String>; 2]; 2] {
    let run = async |active: &[usize]| {
        let server = Server::start_with_mailboxes(MAILBOX.into()).await;
        let _flood = match flood {
            Some(flood) if active.len() > 1 => flood.start(&server).await,
            _ => Vec::new(),
        };
        set_policy(&server.broker(), policy).await;
        let observed = observe(&server, steps, active).await;
        server.shutdown().await;
        observed
    };
    let (together, [first, _], [_, second]) =
        tokio::join!(Box::pin(run(&[0, 1])), Box::pin(run(&[0])), Box::pin(run(&[1])));
    [together, [first, second]]
}

#[test]
fn neither_of_two_tenants_observes_the_other() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let messages = AtomicUsize::new(0);
    // Each case starts three nodes, so this runs one for every 32 that `PROPTEST_CASES` asks for.
    let config = ProptestConfig {
        max_shrink_iters: 16,
        ..ProptestConfig::with_cases(ProptestConfig::default().cases.div_ceil(32))
    };
    let steps = prop::collection::vec((0..2_usize, 0..2_usize, operation()), 60..100);
    let result = TestRunner::new(config).run(&(select(Flood::all()), steps), |(flood, steps)| {
        let [together, alone] = runtime.block_on(compare(TENANTS, Some(flood), &steps));
        messages.fetch_add(
            together.concat().iter().filter(|line| line.contains("message")).count(),
            Ordering::Relaxed,
        );
        prop_assert_eq!(together, alone);
        Ok(())
    });
    result.unwrap();
    assert!(messages.into_inner() > 0, "the tenants received none of their own messages");
}

#[tokio::test]
async fn the_comparison_detects_tenants_that_share_a_mount_point() {
    let steps = [(0, 0, Operation::Subscribe(0)), (1, 1, Operation::Disconnect { with_will: true })];
    // The new mount point would disconnect the clients of a flood, while `observe` counts the connections.
    let [together, alone] = compare(&TENANTS.replace("%u", "both"), None, &steps).await;
    assert_ne!(together, alone);
}

#[tokio::test]
async fn no_flood_holds_back_the_messages_wills_or_logins_of_another_tenant() {
    let publish = |topic| (0, 1, Operation::Publish { topic, retain: false });
    let steps = [
        (0, 0, Operation::Subscribe(1)),
        publish("x"),
        publish("$delayed/0/x"),
        (0, 1, Operation::Disconnect { with_will: true }),
    ];
    for flood in Flood::all() {
        let server = Server::start_with_mailboxes(MAILBOX.into()).await;
        let _open = flood.start(&server).await;
        let [observed, _] = observe(&server, &steps, &[0]).await;
        assert_eq!(observed.iter().filter(|line| line.starts_with("0: message")).count(), 3, "{flood:?}");
        server.shutdown().await;
    }
}
