//! `zwerm ctl` and `zwerm status` over TLS, which either the nodes or proxies in front of them terminate.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::process::Command;
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use zwerm_harness::{Certificates, Cluster, DEADLINE, until, zwerm_binary};

/// Starts a TLS proxy for `upstream` as one of `tasks`, and returns its URL.
async fn proxy(upstream: SocketAddr, certificates: &Certificates, tasks: &mut JoinSet<()>) -> Result<String> {
    let acceptor = TlsAcceptor::from(certificates.rustls_server()?);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}", listener.local_addr()?);
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            connections.spawn(async move {
                copy_bidirectional(&mut handshake.await?, &mut TcpStream::connect(upstream).await?).await
            });
        }
    });
    Ok(url)
}

/// Returns the standard output of a command that succeeds, or the standard error of one that fails.
async fn zwerm(line: &str) -> Result<Result<String, String>> {
    // A proxy from the environment must be ignored. This one refuses connections.
    let closed = TcpSocket::new_v4()?;
    closed.bind("127.0.0.1:0".parse()?)?;
    let mut command = Command::new(zwerm_binary()?);
    command
        .args(line.split(' '))
        .env("ALL_PROXY", format!("http://{}", closed.local_addr()?))
        .env("NO_PROXY", "");
    let output = command.kill_on_drop(true).output().await?;
    let stdout = String::from_utf8(output.stdout)?;
    let stderr = String::from_utf8(output.stderr)?;
    Ok(if output.status.success() { Ok(stdout) } else { Err(stderr) })
}

#[tokio::test]
async fn ctl_and_status_use_https_and_keep_the_token_off_plain_ports() -> Result<()> {
    let dir = TempDir::new()?;
    let certificates = Certificates::generate(dir.path())?;
    let token = dir.path().join("token");
    fs::write(&token, "sixteen-or-more-letters\n")?;
    let cluster = Cluster::start_with(2, &[&format!("http.token_file={}", token.display())]).await?;
    let mut tasks = JoinSet::new();
    let first = proxy(cluster.node(1).http(), &certificates, &mut tasks).await?;
    let second = proxy(cluster.node(2).http(), &certificates, &mut tasks).await?;
    let ca = format!("--cafile {}", certificates.ca().display());
    let secrets = format!("{ca} --token-file {}", token.display());

    let status = zwerm(&format!("status --json --http {first},{second} {ca}")).await?;
    let status: Value = serde_json::from_str(&status.map_err(anyhow::Error::msg)?)?;
    ensure!((0..2).all(|node| status["nodes"][node]["status"].is_object()), "{status}");
    for line in [
        format!("ctl role allow plant publish hall --http {first} {secrets}"),
        format!("ctl backup {} --http {first} {secrets}", dir.path().join("backup").display()),
        format!("ctl node undrain node-2 --http {first} {secrets}"),
        format!("ctl refusals --http {first},{second} {secrets}"),
        format!("ctl node undrain node-2 --http {first},{second} {secrets}"),
    ] {
        let result = zwerm(&line).await?;
        ensure!(result.is_ok(), "{line}: {result:?}");
    }
    let other = TempDir::new()?;
    let other_ca = Certificates::generate(other.path())?.ca();
    for (line, expected) in [
        (format!("status --http {first} --cafile {}", other_ca.display()), "invalid peer certificate"),
        (format!("status --http {} {ca}", cluster.node(1).http()), "--cafile has no effect"),
        (
            format!("ctl client list --http {first},{} {secrets}", cluster.node(2).http()),
            "the token is not sent",
        ),
    ] {
        let result = zwerm(&line).await?;
        ensure!(result.as_ref().is_err_and(|error| error.contains(expected)), "{line}: {result:?}");
    }
    cluster.finish().await
}

#[tokio::test]
async fn other_nodes_are_reached_at_their_https_addresses() -> Result<()> {
    let dir = TempDir::new()?;
    let certificates = Certificates::generate(dir.path())?;
    let token = dir.path().join("token");
    fs::write(&token, "sixteen-or-more-letters\n")?;
    let (cert, key) = certificates.server();
    let files = [("cert", &cert), ("key", &key), ("token_file", &token)];
    let settings = files.map(|(key, file)| format!("http.{key}={}", file.display()));
    let mut cluster = Cluster::configure(2, &settings.each_ref().map(String::as_str))?;
    (1..=2).try_for_each(|node| cluster.node_mut(node).start())?;
    let first =
        format!("--http https://{} --ca-file {}", cluster.node(1).http(), certificates.ca().display());

    until("both nodes to be ready", 2 * DEADLINE, async || {
        let nodes: Vec<Value> =
            serde_json::from_str(&zwerm(&format!("ctl node list --json {first}")).await.ok()?.ok()?).ok()?;
        (nodes.len() == 2 && nodes.iter().all(|node| node["state"] == "up")).then_some(())
    })
    .await?;
    for (command, expected) in [("node undrain node-2", "node-2 accepts clients"), ("login", "https://")] {
        let result = zwerm(&format!("ctl {command} {first} --token-file {}", token.display())).await?;
        ensure!(result.as_ref().is_ok_and(|output| output.starts_with(expected)), "{command}: {result:?}");
    }
    cluster.finish().await
}
