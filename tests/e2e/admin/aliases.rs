//! Every deprecated name behaves like its current name, and docs/reference/deprecated-names.md lists exactly these.

use std::fs;
use std::process::Output;

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};
use tokio::process::Command;
use zwerm_harness::ctl::{ctl, ctl_json};
use zwerm_harness::{
    Client, Cluster, DEADLINE, Node, Options, QoS, Version, get, post, repository, until, zwerm_binary,
};

#[derive(Clone, Copy)]
enum Kind {
    /// A configuration key, with a value other than its default: as text and as TOML.
    Key(&'static str, &'static str),
    /// A flag of `zwerm ctl node drain`.
    DrainFlag,
    /// A field of the drain request and of its response.
    DrainField,
    /// A field of the status, with a JSON pointer to the object that contains it, or to an array of such objects.
    StatusField(&'static str),
    /// A metric, followed by its label if that was renamed too.
    Metric,
}

/// The deprecated name, the current name and the kind of each alias, in the order of the page.
const ALIASES: [(&str, &str, Kind); 15] = [
    ("cluster.plain", "cluster.allow_plaintext", Kind::Key("true", "true")),
    ("limits.client_messages", "limits.publish_rate", Kind::Key("7", "7")),
    ("limits.client_bytes", "limits.publish_byte_rate", Kind::Key("7KiB", r#""7KiB""#)),
    ("limits.reconnects", "limits.max_connects_per_minute", Kind::Key("7", "7")),
    ("limits.login_failures", "limits.max_login_failures_per_minute", Kind::Key("7", "7")),
    ("socketio.open", "socketio.allow_client_commands", Kind::Key("true", "true")),
    ("socketio.share", "socketio.relay_events", Kind::Key("chat = all", r#"["chat = all"]"#)),
    ("socketio.client", "socketio.client_bundle", Kind::Key("/dev/null", r#""/dev/null""#)),
    ("--for-good", "--permanent", Kind::DrainFlag),
    ("for_good", "permanent", Kind::DrainField),
    ("standing_still", "unavailable", Kind::StatusField("/shards")),
    ("waiting", "offline", Kind::StatusField("/groups")),
    ("zwerm_shards_standing_still", "zwerm_shards_unavailable", Kind::Metric),
    ("zwerm_durable_sessions_waiting", "zwerm_durable_sessions_offline", Kind::Metric),
    ("zwerm_refused_total{what}", "zwerm_acl_denied_total{action}", Kind::Metric),
];

/// A way to set a configuration key.
#[derive(Debug, Clone, Copy)]
enum Source {
    File,
    Environment,
    Flag,
}

const SOURCES: [Source; 3] = [Source::File, Source::Environment, Source::Flag];

/// Runs `zwerm serve --check` with keys of one section that are all set to the same value.
async fn check_config(keys: &[(&str, Source)], text: &str, toml: &str) -> Result<Output> {
    let file = tempfile::NamedTempFile::new()?;
    let mut contents = String::new();
    let mut command = Command::new(zwerm_binary()?);
    command.args(["serve", "--check", "--config"]).arg(file.path());
    for (key, source) in keys {
        match source {
            Source::File => contents += &format!("{key} = {toml}\n"),
            Source::Environment => {
                command.env(format!("ZWERM_{}", key.to_uppercase().replace('.', "__")), text);
            }
            Source::Flag => {
                command.args(["--set", &format!("{key}={text}")]);
            }
        }
    }
    fs::write(&file, contents)?;
    Ok(command.output().await?)
}

/// Checks that a command failed with this exit code and an error that contains both names.
fn check_conflict(output: &Output, code: i32, old: &str, new: &str) -> Result<()> {
    let error = String::from_utf8_lossy(&output.stderr);
    let names_both = error.contains(new) && error.replace(new, "").contains(old);
    ensure!(output.status.code() == Some(code) && names_both, "both names were set: {output:?}");
    Ok(())
}

async fn check_key(old: &str, new: &str, text: &str, toml: &str) -> Result<()> {
    let effective = async |key, source| {
        let output = check_config(&[(key, source)], text, toml).await?;
        ensure!(output.status.success(), "{source:?}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    };
    // The effective configuration shows a key under the name that it was set by.
    let name = |key: &str| key.rsplit('.').next().unwrap_or(key).to_owned();
    let line = |key: &str| format!("\n{} = {}\n", name(key), toml);
    for source in SOURCES {
        let with_old = effective(old, source).await?;
        let with_new = effective(new, source).await?;
        ensure!(with_new.contains(&line(new)), "{source:?}: {with_new}");
        let commented = format!("\n# The current name of the next key is {}.{}", name(new), line(old));
        ensure!(with_old == with_new.replace(&line(new), &commented), "{source:?}: {with_old}");
        for other in SOURCES {
            check_conflict(&check_config(&[(old, source), (new, other)], text, toml).await?, 1, old, new)?;
        }
    }
    Ok(())
}

async fn check_drain_flag(cluster: &Cluster, old: &str, new: &str) -> Result<()> {
    for flag in [old, new] {
        let drain = ctl_json(cluster, 1, &["node", "drain", "--force", flag]).await?;
        ensure!(drain["permanent"] == true, "{flag}: {drain}");
        let drain = ctl_json(cluster, 1, &["node", "undrain"]).await?;
        ensure!(drain["permanent"] == false, "{drain}");
    }
    check_conflict(&ctl(cluster, 1, &["node", "drain", old, new]).await?, 2, old, new)
}

async fn check_drain_field(node: &Node, old: &str, new: &str) -> Result<()> {
    let drain = async |body: Value| post(node.http(), "/api/v1/node/drain", &body.to_string()).await;
    for (field, value) in [(old, true), (old, false), (new, true), (new, false)] {
        let response: Value =
            serde_json::from_str(&drain(json!({ field: value, "force": true })).await?.body)?;
        ensure!(response[old] == value && response[new] == value, "{field}: {response}");
        post(node.http(), "/api/v1/node/undrain", "").await?;
    }
    let both = drain(json!({ old: true, new: true })).await?;
    ensure!(both.status == 400 && both.body.contains(old) && both.body.contains(new), "{both:?}");
    Ok(())
}

/// Returns the numbers in a field of the status.
fn numbers(status: &Value, pointer: &str, field: &str) -> Vec<u64> {
    let parent = status.pointer(pointer).unwrap_or(&Value::Null);
    let objects = parent.as_array().map_or(std::slice::from_ref(parent), Vec::as_slice);
    objects.iter().filter_map(|object| object[field].as_u64()).collect()
}

async fn check_status_field(node: &Node, old: &str, new: &str, pointer: &str) -> Result<()> {
    let status = node.status().await?;
    let values = numbers(&status, pointer, new);
    ensure!(values.iter().any(|value| *value > 0) && values == numbers(&status, pointer, old), "{status}");
    Ok(())
}

async fn check_metric(node: &Node, old: &str, new: &str) -> Result<()> {
    let exposition = get(node.http(), "/metrics").await?.body;
    let samples = |name: &str| -> Vec<&str> {
        exposition.lines().filter_map(|line| line.strip_prefix(name.trim_end_matches('}'))).collect()
    };
    let is_nonzero = samples(new).iter().any(|sample| !sample.ends_with(" 0"));
    ensure!(is_nonzero && samples(old) == samples(new), "{:?} and {:?}", samples(old), samples(new));
    Ok(())
}

/// Starts a cluster, and returns it with the number of a node on which no aliased metric or status field is 0.
async fn degraded_cluster() -> Result<(Cluster, usize)> {
    let settings = ["cluster.replicas=1", "cluster.shards=3", "cluster.quorum_grace=0"];
    let mut cluster = Cluster::start_with(3, &settings).await?;
    Client::connect(Options::new(cluster.mqtt(1), "offline", Version::V5).durable()).await?.close().await?;
    let (number, _) = until("an offline session", DEADLINE, async || {
        for number in 1..=3 {
            if numbers(&cluster.node(number).status().await.ok()?, "/groups", "offline").contains(&1) {
                return Some(number);
            }
        }
        None
    })
    .await?;
    let mut client = Client::connect(Options::new(cluster.mqtt(number), "denied", Version::V5)).await?;
    client.publish("$SYS/reserved", b"", QoS::Zero, false).await?;
    // Packets are processed in order, so this acknowledgment follows the denial.
    client.publish("allowed", b"", QoS::One, false).await?;
    client.close().await?;
    cluster.node_mut(number % 3 + 1).kill().await?;
    let is_degraded = |status: &Value| status["shards"]["unavailable"].as_u64() > Some(0);
    cluster.node(number).wait_for_status("an unavailable shard", DEADLINE, is_degraded).await?;
    Ok((cluster, number))
}

#[tokio::test]
async fn each_deprecated_name_is_documented_and_behaves_like_its_current_name() -> Result<()> {
    let page = fs::read_to_string(repository().join("docs/reference/deprecated-names.md"))?;
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    let listed: Vec<Vec<_>> = rows.map(|row| row.split('`').skip(1).step_by(2).take(2).collect()).collect();
    ensure!(listed == ALIASES.map(|(old, new, _)| [old, new]), "the page lists {listed:?}");

    let single = Cluster::start_with(1, &["cluster.shards=1"]).await?;
    let (degraded, number) = degraded_cluster().await?;
    for (old, new, kind) in ALIASES {
        let checked = match kind {
            Kind::Key(text, toml) => check_key(old, new, text, toml).await,
            Kind::DrainFlag => check_drain_flag(&single, old, new).await,
            Kind::DrainField => check_drain_field(single.node(1), old, new).await,
            Kind::StatusField(pointer) => check_status_field(degraded.node(number), old, new, pointer).await,
            Kind::Metric => check_metric(degraded.node(number), old, new).await,
        };
        checked.with_context(|| format!("{old} and {new}"))?;
    }
    single.finish().await?;
    degraded.finish().await
}

#[tokio::test]
async fn a_variable_with_a_single_underscore_is_reported_by_the_check_and_at_startup() -> Result<()> {
    const REMEDY: &str = "ZWERM_MQTT_ALLOW_ANONYMOUS is ignored; did you mean ZWERM_MQTT__ALLOW_ANONYMOUS?";
    let mut check = Command::new(zwerm_binary()?);
    let output = check.args(["serve", "--check"]).env("ZWERM_MQTT_ALLOW_ANONYMOUS", "false").output().await?;
    ensure!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains(REMEDY),
        "{output:?}"
    );
    let mut cluster = Cluster::configure(1, &["cluster.shards=1"])?;
    cluster.node_mut(1).set_launcher(&["env", "ZWERM_MQTT_ALLOW_ANONYMOUS=false"]);
    cluster.run().await?;
    cluster.node(1).wait_for_log(&["WARN", REMEDY]).await?;
    cluster.finish().await
}
