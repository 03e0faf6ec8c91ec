//! The default table holds each valid message exactly once, whatever fails and whatever else is published.

use std::ops::RangeInclusive;

use anyhow::{Result, ensure};
use zwerm_api_types::{ConnectorState, ConnectorTest};
use zwerm_harness::{Client, Options, QoS, Version, cli};

use super::server::{PASSWORD, Postgres};
use crate::connectors::harness::{ConnectorCluster, numbered_payload};

const NAME: &str = "history";
const NUMBERED: &str = "history/numbered";
const BLOCKED_INSERT: &str = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";

#[tokio::test]
async fn each_valid_message_is_stored_once_after_a_node_kill_and_a_database_crash() -> Result<()> {
    let (mut postgres, mut cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start(3))?;
    postgres.sql("GRANT CREATE ON SCHEMA public TO zwerm").await?;
    cluster.apply(&postgres.definition(&cluster, NAME)?).await?;
    let test: ConnectorTest =
        cluster.call("POST", "/connectors/history/test", r#"{"create_table":true}"#).await?;
    ensure!(test.error.is_none() && test.warnings.is_empty(), "{test:?}");
    ensure!(
        postgres.sql("SELECT count(*) FROM mqtt_messages").await? == "0",
        "the test row was not rolled back"
    );
    // Every attempt to insert a row takes a number from this sequence, even if the row turns out to be a duplicate.
    postgres
        .sql(
            "CREATE SEQUENCE attempts; GRANT USAGE ON attempts TO zwerm;
             ALTER TABLE mqtt_messages ADD attempt bigint DEFAULT nextval('attempts'), ADD CHECK (NOT payload ? 'bad')",
        )
        .await?;
    cluster.wait_for_state(NAME, ConnectorState::Running).await?;

    let survivor = cluster.cluster.mqtt(cluster.owner(NAME).await? % 3 + 1);
    let connect = || Client::connect(Options::new(survivor, "sensor'); --", Version::V5));
    kill_the_node_between_insert_and_acknowledgment(&postgres, &mut cluster, connect().await?).await?;
    let mut client =
        Client::connect_to_any(&cluster.mqtt(), 0, Options::new(survivor, "sensor'); --", Version::V5))
            .await?;
    crash_the_database_during_an_insert(&mut postgres, &cluster, &mut client).await?;

    let out_of_place = format!(
        "SELECT count(*), count(*) FILTER (WHERE n <> position), count(*) FILTER (WHERE qos = 0) FROM (
             SELECT (payload->>'n')::int AS n, qos, row_number() OVER (ORDER BY attempt) AS position
             FROM mqtt_messages WHERE topic = '{NUMBERED}') AS stored"
    );
    assert_eq!(postgres.sql(&out_of_place).await?, "4200|0|200");
    let row = cluster.wait_for(NAME, "an empty queue", |row| row.lag_messages == 0).await?;
    assert_eq!(Vec::from_iter(&row.workers[0].skipped), [(&"constraint_violation".to_owned(), &4)]);

    unusual_messages_are_stored_unchanged(&postgres, &mut client).await?;
    cluster.assert_not_disclosed(PASSWORD).await?;
    cluster.finish().await
}

#[tokio::test]
async fn a_restore_neither_repeats_the_stored_backlog_nor_reuses_an_id() -> Result<()> {
    let (postgres, mut cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start(1))?;
    postgres.sql("GRANT CREATE ON SCHEMA public TO zwerm").await?;
    cluster.apply(&postgres.definition(&cluster, NAME)?).await?;
    cluster.call::<ConnectorTest>("POST", "/connectors/history/test", r#"{"create_table":true}"#).await?;
    let node = cluster.cluster.node(1);
    let (mqtt, url) = (node.mqtt(), format!("http://{}", node.http()));
    let data = node.data_dir().display().to_string();
    let backup = cluster.secrets_dir().join("backup").display().to_string();
    let mut numbers = 1..;
    let mut publish_100 = async || {
        let mut client = Client::connect(Options::new(mqtt, "sensor", Version::V5)).await?;
        client.publish_all(NUMBERED, numbers.by_ref().take(100).map(numbered_payload), QoS::One).await
    };
    let run = async |arguments: &[&str]| {
        let output = cli::zwerm(arguments).await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(())
    };
    cluster.set_paused(NAME, true).await?;
    cluster.wait_for_state(NAME, ConnectorState::Paused).await?;
    publish_100().await?;
    run(&["ctl", "backup", &backup, "--http", &url]).await?;
    for (restore, rows) in [(None, 200), (Some(&[][..]), 300), (Some(&["--shards", "3"][..]), 400)] {
        if let Some(options) = restore {
            cluster.cluster.node_mut(1).kill().await?;
            std::fs::remove_dir_all(&data)?;
            run(&[&["restore", &backup, "--data-dir", &data], options].concat()).await?;
            cluster.restart(1).await?;
            cluster.wait_for(NAME, "a worker", |row| !row.workers.is_empty()).await?;
        }
        publish_100().await?;
        cluster.set_paused(NAME, false).await?;
        cluster.wait_for(NAME, "an empty queue", |row| row.lag_messages == 0).await?;
        let counts = postgres.sql("SELECT count(*), count(DISTINCT payload) FROM mqtt_messages").await?;
        assert_eq!(counts, format!("{rows}|{rows}"));
    }
    cluster.finish().await
}

/// Makes inserts wait, until the session that holds the lock ends.
async fn lock_table(postgres: &Postgres) -> Result<tokio::process::Child> {
    let mut psql = postgres.psql();
    psql.args(["-c", "BEGIN; LOCK mqtt_messages IN SHARE MODE; SELECT pg_sleep(600)"]);
    let holder = psql.stderr(std::process::Stdio::null()).spawn()?;
    postgres.wait_for("SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'").await?;
    Ok(holder)
}

async fn wait_for_rows(postgres: &Postgres, count: usize) -> Result<()> {
    postgres.wait_for(&format!("SELECT count(*) >= {count} FROM mqtt_messages")).await
}

/// The server finishes the insert of the dead node, so the next owner certainly sends rows that are already stored.
async fn kill_the_node_between_insert_and_acknowledgment(
    postgres: &Postgres,
    cluster: &mut ConnectorCluster,
    mut client: Client,
) -> Result<()> {
    client.publish_all(NUMBERED, (1..=500).map(numbered_payload), QoS::One).await?;
    wait_for_rows(postgres, 500).await?;
    let _holder = lock_table(postgres).await?;
    client.publish_all(NUMBERED, (501..=2_000).map(numbered_payload), QoS::One).await?;
    postgres.wait_for(BLOCKED_INSERT).await?;
    cluster.kill_owner(NAME).await?;
    postgres
        .sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        .await?;
    wait_for_rows(postgres, 2_000).await?;
    ensure!(postgres.sql("SELECT last_value > 2000 FROM attempts").await? == "t", "nothing was sent twice");
    Ok(())
}

async fn crash_the_database_during_an_insert(
    postgres: &mut Postgres,
    cluster: &ConnectorCluster,
    client: &mut Client,
) -> Result<()> {
    let with_invalid = |numbers: RangeInclusive<u64>| {
        numbers.flat_map(|n| {
            (n % 500 == 123).then(|| br#"{"bad":1}"#.to_vec()).into_iter().chain([numbered_payload(n)])
        })
    };
    let _holder = lock_table(postgres).await?;
    client.publish_all(NUMBERED, with_invalid(2_001..=3_500), QoS::One).await?;
    postgres.wait_for(BLOCKED_INSERT).await?;
    postgres.crash()?;
    cluster.wait_for_state(NAME, ConnectorState::Retrying).await?;
    client.publish_all(NUMBERED, with_invalid(3_501..=4_000), QoS::One).await?;
    client.publish_all(NUMBERED, (4_001..=4_200).map(numbered_payload), QoS::Zero).await?;
    cluster.wait_for(NAME, "the QoS 0 messages to be queued", |row| row.lag_messages >= 2_204).await?;
    postgres.run().await?;
    wait_for_rows(postgres, 4_200).await
}

async fn unusual_messages_are_stored_unchanged(postgres: &Postgres, client: &mut Client) -> Result<()> {
    const TOPIC: &str = "history/'); DROP TABLE mqtt_messages; --/\"$1\\{NULL,}";
    let deep = "[".repeat(50_000) + &"]".repeat(50_000);
    // The last of these has the most digits and the smallest exponent that the sink leaves to jsonb.
    let extreme = format!("0.{}e-1000", "1".repeat(9_992));
    let json =
        [r#""'); DROP TABLE mqtt_messages; --""#, r#""\\u0000 😀""#, "null", "12345678901234567890123.4500"];
    let raw: [&[u8]; 10] = [
        b"'); DROP TABLE mqtt_messages; --",
        b"",
        b"\"a\0b\"",
        br#"{"a":"\u0000"}"#,
        br#""\ud83d""#,
        br#""\ude00""#,
        b"1e999999",
        b"[1e-99999]",
        b"\"\xff\xfe\"",
        deep.as_bytes(),
    ];
    let payloads = json.map(str::as_bytes).into_iter().chain(raw).chain([extreme.as_bytes()]);
    client.publish_all(TOPIC, payloads.map(<[u8]>::to_vec), QoS::One).await?;
    postgres.wait_for("SELECT count(*) = 1 FROM mqtt_messages WHERE length(payload::text) > 10000").await?;

    let stored = postgres
        .sql(&format!(
            "SELECT topic, client_id, qos, retain, abs(extract(epoch FROM now() - time)) < 600, properties IS NULL,
                 payload, encode(payload_raw, 'hex')
             FROM mqtt_messages WHERE topic <> '{NUMBERED}' ORDER BY attempt LIMIT 14"
        ))
        .await?;
    let expected = json
        .map(|json| format!("{json}|"))
        .into_iter()
        .chain(raw.map(|raw| format!("|{}", hex::encode(raw))));
    let expected: Vec<_> =
        expected.map(|payload| format!("{TOPIC}|sensor'); --|1|f|t|t|{payload}")).collect();
    assert_eq!(stored.lines().collect::<Vec<_>>(), expected);
    Ok(())
}
