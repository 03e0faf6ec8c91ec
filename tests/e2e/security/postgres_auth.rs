//! Logins and ACL rows from a real PostgreSQL, in the table layouts that EMQX and mosquitto-go-auth document.

mod chain;
mod emqx;
mod go_auth;
mod outages;

use anyhow::Result;

use super::backends::run_guide;
use crate::connectors::postgres::server::{PASSWORD, Postgres};

/// Starts a server with these tables, which the role `zwerm` may read.
pub(crate) async fn database(tables: &str) -> Result<Postgres> {
    let postgres = Postgres::start().await?;
    postgres.sql(&format!("{tables}; GRANT SELECT ON ALL TABLES IN SCHEMA public TO zwerm")).await?;
    std::fs::write(postgres.directory().join("password"), format!("{PASSWORD}\n"))?;
    Ok(postgres)
}

/// Returns `[auth.postgres]` with `settings`, for a connection to `port` with TLS and a password.
pub(crate) fn config(postgres: &Postgres, port: u16, settings: &str) -> String {
    format!(
        "[auth.postgres]\nurl = 'postgres://zwerm@127.0.0.1:{port}/postgres'\npassword_file = {:?}\nca = {:?}\n{settings}",
        postgres.directory().join("password"),
        postgres.certificates.ca()
    )
}

#[tokio::test]
async fn the_guide_admits_a_device_from_a_table() -> Result<()> {
    run_guide("postgresql-authentication.md", Some(&Postgres::start().await?)).await
}
