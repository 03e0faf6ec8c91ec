//! The table of faults against a partitioned table in a real PostgreSQL.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::{Destination, FILTER, Fault, run};
use crate::connectors::harness::{ConnectorCluster, Relay};
use crate::connectors::postgres::server::Postgres;

const SCHEMA: &str = "
    CREATE TABLE readings (id uuid PRIMARY KEY, payload text, arrival bigserial) PARTITION BY RANGE (id);
    CREATE TABLE part PARTITION OF readings DEFAULT;
    GRANT INSERT, SELECT ON readings TO zwerm;
    GRANT USAGE ON readings_arrival_seq TO zwerm";

struct Table {
    postgres: Postgres,
    relay: Relay,
    /// The SQL that ends the current fault.
    repair: &'static str,
}

impl Destination for Table {
    const REJECTION_REASON: &str = "constraint_violation";

    fn settings(&self, _: Option<Fault>) -> String {
        format!(
            "type = 'postgres'\nfrom = ['{FILTER}']\nurl = 'postgres://zwerm@{}/postgres'\n\
             password_file = 'password'\nca = 'ca.pem'\ntable = 'readings'\n\
             columns = {{ id = {{ field = 'id' }}, payload = {{ template = '{{payload}}' }} }}",
            self.relay.address()
        )
    }

    fn relay(&self) -> Option<&Relay> {
        Some(&self.relay)
    }

    async fn set_fault(&mut self, fault: Option<Fault>) -> Result<()> {
        let (breakage, repair) = match fault {
            Some(Fault::DeniesAll) => (
                "ALTER TABLE readings DETACH PARTITION part",
                "ALTER TABLE readings ATTACH PARTITION part DEFAULT",
            ),
            Some(Fault::RejectsAll) => (
                "ALTER TABLE part ADD CONSTRAINT fault CHECK (false) NOT VALID",
                "ALTER TABLE part DROP CONSTRAINT fault",
            ),
            Some(Fault::RejectsOne) => (
                "ALTER TABLE part ADD CONSTRAINT fault CHECK (payload NOT LIKE '%poison%')",
                "ALTER TABLE part DROP CONSTRAINT fault",
            ),
            // An entry of an index must fit in a page.
            Some(Fault::LimitsSize) => ("CREATE INDEX fault ON part (payload)", "DROP INDEX fault"),
            _ => ("", ""),
        };
        let previous_repair = std::mem::replace(&mut self.repair, repair);
        self.postgres.sql(&format!("{previous_repair}; {breakage}")).await.map(drop)
    }

    async fn stored(&mut self) -> Result<Vec<String>> {
        Ok(self
            .postgres
            .sql("SELECT payload FROM part ORDER BY arrival")
            .await?
            .lines()
            .map(str::to_owned)
            .collect())
    }
}

#[tokio::test]
async fn every_message_is_accounted_for_after_each_fault() -> Result<()> {
    let (postgres, cluster) = tokio::try_join!(Postgres::start(), ConnectorCluster::start_small())?;
    postgres.sql(SCHEMA).await?;
    postgres.write_secrets(&cluster)?;
    let relay = Relay::start((Ipv4Addr::LOCALHOST, postgres.port()).into()).await?;
    let mut table = Table { postgres, relay, repair: "" };
    run(&cluster, &mut table).await?;
    let duplicates = table.postgres.sql("SELECT count(*) - count(DISTINCT payload) FROM readings").await?;
    assert_eq!(duplicates, "0");
    cluster.finish().await
}
