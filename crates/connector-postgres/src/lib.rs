//! The PostgreSQL sink, which stores each message as a row.
//!
//! `settings` validates a definition, `columns` turns a message into a row, and `sink` inserts the rows. The SQL text
//! depends only on the definition and the catalog (`table`), and all values are bound as arrays (`array`).
//!
//! Logins from PostgreSQL use the same connections, through [`Pool`].

mod array;
mod columns;
mod connection;
mod conversion;
mod errors;
mod pool;
mod probe;
mod settings;
mod sift;
mod sink;
mod table;
#[cfg(test)]
mod tests;
mod url;

use std::sync::Arc;

use futures::future::BoxFuture;
use zwerm_connector::{
    ConnectorType, Context, Endpoint, Failure, Link, SecretFile, Test, TestReport, deliver,
};

pub use crate::pool::{Pool, PoolSettings, QueryError};
use crate::settings::Settings;
use crate::sink::PostgresSink;

/// The connector type `postgres`.
pub const TYPE: ConnectorType = ConnectorType {
    name: "postgres",
    parse: |common, settings| Ok(Arc::new(Settings::parse(common, settings)?)),
};

impl Endpoint for Settings {
    fn files(&self) -> Vec<SecretFile> {
        let tls = self.tls.iter().flat_map(|tls| tls.files());
        self.password_file.iter().cloned().chain(tls).collect()
    }

    fn run<'a>(&'a self, context: &'a Context, link: Link) -> BoxFuture<'a, Failure> {
        Box::pin(deliver(PostgresSink::new(self, context), link))
    }

    fn test<'a>(&'a self, context: &'a Context, test: Test) -> BoxFuture<'a, Result<TestReport, Failure>> {
        Box::pin(async move { probe::run(self, context, &test).await })
    }
}
