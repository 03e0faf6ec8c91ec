//! A connector follows its secret files, and the secrets stay out of logs, responses and backups.

use std::ffi::OsStr;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use axum::response::Response;
use tokio::process::Command;
use tokio::sync::watch;
use tokio::time::timeout;
use zwerm_api_types::{ConnectorRow, ConnectorState};
use zwerm_harness::{get, until, zwerm_binary};

use super::{connect, publish};
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster};
use crate::connectors::http_server::{HttpServer, Request};

/// All tokens start with this.
const SECRET: &str = "s3cret-t0ken";

/// Receives webhook requests, and keeps each as its `Authorization` header followed by its body.
struct Receiver {
    server: HttpServer,
    requests: watch::Receiver<Vec<String>>,
}

impl Receiver {
    async fn start() -> Result<Self> {
        let (received, requests) = watch::channel(Vec::new());
        let record = move |request: Request| {
            let text =
                format!("{} {}", request.header("authorization"), String::from_utf8_lossy(&request.body));
            received.send_modify(|all| all.push(text));
            Response::default()
        };
        Ok(Self { server: HttpServer::start(0, None, record).await?, requests })
    }

    fn has(&self, text: &str) -> bool {
        self.requests.borrow().iter().any(|request| request.contains(text))
    }

    async fn wait_for(&self, text: &str) -> Result<()> {
        until(text, CONNECTOR_DEADLINE, async || self.has(text).then_some(())).await.map(drop)
    }

    fn webhook(&self, name: &str, token_file: &str) -> String {
        format!(
            "[[connector]]\nname = '{name}'\ntype = 'webhook'\nfrom = ['in/#']\n\
             url = 'http://127.0.0.1:{}/'\ntoken_file = '{token_file}'",
            self.server.port
        )
    }
}

async fn zwerm(arguments: &[&dyn AsRef<OsStr>]) -> Result<()> {
    let mut command = Command::new(zwerm_binary()?);
    let done = timeout(CONNECTOR_DEADLINE, command.args(arguments).kill_on_drop(true).output()).await??;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    Ok(())
}

fn write_atomically(path: &Path, contents: &str) -> Result<()> {
    fs::write(path.with_extension("draft"), contents)?;
    Ok(fs::rename(path.with_extension("draft"), path)?)
}

/// Starts two nodes that log everything about HTTP clients. Each has its own secrets directory, which contains its
/// data directory and the cluster secret.
async fn start() -> Result<(ConnectorCluster, Vec<PathBuf>)> {
    let mut nodes = ConnectorCluster::configure(2, &[])?;
    let mut directories = Vec::new();
    for number in 1..=2 {
        let node = nodes.cluster.node_mut(number);
        let directory = node.data_dir().parent().context("no parent")?.to_owned();
        fs::write(directory.join("cluster.secret"), "0123456789abcdef".repeat(4))?;
        node.set_settings(&[
            &format!("connectors.secrets_dir={}", directory.display()),
            &format!("cluster.secret_file={}", directory.join("cluster.secret").display()),
            "log.level=debug,reqwest=trace,hyper_util=trace,rustls=trace",
            "cluster.shards=1",
        ]);
        directories.push(directory);
    }
    nodes.cluster.run().await?;
    Ok((nodes, directories))
}

async fn check_own_secrets(nodes: &ConnectorCluster, receiver: &Receiver) -> Result<()> {
    let data = nodes.cluster.node(1).data_dir();
    fs::write(data.join("note"), "not for connectors")?;
    let in_data = format!("{}/note", data.file_name().context("no name")?.display());
    for file in ["cluster.secret", &in_data] {
        nodes.apply(&receiver.webhook("own", file)).await?;
        let is_refused = |row: &ConnectorRow| {
            let mut problems = row.missing_files.iter().map(|missing| &missing.problem);
            row.state == ConnectorState::Unplaced
                && problems.any(|problem| problem.contains(file) && problem.contains("the node's own files"))
        };
        nodes.wait_for("own", "the refusal", is_refused).await?;
    }
    fs::remove_file(data.join("note"))?;
    super::delete(nodes, "own").await
}

async fn check_restore(nodes: &mut ConnectorCluster, receiver: &Receiver) -> Result<()> {
    let backup = nodes.secrets_dir().join("backup");
    let data = nodes.cluster.node(1).data_dir();
    zwerm(&[&"ctl", &"backup", &backup, &"--http", &format!("http://{}", nodes.cluster.node(1).http())])
        .await?;
    let archive = String::from_utf8_lossy(&fs::read(&backup)?).into_owned();
    ensure!(archive.contains("token_file") && !archive.contains(SECRET));
    for number in 1..=2 {
        nodes.cluster.node_mut(number).kill().await?;
    }
    fs::remove_dir_all(&data)?;
    zwerm(&[&"restore", &backup, &"--data-dir", &data]).await?;
    write_atomically(&data.with_file_name("token"), &format!("{SECRET}-restored"))?;
    nodes.restart(1).await?;
    publish(&mut connect(nodes, "input").await?, &[("in/after-the-restore", "")]).await?;
    let is_queuing = |row: &ConnectorRow| {
        row.lag_messages == 2
            && matches!(&row.workers[..], [worker] if worker.state == ConnectorState::Paused)
    };
    let row = nodes.wait_for("hook", "a paused worker with its queue", is_queuing).await?;
    ensure!(row.paused_reason.is_some_and(|reason| reason.contains("restored")) && !receiver.has("restore"));
    nodes.set_paused("hook", false).await?;
    receiver.wait_for("in/before-the-backup").await?;
    receiver.wait_for("in/after-the-restore").await
}

#[tokio::test]
async fn a_connector_follows_its_files_and_is_restored_paused_without_secrets() -> Result<()> {
    let (mut nodes, directories) = start().await?;
    let receiver = Receiver::start().await?;
    check_own_secrets(&nodes, &receiver).await?;
    let mut input = connect(&nodes, "input").await?;
    let change = nodes.apply(&receiver.webhook("hook", "token")).await?.remove(0);
    ensure!(change.warnings.iter().any(|warning| warning.contains("cannot read token")), "{change:?}");
    publish(&mut input, &[("in/while-unplaced", "")]).await?;
    nodes.wait_for_state("hook", ConnectorState::Unplaced).await?;

    // The file appears on the node that does not hold the queue.
    let other = 3 - nodes.owner("hook").await?;
    let token = directories[other - 1].join("token");
    write_atomically(&token, &format!("{SECRET}-first"))?;
    receiver.wait_for("in/while-unplaced").await?;
    ensure!(receiver.has("-first"));
    let has_moved = |row: &ConnectorRow| {
        let is_there = matches!(&row.workers[..], [worker] if worker.node.name == format!("node-{other}"));
        is_there && row.missing_files.len() == 1
    };
    nodes.wait_for("hook", "the node with the file", has_moved).await?;

    write_atomically(&token, &format!("{SECRET}-second"))?;
    let is_rotated = async || {
        publish(&mut input, &[("in/probe", "")]).await.ok()?;
        receiver.has("-second").then_some(())
    };
    until("the new token", CONNECTOR_DEADLINE, is_rotated).await?;
    nodes.wait_for("hook", "an empty queue", |row| row.lag_messages == 0).await?;

    write_atomically(&token, "")?;
    nodes.wait_for_state("hook", ConnectorState::Failing).await?;
    let metrics = get(nodes.cluster.node(other).http(), "/metrics").await?.body;
    ensure!(metrics.contains(r#"zwerm_connector_failing{connector="hook"} 1"#));

    // The connector is not paused in the backup, but cannot deliver.
    fs::remove_file(&token)?;
    let is_held =
        |row: &ConnectorRow| matches!(&row.workers[..], [worker] if worker.state == ConnectorState::Unplaced);
    nodes.wait_for("hook", "a worker without its file", is_held).await?;
    publish(&mut input, &[("in/before-the-backup", "")]).await?;
    check_restore(&mut nodes, &receiver).await.context("restore")?;
    nodes.assert_not_disclosed(SECRET).await?;
    nodes.assert_not_disclosed("reqwest::").await?;
    nodes.finish().await
}
