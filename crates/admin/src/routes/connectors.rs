//! The routes that show, define, pause, test and delete connectors, manage their dead letters, and read streams.

use axum::Json;
use axum::http::StatusCode;
use serde::de::DeserializeOwned;
use serde_json::Value;
use zwerm_api_types::{
    AffectedMessages, ApiRole, ConnectorChange, ConnectorDefinition, ConnectorRow, ConnectorTest,
    ConnectorTestRequest, DeadLetterQuery, DeadLetterRange, Page, QueueAction, QueuedMessage, ReplayRequest,
    ReplayStep, SkipRequest, StreamMessage, StreamQuery, connector_of,
};

use super::call::{Call, Reply};
use crate::error::ApiError;

/// The connector in the path.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter in the OpenAPI document")]
struct NameInPath {
    /// The name of the connector.
    #[param(min_length = 1)]
    name: String,
}

/// Returns the connector that the request names.
fn connector_name(call: &mut Call) -> Result<String, ApiError> {
    call.no_query()?;
    let name = call.path_parameter()?;
    call.object = Some(name.clone());
    Ok(name)
}

/// Fails if a client ID is reserved for connectors. `action` is a past participle, such as `banned`.
pub(super) fn reject_connector_id(client_id: &str, action: &str) -> Result<(), ApiError> {
    if connector_of(client_id).is_none() {
        return Ok(());
    }
    let message = format!(
        "the client ID {client_id:?} is reserved for a connector, which cannot be {action} as a client; use \
         `zwerm ctl connector pause` to stop it, or `zwerm ctl connector delete` to delete it with its queue"
    );
    Err(ApiError::new(StatusCode::CONFLICT, message))
}

/// Hides the values of a webhook's headers from the role `read`, because people put keys there despite `header_files`.
fn hide_headers(call: &Call, row: &mut ConnectorRow) {
    if let Some(Value::Object(headers)) = row.definition.0.get_mut("headers")
        && call.require(ApiRole::Operate).is_err()
    {
        headers.values_mut().for_each(|value| *value = "[redacted]".into());
    }
}

/// Lists all connectors with their state, in the order of their names.
#[utoipa::path(get, path = "/api/v1/connectors", responses(
    (status = 200, description = "All connectors, in one page.", body = Page<ConnectorRow>),
))]
pub(super) async fn list_connectors(call: &Call) -> Reply<Page<ConnectorRow>> {
    call.no_query()?;
    let mut page = call.node().connectors.list().await?;
    page.items.iter_mut().for_each(|row| hide_headers(call, row));
    Ok(Json(page))
}

/// Describes a connector, with its definition, workers and recent errors.
#[utoipa::path(get, path = "/api/v1/connectors/{name}", params(NameInPath), responses(
    (status = 200, description = "The connector.", body = ConnectorRow),
    (status = 404, description = "There is no connector with this name."),
))]
pub(super) async fn show_connector(call: &mut Call) -> Reply<ConnectorRow> {
    let name = connector_name(call)?;
    let mut row = call.node().connectors.show(name).await?;
    hide_headers(call, &mut row);
    Ok(Json(row))
}

/// Creates a connector, or replaces its definition.
///
/// The body has the settings of one `[[connector]]` table. It can omit `name`.
#[utoipa::path(put, path = "/api/v1/connectors/{name}", params(NameInPath), request_body = ConnectorDefinition, responses(
    (status = 200, description = "The definition is stored. The connector starts or restarts in the background.", body = ConnectorChange),
    (status = 400, description = "The definition is invalid, and nothing was changed. The error starts with the path of the setting."),
    (status = 409, description = "There are too many connectors, or a node runs a version without connectors."),
))]
pub(super) async fn put_connector(call: &mut Call) -> Reply<ConnectorChange> {
    let name = connector_name(call)?;
    let mut definition: ConnectorDefinition = call.json()?;
    if *definition.0.entry("name").or_insert_with(|| name.as_str().into()) != *name {
        return Err(ApiError::bad_request(format!(
            "name: it differs from the name in the path, {name:?}; use the same name in both, or omit it from the body"
        )));
    }
    Ok(Json(call.node().connectors.put(name, definition, call.author()?).await?))
}

/// Deletes a connector, with the messages in its queue.
#[utoipa::path(delete, path = "/api/v1/connectors/{name}", params(NameInPath), responses(
    (status = 200, description = "The connector was deleted.", body = ConnectorChange),
    (status = 404, description = "There is no connector with this name."),
    (status = 409, description = "A node runs a version without connectors."),
))]
pub(super) async fn delete_connector(call: &mut Call) -> Reply<ConnectorChange> {
    let name = connector_name(call)?;
    Ok(Json(call.node().connectors.delete(name, call.author()?).await?))
}

/// Stops the deliveries of a connector. It keeps queuing messages.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/pause", params(NameInPath), responses(
    (status = 200, description = "The connector is paused.", body = ConnectorChange),
    (status = 404, description = "There is no connector with this name."),
    (status = 409, description = "A node runs a version without connectors."),
))]
pub(super) async fn pause_connector(call: &mut Call) -> Reply<ConnectorChange> {
    let name = connector_name(call)?;
    Ok(Json(call.node().connectors.set_paused(name, true, call.author()?).await?))
}

/// Resumes a paused connector, which then delivers its queue.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/resume", params(NameInPath), responses(
    (status = 200, description = "The connector is not paused any more.", body = ConnectorChange),
    (status = 404, description = "There is no connector with this name."),
    (status = 409, description = "A node runs a version without connectors."),
))]
pub(super) async fn resume_connector(call: &mut Call) -> Reply<ConnectorChange> {
    let name = connector_name(call)?;
    Ok(Json(call.node().connectors.set_paused(name, false, call.author()?).await?))
}

/// Tests a connector against its remote system, from the node that runs it.
///
/// A test can take 30 seconds, and can send a message to the remote system. `create_table` requires the role `admin`.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/test", params(NameInPath), request_body = Option<ConnectorTestRequest>, responses(
    (status = 200, description = "The result, also if the test failed.", body = ConnectorTest),
    (status = 404, description = "There is no connector with this name."),
    (status = 503, description = "The node that runs the connector did not respond. The message may have been sent."),
))]
pub(super) async fn test_connector(call: &mut Call) -> Reply<ConnectorTest> {
    let name = connector_name(call)?;
    let request: Option<ConnectorTestRequest> =
        if call.body.trim_ascii().is_empty() { None } else { call.json()? };
    let request = request.unwrap_or_default();
    if request.create_table {
        call.object = Some(format!("{name} with create_table"));
        call.require(ApiRole::Admin)?;
    }
    Ok(Json(call.node().connectors.test(name, request).await?))
}

/// Lists the messages that a connector could not deliver and has kept, oldest first.
#[utoipa::path(get, path = "/api/v1/connectors/{name}/dead-letters", params(NameInPath, DeadLetterQuery), responses(
    (status = 200, description = "One page of messages, each with `dead_letter`.", body = Page<QueuedMessage>),
    (status = 404, description = "There is no connector with this name."),
))]
pub(super) async fn list_dead_letters(call: &Call) -> Reply<Page<QueuedMessage>> {
    Ok(Json(call.node().connectors.dead_letters(call.path_parameter()?, call.query()?).await?))
}

/// Moves dead letters to the end of the connector's queue. They keep their message IDs.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/dead-letters/retry", params(NameInPath), request_body = DeadLetterRange, responses(
    (status = 200, description = "The messages are queued again.", body = AffectedMessages),
    (status = 404, description = "There is no connector with this name."),
    (status = 409, description = "The queue is full."),
    (status = 503, description = "The request did not finish in time. The error says how many messages it has affected."),
))]
pub(super) async fn retry_dead_letters(call: &mut Call) -> Reply<AffectedMessages> {
    act_on_queue(call, QueueAction::Retry).await
}

/// Deletes dead letters.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/dead-letters/drop", params(NameInPath), request_body = DeadLetterRange, responses(
    (status = 200, description = "The messages were deleted.", body = AffectedMessages),
    (status = 404, description = "There is no connector with this name."),
    (status = 503, description = "The request did not finish in time. The error says how many messages it has affected."),
))]
pub(super) async fn drop_dead_letters(call: &mut Call) -> Reply<AffectedMessages> {
    act_on_queue(call, QueueAction::Drop).await
}

/// Moves the oldest message of a worker's queue to the dead letters, and restarts the worker.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/skip", params(NameInPath), request_body = SkipRequest, responses(
    (status = 200, description = "The message was skipped, unless the queue was empty.", body = AffectedMessages),
    (status = 404, description = "There is no connector with this name."),
    (status = 409, description = "The dead letters are full."),
    (status = 503, description = "The request did not finish in time. The error says how many messages it has affected."),
))]
pub(super) async fn skip_message(call: &mut Call) -> Reply<AffectedMessages> {
    act_on_queue(call, QueueAction::Skip).await
}

/// Lists the messages of a stream, oldest first.
///
/// If its limits have removed messages of the requested period, `missing` says so with the reason `retention`.
#[utoipa::path(get, path = "/api/v1/connectors/{name}/messages", params(NameInPath, StreamQuery), responses(
    (status = 200, description = "One page of messages.", body = Page<StreamMessage>),
    (status = 400, description = "A parameter is invalid, or a message ID does not belong to the stream."),
    (status = 404, description = "There is no stream with this name."),
))]
pub(super) async fn list_stream_messages(call: &Call) -> Reply<Page<StreamMessage>> {
    Ok(Json(call.node().connectors.messages(call.path_parameter()?, call.query()?).await?))
}

/// Copies messages from a stream into the queue of a persistent session or a connector.
///
/// Only the messages that match the target's subscriptions are copied, with QoS 1 at most and without the RETAIN flag. One
/// request works for about a second, and copies at most 4,096 messages. Repeat it with `last` as `from` and `end` as `until`, until `remaining` is 0.
#[utoipa::path(post, path = "/api/v1/connectors/{name}/replay", params(NameInPath), request_body = ReplayRequest, responses(
    (status = 200, description = "What this step has copied or counted.", body = ReplayStep),
    (status = 400, description = "A parameter is invalid, or a message ID does not belong to the stream."),
    (status = 404, description = "There is no stream with this name."),
    (status = 409, description = "The target has no persistent session or no subscriptions, or a message exceeds its queue."),
))]
pub(super) async fn replay_stream(call: &mut Call) -> Reply<ReplayStep> {
    let name = connector_name(call)?;
    let request: ReplayRequest = call.json()?;
    let target = request.to_client.as_ref().or(request.to_connector.as_ref()).map_or("", String::as_str);
    let counting = if request.confirm { "" } else { ", only counted" };
    call.object = Some(format!("{name} from {} to {target}{counting}", request.from));
    Ok(Json(call.node().connectors.replay(name, request).await?))
}

async fn act_on_queue<T: DeserializeOwned>(
    call: &mut Call,
    action: fn(T) -> QueueAction,
) -> Reply<AffectedMessages> {
    let name = connector_name(call)?;
    let action = action(call.json()?);
    Ok(Json(AffectedMessages { messages: call.node().connectors.act_on_queue(name, action).await? }))
}
