//! The operations of the HTTP API on connectors.
//!
//! Like [`NodeView`](crate::NodeView), the trait is implemented by the node and faked in tests.

use zwerm_api_types::{
    ConnectorChange, ConnectorDefinition, ConnectorRow, ConnectorTest, ConnectorTestRequest, DeadLetterQuery,
    Page, QueueAction, QueuedMessage, ReplayRequest, ReplayStep, StreamMessage, StreamQuery,
};

use crate::ControlFuture;

/// Shows, changes and tests the connectors of the whole cluster. The HTTP layer authorizes each request before calling
/// these methods. `by` identifies the requester in the replicated audit log.
pub trait ClusterConnectors: Send + Sync + 'static {
    /// Returns whether a connector with this name is defined, from local memory.
    fn exists(&self, name: &str) -> bool;

    /// Returns whether a stream with this name is defined, from local memory.
    fn is_stream(&self, name: &str) -> bool;

    /// Lists all connectors in the order of their names.
    fn list(&self) -> ControlFuture<'_, Page<ConnectorRow>>;

    /// Describes one connector.
    fn show(&self, name: String) -> ControlFuture<'_, ConnectorRow>;

    /// Validates a definition that contains this name, and creates or replaces the connector.
    fn put(
        &self,
        name: String,
        definition: ConnectorDefinition,
        by: String,
    ) -> ControlFuture<'_, ConnectorChange>;

    /// Deletes a connector with its queue.
    fn delete(&self, name: String, by: String) -> ControlFuture<'_, ConnectorChange>;

    /// Pauses or resumes a connector.
    fn set_paused(&self, name: String, is_paused: bool, by: String) -> ControlFuture<'_, ConnectorChange>;

    /// Lists the dead letters of a connector, oldest first.
    fn dead_letters(&self, name: String, query: DeadLetterQuery) -> ControlFuture<'_, Page<QueuedMessage>>;

    /// Retries, drops or skips messages, and returns their number.
    fn act_on_queue(&self, name: String, action: QueueAction) -> ControlFuture<'_, u64>;

    /// Lists the messages of a stream, oldest first.
    fn messages(&self, name: String, query: StreamQuery) -> ControlFuture<'_, Page<StreamMessage>>;

    /// Takes one step of a replay from a stream.
    fn replay(&self, name: String, request: ReplayRequest) -> ControlFuture<'_, ReplayStep>;

    /// Tests a connector on the node that runs it. A test that fails is not an error.
    fn test(&self, name: String, request: ConnectorTestRequest) -> ControlFuture<'_, ConnectorTest>;
}
