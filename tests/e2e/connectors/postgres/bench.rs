//! Compares the rate at which the sink drains a backlog with that of `psql` inserting the same rows in batches.
//!
//! ```sh
//! ZWERM_BIN=$PWD/target/release/zwerm cargo test --profile system -p zwerm-tests --test e2e bench_postgres -- --ignored --nocapture
//! ```
//!
//! `ZWERM_BENCH_ROWS` sets the size of a round. Both sides use TLS, commit 1,000 rows at a time and discard duplicates.

use std::time::Instant;
use std::{env, fs};

use anyhow::{Result, ensure};
use futures::future::try_join_all;
use zwerm_api_types::{ConnectorState, ConnectorTest};
use zwerm_harness::{Client, Options, QoS, Version};

use super::server::{PASSWORD, Postgres};
use crate::connectors::harness::ConnectorCluster;

const ROUNDS: usize = 3;
const PUBLISHERS: u32 = 10;
/// Returns the statements that insert the sink's rows into the other table.
const SCRIPT: &str = "
    SELECT 'INSERT INTO by_psql VALUES ' || string_agg(tuple, ',') || ' ON CONFLICT (id) DO NOTHING;'
    FROM (
        SELECT (row_number() OVER (ORDER BY id) - 1) / 1000 AS batch,
            format('(%L,%L,%L,%L,%s,%L,%L,NULL,NULL)', id, time, topic, client_id, qos, retain, payload) AS tuple
        FROM mqtt_messages ORDER BY id
    ) AS tuples GROUP BY batch ORDER BY batch";

#[tokio::test]
#[ignore = "a benchmark, which needs a release build in ZWERM_BIN"]
async fn bench_postgres() -> Result<()> {
    let rows = env::var("ZWERM_BENCH_ROWS").map_or(Ok(200_000_u32), |rows| rows.parse())?;
    let rows = rows.next_multiple_of(PUBLISHERS);
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start(1))?;
    postgres.sql("GRANT CREATE ON SCHEMA public TO zwerm").await?;
    cluster.apply(&postgres.definition(&cluster, "bench")?).await?;
    let test: ConnectorTest =
        cluster.call("POST", "/connectors/bench/test", r#"{"create_table":true}"#).await?;
    ensure!(test.error.is_none(), "{test:?}");
    postgres
        .sql("CREATE TABLE by_psql (LIKE mqtt_messages INCLUDING ALL); GRANT ALL ON by_psql TO zwerm")
        .await?;
    cluster.wait_for_state("bench", ConnectorState::Running).await?;

    let mut ratios = Vec::new();
    for round in 1..=ROUNDS {
        let sink = f64::from(rows) / drain_backlog(&postgres, &cluster, rows).await?;
        let psql = f64::from(rows) / insert_with_psql(&postgres).await?;
        let counts =
            postgres.sql("SELECT (SELECT count(*) FROM mqtt_messages), count(*) FROM by_psql").await?;
        assert_eq!(counts, format!("{rows}|{rows}"));
        println!("round {round}: sink {sink:.0} rows/s, psql {psql:.0} rows/s, ratio {:.2}", sink / psql);
        let commits = postgres.sql("SELECT count(DISTINCT xmin::text) FROM mqtt_messages").await?;
        println!("round {round}: the sink used {commits} transactions, and psql {}", rows.div_ceil(1_000));
        ratios.push(sink / psql);
    }
    ratios.sort_by(f64::total_cmp);
    println!("median ratio over {ROUNDS} rounds of {rows} rows: {:.2} (target: 0.50)", ratios[ROUNDS / 2]);
    cluster.finish().await
}

/// Returns the seconds from resuming the connector until its queue is empty, which include connecting.
async fn drain_backlog(postgres: &Postgres, cluster: &ConnectorCluster, rows: u32) -> Result<f64> {
    cluster.set_paused("bench", true).await?;
    postgres.wait_for("SELECT count(*) = 0 FROM pg_stat_activity WHERE usename = 'zwerm'").await?;
    try_join_all((0..PUBLISHERS).map(async |sensor| {
        let options = Options::new(cluster.mqtt()[0], &format!("sensor-{sensor}"), Version::V311);
        let reading =
            |n: u32| format!(r#"{{"n":{n},"value":{}.{},"unit":"C"}}"#, n % 90, n % 10).into_bytes();
        let topic = format!("bench/press-{sensor}/temp");
        let payloads = (0..rows / PUBLISHERS).map(reading);
        Client::connect(options).await?.publish_all(&topic, payloads, QoS::One).await
    }))
    .await?;
    cluster.wait_for("bench", "the backlog", |row| row.lag_messages == u64::from(rows)).await?;
    postgres.sql("TRUNCATE mqtt_messages, by_psql; CHECKPOINT").await?;
    let started = Instant::now();
    cluster.set_paused("bench", false).await?;
    cluster
        .wait_for("bench", "an empty queue", |row| {
            row.state == ConnectorState::Running && row.lag_messages == 0
        })
        .await?;
    Ok(started.elapsed().as_secs_f64())
}

/// Returns the seconds that `psql` takes for a script that was written beforehand.
async fn insert_with_psql(postgres: &Postgres) -> Result<f64> {
    let script = tempfile::NamedTempFile::new()?;
    fs::write(&script, postgres.sql(SCRIPT).await?)?;
    postgres.sql("CHECKPOINT").await?;
    let mut psql = postgres.psql();
    psql.envs([
        ("PGUSER", "zwerm"),
        ("PGPASSWORD", PASSWORD),
        ("PGDATABASE", "postgres"),
        ("PGSSLMODE", "require"),
    ]);
    let started = Instant::now();
    ensure!(psql.arg("-f").arg(script.path()).status().await?.success(), "psql failed");
    Ok(started.elapsed().as_secs_f64())
}
