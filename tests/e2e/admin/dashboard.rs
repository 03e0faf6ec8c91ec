//! Runs the browser tests of the dashboard, which are in `tests/external/dashboard`, against three nodes behind nginx.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use zwerm_harness::{Cluster, Node, OutputLine, Program, Transport, chromium, node_js, repository, skip};

/// Starts three nodes with WebSocket listeners. Node 3 has a token file, so its dashboard requires a login.
async fn start_cluster() -> Result<Cluster> {
    let mut cluster = Cluster::configure(3, &[])?;
    for node in cluster.nodes() {
        let mut config =
            OpenOptions::new().append(true).open(node.data_dir().with_file_name("zwerm.toml"))?;
        write!(config, "\n[[listener]]\nkind = \"ws\"\nbind = \"{}\"\n", node.address(Transport::Ws))?;
    }
    let token_file = cluster.node(3).data_dir().with_file_name("token");
    fs::write(&token_file, "the-token-of-node-3-in-the-dashboard-test")?;
    cluster.node_mut(3).set_settings(&[&format!("http.token_file={}", token_file.display())]);
    cluster.run().await?;
    Ok(cluster)
}

#[tokio::test]
async fn every_page_works_in_a_browser() -> Result<()> {
    let Some(chromium) = chromium() else { return skip("Chromium is not installed") };
    let scripts = repository().join("tests/external/dashboard");
    ensure!(
        scripts.join("node_modules").is_dir(),
        "the browser driver is missing: run ./tests/tools/prepare"
    );

    let mut cluster = start_cluster().await?;
    let proxy = cluster.start_balancer().await?.url();
    let list = |address: fn(&Node) -> SocketAddr| {
        cluster.nodes().iter().map(|node| address(node).to_string()).collect::<Vec<_>>().join(",")
    };
    let http = list(Node::http);
    let ws = list(|node| node.address(Transport::Ws));
    let endpoints: Vec<SocketAddr> = cluster.nodes().iter().map(Node::mqtt).collect();
    let arguments =
        ["--http", &http, "--ws", &ws, "--proxy", &proxy, "--chromium", &chromium.display().to_string()];
    let mut program = Program::start(&node_js()?, &scripts.join("main.js"), &endpoints, &arguments)?;
    while let Some(line) = program.next().await? {
        if let OutputLine::Event { node: Some(number), .. } = line {
            cluster.node_mut(number).kill().await?;
            program.send_line("killed").await?;
        }
    }
    println!("{} checks passed", program.finish().await?.len());
    cluster.finish().await
}
