//! `zwerm ctl why` names the cause of a message that third-party clients really did not receive.
//!
//! Subscribers connect to node 2, and all questions go to node 1. To show that a message did not arrive, a subscriber
//! waits for a later one from the same publisher.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use zwerm_harness::{
    Client, Cluster, DEADLINE, Message, MosquittoSub, Options, QoS, Version, get, mosquitto_pub, until,
};

use zwerm_harness::ctl::{ctl, ctl_json};

const WINDOW: usize = 4;
const SETTINGS: [&str; 3] =
    ["mqtt.max_inflight=4", "mqtt.max_queued_messages=10", "mqtt.session_queue_messages=10"];

#[tokio::test]
async fn why_names_each_cause_of_a_missing_message() -> Result<()> {
    let cluster = Cluster::start_with(3, &SETTINGS).await?;
    let publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    let mut scene = Scene { cluster, publisher };
    healthy_client(&mut scene).await.context("a healthy client")?;
    no_session(&mut scene).await.context("no session")?;
    expired_session(&mut scene).await.context("an expired session")?;
    wrong_filters(&mut scene).await.context("wrong filters")?;
    no_local(&mut scene).await.context("No Local")?;
    other_member(&mut scene).await.context("another member of the group")?;
    acl_denials(&mut scene).await.context("ACL denials")?;
    queued_and_overflowed(&mut scene).await.context("a persistent queue")?;
    full_window_and_mailbox(&mut scene).await.context("a full window and mailbox")?;
    expired_message(&mut scene).await.context("an expired message")?;
    too_large_and_banned(&mut scene).await.context("a large message and a ban")?;
    publisher_node_down(&mut scene).await.context("the publisher's node is down")?;
    scene.cluster.finish().await
}

struct Scene {
    cluster: Cluster,
    publisher: Client,
}

impl Scene {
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
        let mut last = String::new();
        let found = until(&format!("the cause {cause:?} with {words:?}"), DEADLINE, async || {
            last = get(self.cluster.node(1).http(), &path).await.ok()?.body;
            let explanation: Value = serde_json::from_str(&last).ok()?;
            let is_expected = explanation["cause"].as_str().unwrap_or_default() == cause
                && explanation["answer"].as_str()?.contains(words);
            is_expected.then_some(explanation)
        })
        .await;
        let (explanation, _) = found.with_context(|| format!("the last response was {last}"))?;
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

async fn healthy_client(scene: &mut Scene) -> Result<()> {
    let mut client = subscribe(scene.options("healthy"), "plant/#").await?;
    scene.publisher.publish("plant/1", b"arrives", QoS::One, true).await?;
    ensure!(client.next().await?.text() == "arrives");
    let explanation = scene.expect(&["healthy", "plant/1"], "", "Nothing prevents `healthy`").await?;
    ensure!(explanation["result"] == "ok", "{explanation}");
    ensure!(explanation["checks"].to_string().contains("was published by `publisher`"), "{explanation}");
    let invalid = get(scene.cluster.node(1).http(), "/api/v1/clients/healthy/why?topic=plant/%23").await?;
    ensure!(invalid.status == 400 && invalid.body.contains("wildcard"), "{invalid:?}");
    Ok(())
}

async fn no_session(scene: &mut Scene) -> Result<()> {
    scene.expect(&["stranger", "clean/1"], "no_session", "has no session").await?;
    subscribe(scene.options("clean"), "clean/#").await?.close().await?;
    scene.publish("clean/1", "lost").await?;
    scene.expect(&["clean", "clean/1"], "no_session", "Its clean session ended").await?;
    let mut returned = Client::connect(scene.options("clean")).await?;
    scene.expect_nothing(&mut returned).await?;
    scene.expect(&["clean", "clean/1"], "no_matching_filter", "may not have subscribed again").await?;
    Ok(())
}

async fn expired_session(scene: &mut Scene) -> Result<()> {
    let session = ["-i", "brief", "-c", "-x", "1"];
    MosquittoSub::start(scene.cluster.mqtt(2), "5", "brief/#", 1, &session).await?.kill().await?;
    scene.publish("brief/1", "lost").await?;
    scene.expect(&["brief", "brief/1"], "session_expired", "The session of `brief` expired").await?;
    let mut returned = Client::connect(scene.options("brief").durable()).await?;
    ensure!(!returned.session_present());
    scene.expect_nothing(&mut returned).await
}

async fn wrong_filters(scene: &mut Scene) -> Result<()> {
    for (id, filter, cause, words) in [
        ("wrong", "site/5/#", "no_matching_filter", "has `5` at level 2, where the topic has `4`"),
        ("short", "site/4/+", "filter_too_short", "`site/4/+`, is one level too short"),
    ] {
        let mut client = subscribe(scene.options(id), filter).await?;
        scene.publish("site/4/line/2", "lost").await?;
        scene.expect_nothing(&mut client).await?;
        scene.expect(&[id, "site/4/line/2"], cause, words).await?;
    }
    Ok(())
}

async fn no_local(scene: &mut Scene) -> Result<()> {
    let mut client = Client::connect(scene.options("echo")).await?;
    client.subscribe_no_local("echo/#").await?;
    client.publish("echo/1", b"lost", QoS::One, false).await?;
    scene.expect_nothing(&mut client).await?;
    scene.expect(&["echo", "echo/1"], "no_local", "with No Local").await?;
    let explanation = scene.expect(&["echo", "echo/1", "echo"], "no_local", "its own messages").await?;
    ensure!(explanation["result"] == "failed", "{explanation}");
    scene.expect(&["echo", "echo/1", "publisher"], "", "Nothing prevents").await?;
    Ok(())
}

async fn other_member(scene: &mut Scene) -> Result<()> {
    let filter = "$share/workers/jobs/#";
    let mut idle = subscribe(scene.options("idle"), filter).await?;
    // The default strategy prefers a member on the publisher's node.
    let mut busy = subscribe(Options::new(scene.cluster.mqtt(1), "busy", Version::V311), filter).await?;
    scene.publish("jobs/1", "job").await?;
    ensure!(busy.next().await?.text() == "job");
    scene.expect_nothing(&mut idle).await?;
    scene.expect(&["idle", "jobs/1"], "shared_subscription", "The other member is `busy`").await?;
    Ok(())
}

async fn acl_denials(scene: &mut Scene) -> Result<()> {
    let mut early = subscribe(scene.options("early"), "safe/#").await?;
    subscribe(scene.options("away").durable(), "safe/#").await?.close().await?;
    ctl_json(&scene.cluster, 1, &["role", "deny", "everyone", "subscribe", "safe/#", "--first"]).await?;
    scene.publish("safe/1", "lost").await?;
    scene.expect_nothing(&mut early).await?;
    scene.expect(&["early", "safe/1"], "acl_denied", "role everyone, rule 1").await?;
    scene.expect(&["away", "safe/1"], "acl_denied", "the ACL may not allow it").await?;
    let refusals = get(scene.cluster.node(2).http(), "/api/v1/access/refusals").await?;
    ensure!(
        refusals.status == 200 && !refusals.body.contains("early"),
        "asking recorded a denial: {refusals:?}"
    );

    let mut late = Client::connect(scene.options("late")).await?;
    ensure!(late.subscribe("safe/+", QoS::One).await.is_err());
    scene.expect(&["late", "safe/1"], "acl_denied", "denied its subscription to `safe/+`").await?;

    let mut listener = subscribe(scene.options("listener"), "orders/#").await?;
    ctl_json(&scene.cluster, 1, &["role", "deny", "everyone", "publish", "orders/#", "--first"]).await?;
    mosquitto_pub(scene.cluster.mqtt(3), "311", "orders/1", 1, &["lost".into()], &["-i", "shop"]).await?;
    scene.expect_nothing(&mut listener).await?;
    scene.expect(&["listener", "orders/1"], "acl_denied", "denied a message from `shop`").await?;
    scene.expect(&["listener", "orders/1", "publisher"], "acl_denied", "not allowed to publish").await?;
    Ok(())
}

async fn queued_and_overflowed(scene: &mut Scene) -> Result<()> {
    subscribe(scene.options("sleeper").durable(), "mail/#").await?.close().await?;
    scene.expect(&["sleeper", "mail/1"], "offline", "but not QoS 0 messages").await?;
    scene.publish("mail/other", "first").await?;
    scene.publish("mail/1", "second").await?;
    let explanation = scene.expect(&["sleeper", "mail/1"], "queued", "is still queued").await?;
    ensure!(explanation["checks"].to_string().contains("has 1 message ahead of it"), "{explanation}");
    for _ in 0..10 {
        scene.publish("mail/other", "filler").await?;
    }
    scene.expect(&["sleeper", "mail/1"], "queue_full", "is at its limit of 10 messages").await?;
    let mut returned = Client::connect(scene.options("sleeper").durable()).await?;
    for _ in 0..10 {
        ensure!(returned.next().await?.text() == "filler");
    }
    scene
        .expect(&["sleeper", "mail/1"], "queue_full", "was full, and has dropped at least 2 messages")
        .await?;
    Ok(())
}

async fn full_window_and_mailbox(scene: &mut Scene) -> Result<()> {
    let mut client = subscribe(scene.options("stuck").manual_acks(), "slow/#").await?;
    let mut unacknowledged = Vec::new();
    for _ in 0..WINDOW {
        scene.publish("slow/other", "unacknowledged").await?;
        unacknowledged.push(client.next().await?);
    }
    scene.publisher.publish("slow/1", b"lost", QoS::Zero, false).await?;
    scene.expect(&["stuck", "slow/1"], "window_full", "has not acknowledged 4 messages").await?;
    for _ in 0..20 {
        scene.publisher.publish("slow/1", b"filler", QoS::Zero, false).await?;
    }
    scene.expect(&["stuck", "slow/1"], "mailbox_full", "its mailbox").await?;
    for message in &unacknowledged {
        client.acknowledge(message).await?;
    }
    let received = scene.received(&mut client).await?;
    ensure!(!received.is_empty() && received.iter().all(|payload| payload == "filler"), "{received:?}");
    Ok(())
}

async fn expired_message(scene: &mut Scene) -> Result<()> {
    subscribe(scene.options("tardy").durable(), "news/#").await?.close().await?;
    let expiry = ["-D", "publish", "message-expiry-interval", "3"];
    mosquitto_pub(scene.cluster.mqtt(3), "5", "news/1", 1, &["lost".into()], &expiry).await?;
    scene.expect(&["tardy", "news/1"], "message_expired", "while it was queued").await?;
    let mut returned = Client::connect(scene.options("tardy").durable()).await?;
    scene.expect_nothing(&mut returned).await?;
    scene.expect(&["tardy", "news/1"], "message_expired", "expired before it could be sent").await?;
    // The drop is still known when its connection has ended.
    returned.close().await?;
    scene.expect(&["tardy", "news/1"], "message_expired", "expired before it could be sent").await?;
    Ok(())
}

async fn too_large_and_banned(scene: &mut Scene) -> Result<()> {
    let limit = ["-i", "tiny", "-D", "connect", "maximum-packet-size", "100"];
    let mut client = MosquittoSub::start(scene.cluster.mqtt(2), "5", "files/#", 1, &limit).await?;
    scene.publish("files/1", &"x".repeat(200)).await?;
    scene.publish("files/2", "small").await?;
    ensure!(client.next().await?.ends_with("small"));
    scene.expect(&["tiny", "files/1"], "message_too_large", "Maximum Packet Size").await?;
    ctl_json(&scene.cluster, 1, &["ban", "add", "--client-id", "tiny", "--for", "1h"]).await?;
    scene.expect(&["tiny", "files/1"], "banned", "it is banned").await?;
    Ok(())
}

async fn publisher_node_down(scene: &mut Scene) -> Result<()> {
    let mut client = subscribe(scene.options("display"), "weather/#").await?;
    let on_node_3 = |id| Options::new(scene.cluster.mqtt(3), id, Version::V5);
    let mut clean = Client::connect(on_node_3("vane")).await?;
    let _persistent = Client::connect(on_node_3("gauge").durable()).await?;
    clean.publish("weather/1", b"arrives", QoS::One, false).await?;
    ensure!(client.next().await?.text() == "arrives");
    scene.cluster.node_mut(3).kill().await?;
    ensure!(clean.publish("weather/1", b"lost", QoS::One, false).await.is_err());
    let explanation = scene.expect(&["display", "weather/1"], "node_down", "node-3 went down").await?;
    ensure!(explanation["missing"][0]["name"] == "node-3", "{explanation}");
    scene.expect_nothing(&mut client).await?;
    scene.expect(&["display", "weather/1", "gauge"], "node_down", "was last connected to node-3").await?;
    scene.expect(&["display", "weather/1", "vane"], "node_down", "may have lost its connection").await?;
    // The outage does not hide a definite cause.
    scene.expect(&["display", "climate/1"], "no_matching_filter", "No subscription of `display`").await?;
    Ok(())
}
