//! Which messages a bridge to a real mosquitto forwards, and how it counts them: QoS 0, edited routes, replies and loops.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Result, ensure};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_api_types::ConnectorState;
use zwerm_harness::cli::zwerm;
use zwerm_harness::{Client, DEADLINE, QoS, mosquitto_pub};

use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::mosquitto;
use crate::connectors::harness::{ConnectorCluster, Counters, Direction, Observer, Relay, numbered_payload};

/// The number of messages in a backlog.
const BACKLOG: u64 = 300;

/// A node, and a mosquitto behind a relay.
struct Site {
    cluster: ConnectorCluster,
    remote: Remote,
    relay: Relay,
    /// A client of the node.
    device: Client,
    /// It subscribes to `plant/#` at mosquitto.
    observer: Observer,
}

impl Site {
    async fn start() -> Result<Self> {
        let cluster = ConnectorCluster::start_small().await?;
        let remote = Remote::start(|directory, ports| mosquitto(directory, ports, "")).await?;
        let relay = Relay::start(remote.address()).await?;
        let device = cluster.client("device").await?;
        let observer = Observer::start(remote.address(), "plant/#").await?;
        Ok(Self { cluster, remote, relay, device, observer })
    }

    /// Creates or changes a bridge, and returns the warnings.
    async fn define(&self, name: &str, routes: &str) -> Result<Vec<String>> {
        let address = self.relay.address();
        let definition =
            format!("[[connector]]\nname = '{name}'\ntype = 'mqtt'\naddress = 'mqtt://{address}'\n{routes}");
        Ok(self.cluster.apply(&definition).await?.remove(0).warnings)
    }

    /// Creates the bridge `site`, and waits until it is connected.
    async fn connect(&self, routes: &str) -> Result<()> {
        self.define("site", routes).await?;
        self.cluster.wait_for_state("site", ConnectorState::Running).await.map(drop)
    }

    async fn publish_backlog(&mut self, qos: QoS) -> Result<()> {
        self.device.publish_all("plant/a", (0..BACKLOG).map(numbered_payload), qos).await
    }

    async fn expect_backlog(&mut self, counters: Counters) -> Result<()> {
        self.cluster.wait_for_counters("site", counters).await?;
        assert_eq!(BTreeSet::from_iter(self.observer.payloads().await?).len() as u64, BACKLOG);
        Ok(())
    }
}

#[tokio::test]
async fn qos0_messages_that_a_link_loses_are_not_counted_as_delivered() -> Result<()> {
    let mut site = Site::start().await?;
    site.connect("out = [{ filter = 'plant/#' }]").await?;
    site.relay.discard(Direction::Requests);
    site.publish_backlog(QoS::Zero).await?;
    site.cluster.wait_for_counters("site", Counters { unconfirmed: BACKLOG, ..Counters::default() }).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn qos0_messages_survive_a_lost_link_with_min_qos() -> Result<()> {
    let mut site = Site::start().await?;
    site.connect("out = [{ filter = 'plant/#', min_qos = 1 }]").await?;
    site.relay.discard(Direction::Requests);
    site.publish_backlog(QoS::Zero).await?;
    site.relay.wait_for_discarded_data().await?;
    site.relay.cut();
    site.relay.restore();
    site.expect_backlog(Counters { delivered: BACKLOG, ..Counters::default() }).await?;
    site.cluster.finish().await
}

#[tokio::test]
async fn an_imported_bridge_does_not_replay_old_qos0_commands() -> Result<()> {
    let mut site = Site::start().await?;
    let directory = tempfile::tempdir()?;
    let [old, new] = ["mosquitto.conf", "new"].map(|name| directory.path().join(name).display().to_string());
    fs::write(&old, format!("connection site\naddress {}\ntopic plant/# out 1\n", site.relay.address()))?;
    let imported = zwerm(&["import", "mosquitto", &old, "--out", &new]).await?;
    ensure!(imported.status.success(), "{imported:?}");
    site.cluster.apply(&fs::read_to_string(format!("{new}/connectors.toml"))?).await?;
    site.cluster.wait_for_state("site", ConnectorState::Running).await?;

    site.relay.cut();
    site.cluster.wait_for_state("site", ConnectorState::Retrying).await?;
    site.publish_backlog(QoS::Zero).await?;
    site.device.publish("plant/a", b"kept", QoS::One, false).await?;
    site.cluster
        .wait_for_counters("site", Counters { filtered: BACKLOG, queued: 1, ..Counters::default() })
        .await?;
    site.relay.restore();
    site.cluster.wait_for("site", "an empty queue", |row| row.lag_messages == 0).await?;
    assert_eq!(site.observer.payloads().await?, ["kept"]);
    site.cluster.finish().await
}

#[tokio::test]
async fn a_mistyped_filter_does_not_discard_the_backlog() -> Result<()> {
    let mut site = Site::start().await?;
    site.connect("out = [{ filter = 'plant/#' }]").await?;
    site.cluster.pause_workers("site").await?;
    site.publish_backlog(QoS::One).await?;
    site.define("site", "out = [{ filter = 'palnt/#' }]").await?;
    site.cluster.set_paused("site", false).await?;
    let skipped = Counters { skipped: BACKLOG, ..Counters::default() };
    site.cluster.wait_for_counters("site", Counters { dead_letters: BACKLOG, ..skipped }).await?;

    site.connect("out = [{ filter = 'plant/#' }]").await?;
    site.cluster.call::<Value>("POST", "/connectors/site/dead-letters/retry", "{}").await?;
    site.expect_backlog(Counters { delivered: BACKLOG, ..skipped }).await?;
    site.cluster.finish().await
}

/// The service copies the user properties of the request, as a Node-RED flow does.
#[tokio::test]
async fn a_reply_with_the_properties_of_its_request_is_received() -> Result<()> {
    let mut site = Site::start().await?;
    site.device.subscribe("commands/#", QoS::One).await?;
    site.connect("out = [{ filter = 'plant/#' }]\nin = [{ filter = 'commands/#' }]").await?;
    let remote = site.remote.address();
    site.device.publish("plant/oven", b"450", QoS::One, true).await?;
    let mut service = Command::new("mosquitto_sub");
    service.args(["-L", &format!("mqtt://{remote}/plant/oven"), "-V", "5", "-C", "1", "-F", "%P"]);
    let properties =
        String::from_utf8(timeout(DEADLINE, service.kill_on_drop(true).output()).await??.stdout)?;
    ensure!(properties.contains("zwerm-via:"), "the request has the properties {properties:?}");

    let pairs = properties.split_whitespace().filter_map(|pair| pair.split_once(':'));
    let flags: Vec<_> =
        pairs.flat_map(|(name, value)| ["-D", "publish", "user-property", name, value]).collect();
    mosquitto_pub(remote, "5", "commands/oven", 1, &["off".to_owned()], &flags).await?;
    mosquitto_pub(remote, "5", "commands/oven", 1, &["fence".to_owned()], &[]).await?;
    assert_eq!(site.device.next().await?.text(), "off");
    site.cluster.finish().await
}

#[tokio::test]
async fn two_one_way_bridges_that_form_a_loop_get_a_warning() -> Result<()> {
    let site = Site::start().await?;
    site.connect("out = [{ filter = 'plant/#' }]").await?;
    for (filter, is_loop) in [("commands/#", false), ("+/temp", true)] {
        let warnings = site.define("back", &format!("in = [{{ filter = '{filter}' }}]")).await?;
        ensure!(
            warnings.concat().contains("a loop with the bridge site") == is_loop,
            "{filter}: {warnings:?}"
        );
    }
    site.cluster.finish().await
}
