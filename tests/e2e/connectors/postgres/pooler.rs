//! Two connectors and an application that share one server session through a real PgBouncer in transaction mode.

use std::fs;

use anyhow::{Context, Result};
use tokio::process::{Child, Command};
use zwerm_api_types::ConnectorState;
use zwerm_harness::{DEADLINE, PortBlock, QoS, repository, until_ok};

use super::server::{Postgres, output_of, unprivileged};
use crate::connectors::harness::{ConnectorCluster, Counters, numbered_payload};

/// A pool with one connection, so that each client finds whatever another has left in the session.
pub(crate) struct PgBouncer<'a> {
    postgres: &'a Postgres,
    _process: Child,
    ports: PortBlock,
}

impl<'a> PgBouncer<'a> {
    pub(crate) async fn start(postgres: &'a Postgres) -> Result<Self> {
        let directory = postgres.directory();
        let ports = PortBlock::reserve()?;
        let configuration = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=postgres\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = transaction\ndefault_pool_size = 1\nlog_connections = 0\nlog_disconnections = 0\n\
             ignore_startup_parameters = options\n",
            postgres.port(),
            ports.port(0)
        );
        fs::write(directory.join("pgbouncer.ini"), configuration)?;
        // It refuses to run as root, and the repository may be closed to other users.
        let program = directory.join("pgbouncer");
        let installed = repository().join("tests/.tools/bin/pgbouncer");
        let copied = output_of(Command::new("cp").arg(installed).arg(&program)).await;
        copied.context("PgBouncer is missing: run ./tests/tools/prepare")?;
        let process = Command::from(unprivileged(&program, directory))
            .arg("pgbouncer.ini")
            .kill_on_drop(true)
            .spawn()?;
        let pooler = Self { postgres, _process: process, ports };
        until_ok("PgBouncer", DEADLINE, async || pooler.sql("SELECT 1").await).await?;
        Ok(pooler)
    }

    pub(crate) fn port(&self) -> u16 {
        self.ports.port(0)
    }

    pub(crate) async fn sql(&self, sql: &str) -> Result<String> {
        output_of(self.postgres.psql().args(["-p", &self.ports.port(0).to_string(), "-c", sql])).await
    }

    /// Starts a node whose connector fills a table. In separate processes, named statements would get the same names.
    async fn start_writer(&self, table: &str) -> Result<ConnectorCluster> {
        self.sql(&format!("CREATE TABLE {table} (id uuid PRIMARY KEY, topic text, n integer CHECK (n > 0))"))
            .await?;
        let cluster = ConnectorCluster::start_small().await?;
        let definition = format!(
            "[[connector]]\nname = '{table}'\ntype = 'postgres'\nfrom = ['{table}']\ntable = '{table}'\n\
             url = 'postgres://postgres@127.0.0.1:{}/postgres'\ntls = false\nbatch = 10\n\
             [connector.columns]\nid = {{ field = 'id' }}\ntopic = {{ field = 'topic' }}\nn = {{ pointer = '/n' }}",
            self.ports.port(0)
        );
        cluster.apply(&definition).await?;
        cluster.wait_for_state(table, ConnectorState::Running).await?;
        Ok(cluster)
    }
}

/// Publishes 200 valid rows, and one that aborts its transaction.
async fn fill(cluster: &ConnectorCluster, table: &str) -> Result<()> {
    let payloads = (1..=100).chain([0]).chain(101..=200).map(numbered_payload);
    cluster.client("sensor").await?.publish_all(table, payloads, QoS::One).await?;
    cluster.wait_for(table, "the rows", |row| Counters::of(row).delivered == 200).await.map(drop)
}

#[tokio::test]
async fn connectors_leave_nothing_in_a_pooled_session() -> Result<()> {
    let postgres = Postgres::start().await?;
    let pooler = PgBouncer::start(&postgres).await?;
    let plant = pooler.start_writer("plant").await?;
    // From now on, the first connector finds a session that only the second has used, as it would in a larger pool.
    pooler.sql("DISCARD ALL").await?;
    let office = pooler.start_writer("office").await?;
    tokio::try_join!(fill(&plant, "plant"), fill(&office, "office"))?;

    let found = [
        pooler.sql("SELECT topic, count(*) FROM plant GROUP BY topic").await?,
        pooler.sql("SELECT topic, count(*) FROM office GROUP BY topic").await?,
        pooler.sql("SHOW statement_timeout").await?,
        pooler.sql("SELECT count(*) FROM pg_prepared_statements").await?,
    ];
    assert_eq!(found, ["plant|200", "office|200", "0", "0"]);
    for (cluster, name) in [(plant, "plant"), (office, "office")] {
        assert_eq!(cluster.connector(name).await?.workers[0].recent_errors, []);
        cluster.finish().await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_settings_in_the_url_apply_although_the_pooler_drops_them() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    let pooler = PgBouncer::start(&postgres).await?;
    pooler.sql("CREATE SCHEMA site; CREATE TABLE site.meters (id uuid PRIMARY KEY, at timestamptz)").await?;
    let options = "-c DateStyle=DMY -c TimeZone=Europe/Berlin -c search_path=site"
        .replace(' ', "%20")
        .replace('=', "%3D");
    let definition = format!(
        "[[connector]]\nname = 'meters'\ntype = 'postgres'\nfrom = ['meters']\ntable = 'meters'\ntls = false\n\
         url = 'postgres://postgres@127.0.0.1:{}/postgres?options={options}'\n\
         [connector.columns]\nid = {{ field = 'id' }}\nat = {{ field = 'payload' }}",
        pooler.port()
    );
    cluster.apply(&definition).await?;
    cluster.client("meter").await?.publish("meters", b"03.04.2026 12:00", QoS::One, false).await?;
    cluster.wait_for("meters", "the row", |row| Counters::of(row).delivered == 1).await?;
    assert_eq!(pooler.sql("SELECT at AT TIME ZONE 'UTC' FROM site.meters").await?, "2026-04-03 10:00:00");
    assert_eq!(pooler.sql("SHOW DateStyle").await?, "ISO, MDY");
    cluster.finish().await
}
