//! An emulated Kubernetes API server that only reports the desired replica count of the StatefulSet.
//!
//! It serves HTTPS on the clients' side, with a certificate from the CA in the pods' service account. It allows only a
//! `GET` of the one StatefulSet, with the account's token. The account's files are where a kubelet mounts them, in this
//! mount namespace's private `/run`. Start at `ApiServer::serve`.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::rc::Rc;

use anyhow::{Context as _, Result, ensure};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet, spawn_local};
use tokio_rustls::TlsAcceptor;
use zwerm_harness::Certificates;

use crate::network::{CLIENTS, Network};

/// These names match the rendered configuration.
const STATEFUL_SET: &str = "zwerm";
const NAMESPACE: &str = "mqtt";
const PATH: &str = "/apis/apps/v1/namespaces/mqtt/statefulsets/zwerm";

/// The directory where a kubelet mounts a pod's service account. `/var/run` is a link to `/run`.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TOKEN: &str = "the-token-of-the-pods-account";
/// The API port of a cluster that was created with kubeadm.
const PORT: u16 = 6443;

/// The desired replica count, and statistics on its queries.
#[derive(Debug, Default)]
struct ApiState {
    replicas: usize,
    /// The number of successful queries from each address.
    queries: BTreeMap<IpAddr, usize>,
}

/// The API server, which runs until this is dropped.
#[derive(Debug)]
pub(super) struct ApiServer {
    state: Rc<RefCell<ApiState>>,
    server: JoinHandle<()>,
}

impl ApiServer {
    /// Serves a StatefulSet with zero replicas, and writes the service account files for the pods.
    ///
    /// # Errors
    /// The port is in use, or the files cannot be written.
    pub(super) async fn serve(dir: &Path) -> Result<Self> {
        let address = Network::address(CLIENTS);
        let dir = dir.join("api");
        fs::create_dir_all(&dir)?;
        let certificates = Certificates::generate_for(&dir, &[&address.to_string()])?;
        // Only `/run` is private. Any other location would belong to the host.
        ensure!(
            fs::canonicalize("/var/run")? == Path::new("/run"),
            "/var/run is not a link to /run on this host"
        );
        fs::create_dir_all(SERVICE_ACCOUNT_DIR)?;
        fs::copy(certificates.ca(), Path::new(SERVICE_ACCOUNT_DIR).join("ca.crt"))?;
        fs::write(Path::new(SERVICE_ACCOUNT_DIR).join("token"), TOKEN)?;
        fs::write(Path::new(SERVICE_ACCOUNT_DIR).join("namespace"), NAMESPACE)?;
        let tls = TlsAcceptor::from(certificates.rustls_server()?);
        let listener = TcpListener::bind((address, PORT)).await.context("failed to bind the API port")?;
        let state = Rc::default();
        let server = spawn_local(serve(listener, tls, Rc::clone(&state)));
        Ok(Self { state, server })
    }

    /// Returns the environment variables that Kubernetes sets in every container.
    pub(super) fn environment() -> [(&'static str, String); 2] {
        let host = Network::address(CLIENTS).to_string();
        [("KUBERNETES_SERVICE_HOST", host), ("KUBERNETES_SERVICE_PORT", PORT.to_string())]
    }

    /// Sets the desired number of replicas.
    pub(super) fn set_replicas(&self, replicas: usize) {
        self.state.borrow_mut().replicas = replicas;
    }

    /// Returns how often the pod with this address has queried the replica count.
    pub(super) fn queries(&self, pod: Ipv4Addr) -> usize {
        self.state.borrow().queries.get(&pod.into()).copied().unwrap_or_default()
    }
}

impl Drop for ApiServer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

async fn serve(listener: TcpListener, tls: TlsAcceptor, state: Rc<RefCell<ApiState>>) {
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok((stream, from)) = listener.accept().await else { continue };
        connections.spawn_local(serve_connection(stream, from.ip(), tls.clone(), Rc::clone(&state)));
    }
}

/// Serves one connection. Errors are ignored here: the pod notices them, and they do not cost it its membership.
async fn serve_connection(stream: TcpStream, from: IpAddr, tls: TlsAcceptor, state: Rc<RefCell<ApiState>>) {
    let Ok(stream) = tls.accept(stream).await else { return };
    let service = service_fn(async |request: Request<Incoming>| {
        let (code, body) = respond(&request, from, &mut state.borrow_mut());
        let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
        *response.status_mut() = code;
        response
            .headers_mut()
            .insert(CONTENT_TYPE, hyper::header::HeaderValue::from_static("application/json"));
        Ok::<_, Infallible>(response)
    });
    let _ = http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
}

fn respond<B>(request: &Request<B>, from: IpAddr, state: &mut ApiState) -> (StatusCode, Value) {
    let account = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok());
    if account.and_then(|value| value.strip_prefix("Bearer ")) != Some(TOKEN) {
        return failure_status(StatusCode::UNAUTHORIZED, "Unauthorized");
    }
    if request.method() != Method::GET || request.uri().path() != PATH {
        return failure_status(
            StatusCode::FORBIDDEN,
            "this service account may only get its own StatefulSet",
        );
    }
    *state.queries.entry(from).or_default() += 1;
    let object = json!({
        "kind": "StatefulSet",
        "apiVersion": "apps/v1",
        "metadata": { "name": STATEFUL_SET, "namespace": NAMESPACE },
        "spec": { "replicas": state.replicas, "podManagementPolicy": "Parallel" },
    });
    (StatusCode::OK, object)
}

fn failure_status(code: StatusCode, message: &str) -> (StatusCode, Value) {
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "status": "Failure", "message": message, "code": code.as_u16(),
    });
    (code, status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_can_get_only_its_own_stateful_set() {
        let cases = [
            (Method::GET, PATH, TOKEN, StatusCode::OK),
            (Method::GET, PATH, "another", StatusCode::UNAUTHORIZED),
            (Method::PATCH, PATH, TOKEN, StatusCode::FORBIDDEN),
            (Method::GET, "/apis/apps/v1/namespaces/mqtt/statefulsets/other", TOKEN, StatusCode::FORBIDDEN),
        ];
        let mut state = ApiState { replicas: 5, queries: BTreeMap::new() };
        let pod = IpAddr::from([10, 77, 4, 2]);
        for (method, path, token, expected) in cases {
            let request = Request::builder().method(method).uri(path);
            let request = request.header(AUTHORIZATION, format!("Bearer {token}")).body(()).unwrap();
            let (code, body) = respond(&request, pod, &mut state);
            assert_eq!(code, expected, "{request:?}");
            let replicas = body.pointer("/spec/replicas").and_then(Value::as_u64);
            assert_eq!(replicas, (expected == StatusCode::OK).then_some(5), "{body}");
        }
        assert_eq!(state.queries.get(&pod), Some(&1));
    }
}
