//! Runs every `zwerm bench` workload at a small scale against a running node.
//!
//! The reported counts must match what was sent, and the exit code must reflect the result.

use std::net::SocketAddr;
use std::process::{Output, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tokio::net::TcpSocket;
use tokio::process::Command;
use zwerm_harness::{
    Client, Cluster, DEADLINE, Options, QoS, Transport, Version, get, until_ok, zwerm_binary,
};

async fn run(line: &str, endpoints: &[SocketAddr]) -> Result<Output> {
    let endpoints: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
    let mut command = Command::new(zwerm_binary()?);
    command.arg("bench").args(line.split(' ')).args(["--endpoint", &endpoints.join(","), "--json"]);
    Ok(command.stdin(Stdio::null()).kill_on_drop(true).output().await?)
}

/// Runs a workload that must succeed, and returns its report.
async fn report(line: &str, endpoints: &[SocketAddr]) -> Result<Value> {
    let output = run(line, endpoints).await.with_context(|| line.to_owned())?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "zwerm bench {line} exited with {}: {stderr}", output.status);
    serde_json::from_slice(&output.stdout).with_context(|| format!("zwerm bench {line} wrote no JSON"))
}

fn number(report: &Value, pointer: &str) -> Result<u64> {
    report.pointer(pointer).and_then(Value::as_u64).with_context(|| format!("no {pointer} in {report}"))
}

/// Checks the published and delivered counts, and that no message was lost, duplicated or unexpected.
fn check_counts(report: &Value, published: u64, delivered: u64) -> Result<()> {
    let expected = [
        ("published", published),
        ("expected", delivered),
        ("delivered", delivered),
        ("lost", 0),
        ("repeated", 0),
        ("strange", 0),
    ];
    for (name, expected) in expected {
        let found = number(report, &format!("/messages/{name}"))?;
        ensure!(found == expected, "{name} is {found} instead of {expected}: {report}");
    }
    Ok(())
}

#[tokio::test]
async fn every_workload_delivers_all_its_messages() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let endpoints = [cluster.mqtt(1)];
    for qos in 0..=2 {
        let line = format!("pub-sub --pairs 3 -q {qos} -m 50");
        let flow = report(&line, &endpoints).await?;
        check_counts(&flow, 150, 150)?;
        let latencies = flow.pointer("/phases/1/latency/p99").and_then(Value::as_u64);
        ensure!(latencies.is_some(), "no latency in {flow}");
        check_counts(
            &report(&format!("shared --publishers 2 --subscribers 3 -q {qos} -m 30"), &endpoints).await?,
            60,
            60,
        )?;
        check_counts(&report(&format!("churn --clients 3 -q {qos} -m 4"), &endpoints).await?, 12, 12)?;
    }
    check_counts(&report("fan-out --subscribers 5 -q 1 -m 20 -s 1000", &endpoints).await?, 20, 100)?;
    check_counts(&report("fan-in --publishers 5 -m 20 --threads 2", &endpoints).await?, 100, 100)?;
    check_counts(&report("retained --topics 50 -q 1", &endpoints).await?, 50, 50)?;
    check_counts(&report("durable --publishers 2 --sessions 2 -m 30", &endpoints).await?, 60, 120)?;
    check_counts(
        &report("durable --publishers 2 --sessions 2 -m 30 --online -q 2", &endpoints).await?,
        60,
        120,
    )?;
    check_counts(&report("churn --clients 2 -q 1 -m 3 --durable", &endpoints).await?, 6, 6)?;

    let connect = report("connect --connections 20 --at-once 5 --receive", &endpoints).await?;
    ensure!(number(&connect, "/phases/0/count")? == 20, "{connect}");
    // The benchmark finds the broker process by its port.
    let pid = cluster.node(1).pid().context("the node is not running")?;
    ensure!(number(&connect, "/brokers/0/pid")? == u64::from(pid), "expected broker PID {pid}: {connect}");
    ensure!(number(&connect, "/brokers/0/resident")? > 1 << 20, "{connect}");
    ensure!(connect.pointer("/bytes_per_connection").is_some_and(Value::is_u64), "{connect}");
    cluster.finish().await
}

/// The publishers' in-flight windows add up to more than twice the queue limit of a client.
#[tokio::test]
async fn fan_in_loses_nothing_if_the_subscriber_keeps_reading() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let flow = report("fan-in --publishers 100 -q 1 -i 200 -m 400", &[cluster.mqtt(1)]).await?;
    check_counts(&flow, 40_000, 40_000)?;
    cluster.finish().await
}

#[tokio::test]
async fn a_timed_run_respects_its_rate() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let started = Instant::now();
    let timed = report("pub-sub --pairs 2 --rate 500 --seconds 1 --warm-up 0.2", &[cluster.mqtt(1)]).await?;
    let elapsed = started.elapsed();
    let published = number(&timed, "/messages/published")?;
    // A busy machine may send late, but never faster than the rate. Each of the two publishers may send one message
    // immediately.
    let due = 500.0 * elapsed.as_secs_f64() + 2.0;
    ensure!(published > 0 && (published as f64) <= due, "{published} messages in {elapsed:?} at 500/s");
    ensure!(number(&timed, "/phases/0/count")? <= published, "{timed}");
    check_counts(&timed, published, published)?;
    cluster.finish().await
}

#[tokio::test]
async fn load_crosses_from_node_to_node() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    let endpoints = [1, 2, 3].map(|number| cluster.mqtt(number));
    let flow = report("pub-sub --pairs 3 -q 1 -m 50", &endpoints).await?;
    check_counts(&flow, 150, 150)?;
    let brokers = flow.pointer("/brokers").and_then(Value::as_array).map_or(0, Vec::len);
    ensure!(brokers == 3, "{brokers} brokers were found: {flow}");
    check_counts(&report("churn --clients 3 -q 1 -m 4 --durable", &endpoints).await?, 12, 12)?;
    a_steady_fleet_reports_its_costs(&cluster).await?;
    a_fleet_joins_and_cleans_up(&cluster).await?;
    cluster.finish().await
}

/// A steady load of 100 deliveries.
const STEADY: &str = "steady --devices 10 --rate 200 --seconds 0.5 --warm-up 0";

async fn a_steady_fleet_reports_its_costs(cluster: &Cluster) -> Result<()> {
    let endpoints = [1, 2, 3].map(|number| cluster.mqtt(number));
    let metrics = [1, 2, 3].map(|number| cluster.node(number).http().to_string()).join(",");
    let line = format!(
        "steady commands -d 10 -r 50 --seconds 2 -w 0 --durable --churn 5 --away 0.3 --metrics {metrics}"
    );
    let steady = report(&line, &endpoints).await?;
    check_counts(&steady, 100, 100)?;
    ensure!(number(&steady, "/phases/0/latency/p99")? > 0, "{steady}");
    ensure!(number(&steady, "/phases/1/count")? > 0, "no device reconnected: {steady}");
    for figure in ["cpu_microseconds", "wake_ups", "syncs", "raft_entries", "raft_calls", "peer_writes"] {
        let cost = steady["per_message"][figure].as_f64();
        ensure!(cost.is_some_and(|cost| cost > 0.0), "no {figure} in {steady}");
    }
    Ok(())
}

#[tokio::test]
async fn every_steady_workload_delivers_its_messages_and_cleans_up() -> Result<()> {
    let (cluster, certificates) = Cluster::start_with_transports(1, &[]).await?;
    let node = cluster.node(1);
    for (load, published) in [
        ("telemetry -q 0", 100),
        ("telemetry --churn 10 --away 0.1", 100),
        ("state --durable -q 2", 100),
        ("broadcast --durable -q 2 --churn 10 --away 0.1", 10),
    ] {
        check_counts(&report(&format!("{STEADY} {load}"), &[node.mqtt()]).await?, published, 100)?;
    }

    // Each of these messages spans several TLS records.
    let tls = [node.address(Transport::Tls)];
    let line = format!("{STEADY} commands -s 100000 --cafile {}", certificates.ca().display());
    check_counts(&report(&line, &tls).await?, 100, 100)?;
    let output =
        run(&format!("{STEADY} commands --cafile {}", certificates.client().0.display()), &tls).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(stderr.contains("invalid peer certificate"), "{}: {stderr}", output.status);

    // Only this run leaves anything: the sessions of ten devices and four back ends, and ten retained messages.
    report(&format!("{STEADY} state --durable --keep"), &[node.mqtt()]).await?;
    until_ok("only the last run's data to remain", DEADLINE, async || {
        let metrics = get(node.http(), "/metrics").await?.body;
        let stored = ["zwerm_durable_sessions{", "zwerm_retained_led "].map(|name| {
            let samples = metrics.lines().filter(|line| line.starts_with(name));
            samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum::<u64>()
        });
        ensure!(stored == [14, 10], "sessions and retained messages: {stored:?}");
        Ok(())
    })
    .await?;
    cluster.finish().await
}

async fn a_fleet_joins_and_cleans_up(cluster: &Cluster) -> Result<()> {
    let endpoints = [1, 2, 3].map(|number| cluster.mqtt(number));
    let metrics = [1, 2, 3].map(|number| cluster.node(number).http().to_string()).join(",");
    let fleet = report(&format!("fleet --devices 120 --pairs 2 --metrics {metrics}"), &endpoints).await?;
    check_counts(&fleet, 50, 50)?;
    ensure!(number(&fleet, "/phases/0/count")? == 120, "{fleet}");
    ensure!(number(&fleet, "/phases/1/latency/p99")? > 0, "{fleet}");
    ensure!(fleet["phases"][2]["name"] == "during", "{fleet}");
    for figure in ["calls", "bytes", "writes"] {
        let per_join = fleet["joins"]["peer_traffic"][figure].as_f64();
        ensure!(per_join.is_some_and(|per_join| per_join > 0.0), "no {figure} between nodes in {fleet}");
    }
    check_counts(&report("fleet --devices 20 --durable", &endpoints).await?, 20, 20)?;
    check_counts(&report("fleet --devices 20 --durable --offline", &endpoints).await?, 20, 20)?;
    check_counts(&report("fleet --devices 1 --keep", &endpoints).await?, 1, 1)?;

    // Only the last run has left a retained status, so the marker follows it directly.
    let mut client = Client::connect(Options::new(endpoints[0], "observer", Version::V311)).await?;
    client.subscribe("tele/#", QoS::One).await?;
    client.publish("tele/marker", b"marker", QoS::One, false).await?;
    for expected in ["online", "marker"] {
        let message = client.next().await?;
        ensure!(message.payload.as_ref() == expected.as_bytes(), "expected {expected}, received {message:?}");
    }
    Ok(())
}

#[tokio::test]
async fn the_error_for_an_unreachable_broker_names_its_address() -> Result<()> {
    // A socket that is bound but does not listen refuses connections, and keeps other programs off its port.
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.1:0".parse()?)?;
    let closed_port = socket.local_addr()?;
    let output = run("pub-sub", &[closed_port]).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && stderr.contains(&closed_port.to_string()),
        "{}: {stderr}",
        output.status
    );
    Ok(())
}

#[tokio::test]
async fn lost_messages_cause_a_nonzero_exit_code() -> Result<()> {
    // The queue holds one message, so the others are dropped even though they are acknowledged.
    let cluster = Cluster::start_with(1, &["mqtt.session_queue_messages=1"]).await?;
    let output = run("durable --publishers 1 -m 50 --patience 1", &[cluster.mqtt(1)]).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && stderr.contains("messages lost: 49"),
        "{}: {stderr}",
        output.status
    );
    let json: Value =
        serde_json::from_slice(&output.stdout).context("a failed run must still write its report")?;
    ensure!(number(&json, "/messages/lost")? == 49, "{json}");

    let line = format!("{STEADY} commands --durable --churn 2 --patience 1");
    let output = run(&line, &[cluster.mqtt(1)]).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && stderr.contains("messages lost"),
        "{}: {stderr}",
        output.status
    );
    cluster.finish().await
}

#[tokio::test]
async fn lost_commands_fail_a_fleet() -> Result<()> {
    // No session outlives its connection, so the commands for offline devices are lost.
    let cluster = Cluster::start_with(1, &["mqtt.session_expiry_maximum=0"]).await?;
    let output = run("fleet --devices 5 --durable --offline --patience 1", &[cluster.mqtt(1)]).await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && stderr.contains("messages lost: 5"),
        "{}: {stderr}",
        output.status
    );
    cluster.finish().await
}
