//! `zwerm ctl why` names the cause of a message that third-party clients really did not receive.
//!
//! Subscribers connect to node 2, and all questions go to node 1. To show that a message did not arrive, a subscriber
//! waits for a later one from the same publisher.

mod losses;
mod obstacles;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_harness::ctl::{ctl, ctl_json};
use zwerm_harness::{
    Client, Cluster, DEADLINE, Message, MosquittoSub, Options, QoS, Version, get, mosquitto_pub, until_ok,
};

const WINDOW: usize = 4;
const SETTINGS: [&str; 6] = [
    "mqtt.max_inflight=4",
    "mqtt.max_queued_messages=10",
    "mqtt.session_queue_messages=10",
    "mqtt.max_inflight_qos2_v3=2",
    "mqtt.max_packet_size=64KiB",
    "mqtt.validate_payload_format=true",
];

#[tokio::test]
async fn why_names_each_cause_of_a_missing_message() -> Result<()> {
    let cluster = Cluster::start_with(3, &SETTINGS).await?;
    let publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    let mut scenario = Scenario { cluster, publisher };
    healthy_client(&mut scenario).await.context("a healthy client")?;
    no_session(&mut scenario).await.context("no session")?;
    expired_session(&mut scenario).await.context("an expired session")?;
    wrong_filters(&mut scenario).await.context("wrong filters")?;
    no_local(&mut scenario).await.context("No Local")?;
    other_member(&mut scenario).await.context("another member of the group")?;
    acl_denials(&mut scenario).await.context("ACL denials")?;
    queued_and_overflowed(&mut scenario).await.context("a persistent queue")?;
    full_window_and_mailbox(&mut scenario).await.context("a full window and mailbox")?;
    expired_message(&mut scenario).await.context("an expired message")?;
    too_large_and_banned(&mut scenario).await.context("a large message and a ban")?;
    losses::lost_sessions(&mut scenario).await.context("lost sessions")?;
    losses::qos0_while_away(&mut scenario).await.context("QoS 0 while away")?;
    losses::failed_publishes(&mut scenario).await.context("failed publishes")?;
    obstacles::subscriptions(&mut scenario).await.context("special subscriptions")?;
    obstacles::unacknowledged(&mut scenario).await.context("unacknowledged messages")?;
    obstacles::locked_out(&mut scenario).await.context("a user who is locked out")?;
    publisher_node_down(&mut scenario).await.context("the publisher's node is down")?;
    losses::restarted_node(&mut scenario).await.context("a restarted node")?;
    obstacles::no_quorum(&mut scenario).await.context("no quorum")?;
    scenario.cluster.finish().await
}

struct Scenario {
    cluster: Cluster,
    publisher: Client,
}

impl Scenario {
    fn options(&self, id: &str) -> Options {
        Options::new(self.cluster.mqtt(2), id, Version::V5)
    }

    async fn publish(&mut self, topic: &str, payload: &str) -> Result<()> {
        self.publisher.publish(topic, payload.as_bytes(), QoS::One, false).await
    }

    /// Returns the payloads that a subscriber receives before a marker that is published now.
    async fn received(&mut self, subscriber: &mut Client) -> Result<Vec<String>> {
        subscriber.subscribe("fence", QoS::One).await?;
        self.publish("fence", "fence").await?;
        let messages = subscriber.until_fence("fence").await?;
        subscriber.unsubscribe("fence").await?;
        Ok(messages.iter().map(Message::text).collect())
    }

    async fn expect_nothing(&mut self, subscriber: &mut Client) -> Result<()> {
        let received = self.received(subscriber).await?;
        ensure!(received.is_empty(), "the subscriber received {received:?}");
        Ok(())
    }

    /// Waits until the API names `cause` with `words` in its answer, and checks that the command prints them too.
    /// `question` is the client, the topic and optionally the publisher. An empty cause stands for none.
    async fn expect(&self, question: &[&str], cause: &str, words: &str) -> Result<Value> {
        let client = question[0];
        let topic = question[1];
        let publisher = question.get(2);
        let named = publisher.map(|publisher| format!("&publisher={publisher}")).unwrap_or_default();
        let path = format!("/api/v1/clients/{client}/why?topic={topic}{named}");
        let (explanation, _) =
            until_ok(&format!("the cause {cause:?} with {words:?}"), DEADLINE, async || {
                let explanation: Value =
                    serde_json::from_str(&get(self.cluster.node(1).http(), &path).await?.body)?;
                let is_expected = explanation["cause"].as_str().unwrap_or_default() == cause
                    && explanation["answer"].as_str().is_some_and(|answer| answer.contains(words));
                ensure!(is_expected, "the last response was {explanation}");
                Ok(explanation)
            })
            .await?;
        let mut arguments = vec!["why", client, topic];
        arguments.extend(publisher.into_iter().flat_map(|publisher| ["--publisher", publisher]));
        let output = ctl(&self.cluster, 1, &arguments).await?;
        let printed = String::from_utf8_lossy(&output.stdout);
        println!("$ zwerm ctl {}\n{printed}", arguments.join(" "));
        let unwrapped = printed.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(unwrapped.contains(words), "{words:?} is not in {output:?}");
        Ok(explanation)
    }
}

async fn subscribe(options: Options, filter: &str) -> Result<Client> {
    let mut client = Client::connect(options).await?;
    client.subscribe(filter, QoS::One).await?;
    Ok(client)
}

async fn healthy_client(scenario: &mut Scenario) -> Result<()> {
    let mut client = subscribe(scenario.options("healthy"), "plant/#").await?;
    scenario.publisher.publish("plant/1", b"arrives", QoS::One, true).await?;
    ensure!(client.next().await?.text() == "arrives");
    let explanation = scenario.expect(&["healthy", "plant/1"], "", "Nothing prevents `healthy`").await?;
    ensure!(explanation["result"] == "ok", "{explanation}");
    ensure!(explanation["checks"].to_string().contains("was published by `publisher`"), "{explanation}");
    let invalid = get(scenario.cluster.node(1).http(), "/api/v1/clients/healthy/why?topic=plant/%23").await?;
    ensure!(invalid.status == 400 && invalid.body.contains("wildcard"), "{invalid:?}");
    Ok(())
}

async fn no_session(scenario: &mut Scenario) -> Result<()> {
    scenario.expect(&["stranger", "clean/1"], "no_session", "has no session").await?;
    subscribe(scenario.options("clean"), "clean/#").await?.close().await?;
    scenario.publish("clean/1", "lost").await?;
    scenario.expect(&["clean", "clean/1"], "no_session", "Its clean session ended").await?;
    let mut returned = Client::connect(scenario.options("clean")).await?;
    scenario.expect_nothing(&mut returned).await?;
    scenario.expect(&["clean", "clean/1"], "no_matching_filter", "may not have subscribed again").await?;
    Ok(())
}

async fn expired_session(scenario: &mut Scenario) -> Result<()> {
    let session = ["-i", "brief", "-c", "-x", "1"];
    MosquittoSub::start(scenario.cluster.mqtt(2), "5", "brief/#", 1, &session).await?.kill().await?;
    scenario.publish("brief/1", "lost").await?;
    scenario.expect(&["brief", "brief/1"], "session_expired", "The session of `brief` expired").await?;
    let mut returned = Client::connect(scenario.options("brief").durable()).await?;
    ensure!(!returned.session_present());
    scenario.expect_nothing(&mut returned).await
}

async fn wrong_filters(scenario: &mut Scenario) -> Result<()> {
    for (id, filter, cause, words) in [
        ("wrong", "site/5/#", "no_matching_filter", "has `5` at level 2, where the topic has `4`"),
        ("short", "site/4/+", "filter_too_short", "`site/4/+`, is one level too short"),
    ] {
        let mut client = subscribe(scenario.options(id), filter).await?;
        scenario.publish("site/4/line/2", "lost").await?;
        scenario.expect_nothing(&mut client).await?;
        scenario.expect(&[id, "site/4/line/2"], cause, words).await?;
    }
    Ok(())
}

async fn no_local(scenario: &mut Scenario) -> Result<()> {
    let mut client = Client::connect(scenario.options("echo")).await?;
    client.subscribe_no_local("echo/#").await?;
    client.publish("echo/1", b"lost", QoS::One, false).await?;
    scenario.expect_nothing(&mut client).await?;
    scenario.expect(&["echo", "echo/1"], "no_local", "with No Local").await?;
    let explanation = scenario.expect(&["echo", "echo/1", "echo"], "no_local", "its own messages").await?;
    ensure!(explanation["result"] == "failed", "{explanation}");
    scenario.expect(&["echo", "echo/1", "publisher"], "", "Nothing prevents").await?;
    Ok(())
}

async fn other_member(scenario: &mut Scenario) -> Result<()> {
    let filter = "$share/workers/jobs/#";
    let mut idle = subscribe(scenario.options("idle"), filter).await?;
    // The default strategy prefers a member on the publisher's node.
    let mut busy = subscribe(Options::new(scenario.cluster.mqtt(1), "busy", Version::V311), filter).await?;
    scenario.publish("jobs/1", "job").await?;
    ensure!(busy.next().await?.text() == "job");
    scenario.expect_nothing(&mut idle).await?;
    scenario.expect(&["idle", "jobs/1"], "shared_subscription", "The other member is `busy`").await?;
    Ok(())
}

async fn acl_denials(scenario: &mut Scenario) -> Result<()> {
    let mut early = subscribe(scenario.options("early"), "safe/#").await?;
    subscribe(scenario.options("away").durable(), "safe/#").await?.close().await?;
    ctl_json(&scenario.cluster, 1, &["role", "deny", "everyone", "subscribe", "safe/#", "--first"]).await?;
    scenario.publish("safe/1", "lost").await?;
    scenario.expect_nothing(&mut early).await?;
    scenario.expect(&["early", "safe/1"], "acl_denied", "role everyone, rule 1").await?;
    scenario.expect(&["away", "safe/1"], "acl_denied", "the ACL may not allow it").await?;
    let refusals = get(scenario.cluster.node(2).http(), "/api/v1/access/refusals").await?;
    ensure!(
        refusals.status == 200 && !refusals.body.contains("early"),
        "asking recorded a denial: {refusals:?}"
    );

    let mut late = Client::connect(scenario.options("late")).await?;
    ensure!(late.subscribe("safe/+", QoS::One).await.is_err());
    scenario.expect(&["late", "safe/1"], "acl_denied", "denied its subscription to `safe/+`").await?;

    let mut listener = subscribe(scenario.options("listener"), "orders/#").await?;
    ctl_json(&scenario.cluster, 1, &["role", "deny", "everyone", "publish", "orders/#", "--first"]).await?;
    mosquitto_pub(scenario.cluster.mqtt(3), "311", "orders/1", 1, &["lost".into()], &["-i", "shop"]).await?;
    scenario.expect_nothing(&mut listener).await?;
    scenario.expect(&["listener", "orders/1"], "acl_denied", "denied a message from `shop`").await?;
    scenario.expect(&["listener", "orders/1", "publisher"], "acl_denied", "not allowed to publish").await?;
    Ok(())
}

async fn queued_and_overflowed(scenario: &mut Scenario) -> Result<()> {
    subscribe(scenario.options("sleeper").durable(), "mail/#").await?.close().await?;
    scenario.expect(&["sleeper", "mail/1"], "offline", "but not QoS 0 messages").await?;
    scenario.publish("mail/other", "first").await?;
    scenario.publish("mail/1", "second").await?;
    let explanation = scenario.expect(&["sleeper", "mail/1"], "queued", "is still queued").await?;
    ensure!(explanation["checks"].to_string().contains("has 1 message ahead of it"), "{explanation}");
    for _ in 0..10 {
        scenario.publish("mail/other", "filler").await?;
    }
    scenario.expect(&["sleeper", "mail/1"], "queue_full", "is at its limit of 10 messages").await?;
    let mut returned = Client::connect(scenario.options("sleeper").durable()).await?;
    for _ in 0..10 {
        ensure!(returned.next().await?.text() == "filler");
    }
    scenario
        .expect(&["sleeper", "mail/1"], "queue_full", "was full, and has dropped at least 2 messages")
        .await?;
    Ok(())
}

async fn full_window_and_mailbox(scenario: &mut Scenario) -> Result<()> {
    let mut client = subscribe(scenario.options("stuck").manual_acks(), "slow/#").await?;
    let mut unacknowledged = Vec::new();
    for _ in 0..WINDOW {
        scenario.publish("slow/other", "unacknowledged").await?;
        unacknowledged.push(client.next().await?);
    }
    scenario.publisher.publish("slow/1", b"lost", QoS::Zero, false).await?;
    scenario.expect(&["stuck", "slow/1"], "window_full", "has not acknowledged 4 messages").await?;
    for _ in 0..20 {
        scenario.publisher.publish("slow/1", b"filler", QoS::Zero, false).await?;
    }
    scenario.expect(&["stuck", "slow/1"], "mailbox_full", "its mailbox").await?;
    for message in &unacknowledged {
        client.acknowledge(message).await?;
    }
    let received = scenario.received(&mut client).await?;
    ensure!(!received.is_empty() && received.iter().all(|payload| payload == "filler"), "{received:?}");
    Ok(())
}

async fn expired_message(scenario: &mut Scenario) -> Result<()> {
    subscribe(scenario.options("tardy").durable(), "news/#").await?.close().await?;
    let expiry = ["-D", "publish", "message-expiry-interval", "3"];
    mosquitto_pub(scenario.cluster.mqtt(3), "5", "news/1", 1, &["lost".into()], &expiry).await?;
    scenario.expect(&["tardy", "news/1"], "message_expired", "while it was queued").await?;
    let mut returned = Client::connect(scenario.options("tardy").durable()).await?;
    scenario.expect_nothing(&mut returned).await?;
    scenario.expect(&["tardy", "news/1"], "message_expired", "expired before it could be sent").await?;
    // The drop is still known when its connection has ended.
    returned.close().await?;
    scenario.expect(&["tardy", "news/1"], "message_expired", "expired before it could be sent").await?;
    Ok(())
}

async fn too_large_and_banned(scenario: &mut Scenario) -> Result<()> {
    let limit = ["-i", "tiny", "-D", "connect", "maximum-packet-size", "100"];
    let mut client = MosquittoSub::start(scenario.cluster.mqtt(2), "5", "files/#", 1, &limit).await?;
    scenario.publish("files/1", &"x".repeat(200)).await?;
    scenario.publish("files/2", "small").await?;
    ensure!(client.next().await?.ends_with("small"));
    scenario.expect(&["tiny", "files/1"], "message_too_large", "Maximum Packet Size").await?;
    ctl_json(&scenario.cluster, 1, &["ban", "add", "--client-id", "tiny", "--for", "1h"]).await?;
    scenario.expect(&["tiny", "files/1"], "banned", "it is banned").await?;
    Ok(())
}

async fn publisher_node_down(scenario: &mut Scenario) -> Result<()> {
    let mut client = subscribe(scenario.options("display"), "weather/#").await?;
    let on_node_3 = |id| Options::new(scenario.cluster.mqtt(3), id, Version::V5);
    let mut clean = Client::connect(on_node_3("vane")).await?;
    let _persistent = Client::connect(on_node_3("gauge").durable()).await?;
    clean.publish("weather/1", b"arrives", QoS::One, false).await?;
    ensure!(client.next().await?.text() == "arrives");
    scenario.cluster.node_mut(3).kill().await?;
    ensure!(clean.publish("weather/1", b"lost", QoS::One, false).await.is_err());
    let explanation = scenario.expect(&["display", "weather/1"], "node_down", "node-3 went down").await?;
    ensure!(explanation["missing"][0]["name"] == "node-3", "{explanation}");
    scenario.expect_nothing(&mut client).await?;
    scenario.expect(&["display", "weather/1", "gauge"], "node_down", "was last connected to node-3").await?;
    scenario.expect(&["display", "weather/1", "vane"], "node_down", "may have lost its connection").await?;
    // The outage does not hide a definite cause.
    scenario.expect(&["display", "climate/1"], "no_matching_filter", "No subscription of `display`").await?;
    Ok(())
}
