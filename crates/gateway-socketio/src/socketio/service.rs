//! Plugs Socket.IO into the gateway, and handles requests from other nodes.
//!
//! Start at [`SocketIo::start_gateway`].

use std::sync::Arc;

use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::stream::StreamExt as _;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use zwerm_cluster::relay_request::Kind;
use zwerm_cluster::{RelayPiece, RelayedRequest};
use zwerm_gateway::{Config, Connections, Extension, Gateway, HttpHandler, Router, StartError};
use zwerm_transport::{AnyLink, Link, Peer};
use zwerm_wire::{Publish, TopicName};

use super::context::ListenerContext;
use super::directory::SocketDirectory;
use super::node_state::SocketIo;
use super::request::request_level;
use super::sequencer::Sequencer;
use crate::engineio::{EngineIo, Hub};

impl SocketIo {
    /// Starts a gateway that serves Socket.IO on its WebSocket listeners.
    ///
    /// The gateway's generic code, which includes the MQTT event loop, is therefore compiled with this crate and not with the caller.
    ///
    /// # Errors
    /// Fails as [`Gateway::start`] does.
    pub fn start_gateway(&self, config: Config, shutdown: &CancellationToken) -> Result<Gateway, StartError> {
        Gateway::start(config, self.broker.clone(), self.clone(), shutdown)
    }

    /// Serves a link that did not come from a listener until it closes, treating it as local. Returns `None` if Socket.IO is disabled.
    pub fn serve<L: Link + Sync>(
        connections: &Connections<Self>,
        link: L,
        peer: Peer,
        stop: CancellationToken,
    ) -> Option<impl Future<Output = ()> + Send + use<L>> {
        Some(Self::for_listener(connections, true)?.serve(Box::new(link), BytesMut::new(), peer, stop))
    }

    /// Creates the Engine.IO server for a listener. `is_local` means that only local processes can connect.
    fn for_listener(
        listener: &Connections<Self>,
        is_local: bool,
    ) -> Option<Arc<EngineIo<Arc<ListenerContext>>>> {
        let (config, hub) = listener.shared().extension.enabled.as_ref()?;
        let context = ListenerContext::new(Arc::clone(listener.shared()), config, is_local);
        Some(Arc::new(EngineIo::new(Arc::clone(hub), Arc::new(context))))
    }
}

impl Extension for SocketIo {
    type Sequencer = Sequencer;

    #[inline]
    fn needs_sequencer(&self, publish: &Publish) -> bool {
        Sequencer::is_needed_for(publish) && self.enabled.is_some()
    }

    fn request_topics(&self, request: &Publish) -> Vec<TopicName> {
        Sequencer::request_topics(request)
    }

    fn is_request(&self, publish: &Publish) -> bool {
        request_level(publish).is_some()
    }

    fn sequencer(&self) -> Sequencer {
        Sequencer::new(self.command_api())
    }

    fn http_handler(listener: &Connections<Self>, is_local: bool) -> Option<Arc<dyn HttpHandler<Self>>> {
        Some(Self::for_listener(listener, is_local)?)
    }

    async fn run(connections: Connections<Self>, stop: CancellationToken) {
        let shared = connections.shared();
        let mut tasks = serve_peers(&shared.extension, &stop).await;
        if let Some((_, hub)) = &shared.extension.enabled {
            hub.stopped(shared.config.drain_timeout).await;
        }
        tasks.shutdown().await;
    }
}

impl HttpHandler<SocketIo> for EngineIo<Arc<ListenerContext>> {
    fn claims(&self, target: &str) -> bool {
        self.matches_target(target)
    }

    fn serve_connection(
        self: Arc<Self>,
        link: AnyLink,
        early: BytesMut,
        router: Router<SocketIo>,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let server = Arc::clone(&self);
        let route = move |request: &_| router.route(request, |target| server.matches_target(target));
        Box::pin(self.serve_routed(link, early, route, stop))
    }
}

/// Accepts requests of other nodes until `stop` is cancelled. Returns the tasks that are still answering.
async fn serve_peers(socketio: &SocketIo, stop: &CancellationToken) -> JoinSet<()> {
    let hub = socketio.enabled.as_ref().map(|(_, hub)| hub);
    let mut relayed = socketio.relays.take_incoming();
    let mut tasks = JoinSet::new();
    loop {
        let next = async {
            match &mut relayed {
                Some(relayed) => relayed.recv().await,
                None => None,
            }
        };
        tokio::select! {
            biased;
            () = stop.cancelled() => return tasks,
            Some(_) = tasks.join_next(), if !tasks.is_empty() => {}
            Some(relayed) = next => {
                tasks.spawn(handle_peer_request(hub.cloned(), Arc::clone(&socketio.directory), relayed));
            }
        }
    }
}

async fn handle_peer_request(
    hub: Option<Arc<Hub>>,
    directory: Arc<SocketDirectory>,
    mut relayed: RelayedRequest,
) {
    let Some(RelayPiece { request: Some(request), data, .. }) = relayed.pieces.next().await else {
        return;
    };
    match (request.kind(), hub) {
        // The caller may be gone.
        (Kind::Sockets, _) => drop(relayed.responses.send(directory.handle_fetch(request)).await),
        (Kind::Command, _) => directory.report(request, &relayed.responses).await,
        (_, Some(hub)) => hub.handle_relayed(request, data, relayed).await,
        (_, None) => {}
    }
}
