//! The connector routes on real nodes: errors, merged state, lag, alarms, and how the client routes treat a connector.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use zwerm_api_types::{
    Alarm, Cause, ClientProtocol, ClientRow, ConnectorRow, ConnectorState, ConnectorTest, Explanation, Page,
};
use zwerm_harness::{DEADLINE, request, until, until_ok};

use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster, Publisher};

const COPY: &str = "[[connector]]\nname = 'copy'\ntype = 'republish'\nfrom = ['in']\ntopic = 'out'";

/// Returns a webhook that runs only where its file exists. It subscribes to `in`, and nothing listens on its port.
fn hook(port: u16) -> String {
    format!(
        "[[connector]]\nname = 'copy-2'\ntype = 'webhook'\nfrom = ['in']\nworkers = 2\n\
         url = 'http://127.0.0.1:{port}/'\ntoken_file = 'token'"
    )
}

async fn assert_error(nodes: &ConnectorCluster, call: [&str; 3], status: u16, words: &str) -> Result<()> {
    let response = nodes.request(call[0], call[1], call[2]).await?;
    ensure!(response.status == status && response.body.contains(words), "{call:?} returned {response:?}");
    Ok(())
}

async fn wait_for_alarm(nodes: &ConnectorCluster, name: &str, words: &str) -> Result<()> {
    let is_raised = async || {
        let alarms: Page<Alarm> = nodes.call("GET", "/alarms", "").await.ok()?;
        alarms.items.iter().any(|alarm| alarm.name == name && alarm.message.contains(words)).then_some(())
    };
    until(words, CONNECTOR_DEADLINE, is_raised).await.map(drop)
}

async fn check_errors(nodes: &ConnectorCluster) -> Result<()> {
    let invalid = r#"{"type":"republish","from":["a/#/b"],"topic":"out"}"#;
    assert_error(nodes, ["PUT", "/connectors/copy", invalid], 400, "from[0]: invalid topic filter").await?;
    for (method, path) in [("GET", ""), ("DELETE", ""), ("POST", "/pause"), ("POST", "/test")] {
        assert_error(
            nodes,
            [method, &format!("/connectors/none{path}"), ""],
            404,
            "zwerm ctl connector list",
        )
        .await?;
    }
    assert_error(nodes, ["POST", "/connectors/copy/test", r#"{"topic":"a/#"}"#], 400, "topic").await?;
    assert_error(nodes, ["DELETE", "/clients/%24connector%2Fcopy", ""], 409, "zwerm ctl connector").await
}

/// Every node reports the same worker, and sends a test to its node.
async fn check_every_node(nodes: &ConnectorCluster, running: &ConnectorRow) -> Result<()> {
    let owner = &running.workers.first().context("no worker")?.node;
    for node in nodes.cluster.nodes() {
        let test = request(node.http(), "POST", "/api/v1/connectors/copy/test", &[], "").await?;
        let test: ConnectorTest = serde_json::from_str(&test.body).context(test.body)?;
        ensure!(test.node == *owner && test.error.is_none(), "{test:?}");
    }
    let clients: Page<ClientRow> =
        nodes.call("GET", "/clients?protocol=connector&prefix=%24connector/copy", "").await?;
    let first = clients.items.first().context("no session of a connector is listed")?;
    ensure!(
        (first.id.as_str(), first.protocol) == ("$connector/copy", ClientProtocol::Connector),
        "{clients:?}"
    );
    Ok(())
}

#[tokio::test]
async fn any_node_reports_the_state_and_lag_of_every_connector() -> Result<()> {
    let nodes =
        ConnectorCluster::start_with(3, &["cluster.shards=2", "mqtt.session_queue_messages=10"]).await?;
    let ports = zwerm_harness::PortBlock::reserve()?;
    nodes.write_secret("token", "a token")?;
    nodes.apply(&format!("{COPY}\n{}", hook(ports.port(0)))).await?;
    let running = nodes.wait_for_state("copy", ConnectorState::Running).await?;
    let has_started = |row: &ConnectorRow| {
        row.workers.len() == 2 && row.workers.iter().all(|worker| worker.state != ConnectorState::Starting)
    };
    nodes.wait_for("copy-2", "both workers", has_started).await?;
    check_errors(&nodes).await?;
    check_every_node(&nodes, &running).await?;
    let why =
        async || nodes.call::<Explanation>("GET", "/clients/%24connector%2Fcopy/why?topic=in", "").await;
    let explanation = why().await?;
    ensure!(explanation.answer.starts_with("Nothing prevents"), "{explanation:#?}");

    nodes.set_paused("copy", true).await?;
    let is_stopped =
        |row: &ConnectorRow| row.workers.iter().all(|worker| worker.state == ConnectorState::Paused);
    nodes.wait_for("copy", "its worker to stop", is_stopped).await?;
    std::fs::remove_file(nodes.secrets_dir().join("token"))?;
    let is_unplaced =
        |row: &ConnectorRow| row.state == ConnectorState::Unplaced && row.missing_files.len() == 3;
    nodes.wait_for("copy-2", "the loss of its file", is_unplaced).await?;
    Publisher::start(&nodes.mqtt(), "sensor", "in").publish_until(9).await?;
    for name in ["copy", "copy-2"] {
        nodes.wait_for(name, "a lag of 9", |row| row.lag_messages == 9).await?;
    }
    wait_for_alarm(&nodes, "connector_failing", "No node can run the connector copy-2.").await?;
    // A node reports only its fullest queue, and both are equally full.
    nodes.call::<Value>("DELETE", "/connectors/copy-2", "").await?;
    wait_for_alarm(&nodes, "session_queue_near_limit", r#"connector "copy" is 90% full"#).await?;
    let explanation = why().await?;
    ensure!(
        explanation.cause == Some(Cause::Offline) && explanation.answer.contains("paused"),
        "{explanation:#?}"
    );

    nodes.set_paused("copy", false).await?;
    nodes.wait_for("copy", "an empty queue", |row| row.lag_messages == 0).await?;
    let list: Page<ConnectorRow> = nodes.call("GET", "/connectors", "").await?;
    ensure!(list.items.iter().map(|row| &row.name).eq(["copy"]), "{list:#?}");
    nodes.finish().await
}

#[tokio::test]
async fn only_the_role_read_is_denied_the_values_of_headers() -> Result<()> {
    const ADMIN_TOKEN: &str = "the-token-in-the-file-0123456789abcdef";
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, ADMIN_TOKEN)?;
    let setting = format!("http.token_file={}", file.path().display());
    let nodes = ConnectorCluster::start_with(1, &["cluster.shards=1", &setting]).await?;
    let call = async |token: &str, method: &str, path: &str, body: &str| {
        let headers = [&format!("Authorization: Bearer {token}"), "Content-Type: application/json"];
        let response =
            request(nodes.cluster.node(1).http(), method, &format!("/api/v1{path}"), &headers, body).await?;
        ensure!(response.status < 300, "{method} {path} returned {response:?}");
        Ok(response.body)
    };
    let hook = r#"{"type":"webhook","from":["in"],"url_file":"url","headers":{"x-key":"hunter2"}}"#;
    until_ok("the connector", DEADLINE, async || call(ADMIN_TOKEN, "PUT", "/connectors/hook", hook).await)
        .await?;
    for (role, is_shown) in [("read", false), ("operate", true)] {
        let created =
            call(ADMIN_TOKEN, "POST", "/tokens", &json!({ "name": role, "role": role }).to_string()).await?;
        let created: Value = serde_json::from_str(&created)?;
        for path in ["/connectors", "/connectors/hook"] {
            let shown = call(created["token"].as_str().context("no token")?, "GET", path, "").await?;
            ensure!(shown.contains("x-key") && shown.contains("hunter2") == is_shown, "{role} sees {shown}");
        }
    }
    nodes.finish().await
}
