//! `zwerm pub` and `zwerm sub` compared with the real mosquitto_pub and mosquitto_sub.
//!
//! Most tests give both clients the same flags, and compare the packets and the output. Start at [`compare`].

mod reconnect;
mod recorder;

use std::collections::BTreeSet;
use std::fs;
use std::process::{Output, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use rustls::ServerConfig;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::raw::{Connect, Connection, PUBACK, Publish};
use zwerm_harness::{Certificates, Cluster, DEADLINE, QoS, Version, get, until, zwerm_binary};
use zwerm_wire::Packet;

use self::recorder::{Recorder, Recording};

#[derive(Debug, Clone, Copy)]
enum Tool {
    Mosquitto,
    Zwerm,
}

const TOOLS: [Tool; 2] = [Tool::Mosquitto, Tool::Zwerm];

impl Tool {
    /// Runs a line of the form `[VARIABLE=VALUE] pub|sub FLAGS`.
    async fn run(self, line: &str) -> Result<Output> {
        let mut words = line.split_whitespace().peekable();
        let variable = words.next_if(|word| word.contains('=')).and_then(|word| word.split_once('='));
        let mut command = match self {
            Self::Mosquitto => Command::new(format!("mosquitto_{}", words.next().context("no command")?)),
            Self::Zwerm => Command::new(zwerm_binary()?),
        };
        command.args(words).envs(variable).stdin(Stdio::null()).kill_on_drop(true);
        Ok(timeout(DEADLINE, command.output())
            .await
            .with_context(|| format!("{self:?} did not exit: {line}"))??)
    }

    /// Runs a line that must succeed, and returns its output.
    async fn output(self, line: &str) -> Result<String> {
        let output = self.run(line).await?;
        ensure!(output.status.success(), "{self:?} failed: {line}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs a line against the recorder, whose port replaces `PORT`. The output omits the timestamps of indented JSON.
    async fn record(self, recorder: &Recorder, line: &str) -> Result<(Recording, Vec<String>)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let line = line.replace("PORT", &listener.local_addr()?.port().to_string());
        let (recording, output) =
            tokio::join!(timeout(DEADLINE, recorder.serve(listener)), self.output(&line));
        let recording =
            recording.with_context(|| format!("{output:?}"))?.with_context(|| format!("{self:?}: {line}"))?;
        Ok((
            recording,
            output?.lines().filter(|line| !line.starts_with("\t\"tst\"")).map(str::to_owned).collect(),
        ))
    }
}

const CONNECT: &str = "-h 127.0.0.1 -p PORT -V 5 -i me";

async fn compare(recorder: &Recorder, line: &str) -> Result<()> {
    let expected = Tool::Mosquitto.record(recorder, line).await?;
    let actual = Tool::Zwerm.record(recorder, line).await?;
    ensure!(actual == expected, "{line}\n    zwerm: {actual:?}\nMosquitto: {expected:?}");
    Ok(())
}

fn flags_in(help: &str) -> BTreeSet<&str> {
    let words = help.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '-');
    words.filter(|word| word.starts_with('-') && word.contains(char::is_alphabetic)).collect()
}

#[tokio::test]
async fn every_flag_in_mosquittos_help_is_known_and_documented() -> Result<()> {
    for command in ["pub", "sub"] {
        let line = format!("{command} --help");
        let theirs = String::from_utf8(Tool::Mosquitto.run(&line).await?.stdout)?;
        let ours = Tool::Zwerm.output(&line).await?;
        ensure!(flags_in(&theirs).len() > 40, "{theirs}");
        for flag in flags_in(&theirs) {
            ensure!(flags_in(&ours).contains(flag), "the help of {command} lacks {flag}");
            let error = String::from_utf8(Tool::Zwerm.run(&format!("{command} {flag}")).await?.stderr)?;
            ensure!(!error.contains("unexpected argument"), "{error}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn quiet_hides_failures_but_not_the_reason_for_an_unsupported_flag() -> Result<()> {
    let directory = TempDir::new()?;
    for command in ["pub -n", "sub"] {
        let line = format!("{command} -t t --unix {}/missing", directory.path().display());
        for tool in TOOLS {
            for quiet in ["", "--quiet"] {
                let output = tool.run(&format!("{line} {quiet}")).await?;
                ensure!(
                    !output.status.success() && output.stderr.is_empty() != quiet.is_empty(),
                    "{tool:?}: {output:?}"
                );
            }
        }
        for (flags, reason) in [
            ("--psk c0ffee", "no pre-shared keys"),
            ("--psk-identity me", "no pre-shared keys"),
            ("--tls-engine tpm", "OpenSSL"),
            ("--tls-engine-kpass-sha1 c0ffee", "OpenSSL"),
            ("--keyform engine", "OpenSSL"),
            ("-S", "SRV"),
            ("-V 311 -P c0ffee", "requires MQTT 5.0"),
        ] {
            let output = Tool::Zwerm.run(&format!("{line} --quiet {flags}")).await?;
            let error = String::from_utf8(output.stderr)?;
            ensure!(
                output.status.code() == Some(2) && error.contains(reason) && !error.contains("c0ffee"),
                "{flags}: {error}"
            );
        }
    }
    Ok(())
}

#[tokio::test]
async fn packets_and_output_equal_those_of_mosquittos_clients() -> Result<()> {
    let retained = vec![r#"{"a": [1, {"b": "x\\\",:{"}, []], "c": {}}"#, "2", "3"];
    let recorder = Recorder { retained, ..Recorder::default() };
    for line in [
        "pub -i -x -t t -m -3.5 -q 0 -q 1 -M 1 --repeat 3 --nodelay -A 127.0.0.2",
        "pub -t t -n -r -c -x -1 -P -secret -k 7",
        "pub -t t -n -x ∞ --will-topic w --will-payload -1 --will-qos 1 --will-retain",
        "pub -t t -n -D publish topic-alias 2 -D publish user-property offset -1",
        "pub -t t -n -x 5 -D disconnect session-expiry-interval 9 -D disconnect user-property a b",
        "pub -t t -n -D connect authentication-method plain -D connect authentication-data x",
        "sub -t t/# -U old/# -D unsubscribe user-property a b -C 3",
        "sub -t t/# -T t/1 -C 2 -v",
        "sub -t t/# -C 3 --pretty -F %J",
        "sub -t t/# -C 3 --pretty -F %j",
    ] {
        compare(&recorder, &format!("{line} {CONNECT}")).await?;
    }

    let recorder = Recorder { retained: vec!["x"; 2000], ..Recorder::default() };
    for tool in TOOLS {
        let line = "sub -h 127.0.0.1 -p PORT -V 5 -I probe- -t t/# -C 2000 --random-filter 25";
        let (recording, lines) = tool.record(&recorder, line).await?;
        // The range is ten standard deviations to each side. Mosquitto 2.0.11 prints fewer messages than its help says.
        let least = if matches!(tool, Tool::Zwerm) { 300 } else { 0 };
        ensure!((least..700).contains(&lines.len()), "{tool:?} printed {} lines", lines.len());
        let Some(Packet::Connect(connect)) = recording.packets.first() else { bail!("no CONNECT") };
        connect.client_id.strip_prefix("probe-").context("no prefix")?.parse::<u32>()?;
    }
    Ok(())
}

#[tokio::test]
async fn socks_requests_equal_those_of_mosquittos_clients() -> Result<()> {
    let recorder = Recorder { is_proxy: true, ..Recorder::default() };
    // %40 is not compared, because Mosquitto 2.0.11 decodes it as a colon, contrary to its manual.
    for (host, credentials) in [("localhost", ""), ("127.0.0.1", "anna:p%3A%2540@"), ("::1", "")] {
        let proxy = format!("socks5h://{credentials}127.0.0.1:PORT");
        compare(&recorder, &format!("pub -V 5 -i me -t t -n -h {host} -p 258 --proxy {proxy}")).await?;
    }
    Ok(())
}

#[tokio::test]
async fn tls_handshakes_equal_those_of_mosquittos_clients() -> Result<()> {
    let directories = [TempDir::new()?, TempDir::new()?, TempDir::new()?];
    let certificates = Certificates::generate(directories[0].path())?;
    let ca = certificates.ca().display().to_string();
    let other = directories[1].path().join("other.pem").display().to_string();
    fs::write(&other, rcgen::generate_simple_self_signed(["other".to_owned()])?.cert.pem())?;
    let capath = directories[2].path().display().to_string();
    fs::copy(&ca, format!("{capath}/ca.crt"))?;
    fs::write(format!("{capath}/README"), "not a certificate")?;
    ensure!(Command::new("openssl").args(["rehash", &capath]).status().await?.success());

    let defaults = certificates.rustls_server()?;
    let mut config = ServerConfig::builder_with_provider(Arc::clone(defaults.crypto_provider()))
        .with_protocol_versions(&[&rustls::version::TLS12])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&defaults.cert_resolver));
    config.alpn_protocols = vec![b"mqtt".to_vec()];
    let tls12 = Recorder { tls: Some(Arc::new(config)), ..Recorder::default() };
    let tls13 = Recorder { tls: Some(defaults), ..Recorder::default() };

    let publish = format!("pub {CONNECT} -t t -n -q 1");
    for line in [
        format!("{publish} --capath {capath} --tls-alpn mqtt"),
        format!("{publish} --cafile {ca} --tls-version tlsv1.1"),
        format!("{publish} --cafile {ca} --tls-version tlsv1.2"),
        format!("{publish} --cafile {ca} --ciphers ECDHE-ECDSA-CHACHA20-POLY1305:HIGH"),
        format!("{publish} --cafile {ca} --ciphers ECDHE+AESGCM:!AES256"),
        format!("SSL_CERT_FILE={ca} {publish} --tls-use-os-certs"),
        format!("SSL_CERT_FILE={ca} {publish} --tls-use-os-certs --cafile {other}"),
        format!("SSL_CERT_FILE={other} {publish} --tls-use-os-certs --cafile {ca}"),
    ] {
        compare(&tls12, &line).await?;
        compare(&tls13, &line).await?;
    }
    let only_tls13 = format!("{publish} --cafile {ca} --tls-version tlsv1.3");
    compare(&tls13, &only_tls13).await?;
    for line in [
        only_tls13,
        format!("{publish} --cafile {ca} --ciphers aRSA"),
        format!("SSL_CERT_FILE={ca} {publish} --cafile {other}"),
        format!("SSL_CERT_FILE={other} {publish} --tls-use-os-certs --cafile {other}"),
    ] {
        for tool in TOOLS {
            let result = tool.record(&tls12, &line).await;
            ensure!(format!("{result:?}").contains("TLS failed"), "{tool:?}: {line}: {result:?}");
        }
    }
    Ok(())
}

#[tokio::test]
async fn sub_clears_a_retained_tree_and_unsubscribes_over_a_unix_socket() -> Result<()> {
    let (cluster, _) = Cluster::start_with_transports(1, &[]).await?;
    let unix = format!("--unix {}", cluster.node(1).unix_socket().display());
    let mut publisher =
        Connection::connect(cluster.mqtt(1), &Connect::new(Version::V311, "publisher")).await?;
    for (tool, flags) in [(Tool::Mosquitto, "-V 5"), (Tool::Zwerm, "-V 311"), (Tool::Zwerm, "-V 5 -q 1")] {
        // There are more topics than the client has packet IDs in flight.
        for id in 1..=1500 {
            let mut packet = Publish::new(&format!("old/{id}"), b"x", QoS::One, id).encode(Version::V311);
            packet[0] |= 1; // The retain flag.
            publisher.send(&packet).await?;
        }
        for _ in 1..=1500 {
            publisher.expect(PUBACK).await?;
        }
        let line = format!("sub {unix} {flags} -t old/# -T old/7 --remove-retained");
        let cleared = until("the deletion of all but old/7", DEADLINE, async || {
            let left = get(cluster.node(1).http(), "/api/v1/retained").await.ok()?.body;
            (left.matches("\"old/").count() == 1 && left.contains("\"old/7\"")).then_some(())
        });
        tokio::select! {
            output = tool.run(&line) => bail!("{tool:?} ended: {line}: {output:?}"),
            cleared = cleared => cleared?,
        };
    }

    let session = format!("sub {unix} -V 311 -c -i worker -q 1");
    Tool::Mosquitto.output(&format!("{session} -t a -t b -E")).await?;
    Tool::Zwerm.output(&format!("{session} -U a -E")).await?;
    for topic in ["a", "b"] {
        Tool::Zwerm.output(&format!("pub {unix} -q 1 -t {topic} -m {topic}")).await?;
    }
    ensure!(Tool::Mosquitto.output(&format!("{session} -t b -C 1")).await? == "b\n");
    cluster.finish().await
}
