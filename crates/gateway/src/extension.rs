//! The extension point through which another protocol shares the gateway's listeners, limits and authentication.
//!
//! The gateway hands an extension the HTTP connections that it claims, and lets it order the MQTT messages that are addressed to
//! it. The extension is a type parameter so that messages need no dynamic dispatch. Start at [`Extension`].

use std::fmt::{self, Debug};
use std::sync::Arc;

use bytes::BytesMut;
use futures::future::BoxFuture;
use http::Response;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use zwerm_broker::Attachment;
use zwerm_transport::{AnyLink, Peer};
use zwerm_wire::{Publish, TopicName};

use crate::connections::Connections;
use crate::listeners::handshake::Router;

/// A protocol that the gateway serves next to MQTT.
pub trait Extension: Debug + Clone + Send + Sync + 'static {
    /// The state of an MQTT connection that publishes to the extension.
    type Sequencer: PublishSequencer;

    /// Returns whether a connection needs a sequencer from this message on. It is called for every message, so it must be cheap.
    fn needs_sequencer(&self, publish: &Publish) -> bool;

    /// Returns whether a message that needs a sequencer is a request, which the sequencer authorizes and carries out at once.
    /// The connection waits at such a message while this node has no lease, because its rules may be outdated (P11).
    fn is_request(&self, _publish: &Publish) -> bool {
        false
    }

    /// Returns the topic of a request, and those that it publishes to on behalf of its client.
    fn request_topics(&self, _request: &Publish) -> Vec<TopicName> {
        Vec::new()
    }

    /// Creates the sequencer for one connection.
    fn sequencer(&self) -> Self::Sequencer;

    /// Creates the handler for a WebSocket listener, or returns `None` if the extension is disabled. `is_local` means that only
    /// local processes can connect.
    fn http_handler(listener: &Connections<Self>, is_local: bool) -> Option<Arc<dyn HttpHandler<Self>>>;

    /// Runs the extension's background work until `stop` is cancelled, and returns when all of its clients have disconnected.
    fn run(connections: Connections<Self>, stop: CancellationToken) -> impl Future<Output = ()> + Send;
}

/// Keeps the messages of one MQTT connection in order with the commands that it sends to the extension.
pub trait PublishSequencer: Debug + Send + Sync + 'static {
    /// Runs before the connection publishes a message. Returns a task that the connection has to poll, if there is one.
    fn prepare(
        &mut self,
        publish: &mut Publish,
        attachment: &mut Attachment,
        now: Instant,
    ) -> Option<BoxFuture<'static, ()>>;

    /// Publishes the responses to the commands that have finished. It is called once per turn of the connection's event loop.
    fn answer(&mut self, attachment: &mut Attachment, now: Instant);
}

/// Serves an extension's HTTP connections on one WebSocket listener.
pub trait HttpHandler<E>: Debug + Send + Sync {
    /// Returns whether a request target belongs to the extension. The first request decides who serves the connection.
    fn claims(&self, target: &str) -> bool;

    /// Serves a connection until it closes, which must happen soon after `stop` is cancelled. `early` holds the bytes that have
    /// already been read. Every request must pass through `router`, because a proxy reuses the connection for other clients.
    fn serve_connection(
        self: Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        router: Router<E>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()>;
}

/// Serves an upgraded link, and the bytes that have already arrived on it, until it ends or the token is cancelled.
pub type Takeover = Box<dyn FnOnce(AnyLink, BytesMut, CancellationToken) -> BoxFuture<'static, ()> + Send>;

/// What to do with one request.
pub enum Route {
    /// The extension answers it for this client.
    Extension(Peer),
    /// After this response, another protocol takes over the connection.
    Upgrade(Response<()>, Takeover),
    /// This response rejects it.
    Reject(Response<String>),
}

impl Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Extension(peer) => f.debug_tuple("Extension").field(peer).finish(),
            Self::Upgrade(response, _) => f.debug_tuple("Upgrade").field(response).finish_non_exhaustive(),
            Self::Reject(response) => f.debug_tuple("Reject").field(response).finish(),
        }
    }
}
