//! The URLs that providers hand out, and one with several hosts.

use anyhow::{Result, ensure};
use tokio::net::TcpListener;
use zwerm_api_types::ConnectorTest;
use zwerm_harness::QoS;

use super::server::Postgres;
use crate::connectors::harness::{ConnectorCluster, Counters};

const SCHEMA: &str = "CREATE TABLE ids (id uuid PRIMARY KEY); GRANT INSERT, SELECT ON ids TO zwerm";
const MAPPING: &str = "table = 'ids'\ncolumns = { id = { field = 'id' } }";

#[tokio::test]
async fn the_parameters_of_providers_are_accepted() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(SCHEMA).await?;
    let definition =
        postgres.definition(&cluster, "plant")?.replace("postgres://", "postgresql://") + MAPPING;
    for query in [
        "sslmode=require",
        "sslmode=verify-ca",
        "sslmode=verify-full",
        "sslmode=require&channel_binding=require",
        "connect_timeout=30&target_session_attrs=read-write",
    ] {
        cluster.apply(&definition.replace("/postgres'", &format!("/postgres?{query}'"))).await?;
        let test: ConnectorTest = cluster.call("POST", "/connectors/plant/test", "{}").await?;
        ensure!(test.error.is_none(), "{query}: {test:?}");
    }
    cluster.finish().await
}

#[tokio::test]
async fn the_second_host_is_used_if_the_first_hangs() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(SCHEMA).await?;
    let hanging = TcpListener::bind("127.0.0.1:0").await?;
    let definition = postgres.definition(&cluster, "plant")? + MAPPING;
    cluster.apply(&definition.replace('@', &format!("@{},", hanging.local_addr()?))).await?;
    cluster.client("sensor").await?.publish("plant/a", b"1", QoS::One, false).await?;
    cluster.wait_for("plant", "the delivery", |row| Counters::of(row).delivered == 1).await?;
    assert_eq!(postgres.sql("SELECT count(*) FROM ids").await?, "1");
    cluster.finish().await
}
