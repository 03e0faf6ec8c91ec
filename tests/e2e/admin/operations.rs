//! One node as its operator sees it: the server log, signals, file reloads, the open file limit and process metrics.
//! The clients send raw bytes, because no library makes the protocol errors that these tests need.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zwerm_harness::{Cluster, DEADLINE, get, send_signal, until};

use crate::cluster::interop::add_user;

/// Returns an MQTT 3.1.1 CONNECT, with an optional user name and password.
pub(crate) fn connect_packet(id: &str, keep_alive: u8, user: Option<(&str, &str)>) -> Vec<u8> {
    let text = |text: &str| [&[0, text.len() as u8][..], text.as_bytes()].concat();
    let (flags, user) = match user {
        Some((name, password)) => (0xc2, [text(name), text(password)].concat()),
        None => (2, Vec::new()),
    };
    let body = [&text("MQTT")[..], &[4, flags, 0, keep_alive], &text(id), &user].concat();
    [&[0x10, body.len() as u8][..], &body].concat()
}

pub(crate) async fn send_raw(address: SocketAddr, bytes: &[u8]) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(bytes).await?;
    Ok(stream)
}

/// Reads a CONNACK and returns its return code.
pub(crate) async fn read_connack(stream: &mut TcpStream) -> Result<u8> {
    let mut connack = [0; 4];
    stream.read_exact(&mut connack).await?;
    ensure!(connack[0] == 0x20, "expected CONNACK, got {connack:x?}");
    Ok(connack[3])
}

async fn wait_for_log(cluster: &Cluster, parts: &[&str]) -> Result<()> {
    until(&format!("a log line with {parts:?}"), DEADLINE, async || {
        let log = fs::read_to_string(cluster.node(1).log_path()).ok()?;
        log.lines().any(|line| parts.iter().all(|part| line.contains(part))).then_some(())
    })
    .await?;
    Ok(())
}

#[tokio::test]
async fn the_default_log_names_clients_on_rejection_disconnection_and_protocol_error() -> Result<()> {
    let dir = TempDir::with_prefix("zwerm-users-")?;
    let users = dir.path().join("users");
    add_user(&users, "anna", "right").await?;
    let setting = format!("auth.users_file={}", users.display());
    let cluster = Cluster::start_with(1, &[&setting, "mqtt.allow_anonymous=false"]).await?;
    let address = cluster.mqtt(1);
    let anna = Some(("anna", "right"));
    wait_for_log(&cluster, &["starting", &cluster.node(1).data_dir().display().to_string()]).await?;

    let mut refused = send_raw(address, &connect_packet("wrong-pass", 60, Some(("anna", "wrong")))).await?;
    ensure!(read_connack(&mut refused).await? == 4);
    let from = refused.local_addr()?.to_string();
    wait_for_log(
        &cluster,
        &["rejected", "client=\"wrong-pass\"", &from, "BadUserNameOrPassword", "\"anna\""],
    )
    .await?;

    // Unescaped, this client ID would inject a log line and a terminal control sequence.
    let _refused = send_raw(address, &connect_packet("no\nname\u{1b}[2J", 60, None)).await?;
    wait_for_log(&cluster, &["rejected", "client=\"no\\nname\\u{1b}[2J\"", "NotAuthorized"]).await?;

    let wildcard = [&connect_packet("bad-topic", 60, anna)[..], b"\x30\x06\x00\x03a/#x"].concat();
    let _closed = send_raw(address, &wildcard).await?;
    wait_for_log(&cluster, &["violated the protocol", "client=\"bad-topic\"", "topic"]).await?;

    let _silent = send_raw(address, &connect_packet("silent-one", 1, anna)).await?;
    wait_for_log(&cluster, &["disconnected by the broker", "client=\"silent-one\"", "keep alive"]).await?;

    let mut first = send_raw(address, &connect_packet("twin", 60, anna)).await?;
    ensure!(read_connack(&mut first).await? == 0);
    let _second = send_raw(address, &connect_packet("twin", 60, anna)).await?;
    wait_for_log(
        &cluster,
        &["disconnected by the broker", "client=\"twin\"", "another connection with the same client ID"],
    )
    .await?;

    let mut lost = send_raw(address, &connect_packet("lost-link", 60, anna)).await?;
    ensure!(read_connack(&mut lost).await? == 0);
    drop(lost);
    wait_for_log(&cluster, &["lost", "client=\"lost-link\""]).await?;

    let _browser = send_raw(address, b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await?;
    wait_for_log(&cluster, &["violated the protocol", "received HTTP"]).await?;
    let _tls =
        send_raw(address, b"\x16\x03\x01\x00\xc8\x01\x00\x00\xc4\x03\x03aaaaaaaaaaaaaaaaaaaaa").await?;
    wait_for_log(&cluster, &["violated the protocol", "received TLS"]).await?;

    // A client that keeps retrying must neither fill the disk nor suppress the lines of other clients.
    for _ in 0..50 {
        let mut refused = send_raw(address, &connect_packet("stubborn", 60, None)).await?;
        ensure!(read_connack(&mut refused).await? == 5);
    }
    let _other = send_raw(address, &connect_packet("another", 60, None)).await?;
    wait_for_log(&cluster, &["rejected", "client=\"another\""]).await?;
    let log = fs::read_to_string(cluster.node(1).log_path())?;
    let lines = log.lines().filter(|line| line.contains("stubborn")).count();
    ensure!((1..=10).contains(&lines), "{lines} lines about one client");
    // The bound allows for attempts that span two one-minute windows.
    cluster.finish().await
}

#[tokio::test]
async fn sighup_reloads_users_and_an_invalid_file_is_reported_until_it_is_fixed() -> Result<()> {
    let dir = TempDir::with_prefix("zwerm-users-")?;
    let users = dir.path().join("users");
    add_user(&users, "anna", "pencil").await?;
    let setting = format!("auth.users_file={}", users.display());
    let cluster = Cluster::start_with(1, &[&setting, "mqtt.allow_anonymous=false"]).await?;
    let address = cluster.mqtt(1);
    let node = cluster.node(1);
    let mut existing = send_raw(address, &connect_packet("stays", 0, Some(("anna", "pencil")))).await?;
    ensure!(read_connack(&mut existing).await? == 0);

    add_user(&users, "ben", "brush").await?;
    send_signal(node.pid().context("the node is not running")?, Signal::HUP)?;
    wait_for_log(&cluster, &["SIGHUP"]).await?;
    until("ben to be able to connect", DEADLINE, async || {
        let mut ben = send_raw(address, &connect_packet("ben", 60, Some(("ben", "brush")))).await.ok()?;
        (read_connack(&mut ben).await.ok()? == 0).then_some(())
    })
    .await?;
    // A PINGREQ shows that the existing client is still connected.
    existing.write_all(b"\xc0\x00").await?;
    let mut pong = [0; 2];
    existing.read_exact(&mut pong).await?;
    ensure!(pong == [0xd0, 0], "{pong:x?}");

    let good = fs::read(&users)?;
    fs::write(&users, "anna was deleted, and the rest lost")?;
    let problems = async |expected: usize| -> Result<()> {
        until(&format!("{expected} problems"), DEADLINE, async || {
            let status = node.status().await.ok()?;
            let problems = status["problems"].as_array()?;
            let metrics = get(node.http(), "/metrics").await.ok()?.body;
            let counted = metrics.lines().any(|line| line == format!("zwerm_files_unusable {expected}"));
            (problems.len() == expected && counted).then_some(())
        })
        .await?;
        Ok(())
    };
    problems(1).await?;
    wait_for_log(&cluster, &["ERROR", "users deleted since then can still connect", "line 1"]).await?;
    fs::write(&users, good)?;
    problems(0).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_node_started_with_nohup_keeps_ignoring_sighup() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    let node = cluster.node_mut(1);
    node.terminate(DEADLINE).await?;
    node.set_launcher(&["nohup"]);
    node.start()?;
    node.ready(DEADLINE).await?;
    send_signal(node.pid().context("the node is not running")?, Signal::HUP)?;
    // The kernel discards an ignored signal. Check that SIGHUP is still ignored and that the node responds.
    let status =
        fs::read_to_string(format!("/proc/{}/status", node.pid().context("the node is not running")?))?;
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).context("no SigIgn")?;
    ensure!(u64::from_str_radix(ignored.trim(), 16)? & 1 == 1, "SIGHUP is no longer ignored");
    ensure!(get(node.http(), "/readyz").await?.status == 200);
    cluster.finish().await
}

#[tokio::test]
async fn at_the_open_file_limit_clients_wait_and_http_stays_available() -> Result<()> {
    const FILES: usize = 256;
    let mut cluster = Cluster::start(1).await?;
    let node = cluster.node_mut(1);
    node.terminate(DEADLINE).await?;
    // The soft limit starts below the hard limit, and the node must raise it.
    let limit = format!("--nofile=100:{FILES}");
    node.set_launcher(&["prlimit", &limit]);
    node.start()?;
    node.ready(DEADLINE).await?;
    let address = cluster.mqtt(1);
    let http = cluster.node(1).http();
    let metrics = get(http, "/metrics").await?.body;
    ensure!(metrics.lines().any(|line| line == format!("process_max_fds {FILES}")), "{metrics}");

    let mut clients = Vec::new();
    for number in 0..FILES {
        clients.push(send_raw(address, &connect_packet(&format!("c{number}"), 0, None)).await?);
    }
    wait_for_log(&cluster, &["WARN", "not accepting clients", "open file limit"]).await?;
    ensure!(get(http, "/healthz").await?.status == 200);
    // As each client is dropped, a waiting one is accepted.
    for mut client in clients {
        ensure!(read_connack(&mut client).await? == 0);
    }
    cluster.finish().await
}

#[tokio::test]
async fn process_metrics_use_the_standard_prometheus_names() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    let metrics = get(cluster.node(1).http(), "/metrics").await?.body;
    let value = |name: &str| -> Result<f64> {
        let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        Ok(line.with_context(|| format!("no {name}"))?.parse()?)
    };
    ensure!(value("process_cpu_seconds_total")? > 0.0);
    ensure!(value("process_resident_memory_bytes")? > 1e6);
    ensure!(value("process_virtual_memory_bytes")? >= value("process_resident_memory_bytes")?);
    ensure!(value("process_open_fds")? > 3.0 && value("process_open_fds")? < value("process_max_fds")?);
    ensure!(value("process_start_time_seconds")? > 1.7e9);
    let build = format!("zwerm_build_info{{version=\"{}\"", env!("CARGO_PKG_VERSION"));
    ensure!(metrics.lines().any(|line| line.starts_with(&build) && line.ends_with("} 1")), "no {build}");
    cluster.finish().await
}
