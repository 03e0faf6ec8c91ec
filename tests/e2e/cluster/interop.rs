//! Interoperability with third-party clients, between every pair of nodes.
//!
//! paho-mqtt and MQTT.js each run their test matrix in one script in `tests/external/clients/`. This file drives mosquitto_pub,
//! mosquitto_sub and rumqttc. Set `ZWERM_TEST_ENDPOINTS` to run all of them against another broker.

use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use zwerm_harness::cli::add_user;
use zwerm_harness::{
    Brokers, Client, Cluster, DEADLINE, MosquittoSub, Options, Program, QoS, Version, Will, clients_dir,
    mosquitto_pub, node_js, python, until,
};

#[tokio::test]
async fn paho_and_mqtt_js_pass_their_matrices_in_3_1_1_and_5_0() -> Result<()> {
    let brokers = Brokers::three().await?;
    for (interpreter, script) in [(python()?, "paho_suite.py"), (node_js()?, "js/suite.mjs")] {
        let program = Program::start(&interpreter, &clients_dir().join(script), &brokers.endpoints(), &[])?;
        println!("{script}: {} checks", program.finish().await.context(script)?.len());
    }
    brokers.finish().await
}

#[tokio::test]
// In CI, `cluster::transports` runs these clients, and the conformance tests cross nodes.
#[ignore = "slow: ./tests/run --full"]
async fn rumqttc_and_mosquitto_pass_between_every_pair_of_nodes() -> Result<()> {
    let brokers = Brokers::three().await?;
    let endpoints = brokers.endpoints();
    for version in [Version::V311, Version::V5] {
        for (source, target) in pairs(&endpoints) {
            let name = |check| format!("rumqttc, {check}, {version:?}, from {source} to {target}");
            rumqttc_cells(source, target, version).await.context(name("delivery"))?;
            rumqttc_retained(source, target, version).await.context(name("retained messages"))?;
            rumqttc_takeover(source, target, version).await.context(name("takeover"))?;
            rumqttc_will(source, target, version).await.context(name("wills"))?;
        }
    }
    let name = |check, version| format!("mosquitto, {check}, version {version}");
    for version in ["31", "311", "5"] {
        for (target, &address) in endpoints.iter().enumerate() {
            mosquitto_row(version, target, address, &endpoints).await.context(name("delivery", version))?;
        }
    }
    for version in ["311", "5"] {
        mosquitto_retained(version, endpoints[0], endpoints[2])
            .await
            .context(name("retained messages", version))?;
        mosquitto_will(version, endpoints[1], endpoints[0]).await.context(name("wills", version))?;
        mosquitto_wildcards(version, endpoints[2], endpoints[1]).await.context(name("wildcards", version))?;
    }
    mosquitto_shared(&endpoints).await.context(name("shared subscriptions", "5"))?;
    brokers.finish().await
}

#[tokio::test]
async fn mosquitto_logs_in_with_a_users_file_and_reads_sys_topics() -> Result<()> {
    let dir = TempDir::with_prefix("zwerm-users-")?;
    let users = dir.path().join("users");
    add_user(&users, "anna", "a pencil").await?;
    let setting = format!("auth.users_file={}", users.display());
    let cluster =
        Cluster::start_with(3, &[&setting, "mqtt.allow_anonymous=false", "mqtt.sys_interval=1"]).await?;
    let lines = ["told".to_owned()];
    let anna = ["-u", "anna", "-P", "a pencil"];
    for version in ["31", "311", "5"] {
        let mut subscriber = MosquittoSub::start(cluster.mqtt(1), version, "told", 1, &anna).await?;
        for invalid_login in [&["-u", "anna", "-P", "a pen"][..], &["-u", "ben", "-P", "a pencil"], &[]] {
            let refused = mosquitto_pub(cluster.mqtt(2), version, "told", 1, &lines, invalid_login).await;
            ensure!(refused.is_err(), "the invalid login {invalid_login:?} was accepted");
        }
        mosquitto_pub(cluster.mqtt(3), version, "told", 1, &lines, &anna).await?;
        let got = subscriber.next().await?;
        ensure!(got == "told 0 1 told", "{got}");
    }
    // This user is added while the nodes are running.
    add_user(&users, "ben", "a brush").await?;
    let ben = ["-u", "ben", "-P", "a brush"];
    until("ben to be able to connect", DEADLINE, async || {
        mosquitto_pub(cluster.mqtt(2), "5", "told", 1, &lines, &ben).await.ok()
    })
    .await?;
    let version = concat!("zwerm version ", env!("CARGO_PKG_VERSION"));
    let mut sys = MosquittoSub::start(cluster.mqtt(1), "311", "$SYS/broker/version", 0, &anna).await?;
    let got = sys.next().await?;
    ensure!(got == format!("$SYS/broker/version 1 0 {version}"), "{got}");
    let filter = "$SYS/brokers/node-3/uptime";
    let mut sys = MosquittoSub::start(cluster.mqtt(1), "5", filter, 0, &anna).await?;
    let got = sys.next().await?;
    ensure!(got.starts_with(&format!("{filter} 0 0 ")) && got.ends_with(" seconds"), "{got}");
    drop(sys);
    cluster.finish().await
}

/// Returns every ordered pair of endpoints, including each endpoint paired with itself.
fn pairs(endpoints: &[SocketAddr]) -> impl Iterator<Item = (SocketAddr, SocketAddr)> + use<> {
    let endpoints = endpoints.to_vec();
    (0..endpoints.len() * endpoints.len())
        .map(move |pair| (endpoints[pair / endpoints.len()], endpoints[pair % endpoints.len()]))
}

/// Returns a name that no other test case uses.
fn unique(prefix: &str, source: SocketAddr, target: SocketAddr, version: impl std::fmt::Debug) -> String {
    let run = std::process::id();
    format!("{prefix}-{run}-{}-{}-{version:?}", source.port(), target.port()).replace('"', "")
}

async fn rumqttc(address: SocketAddr, id: &str, version: Version) -> Result<Client> {
    Client::connect(Options::new(address, id, version)).await
}

async fn rumqttc_cells(source: SocketAddr, target: SocketAddr, version: Version) -> Result<()> {
    let base = unique("cells", source, target, version);
    let mut publisher = rumqttc(source, &format!("{base}-p"), version).await?;
    let mut subscriber = rumqttc(target, &format!("{base}-s"), version).await?;
    for qos in QoS::ALL {
        let topic = format!("{base}/{qos:?}");
        subscriber.subscribe(&topic, qos).await?;
        let sent: Vec<String> = (0..5).map(|number| format!("message {number}")).collect();
        for text in &sent {
            publisher.publish(&topic, text.as_bytes(), qos, false).await?;
        }
        for text in &sent {
            let seen = subscriber.next().await?;
            ensure!(seen.text() == *text, "{topic}: expected {text:?}, got {seen:?}");
            ensure!((&seen.topic, seen.qos, seen.retain) == (&topic, qos, false), "{topic}: {seen:?}");
        }
        subscriber.unsubscribe(&topic).await?;
    }
    publisher.close().await?;
    subscriber.close().await
}

async fn rumqttc_retained(source: SocketAddr, target: SocketAddr, version: Version) -> Result<()> {
    let topic = unique("kept", source, target, version);
    let mut publisher = rumqttc(source, &format!("{topic}-p"), version).await?;
    publisher.publish(&topic, b"kept", QoS::One, true).await?;
    let mut subscriber = rumqttc(target, &format!("{topic}-s"), version).await?;
    subscriber.subscribe(&topic, QoS::One).await?;
    let seen = subscriber.next().await?;
    ensure!(seen.text() == "kept" && seen.retain, "{seen:?}");
    subscriber.close().await?;
    publisher.publish(&topic, b"", QoS::One, true).await?;
    let mut late = rumqttc(target, &format!("{topic}-l"), version).await?;
    late.subscribe(&topic, QoS::One).await?;
    publisher.publish(&topic, b"fence", QoS::One, false).await?;
    let before = late.until_fence("fence").await?;
    ensure!(before.is_empty(), "received a deleted retained message: {before:?}");
    late.close().await?;
    publisher.close().await
}

async fn rumqttc_takeover(first: SocketAddr, second: SocketAddr, version: Version) -> Result<()> {
    let id = unique("same", first, second, version);
    let mut old = rumqttc(first, &id, version).await?;
    let mut new = rumqttc(second, &id, version).await?;
    let cause = old.expect_closed().await?;
    println!("{id}: the old connection ended with {cause:?}");
    new.subscribe(&id, QoS::One).await?;
    new.publish(&id, b"mine", QoS::One, false).await?;
    ensure!(new.next().await?.text() == "mine");
    new.close().await
}

async fn rumqttc_will(source: SocketAddr, target: SocketAddr, version: Version) -> Result<()> {
    let topic = unique("will", source, target, version);
    let mut watcher = rumqttc(target, &format!("{topic}-w"), version).await?;
    watcher.subscribe(&topic, QoS::One).await?;
    let will = Will { topic: topic.clone(), payload: "gone".to_owned(), qos: QoS::One, retain: false };
    let options = Options::new(source, &format!("{topic}-d"), version).with_will(will.clone());
    Client::connect(options.clone()).await?.close().await?;
    watcher.publish(&topic, b"fence", QoS::One, false).await?;
    let after_disconnect = watcher.until_fence("fence").await?;
    ensure!(after_disconnect.is_empty(), "a will after DISCONNECT: {after_disconnect:?}");
    drop(Client::connect(options).await?);
    ensure!(watcher.next().await?.text() == "gone");
    watcher.close().await
}

/// Publishes from every node to subscribers on one node, once for each QoS.
async fn mosquitto_row(
    version: &str,
    target: usize,
    address: SocketAddr,
    endpoints: &[SocketAddr],
) -> Result<()> {
    let base = unique("row", address, address, version);
    for qos in 0..=2 {
        let filter = format!("{base}/{target}/+/{qos}");
        let mut subscriber = MosquittoSub::start(address, version, &filter, qos, &[]).await?;
        for (source, &endpoint) in endpoints.iter().enumerate() {
            let topic = format!("{base}/{target}/{source}/{qos}");
            let sent: Vec<String> = (0..3).map(|number| format!("message {number}")).collect();
            mosquitto_pub(endpoint, version, &topic, qos, &sent, &[]).await?;
            for text in sent {
                let seen = subscriber.next().await?;
                ensure!(
                    seen == format!("{topic} 0 {qos} {text}"),
                    "{topic}, version {version}: unexpected message {seen:?}"
                );
            }
        }
    }
    Ok(())
}

async fn mosquitto_retained(version: &str, source: SocketAddr, target: SocketAddr) -> Result<()> {
    let topic = unique("kept", source, target, version);
    mosquitto_pub(source, version, &topic, 1, &["kept".to_owned()], &["-r"]).await?;
    let mut subscriber = MosquittoSub::start(target, version, &topic, 1, &[]).await?;
    let seen = subscriber.next().await?;
    ensure!(seen == format!("{topic} 1 1 kept"), "{seen}");
    Ok(())
}

async fn mosquitto_will(version: &str, source: SocketAddr, target: SocketAddr) -> Result<()> {
    let topic = unique("will", source, target, version);
    let mut watcher = MosquittoSub::start(target, version, &topic, 1, &[]).await?;
    let will = ["--will-topic", &topic, "--will-payload", "gone", "--will-qos", "1"];
    let doomed = MosquittoSub::start(source, version, &format!("{topic}-other"), 0, &will).await?;
    doomed.kill().await?;
    let seen = watcher.next().await?;
    ensure!(seen == format!("{topic} 0 1 gone"), "{seen}");
    Ok(())
}

async fn mosquitto_wildcards(version: &str, source: SocketAddr, target: SocketAddr) -> Result<()> {
    let base = unique("wild", source, target, version);
    let mut deep = MosquittoSub::start(target, version, &format!("{base}/#"), 1, &[]).await?;
    let mut level = MosquittoSub::start(target, version, &format!("{base}/+/t"), 1, &[]).await?;
    for topic in ["a/t", "a/h", "a/b/t", "b/t"] {
        mosquitto_pub(source, version, &format!("{base}/{topic}"), 1, &[topic.to_owned()], &[]).await?;
    }
    for expected in ["a/t", "a/h", "a/b/t", "b/t"] {
        let seen = deep.next().await?;
        ensure!(seen == format!("{base}/{expected} 0 1 {expected}"), "#: {seen}");
    }
    for expected in ["a/t", "b/t"] {
        let seen = level.next().await?;
        ensure!(seen == format!("{base}/{expected} 0 1 {expected}"), "+: {seen}");
    }
    Ok(())
}

/// Checks that two members of a shared subscription on different nodes together receive each message once.
async fn mosquitto_shared(endpoints: &[SocketAddr]) -> Result<()> {
    let topic = unique("shared", endpoints[0], endpoints[1], "5");
    let filter = format!("$share/group/{topic}");
    let mut plain = MosquittoSub::start(endpoints[2], "5", &topic, 1, &[]).await?;
    let mut one = MosquittoSub::start(endpoints[0], "5", &filter, 1, &[]).await?;
    let mut two = MosquittoSub::start(endpoints[1], "5", &filter, 1, &[]).await?;
    let sent: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    mosquitto_pub(endpoints[0], "5", &topic, 1, &sent, &[]).await?;
    for text in &sent {
        let seen = plain.next().await?;
        ensure!(seen == format!("{topic} 0 1 {text}"), "{seen}");
    }
    let mut received = Vec::new();
    while received.len() < sent.len() {
        received.push(tokio::select! { seen = one.next() => seen?, seen = two.next() => seen? });
    }
    received.sort();
    let mut expected: Vec<String> = sent.iter().map(|text| format!("{topic} 0 1 {text}")).collect();
    expected.sort();
    ensure!(received == expected, "the group got {received:?}");
    Ok(())
}
