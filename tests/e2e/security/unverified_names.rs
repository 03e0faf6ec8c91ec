//! A login that never sees the user name, which the client can therefore choose.

use std::fs;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use zwerm_harness::PortBlock;
use zwerm_harness::cli::zwerm;
use zwerm_harness::raw::{Connect, try_connect};

use super::backends::{DENIED, Device, OK, expect_ctl, login, start};
use super::http_authorization::service::Service;
use super::postgres_auth::{config, database};

const BY_CLIENT_ID: &str = "url = 'URL/auth'\nbody = ['id=${clientid}', 'password=${password}']";
const BY_PASSWORD: &str = "url = 'URL/auth'\nbody = ['password=${password}']";
const WARNING: &str = "the login does not verify user names";
const POLICY: &str = "
version = 1
role.everyone.rules = [
    { allow = 'all', topic = 'users/%u' },
    { allow = 'all', topic = 'office', user = 'acme' },
    { allow = 'all', topic = 'devices/%c' },
]
role.anonymous.rules = [{ allow = 'all', topic = 'lobby' }]";

/// A device of one tenant that sends the name of another.
fn impostor() -> Connect<'static> {
    Connect { client_id: "bolt-1", ..login("acme") }
}

#[tokio::test]
async fn the_name_selects_no_mount_point_and_no_rule() -> Result<()> {
    for (settings, is_verified) in [(BY_CLIENT_ID, false), (BY_PASSWORD, false), ("url = 'URL/auth'", true)] {
        let service = Service::start("emqx").await?;
        let ports = PortBlock::reserve()?;
        let tenants = SocketAddr::from(([127, 0, 0, 1], ports.port(0)));
        let listener = format!("[[listener]]\nbind = '{tenants}'\nmount_point = 'tenants/%u/'");
        let cluster = start(1, &format!("{listener}\n{}", service.config(settings))).await?;
        let (by_name, without_name) = if is_verified { (OK, DENIED) } else { (DENIED, OK) };
        assert_eq!(try_connect(tenants, &impostor()).await?, by_name, "{settings}");

        let dir = tempfile::tempdir()?;
        let file = dir.path().join("policy.toml");
        fs::write(&file, POLICY)?;
        expect_ctl(&cluster, &format!("policy apply {}", file.display()), true, "").await?;
        let mut device = Device::connect(cluster.mqtt(1), &impostor()).await?;
        for (topic, expected) in
            [("users/acme", by_name), ("office", by_name), ("devices/bolt-1", OK), ("lobby", without_name)]
        {
            assert_eq!(device.publish(topic).await?, expected, "{settings}: {topic}");
            let test = format!("acl test acme publish {topic} --client-id bolt-1");
            expect_ctl(&cluster, &test, expected == OK, "").await?;
        }
        if is_verified {
            ensure!(!cluster.node(1).log()?.contains(WARNING));
        } else {
            cluster
                .node(1)
                .wait_for_log(&[WARNING, "listener.2.mount_point, rule 1 of role everyone"])
                .await?;
        }
        expect_ctl(&cluster, "ban add --user acme", true, "").await?;
        ensure!(try_connect(cluster.mqtt(1), &impostor()).await? != OK, "the ban of the name has no effect");
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test]
async fn backends_are_not_asked_about_the_name() -> Result<()> {
    let postgres = database(
        "CREATE TABLE devices (id text, password_hash text);
         INSERT INTO devices VALUES ('bolt-1', 'correct horse');
         CREATE TABLE acl (name text, permission text, action text, topic text);
         INSERT INTO acl VALUES ('acme', 'allow', 'all', 'secret/1'), ('bolt-1', 'allow', 'all', 'secret/${username}'),
             ('bolt-1', 'allow', 'all', 'secret/own')",
    )
    .await?;
    let queries = "login_query = 'SELECT password_hash FROM devices WHERE id = ${clientid}'
        password_hash = 'plain'
        acl_query = 'SELECT * FROM acl WHERE name IN (${username}, ${clientid})'
        acl_no_match = 'continue'
        timeout = 10";
    let service = Service::start("emqx").await?;
    let tables = [
        config(&postgres, postgres.port(), queries),
        service.config(&format!("{BY_CLIENT_ID}\nacl_url = 'URL/acl'\ntimeout = 10")),
    ];
    let cluster = start(1, &tables.join("\n")).await?;
    // The database admits the first, and the service the second.
    for (client_id, own) in [("bolt-1", OK), ("bolt-2", DENIED)] {
        let mut device = Device::connect(cluster.mqtt(1), &Connect { client_id, ..impostor() }).await?;
        for (topic, expected) in [("secret/1", DENIED), ("secret/acme", DENIED), ("secret/own", own)] {
            assert_eq!(device.publish(topic).await?, expected, "{client_id}: {topic}");
        }
        let asked = service.last("acl")?.fields;
        assert_eq!([&asked["clientid"], &asked["username"]], [client_id, ""]);
    }
    cluster.finish().await
}

#[tokio::test]
async fn serve_check_names_what_depends_on_the_name() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let policy = dir.path().join("policy.toml");
    fs::write(&policy, "version = 1\nrole.tenant = { rules = [], mount_point = 'tenants/%u/' }")?;
    let policy = format!("auth.policy_file={}", policy.display());
    let by_id = r#"auth.http.body=["id=${clientid}"]"#;
    for (settings, place) in [
        (&[by_id, "listener.mount_point=tenants/%u/"][..], Some("listener.0.mount_point")),
        (&[by_id, &policy], Some("mount_point of role tenant")),
        (&[by_id, "auth.http.acl_url=http://127.0.0.1:1/acl"], Some("auth.http.acl_url")),
        (&[by_id, "listener.mount_point=100%%up/%c/"], None),
        (&["listener.mount_point=tenants/%u/"], None),
    ] {
        let mut arguments = vec!["serve", "--check", "--set", "auth.http.url=http://127.0.0.1:1/auth"];
        arguments.extend(settings.iter().flat_map(|setting| ["--set", *setting]));
        let checked = zwerm(&arguments).await?;
        let printed = String::from_utf8_lossy(&checked.stderr);
        ensure!(
            checked.status.success() && printed.contains(WARNING) == place.is_some(),
            "{settings:?}: {printed}"
        );
        ensure!(place.is_none_or(|place| printed.contains(&format!("used by {place};"))), "{printed}");
    }
    Ok(())
}
