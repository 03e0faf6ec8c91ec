//! The retained messages of a bridge to a mosquitto with its default limits. `model` combines the faults at random.
//!
//! `control` runs the `scenarios` with mosquitto's own bridge too.

mod control;
mod model;
mod scenarios;

use std::collections::BTreeMap;
use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::{Client, DEADLINE, Options, QoS, Version, cli, until_ok};

use super::remote::Remote;
use super::systems::mosquitto;
use crate::connectors::harness::{ConnectorCluster, Relay, SlowLink, Speed};

const NAME: &str = "site";
const ALL_DIRECTIONS: &str = "out = [{ filter = 'both/#' }, { filter = 'out/#' }]
                              in = [{ filter = 'both/#' }, { filter = 'in/#' }]";

/// A cluster, and a mosquitto behind a link.
struct Site {
    cluster: ConnectorCluster,
    remote: Remote,
    relay: Relay,
    link: SlowLink,
}

impl Site {
    async fn start(speed: Speed, cluster_settings: &[&str]) -> Result<Self> {
        let remote =
            Remote::start(|directory, ports| mosquitto(directory, ports, "max_queued_messages 1000")).await?;
        Self::with_remote(remote, speed, cluster_settings).await
    }

    async fn with_remote(remote: Remote, speed: Speed, cluster_settings: &[&str]) -> Result<Self> {
        let link = SlowLink::start(remote.address(), speed).await?;
        let relay = Relay::start(link.address).await?;
        let cluster =
            ConnectorCluster::start_with(1, &[&["cluster.shards=2"], cluster_settings].concat()).await?;
        Ok(Self { cluster, remote, relay, link })
    }

    fn brokers(&self) -> [SocketAddr; 2] {
        [self.cluster.cluster.mqtt(1), self.remote.address()]
    }

    async fn apply(&self, settings: &str) -> Result<()> {
        let address = self.relay.address();
        let head =
            format!("name = '{NAME}'\ntype = 'mqtt'\naddress = 'mqtt://{address}'\nclient_id = 'site'");
        self.cluster.apply(&format!("[[connector]]\n{head}\n{settings}")).await.map(drop)
    }

    async fn comparisons(&self) -> Result<u64> {
        Ok(events(&self.cluster.connector(NAME).await?, "retained_compared"))
    }

    /// Waits until the bridge has finished more than this many comparisons.
    async fn wait_for_comparison(&self, before: u64) -> Result<ConnectorRow> {
        self.cluster.wait_for(NAME, "a comparison", |row| events(row, "retained_compared") > before).await
    }

    async fn zwerm(&self, command: &[&str], option: [&str; 2]) -> Result<()> {
        let file = self.cluster.secrets_dir().join("backup").display().to_string();
        let output = cli::zwerm(&[command, &[&file], &option].concat()).await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    }

    async fn back_up(&self) -> Result<()> {
        drop(fs::remove_file(self.cluster.secrets_dir().join("backup")));
        self.zwerm(&["ctl", "backup"], ["--http", &self.cluster.cluster.node(1).admin_url()]).await
    }

    /// Kills the node, and starts it with its data or with that of the backup.
    async fn restart(&mut self, restores: bool) -> Result<()> {
        self.cluster.cluster.node_mut(1).kill().await?;
        if restores {
            let data = self.cluster.cluster.node(1).data_dir();
            fs::remove_dir_all(&data)?;
            self.zwerm(&["restore"], ["--data-dir", &data.display().to_string()]).await?;
        }
        self.cluster.restart(1).await?;
        self.cluster.wait_for(NAME, "a worker", |row| !row.workers.is_empty()).await.map(drop)
    }

    /// Cuts the link when everything has been acknowledged, and waits until the bridge has noticed.
    async fn cut(&self) -> Result<()> {
        self.cluster.wait_for(NAME, "an empty queue", |row| row.lag_messages == 0).await?;
        self.relay.cut();
        self.cluster.wait_for(NAME, "the outage", |row| row.state != ConnectorState::Running).await.map(drop)
    }
}

fn events(row: &ConnectorRow, name: &str) -> u64 {
    row.workers.iter().filter_map(|worker| worker.events.get(name)).sum()
}

async fn connect(broker: SocketAddr, id: &str) -> Result<Client> {
    Client::connect(Options::new(broker, id, Version::V5)).await
}

/// Stores retained messages, which are written as `topic=payload` and separated by spaces.
async fn store(broker: SocketAddr, qos: QoS, values: &str) -> Result<()> {
    let mut client = connect(broker, "writer").await?;
    for (topic, payload) in values.split(' ').filter_map(|value| value.split_once('=')) {
        client.publish(topic, payload.as_bytes(), qos, true).await?;
    }
    client.publish("written", b"", QoS::One, false).await?;
    client.close().await
}

async fn values(broker: SocketAddr) -> Result<BTreeMap<String, String>> {
    let mut client = connect(broker, "reader").await?;
    client.subscribe("#", QoS::Zero).await?;
    client.publish("fence", b"fence", QoS::Zero, false).await?;
    let retained = client.until_fence("fence").await?.into_iter().filter(|message| message.retain);
    let values = retained.map(|value| (value.topic.clone(), value.text())).collect();
    client.close().await?;
    Ok(values)
}

/// Returns the values in the notation of [`store`].
async fn describe_values(broker: SocketAddr) -> Result<String> {
    let found: Vec<_> =
        values(broker).await?.iter().map(|(topic, value)| format!("{topic}={value}")).collect();
    Ok(found.join(" "))
}

async fn wait_for_values(broker: SocketAddr, expected: &str) -> Result<()> {
    let compare = async || {
        let found = describe_values(broker).await?;
        ensure!(found == expected, "found {found:?}");
        Ok(())
    };
    until_ok(&format!("{broker} to have {expected}"), DEADLINE, compare).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_bridge_copies_what_is_missing_and_an_alarm_lasts_until_each_conflict_is_settled() -> Result<()>
{
    let mut site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    store(here, QoS::One, "both/fan=1 both/lamp=on out/config=1").await?;
    store(there, QoS::One, "both/lamp=dim both/pump=1 in/door=closed").await?;
    site.apply(ALL_DIRECTIONS).await?;
    wait_for_values(here, "both/fan=1 both/lamp=on both/pump=1 in/door=closed out/config=1").await?;
    wait_for_values(there, "both/fan=1 both/lamp=dim both/pump=1 in/door=closed out/config=1").await?;
    let has_conflict =
        |row: &ConnectorRow| row.workers.iter().any(|worker| worker.retained_conflicts == ["both/lamp"]);
    site.wait_for_comparison(0).await?;
    site.cluster.wait_for(NAME, "the conflict", has_conflict).await?;

    site.restart(false).await?;
    site.cluster.wait_for(NAME, "the conflict after a restart", has_conflict).await?;
    let status = site.cluster.cluster.node(1).status().await?;
    ensure!(status["alarms"].to_string().contains("connector_retained_mismatch"), "{status}");
    store(here, QoS::One, "both/lamp=off").await?;
    let is_settled = |row: &ConnectorRow| row.workers.iter().all(|worker| worker.retained_problem.is_none());
    site.cluster.wait_for(NAME, "the end of the conflict", is_settled).await?;
    wait_for_values(there, "both/fan=1 both/lamp=off both/pump=1 in/door=closed out/config=1").await?;
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_under_two_overlapping_filters_is_delivered_once() -> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    store(there, QoS::One, "in/gate/set=open").await?;
    let mut device = connect(here, "device").await?;
    device.subscribe("in/#", QoS::One).await?;
    site.apply("in = [{ filter = 'in/+/set' }, { filter = 'in/gate/#' }]").await?;
    site.wait_for_comparison(0).await?;
    connect(there, "operator").await?.publish("in/fence/set", b"fence", QoS::One, false).await?;
    assert_eq!(
        device.until_fence("fence").await?.iter().filter(|message| message.text() == "open").count(),
        1
    );
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_that_a_full_queue_or_a_dying_connection_loses_are_repaired_without_repeating_a_command()
-> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &["mqtt.session_queue_messages=20"]).await?;
    let [here, there] = site.brokers();
    site.apply("out = [{ filter = 'out/#' }]").await?;
    site.wait_for_comparison(0).await?;
    store(here, QoS::One, "out/gate=open out/level=1 out/mode=1").await?;
    wait_for_values(there, "out/gate=open out/level=1 out/mode=1").await?;
    store(there, QoS::One, "out/gate=").await?;
    site.cluster.wait_for(NAME, "three deliveries", |row| row.workers[0].delivered == 3).await?;

    site.relay.freeze();
    store(here, QoS::Zero, "out/level=2").await?;
    site.cluster.wait_for(NAME, "a lost message", |row| row.workers[0].unconfirmed == 1).await?;
    site.cut().await?;
    site.relay.restore();
    wait_for_values(there, "out/level=2 out/mode=1").await?;

    site.cluster.pause_workers(NAME).await?;
    let mut sensor = connect(here, "sensor").await?;
    sensor.publish_all("out/filler", vec![Vec::new(); 30], QoS::One).await?;
    store(here, QoS::One, "out/mode=2 out/new=1").await?;
    sensor.publish_all("out/filler", vec![Vec::new(); 30], QoS::One).await?;
    site.cluster.set_paused(NAME, false).await?;
    wait_for_values(there, "out/level=2 out/mode=2 out/new=1").await?;
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_in_a_restored_queue_does_not_replace_a_later_remote_value() -> Result<()> {
    let mut site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    site.apply(ALL_DIRECTIONS).await?;
    site.wait_for_comparison(0).await?;
    site.cluster.pause_workers(NAME).await?;
    store(here, QoS::One, "both/setpoint=20").await?;
    site.back_up().await?;
    site.cluster.set_paused(NAME, false).await?;
    wait_for_values(there, "both/setpoint=20").await?;
    site.cluster.wait_for(NAME, "an empty queue", |row| row.lag_messages == 0).await?;
    store(there, QoS::One, "both/setpoint=25").await?;
    wait_for_values(here, "both/setpoint=25").await?;

    site.restart(true).await?;
    site.cluster.set_paused(NAME, false).await?;
    site.wait_for_comparison(0).await?;
    site.cluster
        .wait_for(NAME, "the conflict", |row| row.workers[0].retained_conflicts == ["both/setpoint"])
        .await?;
    assert_eq!(values(there).await?["both/setpoint"], "25");
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_value_at_a_standby_broker_does_not_replace_one_from_the_first() -> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &[]).await?;
    let standby = Remote::start(|directory, ports| mosquitto(directory, ports, "")).await?;
    let [here, there] = site.brokers();
    store(standby.address(), QoS::One, "in/valve=old").await?;
    store(there, QoS::One, "in/valve=new").await?;
    let addresses = [site.relay.address(), standby.address()].map(|address| format!("mqtt://{address}"));
    let settings = format!("name = '{NAME}'\ntype = 'mqtt'\naddress = {addresses:?}\n{ALL_DIRECTIONS}");
    site.cluster.apply(&format!("[[connector]]\n{settings}")).await?;
    site.wait_for_comparison(0).await?;
    site.relay.cut();
    site.cluster
        .wait_for(NAME, "the conflict", |row| row.workers[0].retained_conflicts == ["in/valve"])
        .await?;
    assert_eq!(values(here).await?["in/valve"], "new");
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queued_change_does_not_replace_one_that_a_full_remote_queue_has_dropped() -> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    site.apply(ALL_DIRECTIONS).await?;
    site.wait_for_comparison(0).await?;
    site.cut().await?;
    store(here, QoS::One, "both/fan=older both/lamp=on").await?;
    connect(there, "sensor").await?.publish_all("in/filler", vec![Vec::new(); 1_100], QoS::One).await?;
    store(there, QoS::One, "both/fan=newer in/door=open").await?;
    site.relay.restore();
    wait_for_values(here, "both/fan=older both/lamp=on in/door=open").await?;
    site.cluster
        .wait_for(NAME, "the conflict", |row| {
            row.lag_messages == 0 && row.workers[0].retained_conflicts == ["both/fan"]
        })
        .await?;
    wait_for_values(there, "both/fan=newer both/lamp=on in/door=open").await?;
    let has_alarm = async || {
        let status = site.cluster.cluster.node(1).status().await?;
        ensure!(status["alarms"].to_string().contains("connector_remote_queue_full"), "{status}");
        Ok(())
    };
    until_ok("the alarm", DEADLINE, has_alarm).await?;
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn two_way_values_that_an_acl_hides_are_not_replaced_until_the_operator_says_so() -> Result<()> {
    let remote = Remote::start(|directory, ports| {
        fs::write(directory.join("acl"), "topic readwrite #\nuser bridge\ntopic write out/#\n")?;
        mosquitto(directory, ports, "acl_file acl")
    });
    let mut site = Site::with_remote(remote.await?, Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    store(here, QoS::One, "out/1=old out/2=old out/3=old").await?;
    store(there, QoS::One, "out/1=new out/2=new out/3=new").await?;
    let settings = "user = 'bridge'\nout = [{ filter = 'out/#' }]\nin = [{ filter = 'out/#' }]";
    site.apply(settings).await?;
    let is_reported = |row: &ConnectorRow| {
        row.workers
            .iter()
            .flat_map(|worker| &worker.retained_problem)
            .any(|text| text.contains("were not sent"))
    };
    let row = site.cluster.wait_for(NAME, "the alarm", is_reported).await?;
    assert_eq!(events(&row, "retained_resent"), 1, "only the test of the permission is sent");

    store(there, QoS::One, "out/1=new out/2=new out/3=new").await?;
    site.restart(false).await?;
    ensure!(is_reported(&site.wait_for_comparison(0).await?));
    wait_for_values(there, "out/1=new out/2=new out/3=new").await?;

    site.apply(&format!("{settings}\nsync_retained = false")).await?;
    wait_for_values(there, "out/1=old out/2=old out/3=old").await?;
    site.cluster.wait_for(NAME, "the end of the alarm", |row| !is_reported(row)).await?;
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_session_that_has_merely_expired_brings_back_no_cleared_command() -> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    site.apply("session_expiry_s = 60\nout = [{ filter = 'out/#' }]").await?;
    site.wait_for_comparison(0).await?;
    store(here, QoS::One, "out/gate=open").await?;
    wait_for_values(there, "out/gate=open").await?;
    store(there, QoS::One, "out/gate=").await?;
    site.cut().await?;
    // A clean start ends the session as its expiry would, which the bridge must allow for within two keep alive intervals.
    connect(there, "site").await?.close().await?;
    site.relay.restore();
    site.cluster
        .wait_for(NAME, "the conflict", |row| row.workers[0].retained_conflicts == ["out/gate"])
        .await?;
    assert_eq!(values(there).await?, BTreeMap::new());
    site.cluster.finish().await
}

async fn exchange_large_trees(protocol: &str, size: u64) -> Result<()> {
    let site = Site::start(Speed::UNLIMITED, &[]).await?;
    let [here, there] = site.brokers();
    let tree =
        |prefix: &str| (0..size).map(|number| format!("{prefix}/{number}={number} ")).collect::<String>();
    let trees = [tree("out"), tree("in")];
    tokio::try_join!(store(here, QoS::One, &trees[0]), store(there, QoS::One, &trees[1]))?;
    site.apply(&format!("protocol = '{protocol}'\n{ALL_DIRECTIONS}")).await?;
    let row = site.wait_for_comparison(0).await?;
    assert_eq!((row.workers[0].received, events(&row, "retained_resent")), (size, size), "{row:?}");
    assert_eq!(values(there).await?.len() as u64, 2 * size);

    site.cluster.pause_workers(NAME).await?;
    let (bytes, comparisons) = (site.link.bytes(), site.comparisons().await?);
    site.cluster.set_paused(NAME, false).await?;
    let row = site.wait_for_comparison(comparisons).await?;
    ensure!(site.link.bytes() - bytes < 500, "a reconnect took {} bytes", site.link.bytes() - bytes);
    assert_eq!(row.workers[0].retained_problem, None);
    site.cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
async fn trees_beyond_the_remote_queue_are_exchanged_once_over_mqtt_311() -> Result<()> {
    exchange_large_trees("3.1.1", 1_200).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: ./tests/run --full"]
async fn trees_of_10000_values_are_exchanged_once_over_mqtt_5() -> Result<()> {
    exchange_large_trees("5", 10_000).await
}
