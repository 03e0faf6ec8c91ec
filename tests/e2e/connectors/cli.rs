//! `zwerm ctl connector` against a real node, and a bridge that `zwerm import mosquitto` has converted.

use std::fs;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_api_types::ConnectorState;
use zwerm_harness::{
    Certificates, Client, Options, PortBlock, QoS, Version, mosquitto_installation, zwerm_binary,
};

use crate::connectors::brokers::remote::Remote;
use crate::connectors::brokers::systems::{PASSWORD, mosquitto};
use crate::connectors::harness::{CONNECTOR_DEADLINE, ConnectorCluster};

const ALARMS: &str = r#"
[[connector]]
name = "alarms"
type = "republish"
from = ["plant/+/temp"]
where = [{ pointer = "/value", greater_than = 80.5 }]
topic = "alarms/{topic[2]}"
payload = "{payload/unit}"
"#;

/// What a command printed.
#[derive(Debug)]
struct Output {
    stdout: String,
    stderr: String,
}

/// Runs `zwerm` with arguments that spaces separate, and checks its exit code.
async fn zwerm(line: &str, input: &str, code: i32) -> Result<Output> {
    let mut command = Command::new(zwerm_binary()?);
    command.args(line.split(' ')).env_clear().kill_on_drop(true);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    child.stdin.take().context("no standard input")?.write_all(input.as_bytes()).await?;
    let done = timeout(CONNECTOR_DEADLINE, child.wait_with_output()).await??;
    let output = Output { stdout: String::from_utf8(done.stdout)?, stderr: String::from_utf8(done.stderr)? };
    ensure!(done.status.code() == Some(code), "zwerm {line}: {}, {output:?}", done.status);
    Ok(output)
}

async fn ctl(cluster: &ConnectorCluster, line: &str, input: &str, code: i32) -> Result<Output> {
    zwerm(&format!("ctl connector {line} --http {}", cluster.cluster.nodes()[0].http()), input, code).await
}

async fn names(cluster: &ConnectorCluster) -> Result<Vec<String>> {
    let rows: Vec<Value> = serde_json::from_str(&ctl(cluster, "list --json", "", 0).await?.stdout)?;
    Ok(rows.iter().filter_map(|row| row["name"].as_str()).map(str::to_owned).collect())
}

#[tokio::test(flavor = "multi_thread")]
async fn connectors_are_managed_from_the_command_line() -> Result<()> {
    let cluster = ConnectorCluster::start_with(1, &["cluster.shards=1"]).await?;
    let ports = PortBlock::reserve()?;
    let hook = format!(
        "[[connector]]\nname = \"hook\"\ntype = \"webhook\"\nfrom = [\"other\"]\n\
         url = \"http://127.0.0.1:{}/\"\nsecret_file = \"absent\"\n",
        ports.port(0)
    );
    an_invalid_file_changes_nothing(&cluster, &hook).await?;
    a_valid_file_is_applied_once(&cluster, &hook).await?;
    a_paused_connector_queues(&cluster).await?;
    tests_answer_with_their_exit_code(&cluster).await?;
    connectors_are_deleted_only_on_request(&cluster).await?;
    cluster.finish().await
}

async fn an_invalid_file_changes_nothing(cluster: &ConnectorCluster, hook: &str) -> Result<()> {
    let file =
        format!("{ALARMS}{hook}password = \"hunter2\"\n{}", hook.replace("hook\"\nt", "b\"\nwokers = 2\nt"));
    let applied = ctl(cluster, "apply -", &file, 1).await?;
    let lines: Vec<_> = applied.stderr.lines().collect();
    assert!(
        lines[0].starts_with("<stdin>:15:1: connector \"hook\": password: unknown key; secrets are"),
        "{applied:?}"
    );
    assert_eq!(lines[1], "<stdin>:18:1: connector \"b\": wokers: unknown key; did you mean workers?");
    assert_eq!(lines[2..], ["zwerm: <stdin> has 2 errors; nothing was changed"]);
    assert!(applied.stdout.is_empty() && !applied.stderr.contains("hunter2"), "{applied:?}");
    assert!(names(cluster).await?.is_empty());

    let checked: Value =
        serde_json::from_str(&zwerm("ctl connector check - --json", &file, 1).await?.stdout)?;
    assert_eq!(
        (&checked["problems"][1]["line"], &checked["problems"][1]["setting"]),
        (&json!(18), &json!("wokers"))
    );
    assert_eq!(
        zwerm("ctl connector check -", ALARMS, 0).await?.stdout,
        "<stdin> is valid: it defines 1 connector\n"
    );
    zwerm(&format!("ctl connector check {}/absent", cluster.secrets_dir().display()), "", 2).await.map(drop)
}

async fn a_valid_file_is_applied_once(cluster: &ConnectorCluster, hook: &str) -> Result<()> {
    let file = format!("{ALARMS}{hook}");
    let planned = ctl(cluster, "apply - --dry-run", &file, 0).await?.stdout;
    assert!(planned.starts_with("connector alarms: new\n  + from = [\"plant/+/temp\"]\n"), "{planned}");
    assert!(names(cluster).await?.is_empty());
    let applied = ctl(cluster, "apply -", &file, 0).await?;
    assert_eq!(applied.stdout + "dry run: nothing was changed\n", planned);

    cluster.wait_for_state("hook", ConnectorState::Unplaced).await?;
    let again = ctl(cluster, "apply -", &file, 0).await?;
    assert!(again.stdout.starts_with("nothing to change"), "{again:?}");
    assert_eq!(
        again.stderr.matches("warning: connector hook: node node-1: cannot read absent").count(),
        1,
        "{again:?}"
    );

    let changed = ctl(cluster, "apply -", &ALARMS.replace("\"alarms/", "\"hot/"), 0).await?.stdout;
    assert_eq!(
        changed,
        "connector alarms: changed\n  - topic = \"alarms/{topic[2]}\"\n  + topic = \"hot/{topic[2]}\"\n"
    );
    let list = ctl(cluster, "list", "", 0).await?.stdout;
    assert!(
        list.lines()
            .any(|row| row.starts_with("hook ") && row.contains("unplaced") && row.contains("absent")),
        "{list}"
    );
    Ok(())
}

async fn a_paused_connector_queues(cluster: &ConnectorCluster) -> Result<()> {
    let mut client = Client::connect(Options::new(cluster.mqtt()[0], "sensor", Version::V5)).await?;
    client.subscribe("hot/#", QoS::One).await?;
    assert_eq!(
        ctl(cluster, "pause alarms", "", 0).await?.stdout,
        "connector alarms: paused; messages are still queued\n"
    );
    assert_eq!(ctl(cluster, "pause alarms", "", 0).await?.stdout, "connector alarms: already paused\n");
    cluster.wait_for_state("alarms", ConnectorState::Paused).await?;
    client.publish("plant/a\u{202e}/temp", br#"{"value":90}"#, QoS::One, false).await?;
    client.publish("plant/b/temp", br#"{"value":90,"unit":"C"}"#, QoS::One, false).await?;
    cluster.wait_for("alarms", "two queued messages", |row| row.lag_messages == 2).await?;
    ctl(cluster, "resume alarms", "", 0).await?;
    assert_eq!(client.next().await?.topic, "hot/b");
    let has_skipped = |row: &zwerm_api_types::ConnectorRow| {
        row.workers.iter().any(|worker| !worker.recent_skipped.is_empty())
    };
    cluster.wait_for("alarms", "a skipped message", has_skipped).await?;
    let shown = ctl(cluster, "show alarms", "", 0).await?.stdout;
    assert!(shown.contains("plant/a\\u{202e}/temp") && shown.contains("1 missing_value"), "{shown}");
    client.close().await
}

async fn tests_answer_with_their_exit_code(cluster: &ConnectorCluster) -> Result<()> {
    let passed = ctl(cluster, r#"test alarms --topic plant/c/temp --payload {"value":99,"unit":"F"}"#, "", 0)
        .await?
        .stdout;
    assert!(passed.contains("hot/c") && passed.ends_with("the test passed on node-1\n"), "{passed}");
    let failed: Value = serde_json::from_str(&ctl(cluster, "test hook --json", "", 1).await?.stdout)?;
    assert!(failed["error"].as_str().is_some_and(|error| error.contains("absent")), "{failed}");
    ctl(cluster, "test unknown", "", 2).await.map(drop)
}

async fn connectors_are_deleted_only_on_request(cluster: &ConnectorCluster) -> Result<()> {
    assert!(ctl(cluster, "apply - --prune", "# empty\n", 1).await?.stderr.contains("connector = []"));
    let planned: Value = serde_json::from_str(
        &ctl(cluster, "apply - --prune --dry-run --json", "connector = []", 0).await?.stdout,
    )?;
    assert_eq!(planned["connectors"][1]["outcome"], "deleted");
    assert_eq!(names(cluster).await?, ["alarms", "hook"]);
    assert!(ctl(cluster, "apply - --prune", ALARMS, 0).await?.stdout.ends_with("connector hook: deleted\n"));
    assert_eq!(names(cluster).await?, ["alarms"]);
    ctl(cluster, "delete alarms", "", 0).await?;
    for line in ["delete alarms", "show alarms", "pause ../tokens"] {
        assert!(ctl(cluster, line, "", 1).await?.stderr.contains("zwerm ctl connector list"), "{line}");
    }
    Ok(())
}

/// Starts a mosquitto with an open listener, and with one that needs a client certificate and a password.
async fn secured_mosquitto(certificates: &Certificates, password: &str) -> Result<(Remote, u16)> {
    let mut tls_port = 0;
    let remote = Remote::start(|directory, ports| {
        tls_port = ports.port(1);
        let mut add_user =
            std::process::Command::new(mosquitto_installation()?.join("usr/bin/mosquitto_passwd"));
        ensure!(
            add_user
                .args(["-c", "-b", "users", "bridge", password])
                .current_dir(directory)
                .status()?
                .success()
        );
        let (cert, key) = certificates.server();
        let ca = certificates.ca();
        let ca = ca.display();
        let cert = cert.display();
        let key = key.display();
        let listener = format!(
            "password_file users\nlistener {tls_port} 127.0.0.1\ncafile {ca}\ncertfile {cert}\nkeyfile {key}\n\
             require_certificate true"
        );
        mosquitto(directory, ports, &listener)
    });
    Ok((remote.await?, tls_port))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_imported_bridge_exchanges_messages_with_mosquitto() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let old = directory.path().join("mosquitto.conf");
    let new = directory.path().join("new");
    let certificates = Certificates::generate(directory.path())?;
    let password = format!("{PASSWORD} #1");
    let (remote, tls_port) = secured_mosquitto(&certificates, &password).await?;
    let bridge = format!(
        "connection head.office\naddress 127.0.0.1:{tls_port}\nbridge_protocol_version mqttv311\nclientid site-4\n\
         remote_username bridge\nremote_password {password}\nnotification_topic site-4/state\n\
         bridge_cafile ca.pem\nbridge_certfile client.pem\nbridge_keyfile client.key\n\
         topic # out 1 plant/ site-4/plant/\ntopic commands/# in 1 \"\" site-4/\ntopic \"\" out 1 alarm site-4/bell\n"
    );
    fs::write(&old, bridge)?;
    let imported =
        zwerm(&format!("import mosquitto {} --out {}", old.display(), new.display()), "", 0).await?;
    let last_step =
        imported.stdout.lines().last().and_then(|line| line.strip_prefix("  zwerm ctl connector "));

    let cluster = ConnectorCluster::start_with(1, &["cluster.shards=1"]).await?;
    for file in fs::read_dir(new.join("secrets"))? {
        let file = file?;
        cluster.write_secret(&file.file_name().to_string_lossy(), fs::read(file.path())?)?;
    }
    let mut office = Client::connect(Options::new(remote.address(), "office", Version::V311)).await?;
    office.subscribe("site-4/#", QoS::One).await?;
    let mut plant = Client::connect(Options::new(cluster.mqtt()[0], "plant", Version::V311)).await?;
    plant.subscribe("commands/#", QoS::One).await?;
    ctl(&cluster, last_step.context("the import did not print the command")?, "", 0).await?;
    cluster.wait_for_state("head-office", ConnectorState::Running).await?;

    plant.publish("plant/press/temp", b"81", QoS::One, false).await?;
    plant.publish("alarm", b"hot", QoS::One, false).await?;
    for expected in ["site-4/state 1", "site-4/plant/press/temp 81", "site-4/bell hot"] {
        let message = office.next().await?;
        assert_eq!(format!("{} {}", message.topic, message.text()), expected);
    }
    office.publish("site-4/commands/press", b"stop", QoS::One, false).await?;
    let command = plant.next().await?;
    assert_eq!((command.topic.as_str(), command.text().as_str()), ("commands/press", "stop"));
    assert!(
        remote.log().lines().any(|line| line.contains(" as site-4 (p2,") && line.contains("u'bridge'")),
        "{}",
        remote.log()
    );
    cluster.assert_not_disclosed(PASSWORD).await?;
    cluster.finish().await
}
