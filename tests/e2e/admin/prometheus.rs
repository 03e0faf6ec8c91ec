//! Tests the alerting rules and the Grafana dashboard in `deploy/` with a real Prometheus.

use std::collections::BTreeSet;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt as _;
use tokio::process::{Child, Command};
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::{Client, Cluster, DEADLINE, Options, PortBlock, QoS, Version, get, repository, until};

fn deployed(file: &str) -> PathBuf {
    repository().join("deploy").join(file)
}

/// Returns a command for `prometheus` or `promtool`.
fn tool(name: &str) -> Result<Command> {
    let path = repository().join("tests/.tools/prometheus/usr/bin").join(name);
    ensure!(path.exists(), "{} is missing: run ./tests/tools/prepare", path.display());
    let mut command = Command::new(path);
    command.kill_on_drop(true);
    Ok(command)
}

/// Runs `promtool`, which must succeed.
async fn promtool(arguments: &[&str], input: &str) -> Result<()> {
    let mut command = tool("promtool")?;
    command.args(arguments).current_dir(deployed("prometheus"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no standard input")?.write_all(input.as_bytes()).await?;
    let output = child.wait_with_output().await?;
    let text = [output.stdout, output.stderr].concat();
    ensure!(output.status.success(), "promtool {arguments:?}: {}", String::from_utf8_lossy(&text));
    Ok(())
}

/// A Prometheus server that scrapes a cluster every second. Dropping it kills the process.
struct Prometheus {
    address: SocketAddr,
    _process: Child,
    _ports: PortBlock,
    _dir: TempDir,
}

impl Prometheus {
    /// Starts the server with the shipped rules, less their waiting times, which the unit tests of the rules cover.
    fn start(cluster: &Cluster, rules: &str) -> Result<Self> {
        let dir = TempDir::with_prefix("zwerm-prometheus-")?;
        let ports = PortBlock::reserve()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.port(0)));
        let immediate: Vec<&str> =
            rules.lines().filter(|line| !line.trim_start().starts_with("for:")).collect();
        fs::write(dir.path().join("alerts.yml"), immediate.join("\n"))?;
        let targets: Vec<String> = cluster.nodes().iter().map(|node| node.http().to_string()).collect();
        let config = json!({
            "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
            "rule_files": ["alerts.yml"],
            "scrape_configs": [{ "job_name": "zwerm", "static_configs": [{ "targets": targets }] }],
        });
        fs::write(dir.path().join("prometheus.yml"), config.to_string())?;
        let mut command = tool("prometheus")?;
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=warn"]);
        let process = command.arg(format!("--web.listen-address={address}")).current_dir(&dir).spawn()?;
        Ok(Self { address, _process: process, _ports: ports, _dir: dir })
    }

    /// Returns whether a query has a result that is a number. A quantile of nothing is `NaN`.
    async fn has_data(&self, query: &str) -> Result<bool> {
        let encoded = super::pagination::encode(query);
        let mut command = Command::new("curl");
        command.args([
            "--silent",
            "--noproxy",
            "*",
            &format!("http://{}/api/v1/query?query={encoded}", self.address),
        ]);
        let Ok(response) = serde_json::from_slice::<Value>(&command.output().await?.stdout) else {
            return Ok(false);
        };
        ensure!(response["errorType"] != "bad_data", "{query}: {response}");
        let mut values = response["data"]["result"].as_array().into_iter().flatten();
        Ok(values.any(|series| {
            series["value"][1].as_str().and_then(|text| text.parse().ok()).is_some_and(f64::is_finite)
        }))
    }

    async fn wait_for(&self, query: &str) -> Result<()> {
        let what = format!("data for {query}");
        let found = until(&what, 2 * DEADLINE, async || {
            self.has_data(query).await.map(|found| found.then_some(())).transpose()
        });
        found.await?.0
    }
}

/// Returns the queries of all panels with values for their variables, after checking that each panel is described.
fn panel_queries() -> Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(&fs::read_to_string(deployed("grafana/zwerm.json"))?)?;
    let mut queries = Vec::new();
    for panel in
        dashboard["panels"].as_array().context("no panels")?.iter().filter(|panel| panel["type"] != "row")
    {
        ensure!(panel["description"].is_string() && panel["datasource"]["uid"] == "${datasource}", "{panel}");
        for target in panel["targets"].as_array().context("a panel has no query")? {
            let query = target["expr"].as_str().context("a query has no expression")?;
            queries.push(
                query.replace("$job", "zwerm").replace("$instance", ".*").replace("$__rate_interval", "1m"),
            );
        }
    }
    Ok(queries)
}

/// Returns the names of zwerm's metrics in a text.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    words.filter(|word| word.starts_with("zwerm_")).collect()
}

#[tokio::test]
async fn every_alerting_rule_passes_its_unit_test() -> Result<()> {
    promtool(&["check", "rules", "--lint-fatal", "alerts.yml"], "").await?;
    promtool(&["test", "rules", "alerts.test.yml"], "").await?;
    let rules = fs::read_to_string(deployed("prometheus/alerts.yml"))?;
    let tests = fs::read_to_string(deployed("prometheus/alerts.test.yml"))?;
    for name in rules.lines().filter_map(|line| line.trim_start().strip_prefix("- alert: ")) {
        let quiet = format!("{{alertname: {name}, ");
        let firing = format!("- alertname: {name}\n");
        ensure!(tests.contains(&quiet) && tests.contains(&firing), "{name} needs a quiet and a firing case");
    }
    Ok(())
}

#[tokio::test]
async fn every_panel_has_data_and_a_killed_node_fires_its_alerts() -> Result<()> {
    let secret = tempfile::NamedTempFile::new()?;
    fs::write(&secret, "0123456789abcdef".repeat(4))?;
    let tls = format!("cluster.secret_file={}", secret.path().display());
    let mut cluster = Cluster::start_with_optional_metrics(3, &[&tls, "cluster.shards=4"]).await?;
    let rules = fs::read_to_string(deployed("prometheus/alerts.yml"))?;
    let prometheus = Prometheus::start(&cluster, &rules)?;

    let connectors = tempfile::NamedTempFile::new()?;
    fs::write(
        &connectors,
        "[[connector]]\nname = 'copy'\ntype = 'republish'\nfrom = ['load']\ntopic = 'copy'\n",
    )?;
    ctl_json(&cluster, 1, &["connector", "apply", &connectors.path().display().to_string()]).await?;
    let mut subscriber =
        Client::connect(Options::new(cluster.mqtt(2), "subscriber", Version::V5).durable()).await?;
    subscriber.subscribe("load", QoS::One).await?;
    let mut publisher = Client::connect(Options::new(cluster.mqtt(1), "publisher", Version::V5)).await?;
    let load = async {
        loop {
            publisher.publish("load", b"reading", QoS::One, false).await?;
            subscriber.next().await?;
        }
    };
    let queries = panel_queries()?;
    ensure!(!queries.is_empty());
    let checks = async {
        for query in queries.iter().map(String::as_str).chain(metric_names(&rules)) {
            prometheus.wait_for(query).await?;
        }
        prometheus.wait_for("count(up == 1) == 3").await?;
        prometheus.wait_for(r#"absent(ALERTS{alertname=~"ZwermNodeDown|ZwermScrapeFailed"})"#).await
    };
    let checked: Result<()> = tokio::select! { failed = load => failed, checked = checks => checked };
    checked?;
    let metrics = get(cluster.node(1).http(), "/metrics").await?.body;
    promtool(&["check", "metrics"], &metrics).await?;

    cluster.node_mut(3).kill().await?;
    let scrape = format!(r#""ZwermScrapeFailed", instance="{}""#, cluster.node(3).http());
    for alert in [r#""ZwermNodeDown""#, r#""ZwermShardAtMinQuorum""#, &scrape] {
        prometheus
            .wait_for(&format!(r#"count(ALERTS{{alertstate="firing", alertname={alert}}}) == 1"#))
            .await?;
    }
    cluster.finish().await
}
