//! One HTTP connection, served by hyper until it ends or becomes a WebSocket.
//!
//! A reverse proxy reuses a connection for the requests of many clients, so each request is routed by itself and nothing about
//! its client is kept for the next one. Start at [`EngineIo::serve`].

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::upgrade::{OnUpgrade, Parts};
use hyper::{Request, Response, Uri};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tracing::debug;
use zwerm_gateway::{Route, Takeover};
use zwerm_transport::{AnyLink, Peer};

use super::call::UpgradeResult;
use super::http::{AppFactory, EngineIo, IO_TIMEOUT, PendingUpgrade, Upgraded};
use super::read_timer::ReadTimer;
use super::stream::Stream;

/// The maximum size of a request head, which is twice that of Node.js. By default, hyper buffers 400 kB for each connection.
const MAX_HEAD_BYTES: usize = 32 << 10;

/// The new owner of an upgraded connection.
enum Successor {
    EngineIo(Box<PendingUpgrade>),
    Other(Takeover),
}

/// What the requests of one connection share with the task that serves it.
#[derive(Default)]
struct State {
    /// The latest request, and the time at which it began or was last reported as active.
    request: Option<(Uri, Instant)>,
    upgrade: Option<(OnUpgrade, Successor)>,
}

impl<M: AppFactory> EngineIo<M> {
    /// Serves one link until it closes, treating all requests as Engine.IO requests from `peer`. `early` holds the
    /// bytes that have already been read.
    pub fn serve(
        self: Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        peer: Peer,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send {
        self.serve_routed(link, early, move |_| Route::Extension(peer.clone()), stop)
    }

    /// Serves one link to its end, and calls `route` for each request. The future is small, because most of them serve an idle
    /// WebSocket: what HTTP needs is boxed.
    pub(crate) fn serve_routed(
        self: Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        route: impl Fn(&Request<Incoming>) -> Route + Send + 'static,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send {
        let http_phase = Box::pin(self.serve_until_upgrade(link, early, route, stop));
        async move {
            let rest = http_phase.await;
            if let Some(rest) = rest {
                rest.await;
            }
        }
    }

    /// Serves HTTP requests, and returns the future that serves the link after an upgrade.
    async fn serve_until_upgrade(
        self: Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        route: impl Fn(&Request<Incoming>) -> Route + Send + 'static,
        stop: CancellationToken,
    ) -> Option<BoxFuture<'static, ()>> {
        let (on, successor) = self.serve_requests(link, early, route, &stop).await?;
        let Parts { io, read_buf, .. } = on.await.ok()?.downcast::<Stream>().ok()?;
        let (link, unread) = io.into_parts();
        let early = BytesMut::from_iter(read_buf.iter().chain(&unread));
        let upgrading = match successor {
            Successor::EngineIo(upgrading) => upgrading,
            Successor::Other(takeover) => return Some(takeover(link, early, stop)),
        };
        Some(match self.upgraded(*upgrading, link, early).await? {
            Upgraded::Connection(driver) => Box::pin(driver.serve(stop)),
            Upgraded::Lent(back) => Box::pin(async move {
                // The connection cannot move away from the node at which its WebSocket arrived.
                if let Ok(UpgradeResult::Close(frames) | UpgradeResult::Moved(frames, _)) = back.await {
                    Box::pin(frames.close(IO_TIMEOUT)).await;
                }
            }),
        })
    }

    /// Answers requests until one is upgraded or no more come.
    async fn serve_requests(
        self: &Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        route: impl Fn(&Request<Incoming>) -> Route + Send + 'static,
        stop: &CancellationToken,
    ) -> Option<(OnUpgrade, Successor)> {
        let state = Arc::new(Mutex::new(State::default()));
        let activity = Arc::new(Notify::new());
        let served = Arc::clone(self);
        let shared = Arc::clone(&state);
        let service = service_fn(move |request: Request<Incoming>| {
            shared.lock().request = Some((request.uri().clone(), Instant::now()));
            let served = Arc::clone(&served);
            let shared = Arc::clone(&shared);
            let route = route(&request);
            async move { Ok::<_, Infallible>(served.respond(request, route, &shared).await) }
        });
        let mut http = http1::Builder::new();
        http.timer(ReadTimer).header_read_timeout(IO_TIMEOUT).max_buf_size(MAX_HEAD_BYTES);
        let stream = Stream::new(link, early, Arc::clone(&activity));
        let mut connection = pin!(http.serve_connection(stream, service).with_upgrades());
        let served = tokio::select! {
            biased;
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                timeout(Duration::from_secs(1), connection.as_mut()).await.unwrap_or(Ok(()))
            }
            served = connection.as_mut() => served,
            never = self.report_slow_transfers(&activity, &state) => match never {},
        };
        if let Err(error) = served {
            debug!(%error, "HTTP connection closed with an error");
            return None;
        }
        state.lock().upgrade.take()
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        route: Route,
        state: &Mutex<State>,
    ) -> Response<Full<Bytes>> {
        let on = hyper::upgrade::on(&mut request);
        let (response, successor) = match route {
            Route::Extension(peer) => {
                let mut upgrading = None;
                let response = self.handle_request(request, peer, &mut upgrading).await;
                (response, upgrading.map(Box::new).map(Successor::EngineIo))
            }
            Route::Upgrade(response, takeover) => {
                (response.map(|()| Full::default()), Some(Successor::Other(takeover)))
            }
            Route::Reject(response) => (response.map(Full::from), None),
        };
        state.lock().upgrade = successor.map(|successor| (on, successor));
        response
    }

    /// A polling client cannot answer a ping while it transfers a large request or response, so the transfer itself keeps its
    /// connection alive.
    async fn report_slow_transfers(&self, activity: &Notify, state: &Mutex<State>) -> Infallible {
        loop {
            activity.notified().await;
            let now = Instant::now();
            let due = state.lock().request.as_mut().and_then(|(uri, since)| {
                (now >= *since + self.hub.activity_interval()).then(|| {
                    *since = now;
                    uri.clone()
                })
            });
            if let Some(uri) = due {
                Box::pin(self.hub.report_activity(&uri)).await;
            }
        }
    }
}
