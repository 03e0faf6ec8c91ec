//! Tests stock Socket.IO clients against clusters of real processes, and the protocols themselves.
//!
//! The test cases are JavaScript and Python scripts in this directory. Each can also run against any other address, as
//! its header explains. This file starts the nodes that they need. Start at `run_cheat_sheet`.

mod adapter;
mod guide;

use std::fs::OpenOptions;
use std::io::Write as _;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use zwerm_harness::{Cluster, Node, Transport, chromium, python};

/// Pings are frequent enough for a test to see some, and the timeout allows for a busy machine.
const PROTOCOL_CONFIG: &str = r#"
[socketio]
ping_interval = 0.3
ping_timeout = 3
namespaces = ["/", "/custom"]
"#;

/// Starts a cluster whose nodes have a WebSocket listener, with `more` appended to their configuration files.
async fn cluster(nodes: u16, more: &str) -> Result<Cluster> {
    cluster_of(&vec![more; nodes.into()]).await
}

/// Like [`cluster`], with different additions for each node.
async fn cluster_of(additions: &[&str]) -> Result<Cluster> {
    let mut cluster = Cluster::configure(additions.len().try_into()?, &[])?;
    for (node, more) in cluster.nodes().iter().zip(additions) {
        let file = node.data_dir().with_file_name("zwerm.toml");
        let mut file = OpenOptions::new().append(true).open(file)?;
        let address = node.address(Transport::Ws);
        write!(file, "\n[[listener]]\nkind = \"ws\"\nbind = \"{address}\"\n{more}")?;
    }
    cluster.run().await?;
    Ok(cluster)
}

/// Runs a script in this directory to completion. Its last line reports the numbers of passed and failed checks.
async fn run(script: &str, arguments: &[String]) -> Result<()> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("socketio");
    ensure!(
        dir.join("node_modules").is_dir(),
        "the Socket.IO clients are not installed: run ./tests/tools/prepare"
    );
    let mut command = Command::new("node");
    command.arg(dir.join(script)).args(arguments).env("PYTHONDONTWRITEBYTECODE", "1");
    let mut child = command.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no standard output")?).lines();
    let mut last = String::new();
    while let Some(line) = lines.next_line().await? {
        println!("{line}");
        last = line;
    }
    if !child.wait().await?.success() {
        bail!("{script}: {last}");
    }
    Ok(())
}

/// Returns the `--endpoints` and `--ws` arguments for all nodes.
fn addresses(cluster: &Cluster) -> Vec<String> {
    let list = |address: fn(&Node) -> SocketAddr| {
        let all: Vec<String> = cluster.nodes().iter().map(|node| address(node).to_string()).collect();
        all.join(",")
    };
    let mqtt = list(Node::mqtt);
    let ws = list(|node| node.address(Transport::Ws));
    ["--endpoints".to_owned(), mqtt, "--ws".to_owned(), ws].to_vec()
}

/// Runs the emit cheat sheet with one client, over all its transports.
async fn run_cheat_sheet(client: &str, more: &[&str]) -> Result<()> {
    let cluster = cluster(3, "[socketio]\neio3 = true\n").await?;
    let mut arguments = addresses(&cluster);
    arguments.extend(["--client", client].iter().chain(more).map(|&word| word.to_owned()));
    run("emit/main.js", &arguments).await?;
    cluster.finish().await
}

#[tokio::test]
async fn socket_io_client_4_8_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("4.8", &[]).await
}

#[tokio::test]
async fn socket_io_client_2_5_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("2.5", &[]).await
}

#[tokio::test]
async fn socket_io_client_4_5_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("4.5", &[]).await
}

#[tokio::test]
async fn socket_io_client_3_1_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("3.1", &[]).await
}

#[tokio::test]
async fn a_client_with_the_msgpack_parser_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("msgpack", &[]).await
}

#[tokio::test]
async fn python_socketio_passes_the_cheat_sheet() -> Result<()> {
    run_cheat_sheet("python", &["--program", &python()?.display().to_string()]).await
}

#[tokio::test]
async fn a_web_page_passes_the_cheat_sheet() -> Result<()> {
    let Some(chromium) = chromium() else {
        println!(
            "SKIPPED: there is no chromium on the PATH; ./tests/tools/prepare installs it where the system has it"
        );
        return Ok(());
    };
    run_cheat_sheet("chromium", &["--program", &chromium.display().to_string()]).await
}

#[tokio::test]
async fn a_back_end_decides_who_may_connect() -> Result<()> {
    let cluster = cluster(3, "[socketio]\nconnect = \"backend\"\n").await?;
    let more = ["--client", "4.8", "--admission"].map(str::to_owned);
    run("emit/main.js", &[addresses(&cluster), more.to_vec()].concat()).await?;
    cluster.finish().await
}

/// Runs a script against a cluster, and the HTTP API of its last node.
async fn run_against(script: &str, cluster: Cluster) -> Result<()> {
    let last = cluster.nodes().last().context("the cluster has no nodes")?;
    let http = ["--http".to_owned(), format!("http://{}", last.http())];
    run(script, &[addresses(&cluster), http.to_vec()].concat()).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_http_api_reaches_clients_without_mqtt() -> Result<()> {
    run_against("http.js", cluster(3, "").await?).await
}

#[tokio::test]
async fn back_end_commands_take_effect_in_order() -> Result<()> {
    run_against("order.js", cluster(3, "").await?).await
}

#[tokio::test]
async fn a_node_without_socket_io_does_not_hold_up_requests() -> Result<()> {
    run_against("http.js", cluster_of(&["", "", "[socketio]\nenabled = false\n", ""]).await?).await
}

#[tokio::test]
async fn payloads_that_the_stock_server_accepts_arrive_unchanged() -> Result<()> {
    run_against("payloads.js", cluster(1, "").await?).await
}

#[tokio::test]
async fn back_ends_learn_at_once_of_closed_pages_and_offline_clients() -> Result<()> {
    run_against("presence.js", cluster(3, "").await?).await
}

#[tokio::test]
async fn an_authorizing_back_end_sees_handshakes_and_may_be_down_briefly() -> Result<()> {
    let admitting = "[limits]\nmax_handshakes = 1\n[socketio]\nconnect = \"backend\"\n";
    let with_headers = format!("{admitting}headers = [\"X-Tenant\"]\n");
    run_against("admission.js", cluster_of(&[admitting, &with_headers]).await?).await
}

#[tokio::test]
async fn long_polling_needs_no_sticky_sessions() -> Result<()> {
    let cluster = cluster(3, "").await?;
    run("balanced.js", &addresses(&cluster)).await?;
    cluster.finish().await
}

/// Runs the Engine.IO and Socket.IO protocol tests for Engine.IO revision `version`.
async fn run_protocol_suite(version: &str, more: &str) -> Result<()> {
    let cluster = cluster(1, &format!("{PROTOCOL_CONFIG}{more}")).await?;
    let url = format!("http://{}/socket.io/", cluster.node(1).address(Transport::Ws));
    let arguments = [
        "--url",
        &url,
        "--mqtt",
        &cluster.mqtt(1).to_string(),
        "--eio",
        version,
        "--ping-timeout",
        "3000",
        "--connect-timeout",
        "10000",
    ]
    .map(str::to_owned);
    run("protocol/main.js", &arguments).await?;
    cluster.finish().await
}

#[tokio::test]
async fn the_protocol_suite_passes_for_socket_io_3_and_4() -> Result<()> {
    run_protocol_suite("4", "").await
}

#[tokio::test]
async fn the_protocol_suite_passes_for_socket_io_2() -> Result<()> {
    run_protocol_suite("3", "eio3 = true\n").await
}

/// Tests Engine.IO alone, against an echo server.
#[tokio::test]
async fn engine_io_passes_without_socket_io() -> Result<()> {
    for version in ["3", "4"] {
        let mut server = Command::new(env!("CARGO_BIN_EXE_engineio"));
        let server = server.args(["127.0.0.1:0", "3000", version]).stdout(Stdio::piped());
        let mut server = server.kill_on_drop(true).spawn()?;
        let mut lines = BufReader::new(server.stdout.take().context("no standard output")?).lines();
        let banner = lines.next_line().await?.context("the echo server printed nothing")?;
        let url = banner.rsplit(' ').next().context("no address")?;
        let arguments = ["--url", url, "--raw", "--eio", version, "--ping-timeout", "3000"];
        run("protocol/main.js", &arguments.map(str::to_owned)).await?;
        server.kill().await?;
    }
    Ok(())
}

#[tokio::test]
async fn browsers_miss_nothing_when_their_node_is_killed() -> Result<()> {
    let mut cluster = cluster(3, "").await?;
    let pid = cluster.node(1).pid().context("node 1 is not running")?;
    let kill = ["--kill".to_owned(), pid.to_string()];
    run("recovery.js", &[addresses(&cluster), kill.to_vec()].concat()).await?;
    cluster.node_mut(1).wait_for_exit(Duration::from_secs(10)).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_password_change_disconnects_a_socket_that_has_moved() -> Result<()> {
    let cluster = cluster(2, "").await?;
    let http = format!("--http=http://{}", cluster.node(2).http());
    let program = format!("--zwerm={}", zwerm_harness::zwerm_binary()?.display());
    run("revocation.js", &[addresses(&cluster), vec![http, program]].concat()).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_connection_moves_to_the_node_that_received_its_websocket() -> Result<()> {
    let mut cluster = cluster(3, "").await?;
    let pid = cluster.node(1).pid().context("node 1 is not running")?;
    let more = [
        "--http".to_owned(),
        format!("http://{}", cluster.node(2).http()),
        "--kill".to_owned(),
        pid.to_string(),
    ];
    run("moving.js", &[addresses(&cluster), more.to_vec()].concat()).await?;
    cluster.node_mut(1).wait_for_exit(Duration::from_secs(10)).await?;
    cluster.finish().await
}
