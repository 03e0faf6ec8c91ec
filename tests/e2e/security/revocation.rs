//! Changes of users take effect on open connections and on client IDs, on every node.

use anyhow::{Result, ensure};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::timeout;
use zwerm_harness::{Cluster, DEADLINE, until};

use crate::admin::operations::{connect_packet, read_connack, send_raw};
use crate::cluster::interop::add_user;
use crate::security::access::ctl_with;
use zwerm_harness::ctl::ctl_json;

/// Runs `zwerm ctl user COMMAND NAME` on the first node.
async fn user(cluster: &Cluster, [command, name]: [&str; 2], password: &str) -> Result<()> {
    let done = ctl_with(cluster, 1, &["user", command, name], password).await?;
    ensure!(done.status.success(), "{done:?}");
    Ok(())
}

/// Connects without a keep-alive, so that only a revocation can end the connection.
async fn log_in(cluster: &Cluster, node: usize, user: (&str, &str)) -> Result<TcpStream> {
    let mut client =
        send_raw(cluster.mqtt(node), &connect_packet(&format!("client-{node}"), 0, Some(user))).await?;
    let code = read_connack(&mut client).await?;
    ensure!(code == 0, "{user:?} got CONNACK {code} from node {node}");
    Ok(client)
}

/// Connects to the persistent session "pump" and returns the flags and the code of CONNACK.
async fn resume(cluster: &Cluster, node: usize, user: (&str, &str)) -> Result<[u8; 2]> {
    let mut packet = connect_packet("pump", 0, Some(user));
    // Clears the Clean Session flag.
    packet[9] &= !2;
    let [_, _, flags, code] = send_raw(cluster.mqtt(node), &packet).await?.read_u32().await?.to_be_bytes();
    Ok([flags, code])
}

async fn expect_disconnected(mut client: TcpStream) -> Result<()> {
    ensure!(
        timeout(DEADLINE, client.read_u8()).await.is_ok_and(|read| read.is_err()),
        "the client was not disconnected"
    );
    Ok(())
}

#[tokio::test]
async fn a_new_user_or_password_disconnects_earlier_logins_on_every_node() -> Result<()> {
    let cluster = Cluster::start(3).await?;
    for (used, command, new) in [("unverified", "add", "first"), ("first", "passwd", "second")] {
        let mut clients = Vec::new();
        for node in 1..=3 {
            clients.push(log_in(&cluster, node, ("anna", used)).await?);
        }
        user(&cluster, [command, "anna"], new).await?;
        for client in clients {
            expect_disconnected(client).await?;
        }
    }
    log_in(&cluster, 2, ("anna", "second")).await?;
    cluster.finish().await
}

#[tokio::test]
async fn removal_from_the_users_file_disconnects_the_user_and_releases_their_client_ids() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("users");
    add_user(&file, "ben", "brush").await?;
    let only_ben = std::fs::read(&file)?;
    add_user(&file, "anna", "pencil").await?;
    let cluster = Cluster::start_with(1, &[&format!("auth.users_file={}", file.display())]).await?;
    let anna = log_in(&cluster, 1, ("anna", "pencil")).await?;
    ensure!(resume(&cluster, 1, ("anna", "pencil")).await? == [0, 0]);
    ensure!(resume(&cluster, 1, ("ben", "brush")).await? == [0, 2], "the client ID is not protected");
    std::fs::write(&file, only_ben)?;
    expect_disconnected(anna).await?;
    let (connack, _) = until("the release of the client ID", DEADLINE, async || {
        resume(&cluster, 1, ("ben", "brush")).await.ok().filter(|[_, code]| *code == 0)
    })
    .await?;
    ensure!(connack == [0, 0], "ben got the session of anna");
    cluster.finish().await
}

#[tokio::test]
async fn deleting_the_last_user_does_not_admit_every_name() -> Result<()> {
    let mut cluster = Cluster::start(1).await?;
    user(&cluster, ["add", "anna"], "pencil").await?;
    user(&cluster, ["remove", "anna"], "").await?;
    cluster.node_mut(1).terminate(DEADLINE).await?;
    cluster.run().await?;
    for (user, expected) in [(Some(("anna", "pencil")), 4), (Some(("eve", "x")), 4), (None, 0)] {
        let code = read_connack(&mut send_raw(cluster.mqtt(1), &connect_packet("c", 0, user)).await?).await?;
        ensure!(code == expected, "{user:?} got CONNACK {code}");
    }
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("policy.toml");
    std::fs::write(&file, "version = 1\nsettings.unverified_names = \"admit\"")?;
    ctl_json(&cluster, 1, &["policy", "apply", &file.display().to_string()]).await?;
    log_in(&cluster, 1, ("eve", "x")).await?;
    cluster.finish().await
}

#[tokio::test]
async fn deleting_a_user_releases_their_client_ids() -> Result<()> {
    let cluster = Cluster::start(1).await?;
    user(&cluster, ["add", "anna"], "pencil").await?;
    user(&cluster, ["add", "ben"], "brush").await?;
    ensure!(resume(&cluster, 1, ("anna", "pencil")).await? == [0, 0]);
    ensure!(resume(&cluster, 1, ("ben", "brush")).await? == [0, 2], "the client ID is not protected");
    user(&cluster, ["remove", "anna"], "").await?;
    let connack = resume(&cluster, 1, ("ben", "brush")).await?;
    ensure!(connack == [0, 0], "expected a new session, got CONNACK {connack:?}");
    cluster.finish().await
}
