//! The routes that drain, verify and remove nodes, change the log level and the replication factor, and take backups.

use std::convert::Infallible;

use axum::Json;
use axum::body::Body;
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use futures::StreamExt as _;
use utoipa::ToSchema;
use zwerm_api_types::{
    Drain, DrainRequest, Leaving, LogLevelChange, NodeLogLevel, Page, RemoveRequest, Replicas, Verifying,
};

use super::call::{Call, Reply};
use crate::error::ApiError;

/// A backup archive.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
#[expect(dead_code, reason = "it only describes the response in the OpenAPI document")]
struct Backup(Vec<u8>);

/// Names this node as the object of the request in the audit log.
fn concerns_this_node(call: &mut Call) {
    call.object = Some(call.node().actions.node().to_owned());
}

/// Drains this node: moves its clients and Raft leaderships to other nodes.
///
/// Returns without waiting for completion.
#[utoipa::path(post, path = "/api/v1/node/drain", request_body = Option<DrainRequest>, responses(
    (status = 200, description = "The node is draining.", body = Drain),
    (status = 409, description = "No other node is up, and `force` is not set."),
))]
pub(super) async fn drain(call: &mut Call) -> Reply<Drain> {
    concerns_this_node(call);
    call.no_query()?;
    let request = if call.body.is_empty() { DrainRequest::default() } else { call.json()? };
    Ok(Json(call.node().control.drain(request).await?))
}

/// Cancels a drain, so that this node accepts clients again.
#[utoipa::path(post, path = "/api/v1/node/undrain", responses(
    (status = 200, description = "The node accepts clients again.", body = Drain),
    (status = 409, description = "The node is shutting down."),
))]
pub(super) async fn undrain(call: &mut Call) -> Reply<Drain> {
    concerns_this_node(call);
    call.no_query()?;
    Ok(Json(call.node().control.undrain().await?))
}

/// Starts a scrub (integrity check) of all data that this node stores.
///
/// The status shows its progress and any damage.
#[utoipa::path(post, path = "/api/v1/node/verify", responses(
    (status = 200, description = "The scrub pass was requested.", body = Verifying),
))]
pub(super) async fn verify(call: &mut Call) -> Reply<Verifying> {
    concerns_this_node(call);
    call.no_query()?;
    Ok(Json(call.node().control.verify().await?))
}

/// Decommissions this node: it hands over its replicas, leaves the cluster and exits.
///
/// Returns without waiting for completion.
#[utoipa::path(post, path = "/api/v1/node/leave", responses(
    (status = 200, description = "The node is leaving.", body = Leaving),
    (status = 409, description = "No other node would remain, or too few of the other nodes are up."),
))]
pub(super) async fn leave(call: &mut Call) -> Reply<Leaving> {
    concerns_this_node(call);
    call.no_query()?;
    Ok(Json(call.node().control.leave().await?))
}

/// Permanently removes a dead node and re-creates its replicas on other nodes.
///
/// Returns without waiting for completion. Any other node accepts this request.
#[utoipa::path(post, path = "/api/v1/node/remove", request_body = RemoveRequest, responses(
    (status = 200, description = "The node was removed.", body = Leaving),
    (status = 409, description = "The node is up or is not a member, or too few of the other nodes are up."),
))]
pub(super) async fn remove(call: &mut Call) -> Reply<Leaving> {
    call.no_query()?;
    let request: RemoveRequest = call.json()?;
    call.object = Some(request.node.to_string());
    Ok(Json(call.node().control.remove(request).await?))
}

/// Lists the log level of each node.
#[utoipa::path(get, path = "/api/v1/log-level", responses(
    (status = 200, description = "The levels.", body = Page<NodeLogLevel>),
))]
pub(super) async fn log_levels(call: &Call) -> Reply<Page<NodeLogLevel>> {
    call.no_query()?;
    Ok(Json(call.node().cluster.log_levels(None).await?))
}

/// Changes the log level of one node or of all, until it restarts or receives SIGHUP.
#[utoipa::path(post, path = "/api/v1/log-level", request_body = LogLevelChange, responses(
    (status = 200, description = "The nodes that were changed.", body = Page<NodeLogLevel>),
    (status = 404, description = "No member of the cluster has this name or ID."),
))]
pub(super) async fn set_log_level(call: &mut Call) -> Reply<Page<NodeLogLevel>> {
    call.no_query()?;
    let change: LogLevelChange = call.json()?;
    call.object = Some(format!("{} on {}", change.level, change.node.as_deref().unwrap_or("all nodes")));
    Ok(Json(call.node().cluster.log_levels(Some(change)).await?))
}

/// Changes the replication factor.
///
/// Replicas are added or removed one at a time. Returns without waiting for completion.
#[utoipa::path(post, path = "/api/v1/cluster/replicas", request_body = Replicas, responses(
    (status = 200, description = "The new replication factor was committed.", body = Replicas),
    (status = 409, description = "The replica count is invalid."),
))]
pub(super) async fn set_replicas(call: &mut Call) -> Reply<Replicas> {
    call.no_query()?;
    let request: Replicas = call.json()?;
    call.object = Some(format!("{} replicas", request.replicas));
    Ok(Json(call.node().control.set_replicas(request).await?))
}

/// Takes a consistent backup of the whole cluster, and streams it.
///
/// All shards pause briefly, and closing the connection cancels the backup. A backup that fails partway is truncated or
/// ends with the error, which `zwerm ctl backup verify` detects.
#[utoipa::path(post, path = "/api/v1/cluster/backup", responses(
    (status = 200, description = "The backup archive.", body = inline(Backup), content_type = "application/octet-stream"),
    (status = 409, description = "This node is not a member of a cluster, or another node runs a different version."),
    (status = 503, description = "Not all shards could be paused, for example during an election. A retry may succeed."),
))]
pub(super) async fn backup(call: &Call) -> Result<Response, ApiError> {
    call.no_query()?;
    let body = Body::from_stream(call.node().control.backup().await?.map(Ok::<_, Infallible>));
    Ok(([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response())
}
