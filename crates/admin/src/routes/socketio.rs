//! The Socket.IO Command API. The gateway parses the request and writes the response, so the types here only describe
//! them in the OpenAPI document.

#![allow(dead_code, reason = "the fields are only read by the OpenAPI generator")]

use axum::Json;
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::call::{Call, Reply};

/// A command for Socket.IO clients.
#[derive(ToSchema)]
struct SocketsRequest {
    /// The namespace as clients specify it, such as `/chat`. Defaults to `/`.
    namespace: Option<String>,
    /// The target rooms or socket IDs. Defaults to all sockets.
    to: Option<Vec<String>>,
    /// The rooms or socket IDs to exclude.
    except: Option<Vec<String>>,
    /// The name of the event to emit to the target sockets.
    emit: Option<String>,
    /// The event arguments.
    args: Option<Vec<Value>>,
    /// Requests an acknowledgment from each socket, with this timeout in milliseconds.
    timeout: Option<u64>,
    /// The rooms that the target sockets join.
    join: Option<Vec<String>>,
    /// The rooms that the target sockets leave.
    leave: Option<Vec<String>>,
    /// Disconnects the target sockets.
    disconnect: Option<bool>,
    /// Lists the target sockets.
    fetch: Option<bool>,
}

/// The result of a command.
#[derive(ToSchema)]
struct SocketsAnswer {
    /// Whether the command was executed.
    #[schema(nullable = false)]
    ok: Option<bool>,
    /// The acknowledgments of an event with `timeout`.
    #[schema(nullable = false)]
    answers: Option<Vec<SocketAcknowledgment>>,
    /// The sockets that did not acknowledge the event.
    #[schema(nullable = false)]
    missing: Option<Vec<String>>,
    /// For `fetch`: the number of matching sockets.
    #[schema(nullable = false)]
    count: Option<u64>,
    /// The matching sockets, up to 1,000.
    #[schema(nullable = false)]
    sockets: Option<Vec<FetchedSocket>>,
}

/// The acknowledgment of one socket.
#[derive(ToSchema)]
struct SocketAcknowledgment {
    /// The socket ID.
    socket: String,
    /// The arguments of the acknowledgment.
    args: Vec<Value>,
}

/// A socket that `fetch` found.
#[derive(ToSchema)]
struct FetchedSocket {
    /// The socket ID.
    id: String,
    /// The user name.
    user: Option<String>,
    /// The rooms that the socket has joined.
    #[schema(nullable = false)]
    rooms: Option<Vec<String>>,
    /// When the socket connected, in milliseconds since the Unix epoch.
    #[schema(nullable = false)]
    since: Option<u64>,
}

/// Sends a command to Socket.IO clients on any node.
///
/// The body is what a backend would publish to `$io/<namespace>/do`, plus `namespace` if that is not `/`. Returns when
/// the command is committed or, for an event that requests acknowledgments, when the clients have replied or `timeout`
/// has expired.
#[utoipa::path(post, path = "/api/v1/socketio/do", request_body = SocketsRequest, responses(
    (status = 200, description = "The command was executed.", body = SocketsAnswer),
    (status = 409, description = "Socket.IO is not enabled on this node (`socketio.enabled`)."),
    (status = 503, description = "The outcome is unknown. A retry may succeed, but may execute the command twice."),
))]
pub(super) async fn socketio_command(call: &Call) -> Reply<Box<RawValue>> {
    call.no_query()?;
    Ok(Json(call.node().sockets.execute(call.body.clone()).await?))
}
