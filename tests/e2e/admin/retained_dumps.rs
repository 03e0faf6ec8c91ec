//! Saving and removing all retained messages of a tree that is in use, with `mosquitto_sub` and with `zwerm ctl`.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, until_ok};

use super::ctl_inspect::{column, fails, json, run};

/// Runs one of Mosquitto's clients, which must succeed, and returns its standard output.
pub(super) async fn mosquitto(program: &str, address: SocketAddr, line: &str) -> Result<String> {
    let mut command = Command::new(program);
    command.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string()]).args(line.split(' '));
    let output = command.kill_on_drop(true).output().await?;
    ensure!(output.status.success(), "{program} {line}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Keeps replacing retained values and publishing other messages, at a rate that no mailbox overflows with.
async fn keep_publishing(address: SocketAddr, topics: usize) -> Result<()> {
    let mut client = Client::connect(Options::new(address, "sensors", Version::V5)).await?;
    let mut ticks = tokio::time::interval(Duration::from_millis(40));
    for topic in (0..topics).step_by(997).cycle() {
        ticks.tick().await;
        client.publish(&format!("home/{topic}/config"), b"new", QoS::One, true).await?;
        client.publish("home/power", b"1", QoS::Zero, false).await?;
    }
    Ok(())
}

async fn import_tree(cluster: &Cluster, file: &str, topics: usize) -> Result<()> {
    let payload = json!({"text": "old", "truncated": false});
    let line = |topic| {
        format!("{}\n", json!({"topic": format!("home/{topic}/config"), "qos": 1, "payload": payload}))
    };
    std::fs::write(file, (0..topics).map(line).collect::<String>())?;
    ensure!(json(cluster, &format!("retained import {file} --yes")).await?["count"] == topics);
    Ok(())
}

#[tokio::test]
async fn mosquitto_sub_removes_a_whole_tree() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let file = tempfile::NamedTempFile::new()?;
    import_tree(&cluster, &file.path().display().to_string(), 5_000).await?;
    // Some versions do not exit when they are done, whatever the broker.
    let address = cluster.mqtt(1);
    let mut remover = Command::new("mosquitto_sub");
    remover.args(["-h", &address.ip().to_string(), "-p", &address.port().to_string(), "-t", "home/#"]);
    let remover = remover
        .args(["--remove-retained", "--retained-only"])
        .stdout(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    until_ok("the tree is empty", 4 * DEADLINE, async || {
        let left = column(&cluster, "retained list --limit 1", "topic").await?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .await?;
    drop(remover);
    cluster.finish().await
}

#[tokio::test]
// In CI, the other tests here dump retained messages, and the simulation checks P5 under traffic.
#[ignore = "slow: ./tests/run --full"]
async fn a_dump_under_live_traffic_is_complete() -> Result<()> {
    const TOPICS: usize = 100_000;
    let cluster = Cluster::start_with(3, &["cluster.shards=4"]).await?;
    let directory = tempfile::tempdir()?;
    let [file, copy] = ["in", "out"].map(|name| directory.path().join(name).display().to_string());
    import_tree(&cluster, &file, TOPICS).await?;

    let dumps = async {
        for (node, options) in [(1, "-q 0"), (2, "-q 1 -V 5"), (3, "-q 0 -c -i archive")] {
            let line = format!("-t home/# -t other --retained-only -F %t -W 300 {options}");
            let dump = mosquitto("mosquitto_sub", cluster.mqtt(node), &line).await?;
            let counts = (dump.lines().count(), dump.lines().collect::<BTreeSet<_>>().len());
            ensure!(counts == (TOPICS, TOPICS), "{options}: {counts:?}");
        }
        ensure!(json(&cluster, &format!("retained export {copy}")).await?["exported"] == TOPICS);
        ensure!(
            column(&cluster, "retained list --contains E/99999/", "topic").await? == ["home/99999/config"]
        );
        anyhow::Ok(())
    };
    tokio::select! {
        dumped = dumps => dumped?,
        failed = keep_publishing(cluster.mqtt(2), TOPICS) => failed?,
    }
    cluster.finish().await
}

#[tokio::test]
async fn an_export_restores_payloads_and_properties() -> Result<()> {
    let cluster = Cluster::start_with(1, &["mqtt.max_packet_size=4MiB"]).await?;
    let directory = tempfile::tempdir()?;
    let [first, second, binary] =
        ["1", "2", "3"].map(|name| directory.path().join(name).display().to_string());
    let large: Vec<u8> = (0..2_000_000_u32).map(|index| (index % 251) as u8).collect();
    std::fs::write(&binary, &large)?;
    let properties = "-D publish content-type text/plain -D publish user-property unit kW -D publish response-topic r \
                      -D publish correlation-data 7 -D publish message-expiry-interval 3600";
    for message in [format!("-t a/text -m grün -q 2 {properties}"), format!("-t a/large -q 1 -f {binary}")] {
        mosquitto("mosquitto_pub", cluster.mqtt(1), &format!("-V 5 -r {message}")).await?;
    }
    run(&cluster, &format!("retained export {first} --filter a/#"), 0).await?;
    fails(&cluster, &format!("retained export {first}"), "exists").await?;
    run(&cluster, "retained delete a/# --yes", 0).await?;

    let exported = std::fs::read_to_string(&first)?;
    std::fs::write(&binary, exported.trim_end().trim_end_matches('}'))?;
    fails(&cluster, &format!("retained import {binary} --yes"), "line 2").await?;
    fails(&cluster, &format!("retained import {first}"), "add --yes").await?;
    ensure!(json(&cluster, &format!("retained export {second}")).await?["exported"] == 0);

    run(&cluster, &format!("retained import {first} --yes"), 0).await?;
    let read = async |line: &str| {
        mosquitto("mosquitto_sub", cluster.mqtt(1), &format!("-V 5 -q 2 -C 1 -W 60 -N {line}")).await
    };
    let text = read("-t a/text -F %p|%q|%r|%C|%P|%R|%D|%E").await?;
    let (fields, expiry) = text.rsplit_once('|').unwrap_or_default();
    ensure!(
        fields == "grün|2|1|text/plain|unit:kW|r|7" && (1..=3_601).contains(&expiry.parse::<u32>()?),
        "{text}"
    );
    let hexadecimal: String = large
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect();
    ensure!(read("-t a/large -F %x").await? == hexadecimal, "the large payload differs");
    ensure!(exported.lines().all(|line| serde_json::from_str::<Value>(line).is_ok()));
    cluster.finish().await
}
