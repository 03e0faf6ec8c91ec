//! The routes that act on many clients or messages. Unless a request is confirmed, they only count.
//!
//! A request covers one page of a list, so it takes a bounded time, and a client that reconnects is not visited again.

use axum::Json;
use futures::{StreamExt as _, stream};
use serde::Deserialize;
use zwerm_api_types::{
    BulkResult, ClientProtocol, ClientsQuery, DelayedQuery, DeleteClientRequest, NewMessage, Page,
    RetainedQuery, connector_of,
};

use super::call::{Call, Reply};
use super::clients::{IdInPath, IdInQuery, client_id};
use super::connectors::reject_connector_id;
use crate::error::ApiError;
use crate::input::QueryString;
use crate::{ControlError, Node};

/// The default number of clients or topics in one request.
const PAGE_SIZE: u32 = 500;

/// The number of clients that are changed at the same time.
const CONCURRENCY: usize = 32;

/// The confirmation in the query string.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter in the OpenAPI document")]
struct Confirm {
    /// Whether to carry out the operation. By default, the request only counts.
    confirm: Option<bool>,
}

/// The selection of all clients in the query string.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter in the OpenAPI document")]
struct All {
    /// Whether to select all clients. It is required if there is no other condition.
    all: Option<bool>,
}

/// The retained messages to delete.
#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct RetainedSelection {
    /// A topic filter. `#` does not match topics that start with `$`.
    #[param(min_length = 1)]
    filter: String,
    /// The `next` cursor of the previous page.
    after: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientAction {
    Disconnect,
    Delete,
}

impl ClientAction {
    /// Returns whether the client was still there to be changed.
    async fn apply(self, node: &Node, client_id: String) -> Result<bool, ControlError> {
        let outcome = match self {
            Self::Disconnect => node.cluster.disconnect(client_id).await.map(|client| client.was_connected),
            Self::Delete => node.control.delete_client(DeleteClientRequest { client_id }).await.map(|_| true),
        };
        match outcome {
            // These are how the two operations report an unknown client.
            Err(ControlError::NotFound(_) | ControlError::Refused(_)) => Ok(false),
            outcome => outcome,
        }
    }
}

/// Returns whether the request is confirmed. Otherwise it changes nothing, and stays out of the audit log.
fn take_confirmation(call: &mut Call, query: &mut QueryString) -> Result<bool, ApiError> {
    let is_confirmed = query.take_flag("confirm")?;
    call.audit = call.audit.filter(|_| is_confirmed);
    Ok(is_confirmed)
}

fn result<T>(page: Page<T>, mut names: Vec<String>, confirmed: bool) -> Json<BulkResult> {
    let count = names.len() as u64;
    names.truncate(BulkResult::MAX_EXAMPLES);
    Json(BulkResult { count, examples: names, confirmed, next: page.next, missing: page.missing })
}

/// Parses the conditions. A forgotten one, or an empty variable in a script, must not select every client.
fn client_selection(mut query: QueryString) -> Result<ClientsQuery, ApiError> {
    let selects_all = query.take_flag("all")?;
    let query: ClientsQuery = query.parse()?;
    if [&query.prefix, &query.contains].into_iter().flatten().any(String::is_empty) {
        return Err(ApiError::bad_request(
            "an empty `prefix` or `contains` would match every client; omit it",
        ));
    }
    let min_queued = query.min_queued.filter(|messages| *messages > 0);
    let conditions = ClientsQuery { min_queued, detail: None, limit: None, after: None, ..query.clone() };
    if conditions == ClientsQuery::default() && !selects_all {
        return Err(ApiError::bad_request(
            "no clients are selected; add a condition such as `prefix`, or set `all`",
        ));
    }
    Ok(ClientsQuery { limit: query.limit.or(Some(PAGE_SIZE)), after: query.after, ..conditions })
}

async fn change_clients(call: &mut Call, action: ClientAction) -> Reply<BulkResult> {
    call.object = call.uri.query().map(str::to_owned);
    let mut query = call.query_string()?;
    let is_confirmed = take_confirmation(call, &mut query)?;
    let node = call.node();
    let mut page = node.cluster.clients(client_selection(query)?).await?;
    page.items.retain(|client| {
        client.protocol != ClientProtocol::Connector && (client.connected || action == ClientAction::Delete)
    });
    let ids: Vec<String> = page.items.drain(..).map(|client| client.id).collect();
    if !is_confirmed {
        return Ok(result(page, ids, false));
    }
    let change = |id: String| async move { (action.apply(node, id.clone()).await, id) };
    let mut outcomes = stream::iter(ids).map(change).buffered(CONCURRENCY);
    let mut changed = Vec::new();
    while let Some((outcome, id)) = outcomes.next().await {
        let was_changed = outcome.map_err(|error| {
            ControlError::Unavailable(format!(
                "stopped at {id:?}, after at least {} clients of this page: {error}",
                changed.len()
            ))
        })?;
        changed.extend(was_changed.then_some(id));
    }
    Ok(result(page, changed, true))
}

/// Disconnects one page of the clients that satisfy all conditions, except connectors. Persistent sessions are kept.
#[utoipa::path(post, path = "/api/v1/bulk/clients/disconnect", params(ClientsQuery, All, Confirm), responses(
    (status = 200, description = "The clients that were, or would be, disconnected.", body = BulkResult),
))]
pub(super) async fn disconnect_clients(call: &mut Call) -> Reply<BulkResult> {
    change_clients(call, ClientAction::Disconnect).await
}

/// Disconnects one page of the clients that satisfy all conditions, except connectors, and deletes their sessions.
#[utoipa::path(post, path = "/api/v1/bulk/clients/delete", params(ClientsQuery, All, Confirm), responses(
    (status = 200, description = "The clients that were, or would be, deleted.", body = BulkResult),
))]
pub(super) async fn delete_clients(call: &mut Call) -> Reply<BulkResult> {
    change_clients(call, ClientAction::Delete).await
}

/// A list ignores these prefixes, so `$share/group/#` would select everything.
fn reject_subscription_prefix(filter: &str) -> Result<(), ApiError> {
    if ["$share/", "$exclusive/"].iter().any(|prefix| filter.starts_with(prefix)) {
        return Err(ApiError::bad_request(
            "invalid filter: remove the prefix of the shared or exclusive subscription",
        ));
    }
    Ok(())
}

/// Cancels one page of the delayed messages that match a filter, or the one with an ID. One of the two is required.
#[utoipa::path(post, path = "/api/v1/bulk/delayed/cancel", params(DelayedQuery, Confirm), responses(
    (status = 200, description = "The messages that were, or would be, cancelled.", body = BulkResult),
    (status = 404, description = "No delayed message has this ID."),
))]
pub(super) async fn cancel_delayed(call: &mut Call) -> Reply<BulkResult> {
    let mut query = call.query_string()?;
    let is_confirmed = take_confirmation(call, &mut query)?;
    let query: DelayedQuery = query.parse()?;
    let Some(selection) = query.filter.as_ref().or(query.id.as_ref()) else {
        return Err(ApiError::bad_request("no delayed messages are selected; set `filter` or `id`"));
    };
    call.object = Some(selection.clone());
    reject_subscription_prefix(selection)?;
    let cluster = &call.node().cluster;
    let id = query.id.clone();
    let mut page = cluster.delayed(DelayedQuery { limit: query.limit.or(Some(PAGE_SIZE)), ..query }).await?;
    if let Some(id) = id.filter(|_| page.items.is_empty() && page.missing.is_empty()) {
        return Err(ControlError::NotFound(format!(
            "no delayed message has the ID {id:?}; it may have been published"
        ))
        .into());
    }
    let (ids, topics): (Vec<_>, Vec<_>) =
        page.items.drain(..).map(|message| (message.id, message.topic)).unzip();
    let mut result = result(page, topics, is_confirmed);
    if is_confirmed {
        result.count = cluster.cancel_delayed(ids).await?;
    }
    Ok(result)
}

/// Deletes one page of the retained messages that match a filter, by publishing empty ones.
#[utoipa::path(post, path = "/api/v1/bulk/retained/delete", params(RetainedSelection, Confirm), responses(
    (status = 200, description = "The messages that were, or would be, deleted.", body = BulkResult),
    (status = 409, description = "The broker rejected some of the empty messages."),
))]
pub(super) async fn delete_matching_retained(call: &mut Call) -> Reply<BulkResult> {
    let mut query = call.query_string()?;
    let is_confirmed = take_confirmation(call, &mut query)?;
    let RetainedSelection { filter, after } = query.parse()?;
    call.object = Some(filter.clone());
    reject_subscription_prefix(&filter)?;
    let cluster = &call.node().cluster;
    let mut page = cluster
        .retained(RetainedQuery { filter: Some(filter), contains: None, limit: Some(PAGE_SIZE), after })
        .await?;
    let topics: Vec<String> = page.items.drain(..).map(|message| message.topic).collect();
    if is_confirmed && !topics.is_empty() {
        let empty = |topic: &String| NewMessage {
            topic: topic.clone(),
            qos: 1,
            retain: true,
            ..NewMessage::default()
        };
        let results =
            cluster.publish(topics.iter().map(empty).collect(), call.caller()?.name.clone()).await?.results;
        let mut failures = topics.iter().zip(results).filter(|(_, result)| !result.accepted);
        if let Some((topic, first)) = failures.next() {
            let failed = failures.count() + 1;
            let reason = format!(
                "failed to delete {failed} of {} retained messages, such as {topic:?}: {}",
                topics.len(),
                first.reason
            );
            return Err(ControlError::Refused(reason).into());
        }
    }
    Ok(result(page, topics, is_confirmed))
}

/// Deletes all queued messages of a persistent session, and keeps its subscriptions.
///
/// The client ID `$connector/NAME` empties the stream with that name.
#[utoipa::path(post, path = "/api/v1/clients/{id}/queue/purge", params(IdInPath, IdInQuery, Confirm), responses(
    (status = 200, description = "The number of messages that were, or would be, deleted.", body = BulkResult),
    (status = 404, description = "No client with this ID is connected or has a session."),
    (status = 409, description = "The session is not persistent, or belongs to a connector that is not a stream."),
))]
pub(super) async fn purge_queue(call: &mut Call) -> Reply<BulkResult> {
    let (id, mut query) = client_id(call)?;
    let confirmed = take_confirmation(call, &mut query)?;
    query.expect_empty()?;
    if !connector_of(&id).is_some_and(|name| call.node().connectors.is_stream(name)) {
        reject_connector_id(&id, "purged")?;
    }
    let count = call.node().cluster.purge_queue(id, confirmed).await?;
    Ok(Json(BulkResult { count, confirmed, ..BulkResult::default() }))
}
