//! The routes that list, explain, disconnect and delete clients.

use axum::Json;
use zwerm_api_types::{
    ClientDetail, ClientEvent, ClientRow, ClientsQuery, DeleteClientRequest, DeletedClient, Disconnected,
    Explanation, FilterQuery, Page, QueueQuery, QueuedMessage, RemovedSubscription, Subscription,
    SubscriptionsQuery, WhyQuery, connector_of,
};

use super::call::{Call, Reply};
use super::connectors::reject_connector_id;
use crate::ControlError;
use crate::error::ApiError;
use crate::input::QueryString;

/// The ID in the path with which the query parameter `id` names the client.
const ID_IN_QUERY: &str = "-";

/// The client in the path.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter in the OpenAPI document")]
pub(super) struct IdInPath {
    /// The percent-encoded client ID, or `-` if the query parameter `id` names the client.
    #[param(min_length = 1)]
    id: String,
}

/// The client in the query string.
#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter in the OpenAPI document")]
pub(super) struct IdInQuery {
    /// The client ID, if the ID in the path is `-`. Use it for IDs such as `.` and `..`, which browsers and URL
    /// libraries remove from a path.
    #[param(min_length = 1)]
    id: Option<String>,
}

/// Returns the client that the request names, and the remaining query parameters.
pub(super) fn client_id(call: &mut Call) -> Result<(String, QueryString), ApiError> {
    let in_path = call.path_parameter()?;
    let mut query = call.query_string()?;
    let id = match query.take("id") {
        None => in_path,
        Some(id) if in_path == ID_IN_QUERY => id,
        Some(_) => {
            let message =
                "invalid query parameter `id`: it names the client only if the ID in the path is `-`";
            return Err(ApiError::bad_request(message));
        }
    };
    if id.is_empty() {
        return Err(ApiError::bad_request("invalid parameter `id`: a client ID cannot be empty"));
    }
    call.object = Some(id.clone());
    Ok((id, query))
}

/// Returns the client of a request that has no other parameter.
fn only_client_id(call: &mut Call) -> Result<String, ApiError> {
    let (id, query) = client_id(call)?;
    query.expect_empty().map(|()| id)
}

/// Fails if a session belongs to a connector. One that has only the prefix can be deleted, as nothing else would remove it.
fn check_deletable(call: &Call, client_id: &str) -> Result<(), ApiError> {
    let is_in_use = connector_of(client_id).is_some_and(|name| call.node().connectors.exists(name));
    if is_in_use { reject_connector_id(client_id, "deleted") } else { Ok(()) }
}

/// Lists connected clients and persistent sessions, in the order of their IDs.
#[utoipa::path(get, path = "/api/v1/clients", params(ClientsQuery), responses(
    (status = 200, description = "One page of clients.", body = Page<ClientRow>),
))]
pub(super) async fn list_clients(call: &Call) -> Reply<Page<ClientRow>> {
    Ok(Json(call.node().cluster.clients(call.query()?).await?))
}

/// Describes a client, with its connection and subscriptions.
#[utoipa::path(get, path = "/api/v1/clients/{id}", params(IdInPath, IdInQuery), responses(
    (status = 200, description = "The client.", body = ClientDetail),
    (status = 404, description = "No client with this ID is connected or has a session."),
))]
pub(super) async fn show_client(call: &mut Call) -> Reply<ClientDetail> {
    let id = only_client_id(call)?;
    Ok(Json(call.node().cluster.client(id).await?))
}

/// Disconnects a client, and deletes its session and queue.
#[utoipa::path(delete, path = "/api/v1/clients/{id}", params(IdInPath, IdInQuery), responses(
    (status = 200, description = "The session was deleted.", body = DeletedClient),
    (status = 404, description = "No client with this ID is connected or has a session."),
    (status = 409, description = "The session belongs to a connector."),
    (status = 503, description = "The request to the client's shard failed. The session may still be deleted."),
))]
pub(super) async fn delete_client(call: &mut Call) -> Reply<DeletedClient> {
    let client_id = only_client_id(call)?;
    check_deletable(call, &client_id)?;
    match call.node().control.delete_client(DeleteClientRequest { client_id }).await {
        // This is how the operation reports an unknown client, for which `POST /client/delete` responds with 409.
        Err(ControlError::Refused(reason)) => Err(ControlError::NotFound(reason).into()),
        deleted => Ok(Json(deleted?)),
    }
}

/// Does the same as `DELETE /api/v1/clients/{id}`, with the client ID in the body.
#[utoipa::path(post, path = "/api/v1/client/delete", request_body = DeleteClientRequest, responses(
    (status = 200, description = "The session was deleted.", body = DeletedClient),
    (status = 409, description = "No client with this ID is connected or has a session, or the session belongs to a connector."),
    (status = 503, description = "The request to the client's shard failed. The session may still be deleted."),
))]
pub(super) async fn delete_named_client(call: &mut Call) -> Reply<DeletedClient> {
    call.no_query()?;
    let request: DeleteClientRequest = call.json()?;
    call.object = Some(request.client_id.clone());
    check_deletable(call, &request.client_id)?;
    Ok(Json(call.node().control.delete_client(request).await?))
}

/// Disconnects a client with the reason code 0x98 (Administrative action). A persistent session is kept.
#[utoipa::path(delete, path = "/api/v1/clients/{id}/connection", params(IdInPath, IdInQuery), responses(
    (status = 200, description = "The client is not connected any more.", body = Disconnected),
    (status = 404, description = "No client with this ID is connected or has a session."),
    (status = 409, description = "The client ID is reserved for a connector."),
))]
pub(super) async fn disconnect_client(call: &mut Call) -> Reply<Disconnected> {
    let id = only_client_id(call)?;
    reject_connector_id(&id, "disconnected")?;
    Ok(Json(call.node().cluster.disconnect(id).await?))
}

/// Removes one subscription of a client, which is not told. Messages that are already queued stay.
#[utoipa::path(delete, path = "/api/v1/clients/{id}/subscriptions", params(IdInPath, IdInQuery, FilterQuery), responses(
    (status = 200, description = "The subscription was removed.", body = RemovedSubscription),
    (status = 404, description = "The client or the subscription does not exist."),
    (status = 409, description = "The client is a connector or a Socket.IO socket."),
))]
pub(super) async fn remove_subscription(call: &mut Call) -> Reply<RemovedSubscription> {
    let (id, query) = client_id(call)?;
    let FilterQuery { filter } = query.parse()?;
    call.object = Some(format!("{filter} of {id}"));
    reject_connector_id(&id, "unsubscribed")?;
    Ok(Json(call.node().cluster.remove_subscription(id, filter).await?))
}

/// Lists the messages that wait for a client, oldest first.
#[utoipa::path(get, path = "/api/v1/clients/{id}/queue", params(IdInPath, IdInQuery, QueueQuery), responses(
    (status = 200, description = "One page of messages.", body = Page<QueuedMessage>),
    (status = 404, description = "No client with this ID is connected or has a session."),
))]
pub(super) async fn list_queue(call: &mut Call) -> Reply<Page<QueuedMessage>> {
    let (id, query) = client_id(call)?;
    Ok(Json(call.node().cluster.queue(id, query.parse()?).await?))
}

/// Lists the recent events of a client from all nodes, oldest first.
#[utoipa::path(get, path = "/api/v1/clients/{id}/events", params(IdInPath, IdInQuery), responses(
    (status = 200, description = "The events that the nodes still have in memory.", body = Page<ClientEvent>),
))]
pub(super) async fn list_events(call: &mut Call) -> Reply<Page<ClientEvent>> {
    let id = only_client_id(call)?;
    Ok(Json(call.node().cluster.events(id).await?))
}

/// Explains why a client does or does not receive a topic.
#[utoipa::path(get, path = "/api/v1/clients/{id}/why", params(IdInPath, IdInQuery, WhyQuery), responses(
    (status = 200, description = "The explanation, also if the client is unknown.", body = Explanation),
))]
pub(super) async fn why(call: &mut Call) -> Reply<Explanation> {
    let (id, query) = client_id(call)?;
    Ok(Json(call.node().cluster.why(id, query.parse()?).await?))
}

/// Lists subscriptions, in the order of their client IDs.
#[utoipa::path(get, path = "/api/v1/subscriptions", params(SubscriptionsQuery), responses(
    (status = 200, description = "One page of subscriptions.", body = Page<Subscription>),
))]
pub(super) async fn list_subscriptions(call: &Call) -> Reply<Page<Subscription>> {
    Ok(Json(call.node().cluster.subscriptions(call.query()?).await?))
}
