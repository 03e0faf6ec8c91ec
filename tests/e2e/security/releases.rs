//! What the replies of an HTTP service mean to the last two releases and to the current binary. Start at [`REPLIES`].

use std::collections::BTreeSet;
use std::net::SocketAddr;

use anyhow::{Context as _, Result, bail, ensure};
use futures::future::try_join_all;
use zwerm_harness::raw::{self, Connect, Connection, PUBACK, Publish, SUBACK, try_connect};
use zwerm_harness::releases::Expected::{Changed, Same};
use zwerm_harness::releases::{Binary, Expected};
use zwerm_harness::{Cluster, DEADLINE, PortBlock, QoS, Version, until_ok};

use self::Meaning::{Allows, Denies, Fails};
use super::backends::{DENIED, Device, OK, login};
use super::http_authorization::service::{Answer, Service};

const VERSIONS: [Version; 2] = [Version::V311, Version::V5];
const EMQX: &[&str] = &["emqx"];
const GO_AUTH: &[&str] = &["status", "text", "json"];
const ALL: &[&str] = &["emqx", "status", "text", "json"];

/// What a client observes. Each has its own codes in each protocol version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    Allows,
    Denies,
    Fails,
}

/// A reply for one client, while the service works for the others.
struct Reply {
    modes: &'static [&'static str],
    status: u16,
    body: &'static str,
    login: Meaning,
    acl: Expected<Meaning>,
}

const fn same(modes: &'static [&'static str], status: u16, body: &'static str, meaning: Meaning) -> Reply {
    Reply { modes, status, body, login: meaning, acl: Same(meaning) }
}

/// A reply that denies, except that 0.5.0 took it for an outage of `acl_url`.
const fn restored(status: u16, body: &'static str) -> Reply {
    let documented_as = "a 4xx status from `acl_url` denies again, as in 0.4.0";
    Reply {
        acl: Changed { results: [Denies, Fails, Denies], documented_as },
        ..same(EMQX, status, body, Denies)
    }
}

const ALLOW: &str = r#"{"result": "allow"}"#;
const DENY: &str = r#"{"result": "deny"}"#;
const NOT_FOUND: &str = "404 page not found";

const REPLIES: &[Reply] = &[
    same(EMQX, 200, ALLOW, Allows),
    same(EMQX, 200, "result=allow", Allows),
    same(EMQX, 200, DENY, Denies),
    Reply { acl: Same(Allows), ..same(EMQX, 200, r#"{"result": "ignore"}"#, Denies) },
    Reply { acl: Same(Fails), ..same(EMQX, 200, "{}", Denies) },
    same(EMQX, 200, "<html>", Fails),
    same(EMQX, 201, ALLOW, Fails),
    same(EMQX, 204, "", Allows),
    restored(400, "result=deny"),
    restored(400, ""),
    restored(401, DENY),
    restored(401, ALLOW),
    restored(401, ""),
    restored(404, DENY),
    restored(404, NOT_FOUND),
    same(&["status"], 200, DENY, Allows),
    same(&["status"], 204, "", Allows),
    same(&["text"], 200, "ok", Allows),
    same(&["text"], 200, "no", Denies),
    same(&["text"], 204, "", Denies),
    same(&["json"], 200, r#"{"ok": true}"#, Allows),
    same(&["json"], 201, r#"{"Ok": true}"#, Allows),
    same(&["json"], 200, r#"{"ok": false}"#, Denies),
    same(&["json"], 200, "{}", Denies),
    same(&["json"], 200, r#"{"ok": "true"}"#, Fails),
    same(&["json"], 200, "<html>", Fails),
    same(GO_AUTH, 400, "", Denies),
    same(GO_AUTH, 401, "ok", Denies),
    same(GO_AUTH, 401, r#"{"ok": false}"#, Denies),
    same(GO_AUTH, 401, r#"{"ok": true}"#, Denies),
    same(GO_AUTH, 404, NOT_FOUND, Denies),
    same(ALL, 302, "", Fails),
    same(ALL, 403, "", Denies),
    same(ALL, 403, ALLOW, Denies),
    same(ALL, 408, "", Fails),
    same(ALL, 429, DENY, Fails),
    same(ALL, 500, ALLOW, Fails),
    same(ALL, 503, "", Fails),
];

/// Starts a node that asks the service. `tables` precede `[auth.http]`.
async fn start(binary: &Binary, service: &Service, tables: &str, settings: &str) -> Result<Cluster> {
    let mut cluster = Cluster::configure(1, &["cluster.shards=1", "limits.max_login_failures_per_minute=0"])?;
    cluster.node(1).append_config(&format!("{tables}\n{}\ntimeout = 10", service.config(settings)))?;
    cluster.node_mut(1).set_binary(&binary.path);
    cluster.run().await?;
    Ok(cluster)
}

async fn meaning_for_login(cluster: &Cluster, name: &str, version: Version) -> Result<Meaning> {
    Ok(match (version, try_connect(cluster.mqtt(1), &Connect { version, ..login(name) }).await?) {
        (_, 0) => Allows,
        (Version::V311, 4) | (Version::V5, 0x86) => Denies,
        (Version::V311, 3) | (Version::V5, 0x88) => Fails,
        (_, code) => bail!("{name} got CONNACK {code:#x}"),
    })
}

/// Subscribes, and publishes to `data/NAME`. Returns the code of SUBACK, and that of PUBACK unless the connection closes.
async fn subscribe_and_publish(cluster: &Cluster, name: &str, version: Version) -> Result<(u8, Option<u8>)> {
    let mut connection = Connection::connect(cluster.mqtt(1), &Connect { version, ..login(name) }).await?;
    connection.send(&raw::subscribe(version, 1, &["commands"], QoS::One)).await?;
    let suback = connection.expect(SUBACK).await?.body.pop().context("the SUBACK is empty")?;
    connection.send(&Publish::new(&format!("data/{name}"), b"1", QoS::One, 2).encode(version)).await?;
    let Some(puback) = connection.next_or_closed().await? else { return Ok((suback, None)) };
    ensure!(puback.first_byte == PUBACK, "{name} got {puback:x?}");
    Ok((suback, Some(puback.reason_code()?)))
}

fn meaning_for_acl(version: Version, codes: (u8, Option<u8>), is_delivered: bool) -> Result<Meaning> {
    Ok(match (version, codes, is_delivered) {
        (_, (1, Some(0)), true) => Allows,
        (Version::V311, (0x80, Some(0)), false) | (Version::V5, (0x87, Some(0x87)), false) => Denies,
        (Version::V311, (0x80, None), false) | (Version::V5, (0x80, Some(0x80)), false) => Fails,
        other => bail!("SUBACK, PUBACK and the delivery do not agree: {other:x?}"),
    })
}

async fn check_replies(binary: &Binary, mode: &'static str) -> Result<()> {
    let service = Service::start(mode).await?;
    let cluster = start(binary, &service, "", "url = 'URL/auth'\nacl_url = 'URL/acl'\nacl_wait = 1").await?;
    let mut watcher = Device::connect(cluster.mqtt(1), &login("watcher")).await?;
    ensure!(watcher.subscribe("data/#").await? == OK);
    let replies = REPLIES.iter().filter(|reply| reply.modes.contains(&mode));
    let cases = replies.flat_map(|reply| VERSIONS.map(|version| (reply, version)));
    let cases: Vec<_> =
        cases.enumerate().map(|(number, (reply, version))| (format!("c{number}"), reply, version)).collect();
    let observations = cases.iter().map(async |(name, reply, version)| {
        let guest = format!("guest-{name}");
        service.answer(&format!("auth {guest} "), Answer::Raw(reply.status, reply.body));
        service.answer(&format!("acl {name} "), Answer::Raw(reply.status, reply.body));
        let for_login = meaning_for_login(&cluster, &guest, *version).await?;
        anyhow::Ok((for_login, subscribe_and_publish(&cluster, name, *version).await?))
    });
    let observations = try_join_all(observations).await?;
    ensure!(Device::connect(cluster.mqtt(1), &login("writer")).await?.publish("data/end").await? == OK);
    let mut delivered = BTreeSet::new();
    while !delivered.contains("data/end") {
        delivered.insert(watcher.receive().await?);
    }
    for ((name, reply, version), (for_login, codes)) in cases.iter().zip(observations) {
        let scenario = format!("{mode}, {} {:?}, {version:?}", reply.status, reply.body);
        Same(reply.login).check(&format!("url: {scenario}"), binary, &for_login)?;
        let for_acl = meaning_for_acl(*version, codes, delivered.contains(&format!("data/{name}")));
        let for_acl = for_acl.with_context(|| format!("{scenario}, {} binary", binary.name))?;
        reply.acl.check(&format!("acl_url: {scenario}"), binary, &for_acl)?;
    }
    cluster.finish().await
}

#[tokio::test]
// It needs the binaries of the releases. In CI, `http_authorization` checks the current one.
#[ignore = "slow: ./tests/run --full"]
async fn each_reply_keeps_its_meaning() -> Result<()> {
    for binary in Binary::all()? {
        for mode in ALL {
            check_replies(&binary, mode).await?;
        }
    }
    Ok(())
}

/// Resumes a session while every request gets 404, and returns whether its queued message arrives afterwards.
async fn queue_survives_outage(
    cluster: &Cluster,
    service: &Service,
    version: Version,
    prefix: &str,
) -> Result<bool> {
    let name = &format!("reader-{version:?}");
    let (node, connect) = (cluster.mqtt(1), Connect { version, ..login(name) }.durable());
    let disconnect = async |mut connection: Connection| {
        connection.send(&[raw::DISCONNECT, 0]).await?;
        connection.until_closed().await.map(drop)
    };
    let mut reader = Connection::connect(node, &connect).await?;
    reader
        .send(&raw::subscribe(
            version,
            1,
            &[&format!("{prefix}{name}/queued"), &format!("{name}/end")],
            QoS::One,
        ))
        .await?;
    reader.expect(SUBACK).await?;
    disconnect(reader).await?;
    let mut writer = Device::connect(node, &login("writer")).await?;
    ensure!(writer.publish(&format!("{name}/queued")).await? == OK);

    let dropped = async || cluster.node(1).metric("zwerm_acl_denied_total{action=\"deliver\"}").await;
    let (dropped_before, asked_before) = (dropped().await?, service.count(name));
    service.answer("", Answer::Raw(404, NOT_FOUND));
    let mut reader = Connection::open(node).await?;
    if reader.handshake(&connect).await?.reason_code()? == OK {
        // A node that keeps the message shows no event, but it keeps asking.
        let has_reacted = async || {
            ensure!(dropped().await? > dropped_before || service.count(name) > asked_before + 12);
            Ok(())
        };
        until_ok("a dropped message or further requests", DEADLINE, has_reacted).await?;
        disconnect(reader).await?;
    }
    service.answer("", Answer::Allow);
    ensure!(writer.publish(&format!("{name}/end")).await? == OK);
    let first = Connection::connect(node, &connect).await?.next().await?.message(version)?;
    Ok(first.topic.ends_with("queued"))
}

#[tokio::test]
// It needs the binaries of the releases. In CI, `http_authorization::doubts` checks the current one.
#[ignore = "slow: ./tests/run --full"]
async fn an_outage_with_status_404_no_longer_loses_messages() -> Result<()> {
    let for_emqx = "a 4xx status from `acl_url` is an outage, except 403";
    let for_go_auth = "an unconfirmed 4xx status no longer removes queued messages or shared subscriptions";
    for binary in Binary::all()? {
        for mode in ALL {
            let service = Service::start(mode).await?;
            let cluster = start(&binary, &service, "", "acl_url = 'URL/acl'\nacl_wait = 1").await?;
            let is_emqx = *mode == "emqx";
            let documented_as = if is_emqx { for_emqx } else { for_go_auth };
            for (version, prefix) in VERSIONS.into_iter().zip(["", "$share/g/"]) {
                let survives = queue_survives_outage(&cluster, &service, version, prefix).await?;
                let scenario = format!("{mode}, {version:?}, a queue for {prefix}#");
                Changed { results: [false, is_emqx, true], documented_as }
                    .check(&scenario, &binary, &survives)?;
            }
            service.answer("", Answer::Raw(404, NOT_FOUND));
            let expected = if is_emqx {
                Changed { results: [Denies, Fails, Fails], documented_as }
            } else {
                Same(Denies)
            };
            for version in VERSIONS {
                let codes = subscribe_and_publish(&cluster, "newcomer", version).await?;
                let scenario = format!("{mode}, {version:?}, new operations");
                expected.check(&scenario, &binary, &meaning_for_acl(version, codes, false)?)?;
            }
            cluster.finish().await?;
        }
    }
    Ok(())
}

#[tokio::test]
// It needs the binaries of the releases. In CI, `unverified_names` checks the current one.
#[ignore = "slow: ./tests/run --full"]
async fn a_name_selects_a_mount_point_only_if_the_login_sees_it() -> Result<()> {
    let documented_as = "A login query or request without `${username}` no longer makes the user name count";
    for binary in Binary::all()? {
        for (field, expected) in
            [("username", Same(OK)), ("clientid", Changed { results: [OK, OK, DENIED], documented_as })]
        {
            let service = Service::start("emqx").await?;
            let ports = PortBlock::reserve()?;
            let tenants = SocketAddr::from(([127, 0, 0, 1], ports.port(0)));
            let listener = format!("[[listener]]\nbind = '{tenants}'\nmount_point = 'tenants/%u/'");
            let settings = format!("url = 'URL/auth'\nbody = ['id=${{{field}}}', 'password=${{password}}']");
            let cluster = start(&binary, &service, &listener, &settings).await?;
            expected.check(
                &format!("a login by {field}"),
                &binary,
                &try_connect(tenants, &login("acme")).await?,
            )?;
            cluster.finish().await?;
        }
    }
    Ok(())
}
