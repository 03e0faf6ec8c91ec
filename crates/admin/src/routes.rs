//! The paths of the HTTP port and what they answer.
//!
//! Knows no socket. Start at [`router`].

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::connect_info::ConnectInfo;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{Method, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::StreamExt as _;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::timeout;

use crate::{
    Audit, ChangeRequest, Changed, ControlError, Exposition, Node, Outcome, RateWindow, Readiness, Refusals,
    Status,
};

/// What the handlers share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) node: Node,
    pub(crate) rates: Arc<Mutex<RateWindow>>,
}

/// Every path that this port answers, for the 404.
const PATHS: [&str; 19] = [
    "/healthz",
    "/readyz",
    "/metrics",
    "/api/v1/status",
    "/api/v1/node/drain",
    "/api/v1/node/undrain",
    "/api/v1/node/leave",
    "/api/v1/node/remove",
    "/api/v1/node/verify",
    "/api/v1/client/delete",
    "/api/v1/cluster/replicas",
    "/api/v1/cluster/backup",
    "/api/v1/socketio/do",
    "/api/v1/access",
    "/api/v1/access/change",
    "/api/v1/access/test",
    "/api/v1/access/audit",
    "/api/v1/access/refusals",
    "/api/v1/openapi.json",
];

/// Bytes of the body of a change.
const LARGEST_BODY: usize = 64 << 10;

/// The same where it may have a policy: 4 MiB of text, in JSON.
const LARGEST_POLICY: usize = 8 << 20;

/// How long it may take to come.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

const OPENAPI: &str = include_str!("openapi.json");

/// All routes of one node.
pub(crate) fn router(shared: Shared) -> Router {
    // whoever may not change anything does not find out what there is to change either
    let changes = Router::new()
        .route("/api/v1/node/drain", post(drain))
        .route("/api/v1/node/undrain", post(undrain))
        .route("/api/v1/node/leave", post(leave))
        .route("/api/v1/node/remove", post(remove))
        .route("/api/v1/node/verify", post(verify))
        .route("/api/v1/client/delete", post(delete_client))
        .route("/api/v1/cluster/replicas", post(set_replicas))
        .route("/api/v1/cluster/backup", post(backup))
        .route("/api/v1/socketio/do", post(ask_sockets))
        .route_layer(from_fn_with_state(shared.clone(), guarded));
    let access = Router::new()
        .route("/api/v1/access", get(rights))
        .route("/api/v1/access/change", post(change_rights))
        .route("/api/v1/access/test", post(test_rights))
        .route("/api/v1/access/audit", get(audit))
        .route("/api/v1/access/refusals", get(refusals))
        // what came was measured when it was read
        .layer(DefaultBodyLimit::disable())
        .route_layer(from_fn_with_state(shared.clone(), guarded_always));
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .route("/api/v1/status", get(status))
        .route("/api/v1/openapi.json", get(openapi))
        .merge(changes)
        .merge(access)
        .fallback(not_found)
        .method_not_allowed_fallback(method_not_allowed)
        .with_state(shared)
}

/// What is answered when too many ask: whether the node is well, and nothing that costs more than that.
pub(crate) fn health(shared: Shared) -> Router {
    Router::new()
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .fallback(busy)
        .with_state(shared)
}

async fn busy() -> Response {
    let said = failure(
        StatusCode::SERVICE_UNAVAILABLE,
        "too many HTTP connections are open; until one ends only /healthz and /readyz are answered",
    );
    ([(header::RETRY_AFTER, "1")], said).into_response()
}

/// The process lives and its runtime turns: answering at all is the proof.
async fn healthz() -> &'static str {
    "ok\n"
}

async fn readyz(State(shared): State<Shared>) -> (StatusCode, Json<Readiness>) {
    let readiness = shared.node.view.readiness();
    let code = if readiness.ready { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    (code, Json(readiness))
}

async fn metrics(State(shared): State<Shared>) -> Response {
    let mut page = Exposition::new();
    shared.node.view.metrics(&mut page);
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], page.finish()).into_response()
}

async fn status(State(shared): State<Shared>) -> Json<Status> {
    let known = shared.node.view.status();
    let rates = shared.rates.lock().unwrap_or_else(PoisonError::into_inner).rates();
    Json(Status { known, rates })
}

async fn openapi() -> Response {
    ([(header::CONTENT_TYPE, "application/json")], OPENAPI).into_response()
}

async fn not_found(uri: Uri) -> Response {
    let body = json!({ "error": "not found", "path": uri.path(), "paths": PATHS });
    (StatusCode::NOT_FOUND, Json(body)).into_response()
}

/// What a path takes besides OPTIONS, which none does.
async fn method_not_allowed(uri: Uri) -> Response {
    let changes =
        ["/api/v1/node/", "/api/v1/client/", "/api/v1/cluster/", "/api/v1/socketio/", "/api/v1/access/"];
    let is_shown = ["/refusals", "/audit"].iter().any(|shown| uri.path().ends_with(shown));
    let is_change = changes.iter().any(|changes| uri.path().starts_with(changes)) && !is_shown;
    let methods: &[&str] = if is_change { &["POST"] } else { &["GET", "HEAD"] };
    let body = json!({ "error": "method not allowed", "path": uri.path(), "methods": methods });
    (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, methods.join(", "))], Json(body)).into_response()
}

/// Lets a change through to its handler only from who may make it.
async fn guarded(
    State(shared): State<Shared>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    if request.method() != Method::POST {
        return next.run(request).await;
    }
    let path = request.uri().path().to_owned();
    match admitted(&shared, peer, request, LARGEST_BODY).await {
        Ok(request) => {
            tracing::info!(%peer, path, "a change over HTTP");
            next.run(request).await
        }
        Err(refusal) => refusal,
    }
}

/// The same whatever the method: who may do what is not for everybody who may ask how a node is.
async fn guarded_always(
    State(shared): State<Shared>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    request: Request,
    next: Next,
) -> Response {
    match admitted(&shared, peer, request, LARGEST_POLICY).await {
        Ok(request) => next.run(request).await,
        Err(refusal) => refusal,
    }
}

/// The whole request, if whoever sent it may do so.
async fn admitted(
    shared: &Shared,
    peer: SocketAddr,
    request: Request,
    largest: usize,
) -> Result<Request, Response> {
    let Err(denied) = shared.node.guard.admit(peer.ip(), request.headers()) else {
        return with_body(request, largest).await.map_err(|(code, problem)| failure(code, problem));
    };
    let path = request.uri().path();
    tracing::warn!(%peer, path, reason = denied.reason(), "a request over HTTP was not allowed");
    let said = failure(denied.status(), denied.reason());
    if denied.status() == StatusCode::UNAUTHORIZED {
        return Err(([(header::WWW_AUTHENTICATE, "Bearer")], said).into_response());
    }
    Err(said)
}

/// The request when all of it is there. One that does not end would keep its connection for ever.
async fn with_body(request: Request, largest: usize) -> Result<Request, (StatusCode, &'static str)> {
    let (head, body) = request.into_parts();
    match timeout(BODY_TIMEOUT, to_bytes(body, largest)).await {
        Ok(Ok(body)) => Ok(Request::from_parts(head, body.into())),
        // if it broke off instead, nobody reads this
        Ok(Err(_)) => Err((StatusCode::PAYLOAD_TOO_LARGE, "the body is longer than that of any change")),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "the body did not come")),
    }
}

async fn drain(State(shared): State<Shared>, body: Bytes) -> Response {
    match read(&body) {
        Ok(request) => answer(shared.node.control.drain(request)).await,
        Err(error) => not_understood(&error),
    }
}

async fn undrain(State(shared): State<Shared>) -> Response {
    answer(shared.node.control.undrain()).await
}

async fn leave(State(shared): State<Shared>) -> Response {
    answer(shared.node.control.leave()).await
}

async fn remove(State(shared): State<Shared>, body: Bytes) -> Response {
    match serde_json::from_slice(&body) {
        Ok(request) => answer(shared.node.control.remove(request)).await,
        Err(error) => not_understood(&error),
    }
}

async fn verify(State(shared): State<Shared>) -> Response {
    answer(shared.node.control.verify()).await
}

async fn delete_client(State(shared): State<Shared>, body: Bytes) -> Response {
    match serde_json::from_slice(&body) {
        Ok(request) => answer(shared.node.control.delete_client(request)).await,
        Err(error) => not_understood(&error),
    }
}

async fn set_replicas(State(shared): State<Shared>, body: Bytes) -> Response {
    match serde_json::from_slice(&body) {
        Ok(request) => answer(shared.node.control.set_replicas(request)).await,
        Err(error) => not_understood(&error),
    }
}

/// Gives the archive away as it is made; whoever goes away ends that.
async fn backup(State(shared): State<Shared>) -> Response {
    match shared.node.control.backup().await {
        Ok(archive) => {
            let body = Body::from_stream(archive.map(Ok::<_, Infallible>));
            ([(header::CONTENT_TYPE, "application/octet-stream")], body).into_response()
        }
        Err(error) => not_done(&error),
    }
}

async fn ask_sockets(State(shared): State<Shared>, body: Bytes) -> Response {
    answer(shared.node.sockets.ask(body)).await
}

async fn rights(State(shared): State<Shared>) -> Response {
    answer(shared.node.access.rights()).await
}

async fn change_rights(
    State(shared): State<Shared>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    body: Bytes,
) -> Response {
    let request: ChangeRequest = match serde_json::from_slice(&body) {
        Ok(request) => request,
        Err(error) => return not_understood(&error),
    };
    let dry_run = request.dry_run;
    let by = match shared.node.guard.known_by() {
        // Always the same address.
        by @ "local" => by.to_owned(),
        by => format!("{by} from {}", peer.ip()),
    };
    let changed = shared.node.access.change(request, by.clone()).await;
    if let Ok(Outcome { version, .. }) = &changed
        && !dry_run
    {
        tracing::info!(%peer, by, version, "a change of rights over HTTP");
    }
    said(changed)
}

async fn audit(State(shared): State<Shared>) -> Json<Audit> {
    Json(shared.node.access.audit())
}

async fn refusals(State(shared): State<Shared>) -> Json<Refusals> {
    Json(shared.node.access.refusals())
}

async fn test_rights(State(shared): State<Shared>, body: Bytes) -> Response {
    match serde_json::from_slice(&body) {
        Ok(question) => answer(shared.node.access.test(question)).await,
        Err(error) => not_understood(&error),
    }
}

/// What a change asks for; an empty body is the default. JSON whatever the content type says.
fn read<T: DeserializeOwned + Default>(body: &Bytes) -> Result<T, serde_json::Error> {
    if body.is_empty() { Ok(T::default()) } else { serde_json::from_slice(body) }
}

fn not_understood(error: &serde_json::Error) -> Response {
    failure(StatusCode::BAD_REQUEST, &format!("the body: {error}"))
}

/// Makes a change and says what came of it.
async fn answer<T: Serialize>(change: Changed<'_, T>) -> Response {
    said(change.await)
}

fn said<T: Serialize>(changed: Result<T, ControlError>) -> Response {
    match changed {
        Ok(changed) => Json(changed).into_response(),
        Err(error) => not_done(&error),
    }
}

fn not_done(error: &ControlError) -> Response {
    match error {
        ControlError::Invalid(reason) => failure(StatusCode::BAD_REQUEST, reason),
        ControlError::Refused(reason) => failure(StatusCode::CONFLICT, reason),
        ControlError::Unavailable(reason) => failure(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

fn failure(code: StatusCode, error: &str) -> Response {
    (code, Json(json!({ "error": error }))).into_response()
}
