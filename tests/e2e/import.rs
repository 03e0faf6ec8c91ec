//! Imports databases written by mosquitto and EMQX, and restores them into a node. Third-party clients must receive
//! their messages once and in order, including those of half-finished exchanges.

mod backends;
mod differential;
mod emqx;
mod mosquitto;

use std::path::{Path, PathBuf};
use std::process::Output;

use anyhow::{Context, Result, ensure};
use tokio::process::Command;
use tokio::time::timeout;
use zwerm_harness::ctl::ctl_json;
use zwerm_harness::raw::{Connect, Connection, PUBCOMP, PUBREL, ack, try_connect};
use zwerm_harness::{
    Client, Cluster, DEADLINE, MosquittoSub, Options, QoS, Version, mosquitto_pub, repository, zwerm_binary,
};

fn sample(name: &str) -> PathBuf {
    repository().join("tests/external/import/databases").join(name)
}

async fn zwerm(arguments: &[&Path]) -> Result<Output> {
    let mut command = Command::new(zwerm_binary()?);
    command.args(arguments).kill_on_drop(true);
    let done = timeout(4 * DEADLINE, command.output()).await?.context("running zwerm")?;
    ensure!(done.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(done)
}

/// The complete migration from mosquitto to three nodes: import, restore, start each node, and apply the policy.
#[tokio::test]
async fn a_thousand_users_and_their_sessions_migrate_to_three_nodes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("mosquitto.conf");
    let out = dir.path().join("new");
    let base = dir.path().display();
    let lines = format!(
        "allow_anonymous false\npassword_file {base}/passwd\npersistence true\npersistence_location {base}/\n"
    );
    std::fs::write(&config, lines)?;
    std::fs::write(dir.path().join("mosquitto.db"), extend_expiry(std::fs::read(sample("mosquitto.db"))?)?)?;
    // All users share one hash and salt. This works because the user name is not part of the hash.
    let samples = repository().join("tests/external/import/mosquitto/passwd");
    let samples = std::fs::read_to_string(samples)?;
    let hash = samples
        .lines()
        .find_map(|line| line.strip_prefix("anna:"))
        .context("the sample file has no user anna")?;
    let users: String = (0..1_000).map(|number| format!("user-{number}:{hash}\n")).collect();
    std::fs::write(dir.path().join("passwd"), users)?;

    let words = ["import", "mosquitto", "--out", "restore", "--data-dir"].map(Path::new);
    let [import, mosquitto, to, restore, data_dir] = words;
    zwerm(&[import, mosquitto, &config, to, &out]).await?;
    let mut cluster = Cluster::configure(3, &["mqtt.allow_anonymous=false"])?;
    let data = cluster.node(1).data_dir();
    zwerm(&[restore, &out.join("sessions.zwermbak"), data_dir, &data]).await?;
    cluster.run().await?;
    let policy = out.join("policy.toml");
    ctl_json(&cluster, 2, &["policy", "apply", policy.to_str().context("non-UTF-8 path")?]).await?;

    // Only a sample logs in, because password hashing is deliberately expensive.
    for number in (0..1_000).step_by(13) {
        let name = format!("user-{number}");
        let at = cluster.mqtt(1 + number % 3);
        let right = Connect::new(Version::V311, &name).with_login(&name, "correct horse");
        ensure!(try_connect(at, &right).await? == 0, "{name} cannot log in with the old password");
    }
    let wrong = Connect::new(Version::V311, "x").with_login("user-1", "another");
    ensure!(try_connect(cluster.mqtt(3), &wrong).await? != 0, "user-1 was accepted with a wrong password");

    let user = ["-u", "user-7", "-P", "correct horse"];
    let flags = [&["-c", "-i", "annas-tablet"], &user[..]].concat();
    let mut session = MosquittoSub::start(cluster.mqtt(3), "311", "fence", 1, &flags).await?;
    mosquitto_pub(cluster.mqtt(2), "311", "fence", 1, &["fence".to_owned()], &user).await?;
    let mut qos_1_messages = Vec::new();
    while qos_1_messages.last().is_none_or(|message| message != "fence 0 1 fence") {
        let message = session.next().await.with_context(|| format!("received only {qos_1_messages:?}"))?;
        qos_1_messages
            .extend(Some(message.trim_end_matches('x').to_owned()).filter(|it| it.contains(" 0 1 ")));
    }
    let expected =
        ["home/kitchen/temp 0 1 21.5", "home/expires 0 1 later", "home/large 0 1 ", "fence 0 1 fence"];
    ensure!(qos_1_messages == expected, "{qos_1_messages:?}");
    session.kill().await?;
    cluster.finish().await
}

/// Imports a mosquitto database and starts a node from it. Also returns the import report.
async fn import_and_start(database: &[u8]) -> Result<(Cluster, String)> {
    let dir = tempfile::tempdir()?;
    let config = dir.path().join("mosquitto.conf");
    let out = dir.path().join("new");
    std::fs::write(&config, format!("persistence true\npersistence_location {}/\n", dir.path().display()))?;
    std::fs::write(dir.path().join("mosquitto.db"), database)?;
    let words = ["import", "mosquitto", "--out", "restore", "--data-dir"].map(Path::new);
    let [import, mosquitto, to, restore, data_dir] = words;
    zwerm(&[import, mosquitto, &config, to, &out]).await?;
    let mut cluster = Cluster::configure(1, &[])?;
    let data = cluster.node(1).data_dir();
    zwerm(&[restore, &out.join("sessions.zwermbak"), data_dir, &data]).await?;
    cluster.run().await?;
    Ok((cluster, std::fs::read_to_string(out.join("report.txt"))?))
}

#[tokio::test]
async fn emqx_retained_messages_and_users_are_imported() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let export = sample("../emqx/export.tar.gz");
    let out = dir.path().join("new");
    let words = ["import", "emqx", "--out", "restore", "--data-dir"].map(Path::new);
    let [import, emqx, to, restore, data_dir] = words;
    zwerm(&[import, emqx, &export, to, &out]).await?;
    let mut cluster = Cluster::configure(1, &[])?;
    let data = cluster.node(1).data_dir();
    zwerm(&[restore, &out.join("sessions.zwermbak"), data_dir, &data]).await?;
    cluster.run().await?;
    let policy = ["ctl", "policy", "apply", "--http"].map(Path::new);
    let [ctl, policy, apply, http] = policy;
    let api = format!("http://{}", cluster.node(1).http());
    zwerm(&[ctl, policy, apply, &out.join("policy.toml"), http, Path::new(&api)]).await?;
    // The user `root` may read every topic.
    let format = "GOT %t|%r|%q|%F|%C|%R|%D|%P|%p";
    let flags = ["-u", "root", "-P", "x", "-F", format];
    let mut late = MosquittoSub::start(cluster.mqtt(1), "5", "home/#", 2, &flags).await?;
    let mut retained = Vec::new();
    for _ in 0..3 {
        retained.push(late.next().await?);
    }
    late.kill().await?;
    retained.sort_unstable();
    let large = format!("home/large|1|0||||||{}", "x".repeat(70_000));
    let expected =
        ["home/all|1|2|1|text/plain|answers|c-1|a:1 a:2|everything", "home/hall/temp|1|1||||||19", &large];
    ensure!(retained == expected, "{retained:.300?}");
    cluster.finish().await
}

/// Sets the expiry of all sessions in a database to 2096, so that the test does not depend on the date.
fn extend_expiry(mut database: Vec<u8>) -> Result<Vec<u8>> {
    let mut at = 23;
    while at < database.len() {
        let field = |at: usize| -> Result<u32> {
            let bytes = database.get(at..at + 4).context("truncated record")?;
            Ok(u32::from_be_bytes(bytes.try_into()?))
        };
        let kind = field(at)?;
        let length = usize::try_from(field(at + 4)?)?;
        if kind == 6 {
            database[at + 8..at + 16].copy_from_slice(&4_000_000_000_u64.to_le_bytes());
        }
        at += 8 + length;
    }
    Ok(database)
}

/// Resumes a session with mosquitto_sub, and expects `queue` followed by a new fence message. mosquitto_sub prints a
/// QoS 2 message only when its PUBREL arrives, so order is checked separately for each QoS.
async fn expect_queue(cluster: &Cluster, version: &str, id: &str, fence: &str, queue: &[&str]) -> Result<()> {
    let address = cluster.mqtt(1);
    let expiry: &[&str] = if version == "5" { &["-x", "60"] } else { &[] };
    let flags = [&["-c", "-i", id], expiry].concat();
    let mut session = MosquittoSub::start(address, version, fence, 1, &flags).await?;
    mosquitto_pub(address, version, fence, 1, &["fence".to_owned()], &[]).await?;
    let mut expected: Vec<String> = queue.iter().map(|message| (*message).to_owned()).collect();
    expected.push(format!("{fence} 0 1 fence"));
    let mut seen = Vec::new();
    for _ in &expected {
        let message =
            session.next().await.with_context(|| format!("{id} received {seen:?} of {expected:?}"))?;
        // Removes the padding of the 70,000-byte message.
        seen.push(message.trim_end_matches('x').to_owned());
    }
    let qos = |message: &String| message.split(' ').nth(2).map(str::to_owned);
    seen.sort_by_key(qos);
    expected.sort_by_key(qos);
    ensure!(seen == expected, "{id}: expected {expected:?}, got {seen:?}");
    session.kill().await
}

#[tokio::test]
async fn mosquitto_sessions_queues_and_retained_messages_are_imported() -> Result<()> {
    for name in ["mosquitto.db", "mosquitto-5.db"] {
        let (cluster, report) = import_and_start(&extend_expiry(std::fs::read(sample(name))?)?).await?;
        for text in [
            "share-1\n    These clients have queued messages",
            "1 message\n    These messages are not imported: zwerm publishes its own $SYS",
        ] {
            ensure!(report.contains(text), "{text:?} is not in the report:\n{report}");
        }
        let queue = [
            "home/kitchen/temp 0 1 21.5",
            "home/hall/temp 0 2 19",
            "home/expires 0 1 later",
            "home/large 0 1 ",
        ];
        expect_queue(&cluster, "311", "annas-tablet", "fence/1", &queue).await?;
        let queue = ["home/kitchen/temp 1 1 21.5", "home/hall/temp 1 1 19"];
        expect_queue(&cluster, "5", "mon-5", "fence/2", &queue).await?;
        expect_queue(&cluster, "5", "share-1", "fence/3", &["jobs/1 0 1 one job"]).await?;
        // The subscription to `home/#` was imported, so the client need not subscribe again.
        mosquitto_pub(cluster.mqtt(1), "5", "home/new", 1, &["now".to_owned()], &[]).await?;
        expect_queue(&cluster, "311", "annas-tablet", "fence/4", &["home/new 0 1 now"]).await?;
        let mut late = MosquittoSub::start(cluster.mqtt(1), "5", "#", 2, &[]).await?;
        let mut retained = Vec::new();
        for _ in 0..4 {
            retained.push(late.next().await?);
        }
        retained.sort_unstable();
        let expected = [
            "home/empty-props 1 0 qos 0 retained",
            "home/expires 1 1 later",
            "home/hall/temp 1 2 19",
            "home/kitchen/temp 1 1 21.5",
        ];
        ensure!(retained == expected, "{retained:?}");
        mosquitto_pub(cluster.mqtt(1), "5", "last", 1, &["fence".to_owned()], &[]).await?;
        ensure!(late.next().await? == "last 0 1 fence", "received an unexpected retained message");
        late.kill().await?;
        cluster.finish().await?;
    }
    Ok(())
}

/// Receives `count` messages of a session, and returns the packet ID, DUP flag and payload of each.
async fn receive(cluster: &Cluster, id: &str, count: usize) -> Result<Vec<(u16, bool, String)>> {
    let options = Options::new(cluster.mqtt(1), id, Version::V311).durable();
    let mut client = Client::connect(options).await?;
    ensure!(client.session_present(), "the session of {id} is gone");
    let mut seen = Vec::new();
    for _ in 0..count {
        let message = client.next().await.with_context(|| format!("{id} received only {seen:?}"))?;
        seen.push((message.packet_id, message.dup, message.text()));
    }
    client.close().await?;
    Ok(seen)
}

#[tokio::test]
async fn in_flight_exchanges_from_mosquitto_complete_with_the_same_packet_ids() -> Result<()> {
    let (cluster, _) = import_and_start(&std::fs::read(sample("halves.db"))?).await?;
    let mut other = Client::connect(Options::new(cluster.mqtt(1), "other", Version::V5)).await?;
    other.subscribe("half/in", QoS::Two).await?;
    // mosquitto had received this client's message and sent PUBREC.
    let mut half = Connection::resume(cluster.mqtt(1), Version::V311, "half-in").await?;
    half.release(7).await?;
    ensure!(other.next().await?.text() == "once");
    // This client has received its sixth message, but not the PUBREL.
    let mut half = Connection::resume(cluster.mqtt(1), Version::V311, "half-out").await?;
    half.expect_ack(PUBREL, 6).await?;
    half.send(&ack(PUBCOMP, 6)).await?;
    let next = half.next().await?.message(Version::V311)?;
    ensure!(
        next.qos == QoS::Two && !next.dup && !next.retain && next.packet_id == 7 && next.text() == "6",
        "expected the seventh message, got {next:?}"
    );
    // These clients may or may not have received a message, so it is resent with its packet ID.
    for id in ["sent-1", "sent-2"] {
        other.publish(&format!("exchange/{id}"), b"7", QoS::Two, false).await?;
        let seen = receive(&cluster, id, 3).await?;
        let expected = [(6, true, "5"), (7, false, "6"), (8, false, "7")];
        let expected = expected.map(|(packet_id, dup, text)| (packet_id, dup, text.to_owned()));
        ensure!(seen == expected, "{id}: {seen:?}");
    }
    for device in 0..3 {
        let seen = receive(&cluster, &format!("device-{device}"), 8).await?;
        let texts: Vec<&str> = seen.iter().map(|(_, _, text)| text.as_str()).collect();
        ensure!(texts == ["0", "0", "1", "1", "2", "2", "3", "3"], "device-{device}: {seen:?}");
        ensure!(seen.iter().map(|(packet_id, ..)| *packet_id).eq(1..=8), "device-{device}: {seen:?}");
    }
    other.close().await?;
    cluster.finish().await
}
