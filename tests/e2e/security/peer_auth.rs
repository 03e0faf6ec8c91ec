//! Peer authentication: only holders of the cluster secret can use the cluster port.

use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use serde_json::Value;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use zwerm_harness::rolling_load::Load;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, QoS, Version, get, until};
use zwerm_peers::proto::{
    BootstrapInfo, JoinRequest, KickRequest, NodeInfo, ProposeRequest, ReadIndexRequest, RetainedRequest,
    SettleRequest,
};
use zwerm_peers::{CallError, Dial, PeerCredentials, PeerTls, Peers, PlaintextPolicy, TcpDial, TlsDial};

const SECRET: &str = "what-all-nodes-of-this-cluster-know";
const OTHER_SECRET: &str = "what-the-nodes-of-another-one-know-";

/// A directory of secret files. `write` creates one and returns the setting that refers to it.
struct Secrets(TempDir);

impl Secrets {
    fn new() -> Result<Self> {
        Ok(Self(TempDir::with_prefix("zwerm-secrets-")?))
    }

    fn write(&self, name: &str, text: &str) -> Result<String> {
        let path = self.0.path().join(name);
        fs::write(&path, text)?;
        Ok(format!("cluster.secret_file={}", path.display()))
    }

    fn tls(&self, name: &str, secret: &str) -> Result<TlsDial> {
        self.write(name, secret)?;
        let proof = PeerCredentials::Secret(self.0.path().join(name));
        Ok(TlsDial::new(PeerTls::load(proof, PlaintextPolicy::Rejected)?, TcpDial))
    }
}

/// The cluster address of the first node, and the IDs that a caller needs to pass every check except authentication.
struct Target {
    node: u64,
    address: String,
    cluster: String,
}

impl Target {
    async fn find(cluster: &Cluster) -> Result<Self> {
        let status = cluster.node(1).status().await?;
        let text = |value: &Value| value.as_str().map(str::to_owned).context("expected a string");
        let id = text(&status["node"]["id"])?;
        let nodes = status["nodes"].as_array().context("no nodes")?;
        let own =
            nodes.iter().find(|node| node["id"] == *id).context("the node is missing from its own status")?;
        Ok(Self {
            node: u64::from_str_radix(&id, 16)?,
            address: text(&own["cluster_addr"])?,
            cluster: text(&status["cluster_id"])?,
        })
    }

    /// Calls every RPC of the peer protocol.
    async fn call_every_rpc(&self, dial: impl Dial) -> Vec<(&'static str, Result<(), CallError>)> {
        let peers = Peers::new(9, 1, Arc::new(self.cluster.clone().into()), Arc::new(dial));
        peers.learn(self.node, 1, &self.address);
        // Only a large command has a call of its own.
        let large = ProposeRequest { command: vec![0; 1 << 20].into(), ..ProposeRequest::default() };
        let node = self.node;
        fn stream<T>() -> ReceiverStream<T> {
            ReceiverStream::new(mpsc::channel(1).1)
        }
        vec![
            ("Hello", peers.hello(&self.address, NodeInfo::default()).await.map(drop)),
            ("Form", peers.form(node, BootstrapInfo::default()).await.map(drop)),
            ("Join", peers.join(node, JoinRequest::default()).await.map(drop)),
            ("Raft", peers.raft(node, Default::default()).await.map(drop)),
            ("Lease", peers.lease(node, stream()).await.map(drop)),
            ("Propose", peers.propose(node, large, DEADLINE).await.map(drop)),
            ("Batches", peers.propose_batch(node, ProposeRequest::default(), 0, DEADLINE).await.map(drop)),
            ("Proposals", peers.propose(node, ProposeRequest::default(), DEADLINE).await.map(drop)),
            ("Forward", peers.forward(node, stream()).await.map(drop)),
            ("Flush", peers.flush(node).await),
            ("ReadIndices", peers.read_index(node, ReadIndexRequest::default(), DEADLINE).await.map(drop)),
            ("Retained", peers.retained(node, RetainedRequest::default()).await.map(drop)),
            ("Lookups", peers.look_up(node, &Default::default(), DEADLINE).await.map(drop)),
            ("Deliver", peers.deliver(node, stream()).await.map(drop)),
            ("Settle", peers.settle(node, SettleRequest::default()).await.map(drop)),
            ("Kick", peers.kick(node, KickRequest::default()).await.map(drop)),
            ("Probe", peers.probe(node, DEADLINE).await.map(drop)),
            ("Backup", peers.backup(node, stream()).await.map(drop)),
            ("Relay", peers.relay(node, stream()).await.map(drop)),
            ("Inspect", peers.inspect(node, Default::default()).await.map(drop)),
        ]
    }
}

/// Returns whether the node itself responded, even if only with an error.
fn is_response(result: &Result<(), CallError>) -> bool {
    match result {
        Ok(()) => true,
        // These are the errors that the caller reports for a broken connection.
        Err(CallError::Failed(reason)) => {
            !["Unavailable: ", "Unknown: ", "Internal: h2 protocol error", "Cancelled: "]
                .iter()
                .any(|broken| reason.starts_with(broken))
        }
        Err(_) => false,
    }
}

#[tokio::test]
async fn the_cluster_port_responds_to_no_unauthenticated_peer() -> Result<()> {
    let secrets = Secrets::new()?;
    let cluster = Cluster::start_with(3, &[&secrets.write("secret", SECRET)?]).await?;
    let mut subscriber = Client::connect(Options::new(cluster.mqtt(3), "reader", Version::V5)).await?;
    subscriber.subscribe("a/#", QoS::One).await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "writer", Version::V311)).await?;
    publisher.publish("a/b", b"between nodes", QoS::One, true).await?;
    ensure!(subscriber.next().await?.text() == "between nodes");

    let target = Target::find(&cluster).await?;
    let calls = target.call_every_rpc(secrets.tls("same", SECRET)?).await;
    let contract = include_str!("../../../proto/peer.proto");
    let declared = contract.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    ensure!(
        calls.iter().map(|(name, _)| *name).eq(declared),
        "the RPCs called here differ from those in proto/peer.proto"
    );
    let answered = calls.iter().filter(|(_, result)| is_response(result)).count();
    ensure!(answered > 6, "a caller with the secret got too few responses: {calls:?}");

    for calls in [
        target.call_every_rpc(TcpDial).await,
        target.call_every_rpc(secrets.tls("other", OTHER_SECRET)?).await,
    ] {
        let answered: Vec<_> = calls.iter().filter(|(_, result)| is_response(result)).collect();
        ensure!(answered.is_empty(), "unauthenticated callers got responses: {answered:?}");
    }
    let mut plain = TcpStream::connect(&target.address).await?;
    plain.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
    let mut received = Vec::new();
    // The node closes the socket with unread data, which the kernel may report as a reset.
    let _ = timeout(DEADLINE, plain.read_to_end(&mut received))
        .await
        .context("the node did not close the connection")?;
    ensure!(received.is_empty(), "the node sent {}", received.escape_ascii());
    let metrics = get(cluster.node(1).http(), "/metrics").await?.body;
    for reason in ["plain", "untrusted"] {
        let none = format!("zwerm_peer_handshakes_failed_total{{reason=\"{reason}\"}} 0\n");
        ensure!(metrics.contains(none.trim_end_matches("0\n")) && !metrics.contains(&none), "{metrics}");
    }
    cluster.finish().await
}

/// Waits until the status of a node lists a problem that contains this text.
async fn problem(cluster: &Cluster, node: usize, expected: &str) -> Result<()> {
    let is_reported = |status: &Value| {
        let mut problems = status["problems"].as_array().into_iter().flatten().filter_map(Value::as_str);
        problems.any(|problem| problem.contains(expected))
    };
    cluster
        .node(node)
        .wait_for_status(&format!("the problem {expected:?}"), DEADLINE, is_reported)
        .await
        .map(drop)
}

#[tokio::test]
async fn a_node_with_the_wrong_secret_cannot_join_and_reports_why() -> Result<()> {
    let secrets = Secrets::new()?;
    let own = secrets.write("own", SECRET)?;
    let other = secrets.write("other", OTHER_SECRET)?;
    let three = "cluster.bootstrap_expect=3";
    let mut cluster = Cluster::configure(4, &[three, &own])?;
    for number in 1..=3 {
        cluster.node_mut(number).start()?;
    }
    cluster.all_ready().await?;
    cluster.node_mut(4).set_settings(&[three, &other]);
    cluster.node_mut(4).start()?;
    problem(&cluster, 4, "has a different secret in cluster.secret_file").await?;
    problem(&cluster, 1, "inbound peer 127.0.0.1 has a different secret in cluster.secret_file").await?;
    let known = cluster.node(1).status().await?["nodes"].as_array().map(Vec::len);
    ensure!(known == Some(3), "{known:?} nodes");
    ensure!(get(cluster.node(4).http(), "/readyz").await?.status == 503);

    // With the correct secret, the node joins.
    cluster.node_mut(4).terminate(DEADLINE).await?;
    cluster.node_mut(4).set_settings(&[three, &own]);
    cluster.node_mut(4).start()?;
    cluster.all_ready().await?;
    cluster.finish().await
}

/// Restarts each node in turn with these settings, under load.
async fn rolling_restart(cluster: &mut Cluster, load: &Load, settings: &[&str]) -> Result<()> {
    for number in 1..=3 {
        load.wait_for_progress().await?;
        let status = cluster.node_mut(number).terminate(2 * DEADLINE).await?;
        ensure!(status.success(), "node {number} exited with {status}");
        cluster.node_mut(number).set_settings(settings);
        cluster.node_mut(number).start()?;
        cluster.all_ready().await?;
    }
    load.wait_for_progress().await
}

#[tokio::test]
// In CI, the TLS tests of `zwerm-peers` migrate from plaintext and rotate a secret, without load.
#[ignore = "slow: ./tests/run --full"]
async fn a_cluster_enables_tls_and_rotates_its_secret_under_load() -> Result<()> {
    let secrets = Secrets::new()?;
    let secret = secrets.write("secret", SECRET)?;
    let mut cluster = Cluster::start(3).await?;
    let load = Load::start((1..=3).map(|node| cluster.mqtt(node)).collect()).await;
    rolling_restart(&mut cluster, &load, &[&secret, "cluster.allow_plaintext=accept"]).await?;
    problem(&cluster, 2, "gains full control of the cluster until this setting is removed").await?;
    rolling_restart(&mut cluster, &load, &[&secret]).await?;

    let reloaded = "file reloaded";
    for (round, secrets_now) in
        [format!("{SECRET}\n{OTHER_SECRET}"), format!("{OTHER_SECRET}\n{SECRET}"), OTHER_SECRET.into()]
            .into_iter()
            .enumerate()
    {
        secrets.write("secret", &secrets_now)?;
        for number in 1..=3 {
            until(&format!("node {number} to reload the secret"), DEADLINE, async || {
                let log = cluster.node(number).log().ok()?;
                (log.matches(reloaded).count() > round).then_some(())
            })
            .await?;
        }
        load.wait_for_progress().await?;
    }
    // A restarted node can reach the others only with the new secret.
    cluster.node_mut(2).kill().await?;
    cluster.node_mut(2).start()?;
    cluster.all_ready().await?;
    load.wait_for_progress().await?;
    let target = Target::find(&cluster).await?;
    let calls = target.call_every_rpc(secrets.tls("old", SECRET)?).await;
    ensure!(
        !calls.iter().any(|(_, result)| is_response(result)),
        "the old secret is still accepted: {calls:?}"
    );
    println!("plaintext to TLS, and secret rotation: {}", load.finish().await?);
    cluster.finish().await
}
