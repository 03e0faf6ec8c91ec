//! The MQTT bridge, a connector that is a persistent client of another broker.
//!
//! `settings` validates a definition. `bridge` runs it: it gets connections from `dialer`, and `exchange` moves packets
//! between each connection and the two queues, `outbox` and `inbox`, which outlive it. Everything runs in one task.

mod address;
mod bridge;
mod catch_up;
mod connection;
mod credentials;
mod dialer;
mod exchange;
mod harmful_topics;
mod inbox;
mod limits;
mod outbox;
mod pacer;
mod property_bag;
mod reports;
mod retained;
mod routes;
mod session_filters;
mod settings;
mod subscriptions;
mod suspicion;
#[cfg(test)]
mod tests;
mod translate;
mod transport;
mod trial_run;
mod version;
mod watchdog;
mod websocket;
mod window;

use std::any::Any;
use std::sync::Arc;

use futures::future::BoxFuture;
use zwerm_connector::{
    ConnectorType, Context, Endpoint, Failure, Filter, Link, SecretFile, Test, TestReport,
};

use crate::settings::Settings;

/// The event that is counted when the queue of a bridge's remote session may have overflowed.
pub const REMOTE_QUEUE_FULL: &str = "remote_queue_full";

/// The connector type `mqtt`.
pub const TYPE: ConnectorType = ConnectorType {
    name: "mqtt",
    parse: |common, document| Ok(Arc::new(Settings::parse(common, document)?)),
};

impl Endpoint for Settings {
    fn files(&self) -> Vec<SecretFile> {
        self.tls.files().into_iter().chain(self.credentials.file().cloned()).collect()
    }

    fn filters(&self) -> Vec<Filter> {
        self.routes.local_filters()
    }

    fn copies_retained(&self) -> bool {
        self.sync_retained
    }

    fn loops_through(&self, other: &dyn Endpoint) -> bool {
        (other as &dyn Any).downcast_ref::<Self>().is_some_and(|other| {
            self.addresses.iter().any(|address| other.addresses.contains(address))
                && self.routes.loop_through(&other.routes)
        })
    }

    fn run<'a>(&'a self, context: &'a Context, link: Link) -> BoxFuture<'a, Failure> {
        Box::pin(bridge::run(self, context, link))
    }

    fn test<'a>(&'a self, context: &'a Context, test: Test) -> BoxFuture<'a, Result<TestReport, Failure>> {
        Box::pin(async move { trial_run::run(self, context, &test.message).await })
    }
}
