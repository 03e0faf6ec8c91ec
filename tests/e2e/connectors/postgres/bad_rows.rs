//! A few bad rows among many good ones.
//!
//! ```sh
//! ZWERM_BIN=$PWD/target/release/zwerm cargo test --profile system -p zwerm-tests --test e2e bench_bad_rows -- --ignored --nocapture
//! ```

use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

use anyhow::Result;
use zwerm_api_types::ConnectorState;
use zwerm_harness::QoS;

use super::server::Postgres;
use crate::connectors::harness::{ConnectorCluster, SlowLink, Speed};

const NAME: &str = "plant";
/// The odd column names are also variables and quotes in the block that sifts a batch.
const SCHEMA: &str = r#"
    CREATE TABLE readings (low uuid PRIMARY KEY, i float8 CHECK (i >= 0), "it's\" date, turn serial);
    GRANT ALL ON readings, readings_turn_seq TO zwerm"#;
const MAPPING: &str = r#"
table = 'readings'
idempotency_key = ['low']
[connector.columns]
low = { field = 'id' }
i = { pointer = '/value' }
"it's\\" = { pointer = '/day' }
"#;
/// The server cannot convert the first and forbids the second, and the sink cannot convert the third.
const BAD_PAYLOADS: [&str; 3] = [r#"{"value":"unavailable"}"#, r#"{"value":-1}"#, r#"{"day":"03.04.2026"}"#];

/// Queues rows, of which one in a hundred may be bad, and returns the time until the queue is empty.
async fn drain(cluster: &ConnectorCluster, rows: usize, has_bad_rows: bool) -> Result<Duration> {
    cluster.pause_workers(NAME).await?;
    let payload = |number: usize| match number % 100 {
        7 if has_bad_rows => BAD_PAYLOADS[number / 100 % 3].into(),
        _ => format!(r#"{{"value":{number}}}"#).into_bytes(),
    };
    cluster.client("sensor").await?.publish_all("plant/a", (0..rows).map(payload), QoS::One).await?;
    let started = Instant::now();
    cluster.set_paused(NAME, false).await?;
    cluster
        .wait_for(NAME, "an empty queue", |row| row.state == ConnectorState::Running && row.lag_messages == 0)
        .await?;
    Ok(started.elapsed())
}

#[tokio::test]
async fn bad_rows_are_found_without_splitting_their_batch() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(SCHEMA).await?;
    postgres.sql("ALTER TABLE readings ADD transaction_time timestamptz DEFAULT now()").await?;
    cluster.apply(&(postgres.definition(&cluster, NAME)? + "linger_ms = 5000" + MAPPING)).await?;
    drain(&cluster, 3_000, true).await?;
    let summary = "SELECT count(*), count(DISTINCT transaction_time), array_agg(i ORDER BY turn) = array_agg(i ORDER BY i)
                   FROM readings";
    assert_eq!(postgres.sql(summary).await?, "2970|3|t");
    let letters = cluster.dead_letters(NAME).await?.into_iter();
    let found: Vec<_> =
        letters.filter_map(|letter| Some((letter.payload?.text?, letter.dead_letter?.reason))).collect();
    let reasons = ["invalid_value", "constraint_violation", "ambiguous_date"];
    let expected: Vec<_> =
        (0..30).map(|n| (BAD_PAYLOADS[n % 3].to_owned(), reasons[n % 3].to_owned())).collect();
    assert_eq!(found, expected);
    cluster.finish().await
}

#[tokio::test]
async fn a_bad_row_does_not_make_others_take_the_blame_for_their_table() -> Result<()> {
    // The trigger registers each value, which a deferred constraint requires, and draws from a sequence with two numbers.
    const REGISTRY: &str = "
        CREATE SEQUENCE scarce MAXVALUE 2;
        CREATE TABLE known (i float8 PRIMARY KEY);
        ALTER TABLE readings ADD FOREIGN KEY (i) REFERENCES known DEFERRABLE INITIALLY DEFERRED;
        CREATE FUNCTION register() RETURNS trigger SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN
            IF NEW.i = 9 THEN PERFORM nextval(''scarce'') FROM generate_series(1, 3); END IF;
            INSERT INTO known VALUES (NEW.i); RETURN NULL;
        END';
        CREATE TRIGGER register AFTER INSERT ON readings FOR EACH ROW EXECUTE FUNCTION register()";
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(&format!("{SCHEMA}; {REGISTRY}")).await?;
    cluster.apply(&(postgres.definition(&cluster, NAME)? + "batch = 3\nlinger_ms = 5000" + MAPPING)).await?;
    let payloads = [-1, 1, 2, -1, 9, 3].map(|value| format!(r#"{{"value":{value}}}"#).into_bytes());
    cluster.client("sensor").await?.publish_all("plant/a", payloads, QoS::One).await?;
    cluster.wait_for_state(NAME, ConnectorState::Failing).await?;
    postgres.sql("ALTER SEQUENCE scarce NO MAXVALUE").await?;
    cluster.wait_for(NAME, "two dead letters", |row| (row.lag_messages, row.dead_letters) == (0, 2)).await?;
    assert_eq!(postgres.sql("SELECT array_agg(i ORDER BY turn) FROM readings").await?, "{1,2,9,3}");
    cluster.finish().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_bad_rows() -> Result<()> {
    const ROWS: usize = 100_000;
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start(1))?;
    postgres.sql(SCHEMA).await?;
    let speed = Speed { delay: Duration::from_millis(5), ..Speed::UNLIMITED };
    let link = SlowLink::start((Ipv4Addr::LOCALHOST, postgres.port()).into(), speed).await?;
    let [direct, delayed] = [postgres.port(), link.address.port()].map(|port| format!(":{port}/"));
    cluster.apply(&(postgres.definition(&cluster, NAME)?.replace(&direct, &delayed) + MAPPING)).await?;
    for round in 1..=3 {
        let mut rates = Vec::new();
        for has_bad_rows in [false, true] {
            postgres.sql("TRUNCATE readings; CHECKPOINT").await?;
            rates.push(ROWS as f64 / drain(&cluster, ROWS, has_bad_rows).await?.as_secs_f64());
        }
        println!(
            "round {round}: {:.0} rows/s, and {:.0} with bad rows, ratio {:.2}",
            rates[0],
            rates[1],
            rates[1] / rates[0]
        );
    }
    assert!(link.bytes() > 0, "the sink bypassed the slow link");
    cluster.finish().await
}
