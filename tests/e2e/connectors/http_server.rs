//! An HTTP or HTTPS server on a loopback port, whose responses a test decides.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::body::{Bytes, to_bytes};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::serve::Listener;
use rustls::ServerConfig;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, DropGuard};
use zwerm_harness::DEADLINE;

/// A complete request.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) method: String,
    /// The path and query, or the whole URL if the server is used as a proxy.
    pub(crate) target: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Request {
    /// Returns a header, or an empty string if there is none.
    pub(crate) fn header(&self, name: &str) -> &str {
        self.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
    }
}

/// A running server. Dropping it closes its port and its connections.
pub(crate) struct HttpServer {
    pub(crate) port: u16,
    _stop: DropGuard,
}

impl HttpServer {
    /// Listens on `port`, or on any free port if that is 0.
    pub(crate) async fn start(
        port: u16,
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(Request) -> Response + Clone + Send + Sync + 'static,
    ) -> Result<Self> {
        Self::start_async(port, tls, move |request| std::future::ready(respond(request))).await
    }

    /// Like [`start`](Self::start), for responses that wait for something.
    pub(crate) async fn start_async<F: Future<Output = Response> + Send + 'static>(
        port: u16,
        tls: Option<Arc<ServerConfig>>,
        respond: impl Fn(Request) -> F + Clone + Send + Sync + 'static,
    ) -> Result<Self> {
        let router = Router::new().fallback(move |request: axum::extract::Request| async move {
            let (head, body) = request.into_parts();
            // A sender that is killed leaves an incomplete request, which must not be recorded.
            let body =
                to_bytes(body, usize::MAX).await.map_err(|_| axum::http::StatusCode::REQUEST_TIMEOUT)?;
            let method = head.method.to_string();
            let target = head.uri.to_string();
            Ok::<_, axum::http::StatusCode>(
                respond(Request { method, target, headers: head.headers, body }).await,
            )
        });
        let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let port = tcp.local_addr()?.port();
        let stop = CancellationToken::new();
        let stopped = stop.clone().cancelled_owned();
        tokio::spawn(async move {
            match tls.map(TlsAcceptor::from) {
                Some(acceptor) => {
                    axum::serve(TlsListener { tcp, acceptor }, router).with_graceful_shutdown(stopped).await
                }
                None => axum::serve(tcp, router).with_graceful_shutdown(stopped).await,
            }
        });
        Ok(Self { port, _stop: stop.drop_guard() })
    }
}

struct TlsListener {
    tcp: TcpListener,
    acceptor: TlsAcceptor,
}

impl Listener for TlsListener {
    type Io = TlsStream<TcpStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            let (stream, address) = Listener::accept(&mut self.tcp).await;
            if let Ok(Ok(stream)) = timeout(DEADLINE, self.acceptor.accept(stream)).await {
                return (stream, address);
            }
        }
    }

    fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.tcp.local_addr()
    }
}
