//! The operations of the HTTP API that involve the whole cluster.
//!
//! Like [`NodeView`](crate::NodeView), the trait is implemented by the node and faked in tests.

use futures::stream::BoxStream;
use serde_json::Value;
use zwerm_api_types::{
    Action, Alarm, ClearedCaches, ClientDetail, ClientEvent, ClientRow, ClientsQuery, ClusterReport,
    DelayedMessage, DelayedQuery, DeletedRetained, Disconnected, Explanation, History, HistoryQuery,
    LogLevelChange, NewMessage, NodeDenial, NodeId, NodeLogLevel, Page, PastAlarm, Published, QueueQuery,
    QueuedMessage, RemovedSubscription, RetainedMessage, RetainedMessageQuery, RetainedQuery, RetainedRow,
    RetainedTreeQuery, Status, Subscription, SubscriptionsQuery, Top, TopQuery, TopicLevel, TraceItem,
    TraceQuery, WhyQuery,
};

use crate::ControlFuture;
use crate::{Credential, NodeOperation, SecretHash};

/// The items of a running trace.
pub type Trace = BoxStream<'static, TraceItem>;

/// Inspects the clients, messages and nodes of the whole cluster. The HTTP layer authorizes each request, and checks
/// numeric ranges, before calling these methods.
///
/// A node that does not respond is reported in the `missing` field of the result, and never fails a list.
pub trait ClusterView: Send + Sync + 'static {
    /// Returns the state of all nodes and shards.
    fn cluster(&self) -> ControlFuture<'_, ClusterReport>;

    /// Returns the recent samples of all nodes.
    fn history(&self, query: HistoryQuery) -> ControlFuture<'_, History>;

    /// Returns the active alarms of all nodes, most severe first.
    fn alarms(&self) -> ControlFuture<'_, Page<Alarm>>;

    /// Lists clients in the order of their IDs.
    fn clients(&self, query: ClientsQuery) -> ControlFuture<'_, Page<ClientRow>>;

    /// Describes one client.
    fn client(&self, id: String) -> ControlFuture<'_, ClientDetail>;

    /// Closes the connection of a client, and keeps its persistent session.
    fn disconnect(&self, id: String) -> ControlFuture<'_, Disconnected>;

    /// Lists the messages that wait for a client, oldest first.
    fn queue(&self, id: String, query: QueueQuery) -> ControlFuture<'_, Page<QueuedMessage>>;

    /// Returns the recent events of a client from all nodes, oldest first.
    fn events(&self, id: String) -> ControlFuture<'_, Page<ClientEvent>>;

    /// Explains why a client does or does not receive a topic.
    fn why(&self, id: String, query: WhyQuery) -> ControlFuture<'_, Explanation>;

    /// Lists subscriptions in the order of their client IDs.
    fn subscriptions(&self, query: SubscriptionsQuery) -> ControlFuture<'_, Page<Subscription>>;

    /// Lists retained messages in the order of their topics.
    fn retained(&self, query: RetainedQuery) -> ControlFuture<'_, Page<RetainedRow>>;

    /// Lists one level of the tree of retained messages.
    fn retained_tree(&self, query: RetainedTreeQuery) -> ControlFuture<'_, Page<TopicLevel>>;

    /// Returns one retained message.
    fn retained_message(&self, query: RetainedMessageQuery) -> ControlFuture<'_, RetainedMessage>;

    /// Lists retained messages with their properties and payloads, in the order of their topics.
    fn retained_messages(&self, query: RetainedQuery) -> ControlFuture<'_, Page<RetainedMessage>>;

    /// Lists delayed messages in the order in which they are due.
    fn delayed(&self, query: DelayedQuery) -> ControlFuture<'_, Page<DelayedMessage>>;

    /// Cancels the delayed messages with these IDs, and returns the number of those that were not published yet.
    fn cancel_delayed(&self, ids: Vec<String>) -> ControlFuture<'_, u64>;

    /// Removes one subscription of a client.
    fn remove_subscription(&self, id: String, filter: String) -> ControlFuture<'_, RemovedSubscription>;

    /// Returns the log levels of the nodes, after applying any change.
    fn log_levels(&self, change: Option<LogLevelChange>) -> ControlFuture<'_, Page<NodeLogLevel>>;

    /// Deletes a retained message. `by` names the caller.
    fn delete_retained(&self, topic: String, by: String) -> ControlFuture<'_, DeletedRetained>;

    /// Publishes messages in order, and returns when a client would have its acknowledgments. `by` names the caller.
    fn publish(&self, messages: Vec<NewMessage>, by: String) -> ControlFuture<'_, Published>;

    /// Ranks topics, publishers or slow subscribers.
    fn top(&self, query: TopQuery) -> ControlFuture<'_, Top>;

    /// Starts a trace on all nodes. It ends when the stream is dropped, or at its time limit.
    fn trace(&self, query: TraceQuery) -> ControlFuture<'_, Trace>;

    /// Returns the status of the node with this name or ID.
    fn node_status(&self, node: String) -> ControlFuture<'_, Status>;
    /// Performs an operation on the node with this name or ID, and returns its response.
    fn operate(&self, node: String, operation: NodeOperation) -> ControlFuture<'_, Value>;
    /// Uses up a login code that another node has issued, and returns the credential that it stands for.
    fn take_login_code(&self, issuer: NodeId, hash: SecretHash) -> ControlFuture<'_, Option<Credential>>;
    /// Returns the recently ended alarms of all nodes, newest first.
    fn past_alarms(&self) -> ControlFuture<'_, Page<PastAlarm>>;
    /// Returns the recent ACL denials of all nodes, oldest first.
    fn denials(&self) -> ControlFuture<'_, Page<NodeDenial>>;
    /// Clears the cached logins and authorization decisions of all nodes.
    fn clear_access_caches(&self) -> ControlFuture<'_, ClearedCaches>;
    /// Counts the messages in the queue of a persistent session, and deletes them if `is_confirmed`.
    fn purge_queue(&self, id: String, is_confirmed: bool) -> ControlFuture<'_, u64>;
    /// Returns the recent administrative actions of all nodes, oldest first.
    fn actions(&self) -> ControlFuture<'_, Page<Action>>;
}
