//! Reports the errors of changes to connectors, and sends a test to the node that runs the connector.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{ConnectorTest, ConnectorTestRequest, NodeId};
use zwerm_cluster::StreamError;
use zwerm_connector_runtime::{ConnectorsError, QueueError};

use crate::local::Local;
use crate::query::{Query, ask};

/// How long the caller waits for a test. The runtime ends one sooner.
const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Converts an error of the runtime to the one that decides the status code.
pub(crate) fn control_error(error: &ConnectorsError) -> ControlError {
    let message = error.to_string();
    match error {
        ConnectorsError::NotFound | ConnectorsError::Stream(StreamError::NotFound | StreamError::Deleted) => {
            ControlError::NotFound(message)
        }
        ConnectorsError::Invalid(_)
        | ConnectorsError::Stream(StreamError::UnknownId | StreamError::FutureStart) => {
            ControlError::Invalid(message)
        }
        ConnectorsError::Unavailable
        | ConnectorsError::Stream(StreamError::Unavailable)
        | ConnectorsError::Incomplete { cause: QueueError::Unavailable, .. } => {
            ControlError::Unavailable(message)
        }
        ConnectorsError::TooMany | ConnectorsError::Target(_) | ConnectorsError::Incomplete { .. } => {
            ControlError::Refused(message)
        }
    }
}

/// Asks a node to test a connector.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TestConnector {
    name: String,
    request: ConnectorTestRequest,
}

/// The answer to [`TestConnector`].
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum TestReply {
    Done(ConnectorTest),
    NotFound,
    Invalid(String),
    Unavailable(String),
}

impl Query for TestConnector {
    const NAME: &'static str = "test_connector";
    type Reply = TestReply;

    fn timeout(&self) -> Duration {
        TEST_TIMEOUT
    }

    async fn answer(self, local: &Arc<Local>) -> TestReply {
        match local.connectors.test(&self.name, self.request).await {
            Ok(test) => TestReply::Done(test),
            Err(ConnectorsError::NotFound) => TestReply::NotFound,
            Err(ConnectorsError::Invalid(invalid)) => TestReply::Invalid(invalid.to_string()),
            Err(error) => TestReply::Unavailable(error.to_string()),
        }
    }
}

/// Tests a connector on the node of its first worker, whose files and network it uses, or on this node if it has none.
pub(crate) async fn test(
    local: &Arc<Local>,
    name: String,
    request: ConnectorTestRequest,
) -> Result<ConnectorTest, ControlError> {
    let node = local.connectors.placement(&name).first().map_or(NodeId(local.cluster.own.id), |node| node.id);
    match ask(local, node, TestConnector { name, request }).await {
        Ok(TestReply::Done(test)) => Ok(test),
        Ok(TestReply::NotFound) => Err(control_error(&ConnectorsError::NotFound)),
        Ok(TestReply::Invalid(message)) => Err(ControlError::Invalid(message)),
        Ok(TestReply::Unavailable(message)) => Err(ControlError::Unavailable(message)),
        Err(missing) => Err(ControlError::Unavailable(format!(
            "the result of the test is unknown, and its message may have been sent; retry in a few seconds. {}",
            missing.message
        ))),
    }
}
