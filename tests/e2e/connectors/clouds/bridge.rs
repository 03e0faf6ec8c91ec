//! The bridge, as the guide configures it, against the strict server of each MQTT service.

use std::collections::BTreeMap;
use std::time::SystemTime;

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::Certificates;
use zwerm_wire::{MessageProperties, Publish, QoS};

use super::plain::{correlated, sized, user_property, with_properties};
use crate::connectors::harness::{
    ConnectorCluster, Publisher, Sequence, Subscriber, number_of, publish_each,
};
use crate::connectors::manual::example;
use crate::connectors::strict::services::{self, DEVICE_KEY, HOST, PASSWORD};
use crate::connectors::strict::{Rule, Rules, StrictBroker};

/// The number of outbound messages. It exceeds what the clouds accept at once, and what they accept in two seconds.
const BACKLOG: u64 = 300;
/// The length of the prefix that the examples add to a topic.
const PREFIX_BYTES: usize = "site-4/".len();

/// A node with one bridge, and the server that it connects to.
struct Site {
    cluster: ConnectorCluster,
    certificates: Certificates,
    broker: StrictBroker,
    name: &'static str,
    /// A remote topic that the bridge subscribes to.
    inbound_topic: &'static str,
}

impl Site {
    /// Applies the example `name`, with the local server's address and any other `changes`.
    async fn start(name: &'static str, rules: Rules, changes: &str) -> Result<Self> {
        let cluster = ConnectorCluster::start(1).await?;
        let certificates = Certificates::generate(cluster.secrets_dir())?;
        let broker = StrictBroker::start(rules, &certificates).await?;
        cluster.write_secret("password", PASSWORD)?;
        cluster.write_secret("device-key", BASE64_STANDARD.encode(DEVICE_KEY))?;
        let changes = format!("{}\n{changes}", address_of(&broker, &rules));
        cluster.apply(&example("clouds.md", name, &changes)?).await?;
        let site = Self { cluster, certificates, broker, name, inbound_topic: "site-4/commands/n" };
        let running = site.cluster.wait_for_state(name, ConnectorState::Running).await;
        running.with_context(|| format!("violations: {:?}", site.broker.state().violations))?;
        Ok(site)
    }

    /// Sends numbered messages in both directions, while the service first closes the connection and then loses the session.
    async fn exchange_across_reconnects(&self) -> Result<()> {
        let nodes = self.cluster.mqtt();
        let broker = &self.broker;
        let mut subscriber = Subscriber::start(&nodes, "subscriber", "commands/#").await?;
        let mut publisher = Publisher::start(&nodes, "publisher", "plant/n");
        // With a backlog, only the bridge's own limits hold it back.
        self.cluster.set_paused(self.name, true).await?;
        self.cluster.wait_for_state(self.name, ConnectorState::Paused).await?;
        publisher.publish_until(BACKLOG).await?;
        broker.send(self.inbound_topic, 1..=40).await?;
        broker.restart_connect_rate();
        self.cluster.set_paused(self.name, false).await?;
        subscriber.wait_for(40).await?;
        self.expect_numbered(BACKLOG).await?;

        broker.state().withholds_acknowledgments = true;
        publisher.publish_until(BACKLOG + 50).await?;
        broker.send(self.inbound_topic, 41..=80).await?;
        subscriber.wait_for(41).await?;
        broker.wait_for("messages in flight", |state| state.has_withheld).await?;
        broker.disconnect();
        broker.state().withholds_acknowledgments = false;
        subscriber.wait_for(80).await?;
        self.expect_numbered(BACKLOG + 50).await?;

        broker.state().sessions.clear();
        publisher.publish_until(BACKLOG + 60).await?;
        broker.send(self.inbound_topic, 81..=90).await?;
        subscriber.wait_for(90).await?;
        self.expect_numbered(BACKLOG + 60).await
    }

    async fn expect_numbered(&self, last: u64) -> Result<()> {
        let is_last = |message: &Publish| number_of(&message.payload).is_ok_and(|number| number == last);
        self.broker
            .wait_for(&format!("message {last}"), |state| state.received.last().is_some_and(is_last))
            .await?;
        let mut sequence = Sequence::default();
        self.broker
            .state()
            .received
            .iter()
            .try_for_each(|message| sequence.record(number_of(&message.payload)?))
    }

    /// Publishes messages that the service cannot take, each with the reason for skipping it, and then others that it can.
    /// Returns what the service has received.
    async fn skips_only(&self, unfit: Vec<(&str, Publish)>, mut fit: Vec<Publish>) -> Result<Vec<Publish>> {
        fit.extend([
            Publish { qos: QoS::ExactlyOnce, ..sized("plant/qos2", 2) },
            Publish { retain: true, ..sized("plant/retained", 3) },
            sized("plant/last", 4),
        ]);
        let mut reasons = BTreeMap::new();
        for (reason, _) in &unfit {
            *reasons.entry((*reason).to_owned()).or_insert(0) += 1;
        }
        self.broker.state().received.clear();
        let messages = unfit.into_iter().map(|(_, message)| message).chain(fit.clone());
        publish_each(self.cluster.mqtt()[0], messages).await?;
        let has_arrived =
            |received: &[Publish], sent: &Publish| received.iter().any(|m| m.payload == sent.payload);
        let all = "all messages that the service can take";
        self.broker.wait_for(all, |state| fit.iter().all(|sent| has_arrived(&state.received, sent))).await?;
        let is_counted = |row: &ConnectorRow| row.lag_messages == 0 && row.workers[0].skipped == reasons;
        self.cluster.wait_for(self.name, &format!("the skipped messages {reasons:?}"), is_counted).await?;
        Ok(self.broker.state().received.clone())
    }

    async fn finish(self) -> Result<()> {
        self.cluster.assert_not_disclosed(PASSWORD).await?;
        self.cluster.assert_not_disclosed("SharedAccessSignature").await?;
        self.cluster.finish().await?;
        self.broker.wait_for("the end", |_| true).await
    }
}

/// Returns the settings that point an example at a local server.
fn address_of(broker: &StrictBroker, rules: &Rules) -> String {
    let (scheme, ca) = if rules.uses_tls { ("mqtts", "ca = 'ca.pem'") } else { ("mqtt", "") };
    format!("address = '{scheme}://{HOST}:{}'\n{ca}", broker.port)
}

/// Returns a message whose remote topic has this many levels. Its payload identifies it.
fn with_levels(levels: usize) -> Publish {
    sized(&format!("plant{}", "/a".repeat(levels - 2)), levels)
}

/// Returns a message whose remote topic has this many bytes. Its payload identifies it.
fn with_topic_bytes(bytes: usize) -> Publish {
    sized(&format!("plant/{}", "a".repeat(bytes - PREFIX_BYTES - "plant/".len())), bytes)
}

/// Returns the setting `in` with as many filters as AWS and Event Grid allow.
fn fifty_filters() -> String {
    let filters = (1..50).map(|number| number.to_string()).chain(["n".to_owned()]);
    let entries = filters
        .map(|filter| format!("{{ filter = '{filter}', local = 'commands/', remote = 'site-4/commands/' }}"));
    format!("in = [{}]", entries.collect::<Vec<_>>().join(", "))
}

#[tokio::test]
async fn the_bridge_satisfies_aws_iot_core() -> Result<()> {
    let site = Site::start("aws", services::AWS, "").await?;
    site.exchange_across_reconnects().await?;
    let unfit = vec![
        ("too_large", sized("plant/large", (128 << 10) + 1)),
        ("too_large", with_properties("plant/correlated", correlated((8 << 10) + 1))),
        // The property `zwerm-via` counts as well.
        ("too_large", with_properties("plant/annotated", user_property(8 << 10))),
        ("topic_too_deep", with_levels(9)),
        ("topic_too_long", with_topic_bytes(257)),
    ];
    let fit = vec![
        sized("plant/large", 128 << 10),
        with_levels(8),
        with_topic_bytes(256),
        with_properties("plant/correlated", correlated(8 << 10)),
    ];
    ensure!(site.skips_only(unfit, fit).await?.iter().any(|message| message.retain), "RETAIN was cleared");
    site.finish().await
}

#[tokio::test]
async fn the_bridge_satisfies_aws_iot_core_on_port_443() -> Result<()> {
    let changes = format!("alpn = 'x-amzn-mqtt-ca'\nstate_topic = 'site-4/state'\n{}", fifty_filters());
    let site = Site::start("aws", services::AWS_443, &changes).await?;
    let mut subscriber = Subscriber::start(&site.cluster.mqtt(), "subscriber", "commands/#").await?;
    site.broker.send(site.inbound_topic, 1..=1).await?;
    subscriber.wait_for(1).await?;
    site.skips_only(Vec::new(), Vec::new()).await?;
    site.finish().await
}

#[tokio::test]
async fn the_bridge_satisfies_event_grid() -> Result<()> {
    let site = Site::start("event-grid", services::EVENT_GRID, "").await?;
    site.exchange_across_reconnects().await?;
    let unfit = vec![
        ("too_large", sized("plant/large", 512 << 10)),
        ("too_large", with_properties("plant/correlated", correlated(257))),
        ("too_large", with_properties("plant/annotated", user_property((32 << 10) + 1))),
        ("topic_too_deep", with_levels(16)),
        ("topic_too_long", with_topic_bytes(257)),
    ];
    let mut fit =
        vec![with_levels(15), with_topic_bytes(256), with_properties("plant/correlated", correlated(256))];
    // Together, these exceed the bandwidth. They are also too large to be retained.
    fit.extend((0..6).map(|index| Publish { retain: true, ..sized("plant/large", (511 << 10) + index) }));
    ensure!(site.skips_only(unfit, fit).await?.iter().any(|message| message.retain), "RETAIN was cleared");
    site.finish().await
}

#[tokio::test]
async fn the_bridge_satisfies_event_grid_with_a_will_in_both_versions() -> Result<()> {
    for (protocol, is_retained) in [("3.1.1", false), ("5", true)] {
        let changes = format!("protocol = '{protocol}'\nstate_topic = 'site-4/state'\n{}", fifty_filters());
        let site = Site::start("event-grid", services::EVENT_GRID, &changes).await?;
        site.broker.send(site.inbound_topic, 1..=1).await?;
        site.skips_only(Vec::new(), Vec::new()).await?;
        let will = site.broker.state().will.clone().context("the bridge has no will")?;
        ensure!(&*will.topic == "site-4/state" && will.retain == is_retained, "{will:?}");
        site.finish().await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_bridge_satisfies_iot_hub_across_token_expiry() -> Result<()> {
    let short_lived = "azure_sas = { key_file = 'device-key', ttl_s = 12 }";
    let mut site = Site::start("iot-hub", services::IOT_HUB, short_lived).await?;
    site.inbound_topic = "devices/site-4/messages/devicebound/%24.mid=1";
    site.exchange_across_reconnects().await?;
    // From now on, only the bridge has a reason to end a connection whose token is still valid.
    let known = site.broker.state().tokens.len();
    let (first_expiry, _) = site.broker.state().tokens[0];
    let is_early = |pair: &[(SystemTime, SystemTime)]| pair[1].1 < pair[0].0 && pair[1].0 > pair[0].0;
    site.broker
        .wait_for("a timely renewal", |state| state.tokens[known - 1..].windows(2).any(is_early))
        .await?;
    site.broker.wait_for("an expired token", |_| first_expiry < SystemTime::now()).await?;
    let unfit = vec![("too_large", sized("plant/large", 256 << 10))];
    let received =
        site.skips_only(unfit, vec![sized("plant/large", 255 << 10), sized("plant/a b&c=ü", 1)]).await?;
    let topic = "devices/site-4/messages/events/topic=plant%2Fa%20b%26c%3D%C3%BC";
    ensure!(
        received.iter().any(|message| message.topic.as_deref() == Some(topic)),
        "nothing arrived on {topic}"
    );
    site.finish().await
}

#[tokio::test]
async fn iot_hub_receives_the_content_type_and_the_user_properties() -> Result<()> {
    let site = Site::start("iot-hub", services::IOT_HUB, "").await?;
    let properties = MessageProperties { content_type: Some("application/json".into()), ..user_property(2) };
    let received = site.skips_only(Vec::new(), vec![with_properties("plant/a", properties)]).await?;
    assert_eq!(
        received[0].topic.as_deref(),
        Some("devices/site-4/messages/events/topic=plant%2Fa&%24.ct=application%2Fjson&%24.ce=utf-8&n=v")
    );
    site.finish().await
}

#[tokio::test]
async fn the_bridge_satisfies_ibm_mq_and_rsmb() -> Result<()> {
    for (name, rules) in [("ibm-mq", services::IBM_MQ), ("rsmb", services::RSMB)] {
        let site = Site::start(name, rules, "").await?;
        site.exchange_across_reconnects().await?;
        site.skips_only(Vec::new(), vec![with_levels(40), sized("plant/large", 600 << 10)]).await?;
        // Without the settings, the bridge finds a protocol version and a client ID that the broker accepts.
        let other = StrictBroker::start(rules, &site.certificates).await?;
        let file = example("clouds.md", name, &format!("name = 'auto'\n{}", address_of(&other, &rules)))?;
        let lines =
            file.lines().filter(|line| !line.starts_with("protocol") && !line.starts_with("client_id"));
        site.cluster.apply(&lines.collect::<Vec<_>>().join("\n")).await?;
        site.cluster.wait_for_state("auto", ConnectorState::Running).await?;
        ensure!(other.state().violations.iter().all(|rule| *rule == Rule::Protocol));
        site.finish().await?;
    }
    Ok(())
}
