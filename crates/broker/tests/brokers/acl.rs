//! Tests of ACL enforcement, for new clients and for clients that are connected when the policy changes.

use std::sync::Arc;

use zwerm_access::{Ban, BanTarget, Change, File, Origin, Policy};
use zwerm_broker::{AttachError, Config, DeniedOperation, Identity, Proof};
use zwerm_cluster::{ChangeAccess, NodeId};
use zwerm_wire::{Connect, Protocol, Publish, QoS, ReasonCode, SubscribeFilter};

use crate::client::{Brokers, Client, WithBrokers as _, connect, connect_durable, publish, sub_filter, will};
use zwerm_fixture::soon;

const VERSIONS: [Protocol; 2] = [Protocol::V5, Protocol::V311];

/// Changes the access policy, and connects users.
pub trait WithPolicy: Sized {
    /// Replaces the policy. The new one is in effect on every node when this returns.
    async fn set_policy(&self, text: &str);

    async fn change(&self, changes: Vec<Change>);

    /// Connects a client that is authenticated as `user`.
    async fn user(&self, node: NodeId, connect: Connect, user: &str) -> Client;
}

impl WithPolicy for Brokers {
    async fn set_policy(&self, text: &str) {
        let cluster = self.cluster(1);
        let file = File { name: "policy.toml", text: &format!("version = 1\n{text}") };
        let policy = Policy::read(&[file], &Policy::default()).unwrap().policy;
        self.change(cluster.control.access().policy.changes_to(&policy, true)).await;
    }

    async fn change(&self, changes: Vec<Change>) {
        let cluster = self.cluster(1);
        let base = cluster.control.access_version();
        let change = ChangeAccess { changes, base, origin: Origin::Api, by: "test".to_owned() };
        soon("the rules are changed", cluster.change_access(change)).await.unwrap();
    }

    async fn user(&self, node: NodeId, connect: Connect, user: &str) -> Client {
        let identity = Identity { user: Some(user.into()), proof: Proof::Certificate, ..Identity::default() };
        Client::attach_as(self.app(node), connect, identity).await
    }
}

async fn subscribe(client: &mut Client, filter: &str) -> ReasonCode {
    client.subscribe(vec![sub_filter(filter, QoS::AtLeastOnce)], 0).await[0]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_requests_are_reported_and_not_delivered() {
    let world = Brokers::formed(Config::default()).await;
    world
        .set_policy(
            r##"
            [role.everyone]
            rules = [
                { deny = "all", topic = "home/safe/#" },
                { deny = "retain", topic = "news" },
                { allow = "all", topics = ["home/#", "news", "status/%c"] },
                { allow = "all", client_id = "watcher" },
            ]"##,
        )
        .await;
    let mut watcher = world.client(3, "watcher").await;
    for filter in ["news", "status/#", "other"] {
        assert_eq!(subscribe(&mut watcher, filter).await, ReasonCode::GrantedQoS1);
    }
    let publishes = [
        ("home/safe/door", false, "role everyone, rule 1: deny all home/safe/#"),
        ("$delayed/1/home/safe/door", false, "role everyone, rule 1: deny all home/safe/#"),
        ("news", true, "role everyone, rule 2: deny retain news"),
        ("status/somebody", false, "no rule allows it"),
        ("other", false, "no rule allows it"),
    ];
    let subscriptions = [
        ("home/hall/+", ReasonCode::GrantedQoS1),
        ("home/#", ReasonCode::NotAuthorized),
        ("$share/g/home/safe/door", ReasonCode::NotAuthorized),
        ("$exclusive/home/#", ReasonCode::NotAuthorized),
        ("news", ReasonCode::GrantedQoS1),
    ];
    for (version, protocol) in VERSIONS.into_iter().enumerate() {
        for (kind, connect) in [("transient", connect as fn(&str) -> Connect), ("durable", connect_durable)] {
            let id = format!("{kind} {version}");
            let mut client = Client::attach(world.app(1), Connect { protocol, ..connect(&id) }).await;
            for (topic, retain, _) in publishes {
                client.offer(Publish { retain, ..publish(topic, "refused", QoS::AtMostOnce, 0) });
                for (packet, qos) in [(1, QoS::AtLeastOnce), (2, QoS::ExactlyOnce)] {
                    let message = Publish { retain, ..publish(topic, "refused", qos, packet) };
                    assert_eq!(client.publish_accepted(message).await, ReasonCode::NotAuthorized, "{topic}");
                }
            }
            let own = publish(&format!("status/{id}"), &id, QoS::AtLeastOnce, 3);
            assert_eq!(client.publish_accepted(own).await, ReasonCode::Success);
            let entries: Vec<SubscribeFilter> =
                subscriptions.iter().map(|(filter, _)| sub_filter(filter, QoS::AtLeastOnce)).collect();
            let codes: Vec<ReasonCode> = subscriptions.iter().map(|(_, code)| *code).collect();
            assert_eq!(client.subscribe(entries, 0).await, codes);
            let refused: Vec<_> =
                world.app(1).denials().into_iter().filter(|one| one.client_id == id).collect();
            let mut logged: Vec<_> =
                refused.iter().map(|one| (&*one.topic, &*one.reason, one.count)).collect();
            let expected: Vec<_> = publishes.iter().map(|(topic, _, reason)| (*topic, *reason, 3)).collect();
            assert_eq!(logged.drain(..publishes.len()).collect::<Vec<_>>(), expected);
            assert_eq!(logged.len(), 3, "{logged:?}");
            client.disconnect().await;
            let will = Some(will("home/safe/door"));
            let dying = Connect { will, protocol, ..crate::client::connect("dying") };
            let refused = world.app(1).attach(&dying, Identity::default()).await.unwrap_err();
            assert_eq!((refused, refused.reason()), (AttachError::WillDenied, ReasonCode::NotAuthorized));
        }
    }
    watcher.payloads(4).await;
    assert_eq!(watcher.taken_payloads(), ["transient 0", "durable 0", "transient 1", "durable 1"]);
    let counters = world.app(1).counters();
    assert_eq!(counters.denied_publish.get(), 4 * 3 * 5);
    assert_eq!((counters.denied_subscribe.get(), counters.denied_will.get()), (4 * 3, 4));
    assert_eq!(world.app(1).denials().last().unwrap().operation, DeniedOperation::Will);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn denied_publish_disconnects_if_configured() {
    let world = Brokers::formed(Config::default()).await;
    world
        .set_policy(
            r##"
            [settings]
            refused_publish = "disconnect"
            [role.everyone]
            rules = [{ deny = "publish", topic = "safe" }, { allow = "all" }]"##,
        )
        .await;
    let mut watcher = world.client(2, "watcher").await;
    subscribe(&mut watcher, "#").await;
    for protocol in VERSIONS {
        for qos in [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce] {
            let mut client = Client::attach(world.app(1), Connect { protocol, ..connect("c") }).await;
            client.offer(publish("a", "before", QoS::AtLeastOnce, 1));
            client.offer(publish("safe", "refused", qos, 2));
            client.offer(publish("a", "behind", QoS::AtLeastOnce, 3));
            assert_eq!(client.kicked().await, ReasonCode::NotAuthorized);
            client.until("the earlier message is acknowledged", |client| client.accepted.len() == 1).await;
            client.disconnect().await;
        }
    }
    assert_eq!(watcher.payloads(6).await, ["before"; 6]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partly_allowed_subscriptions_are_filtered_if_configured() {
    let world = Brokers::formed(Config::default()).await;
    world
        .set_policy(
            r##"
            [settings]
            wide_subscriptions = "filter"
            [role.everyone]
            rules = [{ deny = "subscribe", topic = "home/safe/#" }, { allow = "all" }]"##,
        )
        .await;
    let mut publisher = world.client(1, "publisher").await;
    let topics = ["home/safe/door", "home/hall", "home/safe", "home"];
    let mut id = 0;
    let mut send = async |publisher: &mut Client, text: &str, retain| {
        for topic in topics {
            for qos in [QoS::AtMostOnce, QoS::AtLeastOnce] {
                id += 1;
                let message = publish(topic, &format!("{text} {topic}"), qos, id);
                publisher.offer(Publish { retain, ..message });
            }
        }
        let acknowledged = publisher.accepted.len() + topics.len();
        publisher.until("all are acknowledged", |client| client.accepted.len() >= acknowledged).await;
    };
    send(&mut publisher, "old", true).await;
    let mut clients = vec![world.client(1, "here").await, world.client(2, "there").await];
    clients.push(world.durable(3, "durable").await);
    for client in &mut clients {
        assert_eq!(subscribe(client, "home/#").await, ReasonCode::GrantedQoS1);
        assert_eq!(subscribe(client, "home/safe/#").await, ReasonCode::NotAuthorized);
        assert_eq!(
            subscribe(client, "$share/g/home/#").await,
            ReasonCode::NotAuthorized,
            "shared subscriptions are never filtered"
        );
    }
    send(&mut publisher, "new", false).await;
    for client in &mut clients {
        let mut got = client.payloads(6).await;
        got.sort_unstable();
        let twice = ["new home", "new home", "new home/hall", "new home/hall"];
        assert_eq!(got, [&twice[..], &["old home", "old home/hall"]].concat());
    }
    world.shutdown().await;
}

/// Returns a policy that allows everything except what the given rules deny.
fn allow_all_except(deny: &str) -> String {
    format!("[role.everyone]\nrules = [{deny}, {{ allow = \"all\" }}]")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policy_change_applies_to_connected_clients_and_queued_messages() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    let mut clients = vec![world.client(1, "here").await, world.client(2, "there").await];
    clients.push(world.durable(3, "durable").await);
    for client in &mut clients {
        subscribe(client, "t/#").await;
    }
    let mut id = 0;
    let mut send = async |publisher: &mut Client, topic: &str, text: &str| {
        id += 1;
        publisher.publish_accepted(publish(topic, text, QoS::AtLeastOnce, id)).await
    };
    // These messages stay queued, because no client reads yet.
    assert_eq!(send(&mut publisher, "t/a", "waits").await, ReasonCode::Success);
    assert_eq!(send(&mut publisher, "t/b", "waits too").await, ReasonCode::Success);
    world
        .set_policy(&allow_all_except(
            r#"{ deny = "subscribe", topic = "t/a" }, { deny = "publish", topic = "t/c" }"#,
        ))
        .await;
    assert_eq!(send(&mut publisher, "t/a", "new").await, ReasonCode::Success);
    assert_eq!(send(&mut publisher, "t/c", "refused").await, ReasonCode::NotAuthorized);
    send(&mut publisher, "t/b", "end").await;
    for client in &mut clients {
        assert_eq!(client.payloads(2).await, ["waits too", "end"]);
    }
    world.set_policy("").await;
    send(&mut publisher, "t/a", "allowed again").await;
    assert_eq!(send(&mut publisher, "t/c", "this too").await, ReasonCode::Success);
    for client in &mut clients {
        assert_eq!(client.payloads(4).await[2..], ["allowed again", "this too"]);
        assert_eq!(client.attachment.kicked(), None, "no client may be disconnected");
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shared_and_exclusive_subscriptions_are_revoked() {
    let world = Brokers::formed(Config::default()).await;
    let shared = "$share/g/t";
    let exclusive = "$exclusive/t";
    let mut publisher = world.client(1, "publisher").await;
    let mut members = [world.client(1, "member").await, world.durable(2, "durable").await];
    for (member, filter) in members.iter_mut().zip([shared, exclusive]) {
        assert_eq!(subscribe(member, filter).await, ReasonCode::GrantedQoS1);
    }
    let mut other = world.client(3, "other").await;
    assert_eq!(subscribe(&mut other, exclusive).await, ReasonCode::QuotaExceeded);
    publisher.publish_accepted(publish("t", "waits", QoS::AtLeastOnce, 1)).await;
    assert_eq!(subscribe(&mut other, shared).await, ReasonCode::GrantedQoS1);
    let deny = |id: &str| format!("{{ deny = \"subscribe\", topic = \"t\", client_id = \"{id}\" }}");
    world.set_policy(&allow_all_except(&[deny("member"), deny("durable")].join(", "))).await;
    for mut member in members {
        assert_eq!(member.kicked().await, ReasonCode::NotAuthorized);
        assert!(member.taken.is_empty(), "{:?}", member.taken_payloads());
        member.disconnect().await;
    }
    assert_eq!(other.payloads(1).await, ["waits"], "the denied member's message must go to another member");
    assert_eq!(
        subscribe(&mut other, exclusive).await,
        ReasonCode::GrantedQoS1,
        "the filter must have been released"
    );
    let mut durable = world.durable(2, "durable").await;
    assert!(durable.session_present);
    publisher.publish_accepted(publish("t", "later", QoS::AtLeastOnce, 2)).await;
    subscribe(&mut durable, "fence").await;
    publisher.publish_accepted(publish("fence", "fence", QoS::AtLeastOnce, 3)).await;
    assert_eq!(durable.payloads(1).await, ["fence"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_session_is_subject_to_the_current_policy() {
    let world = Brokers::formed(Config::default()).await;
    let mut offline = world.durable(2, "away").await;
    for filter in ["$share/g/t", "$exclusive/t", "t"] {
        assert_eq!(subscribe(&mut offline, filter).await, ReasonCode::GrantedQoS1);
    }
    offline.disconnect().await;
    let mut publisher = world.client(1, "publisher").await;
    publisher.publish_accepted(publish("t", "secret", QoS::AtLeastOnce, 1)).await;
    world.set_policy(&allow_all_except(r#"{ deny = "subscribe", topic = "t", client_id = "away" }"#)).await;
    let mut offline = world.durable(3, "away").await;
    assert!(offline.session_present);
    let mut other = world.client(1, "other").await;
    assert_eq!(subscribe(&mut other, "$exclusive/t").await, ReasonCode::GrantedQoS1);
    subscribe(&mut offline, "fence").await;
    publisher.publish_accepted(publish("fence", "fence", QoS::AtLeastOnce, 2)).await;
    assert_eq!(offline.payloads(1).await, ["fence"]);
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_or_disabled_user_is_disconnected() {
    let world = Brokers::formed(Config::default()).await;
    let users =
        |more: &str| format!("[user.anna]\n[user.bert]\n{more}\n[user.carl]\nclient_ids = [\"carl-*\"]");
    world.set_policy(&users("")).await;
    let mut clients = Vec::new();
    for (node, user) in [(1, "anna"), (2, "bert"), (3, "nobody of the cluster")] {
        clients.push(world.user(node, connect(user), user).await);
    }
    world.set_policy(&users("disabled = true").replace("[user.anna]", "")).await;
    for client in &mut clients[..2] {
        assert_eq!(client.kicked().await, ReasonCode::NotAuthorized);
    }
    let accepted = clients[2].publish_accepted(publish("t", "x", QoS::AtLeastOnce, 1)).await;
    assert_eq!(accepted, ReasonCode::NoMatchingSubscribers);
    for (id, user, expected) in [
        ("b", "bert", Some(AttachError::Excluded)),
        ("c", "carl", Some(AttachError::Excluded)),
        ("carl-1", "carl", None),
        ("a", "anna", None),
    ] {
        let identity = Identity { user: Some(user.into()), proof: Proof::Certificate, ..Identity::default() };
        let attached = world.app(1).attach(&connect(id), identity).await;
        assert_eq!(attached.err(), expected, "{id}");
    }
    world.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn banned_client_is_disconnected_but_keeps_its_queue() {
    let world = Brokers::formed(Config::default()).await;
    let mut publisher = world.client(1, "publisher").await;
    let mut banned = world.durable(2, "banned").await;
    subscribe(&mut banned, "t").await;
    publisher.publish_accepted(publish("t", "waits", QoS::AtLeastOnce, 1)).await;
    let on = BanTarget::ClientId("banned".into());
    world.change(vec![Change::Ban(on.clone(), Some(Arc::new(Ban::default())))]).await;
    banned.offer(publish("t", "refused", QoS::AtLeastOnce, 1));
    assert_eq!(banned.kicked().await, ReasonCode::Banned);
    assert_eq!(banned.taken_payloads(), [""; 0]);
    banned.disconnect().await;
    publisher.publish_accepted(publish("t", "waits too", QoS::AtLeastOnce, 2)).await;
    for node in 1..=3 {
        let refused = world.app(node).attach(&connect_durable("banned"), Identity::default()).await;
        assert_eq!(refused.err(), Some(AttachError::Banned));
    }
    world.change(vec![Change::Ban(on, None)]).await;
    let mut resumed = world.durable(3, "banned").await;
    assert!(resumed.session_present);
    assert_eq!(resumed.payloads(2).await, ["waits", "waits too"]);
    world.shutdown().await;
}
