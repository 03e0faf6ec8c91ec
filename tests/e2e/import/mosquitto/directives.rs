//! Configurations that mosquitto starts with can be imported, and the report names what is different.

use std::fs;

use anyhow::{Result, ensure};
use zwerm_harness::repository;

use super::setup::{Setup, password_file};
use super::wire::{Connection, Login};

/// The global directives in the manual of mosquitto 2.0, and those of a listener without TLS. Several are repeated.
const VERSION_2_0: &str = "\
per_listener_settings false
allow_anonymous false
allow_duplicate_messages true
allow_zero_length_clientid true
auto_id_prefix auto-
autosave_interval 60
autosave_on_changes false
check_retain_source true
clientid_prefixes plant-
connection_messages true
log_dest stdout
log_dest stderr
log_dest topic
log_dest file @DIR/log
log_facility 5
log_facility 6
log_timestamp true
log_timestamp false
log_timestamp_format %H:%M
log_type error
log_type warning
log_type notice
max_inflight_bytes 0
max_inflight_messages 10
max_inflight_messages 20
max_keepalive 600
max_packet_size 100000
max_queued_bytes 0
max_queued_messages 100
memory_limit 0
message_size_limit 0
password_file @DIR/passwd
acl_file @DIR/acl
persistence true
persistence_file state.db
persistence_location @DIR
persistent_client_expiration 2m
queue_qos0_messages true
retain_available true
retry_interval
sys_interval 5
upgrade_outgoing_qos true
websockets_headers_size 2048
websockets_log_level 0
listener @PORT0 127.0.0.1 # a comment
max_connections -1
max_qos 2
max_topic_alias 10
protocol mqtt
socket_domain ipv4
use_username_as_clientid false
plugin @DYNSEC
plugin_opt_config_file @DIR/dynsec.json
plugin_opt_secret hunter2
auth_plugin_deny_special_chars false
listener @PORT1 127.0.0.1
mount_point tenant/
include_dir @DIR/conf.d
";

/// Entries that mosquitto accepts and that no rule can express as they are.
const ODD_ACL: &str = "pattern read $app-%u/#\ntopic $delayed/5/a\ntopic a/${clientid}\nuser a*\ntopic b\n";
const ODD_JSON: &str = r#"{"Clients": [{"textname": "no name"}, {"username": "a", "clientid": "", "roles": null}],
    "roles": [{"rolename": "r", "acls": [{"acltype": "subscribePattern", "topic": "$share/g/a/#", "allow": true},
        {"acltype": "publishClientSend", "topic": "a/#/b", "priority": 1.5},
        {"acltype": "publishClientSend", "topic": "%u/a", "allow": true}]}]}"#;

fn ensure_mentions(report: &str, expected: &[&str]) -> Result<()> {
    for text in expected {
        ensure!(report.contains(text), "{text:?} is not in the report:\n{report}");
    }
    Ok(())
}

#[tokio::test]
async fn what_mosquitto_starts_with_is_imported() -> Result<()> {
    let setup = Setup::new(&[
        ("mosquitto.conf", VERSION_2_0),
        ("conf.d/more.conf", "log_type information\nlog_dest stdout\n"),
        ("passwd", &password_file(&["anna"], "pw")),
        ("acl", ODD_ACL),
        ("dynsec.json", ODD_JSON),
    ])?;
    setup.mosquitto(2).await?.kill().await?;
    let report = setup.import(&[]).await?;
    ensure_mentions(
        &report,
        &["log_dest topic", "mount_point tenant/", "$app-%u/#", "$share/g/a/#", "--version 2.0"],
    )?;
    ensure!(!report.contains("not a directive of mosquitto") && !report.contains("hunter2"), "{report}");
    setup.node().await?.finish().await
}

#[tokio::test]
async fn a_missing_database_is_reported_and_container_paths_can_be_mapped() -> Result<()> {
    let conf = "listener @PORT0 127.0.0.1\npersistence true\npersistence_location /container/data/\n";
    let setup =
        Setup::new(&[("mosquitto.conf", conf), ("volume/config/passwd", &password_file(&["anna"], "pw"))])?;
    ensure_mentions(
        &setup.import(&[]).await?,
        &["/container/data/mosquitto.db was not found", "--map-path"],
    )?;

    fs::write(
        setup.dir().join("mosquitto.conf"),
        format!("{}password_file /container/config/passwd\n", conf.replace("@PORT0", "1883")),
    )?;
    let error = setup.import(&[]).await.err().map(|error| error.to_string()).unwrap_or_default();
    ensure_mentions(&error, &["/container/config/passwd was not found", "--map-path"])?;

    fs::create_dir(setup.dir().join("volume/data"))?;
    let database = repository().join("tests/external/import/databases/halves.db");
    fs::copy(database, setup.dir().join("volume/data/mosquitto.db"))?;
    let report = setup.import(&["--map-path", "/container=volume"]).await?;
    ensure!(!report.contains("was not found"), "{report}");
    ensure!(setup.dir().join("new/sessions.zwermbak").is_file(), "the sessions were not imported");
    ensure!(setup.imported("policy.toml")?.contains("[user.anna]"), "the users were not imported");
    Ok(())
}

/// mosquitto 2.1 is not packaged yet, so the expectations follow its source code.
#[tokio::test]
async fn plugins_of_version_2_1_apply_to_the_listeners_that_use_them() -> Result<()> {
    let conf = "plugin_load users /usr/lib/mosquitto_password_file.so\nplugin_opt_password_file @DIR/passwd\n\
                plugin_load rules /usr/lib/mosquitto_acl_file.so\nplugin_opt_acl_file @DIR/acl\n\
                listener @PORT0 127.0.0.1\nplugin_use users\nplugin_use rules\n\
                listener @PORT1 127.0.0.1\nlistener_allow_anonymous true\n";
    let passwords = password_file(&["anna"], "pw");
    let setup =
        Setup::new(&[("mosquitto.conf", conf), ("passwd", &passwords), ("acl", "pattern home/%u\n")])?;
    setup.import(&[]).await?;
    let cluster = setup.node().await?;
    let topics = ["home/anna", "other"];
    ensure!(
        Connection::open(setup.port(0), Login::anonymous("c")).await?.is_none(),
        "an anonymous client was admitted"
    );
    let accepted = Connection::admitted(setup.port(0), Login::user("c", "anna", "pw"))
        .await?
        .publish(&topics, false)
        .await?;
    ensure!(accepted.iter().eq(["home/anna"]), "anna may publish to {accepted:?}");
    let accepted =
        Connection::admitted(setup.port(1), Login::anonymous("c")).await?.publish(&topics, false).await?;
    ensure!(accepted.len() == 2, "at the open listener a client may publish to {accepted:?}");
    cluster.finish().await
}
