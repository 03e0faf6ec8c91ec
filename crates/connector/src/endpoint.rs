//! The interface that each type of connector implements.

use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::failure::Failure;
use crate::link::Link;
use crate::message::Message;
use crate::secrets::{SecretFile, Secrets};
use crate::settings::Filter;

/// The remote side of a connector, created from validated settings without any I/O.
pub trait Endpoint: Any + Debug + Send + Sync {
    /// Returns the files that it reads. It runs only on nodes that have them, and is run again when one changes.
    fn files(&self) -> Vec<SecretFile>;

    /// Returns the local filters to subscribe to in addition to `from`.
    fn filters(&self) -> Vec<Filter> {
        Vec::new()
    }

    /// Returns whether it sends the existing retained messages of a new filter by itself, so that they need not be queued.
    fn copies_retained(&self) -> bool {
        false
    }

    /// Returns whether another connector can bring back what this one sends, to topics that this one sends again.
    fn loops_through(&self, _other: &dyn Endpoint) -> bool {
        false
    }

    /// Moves messages until something fails. The runtime then waits, and runs it again with a new link that starts with
    /// the messages that were neither delivered nor skipped. The future may be dropped at any time, and must leave no
    /// task behind.
    fn run<'a>(&'a self, context: &'a Context, link: Link) -> BoxFuture<'a, Failure>;

    /// Checks the settings against the remote system. It may run while the connector does, and must not disturb it.
    fn test<'a>(&'a self, context: &'a Context, test: Test) -> BoxFuture<'a, Result<TestReport, Failure>>;
}

/// Where an endpoint runs.
#[derive(Debug, Clone)]
pub struct Context {
    /// The name of the connector.
    pub name: String,
    /// The number of this worker, starting at 0.
    pub worker: u32,
    /// The ID of the cluster.
    pub cluster_id: String,
    /// Reads the files that the definition names.
    pub secrets: Secrets,
}

/// A request to test an endpoint.
#[derive(Debug, Clone)]
pub struct Test {
    /// The message to send. Its topic matches the connector's first filter, if there is one.
    pub message: Arc<Message>,
    /// Whether to create the destination table if it does not exist.
    pub create_table: bool,
}

/// The result of a successful test.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TestReport {
    /// One sentence for each step that succeeded.
    pub steps: Vec<String>,
    /// One sentence for each setting that works, but is risky.
    pub warnings: Vec<String>,
}
