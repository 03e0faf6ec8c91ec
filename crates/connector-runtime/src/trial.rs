//! Tests a connector against its remote system, without touching its queue. Start at [`run`].

use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;
use zwerm_api_types::ConnectorTestRequest;
use zwerm_connector::{
    Context, Definition, Failure, Invalid, Message, MessageId, Metadata, Test, TestReport,
};
use zwerm_wire::{QoS, TopicFilter, TopicName};

/// The time limit of a test.
const TIMEOUT: Duration = Duration::from_secs(25);
/// The client ID that the test message comes from.
const CLIENT: &str = "zwerm-connector-test";

/// Runs a test. The outer error means that the request is invalid, and the inner one that the test has failed.
pub(crate) async fn run(
    definition: &Definition,
    context: &Context,
    request: &ConnectorTestRequest,
    now_ms: u64,
) -> Result<Result<TestReport, Failure>, Invalid> {
    let filters = definition.filters();
    let example = filters.first().map_or_else(|| "zwerm/test".to_owned(), |filter| example_topic(&filter.0));
    let topic = request.topic.as_deref();
    let payload = request.payload.as_deref();
    let message = test_message(topic.unwrap_or(&example), payload.unwrap_or(r#"{"test":true}"#), now_ms)?;
    let is_selected = (filters.is_empty() || filters.iter().any(|filter| filter.0.matches(&message.topic)))
        && definition.common.conditions.iter().all(|condition| condition.matches(&message) == Ok(true));
    let testing = definition.endpoint.test(context, Test { message, create_table: request.create_table });
    let timed_out = |_| Err(Failure::temporary(format!("the test timed out after {} s", TIMEOUT.as_secs())));
    Ok(timeout(TIMEOUT, testing).await.unwrap_or_else(timed_out).map(|mut report| {
        let warning = "The connector's filters and conditions would not select the test message.";
        report.warnings.extend((!is_selected).then(|| warning.to_owned()));
        report
    }))
}

/// Returns a topic that matches a filter.
fn example_topic(filter: &TopicFilter) -> String {
    let levels = filter.levels().map(|level| if matches!(level, "+" | "#") { "test" } else { level });
    levels.collect::<Vec<_>>().join("/")
}

/// Creates a QoS 1 message with a random ID.
pub(crate) fn test_message(topic: &str, payload: &str, now_ms: u64) -> Result<Arc<Message>, Invalid> {
    let metadata = Metadata {
        id: MessageId(rand::random()),
        topic: TopicName::new(topic)
            .map_err(|error| Invalid::new("topic", format!("invalid topic: {error}")))?,
        qos: QoS::AtLeastOnce,
        retain: false,
        client: CLIENT.into(),
        user: None,
        received_ms: now_ms,
        properties: None,
    };
    Ok(Arc::new(Message::new(metadata, payload.to_owned().into())))
}
