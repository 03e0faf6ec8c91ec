//! The Socket.IO state that all listeners of a node share. Start at [`SocketIo::new`].

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use zwerm_broker::Broker;
use zwerm_cluster::Relays;

use super::config::SocketIoConfig;
use super::directory::SocketDirectory;
use super::request::Sockets;
use crate::engineio::Hub;

/// The Socket.IO service of a node, which is the gateway's [`Extension`](zwerm_gateway::Extension). Cheap to clone.
///
/// It exists even if Socket.IO is disabled, because other nodes wait for this one to respond that it has no sockets.
#[derive(Debug, Clone)]
pub struct SocketIo {
    pub(super) broker: Broker,
    pub(super) directory: Arc<SocketDirectory>,
    pub(super) relays: Arc<Relays>,
    /// The settings and the Engine.IO connections, or `None` if Socket.IO is disabled.
    pub(super) enabled: Option<(Arc<SocketIoConfig>, Arc<Hub>)>,
}

impl SocketIo {
    /// Creates the service, which serves clients until `stop` is cancelled. Without `config`, Socket.IO is disabled.
    #[must_use]
    pub fn new(
        config: Option<SocketIoConfig>,
        broker: Broker,
        relays: Arc<Relays>,
        stop: CancellationToken,
    ) -> Self {
        let enabled = config.map(|config| {
            let engine = config.engine_config(broker.memory().clone());
            let hub = Hub::new(broker.node().own.id, engine, Some(Arc::clone(&relays)), stop);
            (Arc::new(config), Arc::new(hub))
        });
        Self { broker, directory: Arc::default(), relays, enabled }
    }

    /// Returns the handle for the Command API, or `None` if Socket.IO is disabled.
    #[must_use]
    pub fn sockets(&self) -> Option<Sockets> {
        self.enabled.as_ref().map(|_| self.command_api())
    }

    pub(super) fn command_api(&self) -> Sockets {
        Sockets {
            broker: self.broker.clone(),
            directory: Arc::clone(&self.directory),
            relays: Arc::clone(&self.relays),
        }
    }
}
