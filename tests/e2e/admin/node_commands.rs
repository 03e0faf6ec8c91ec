//! How `zwerm ctl node` reaches a node, and when it reports success.

use anyhow::{Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{Cluster, DEADLINE, Node, zwerm_binary};

/// This happens in a pod, where the advertised name may resolve only from other hosts.
#[tokio::test]
async fn node_commands_use_the_given_address_and_not_the_advertised_one() -> Result<()> {
    let cluster = Cluster::start_with(1, &["cluster.advertise=node-1.invalid:7100"]).await?;
    for change in [&["drain", "--force"][..], &["undrain"]] {
        ctl_json(&cluster, 1, &[&["node"], change, &["node-1"]].concat()).await?;
    }
    cluster.finish().await
}

/// Forwards GET requests to `node`. It confirms the first POST request without forwarding it, and then stops listening.
async fn pretend_to_leave(listener: TcpListener, node: &Node) -> Result<()> {
    let body = serde_json::json!({ "node": node.status().await?["node"]["id"] }).to_string();
    loop {
        let (mut stream, _) = listener.accept().await?;
        let mut first = [0];
        stream.peek(&mut first).await?;
        if first == *b"P" {
            while stream.read_u8().await? != b'}' {}
            let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            return Ok(stream.write_all(response.as_bytes()).await?);
        }
        copy_bidirectional(&mut stream, &mut TcpStream::connect(node.http()).await?).await?;
    }
}

#[tokio::test]
async fn leave_succeeds_only_when_another_node_confirms_it() -> Result<()> {
    let mut cluster = Cluster::start(3).await?;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut command = Command::new(zwerm_binary()?);
    command.args(["ctl", "node", "leave", "--http", &listener.local_addr()?.to_string()]).kill_on_drop(true);
    let (proxy, unreachable, real) = tokio::join!(
        tokio::time::timeout(DEADLINE, pretend_to_leave(listener, cluster.node(2))),
        tokio::time::timeout(2 * DEADLINE, command.output()),
        ctl_json(&cluster, 3, &["node", "leave"]),
    );
    proxy??;
    let unreachable = unreachable??;
    let error = String::from_utf8_lossy(&unreachable.stderr);
    ensure!(unreachable.status.code() == Some(1) && error.contains("is still a member"), "{unreachable:?}");
    ensure!(real?["name"] == "node-3");
    ensure!(cluster.node_mut(3).wait_for_exit(DEADLINE).await?.success());
    cluster.finish().await
}
