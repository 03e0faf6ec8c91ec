//! What runs inside the process of a simulated node: the broker, or the wait for a rebuild if its storage is damaged.
//!
//! It follows `crates/server/src/lifecycle.rs`, which does the same with real files.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;
use zwerm_broker::{Broker, UnstartedBroker};
use zwerm_cluster::{Cluster, Config, Dial, Failure, Incoming, RebuildClient};
use zwerm_connector_runtime::{Capacity, Connectors, Secrets, Settings};
use zwerm_gateway::{Connections, Extension as _};
use zwerm_gateway_socketio::{SocketIo, SocketIoConfig};
use zwerm_runtime::Tasks;
use zwerm_store::Stores;

/// The interval between two requests for a rebuild.
const REBUILD_RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The components of a running node.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) cluster: Cluster,
    pub(crate) broker: Broker,
    pub(crate) stores: Stores,
    pub(crate) connections: Connections<SocketIo>,
    /// Set in a run with streams.
    pub(crate) connectors: Option<Connectors>,
}

/// The state of a node's process that the simulation can observe.
#[derive(Default)]
pub(crate) struct Process {
    /// Set when the broker has started.
    pub(crate) parts: Mutex<Option<Parts>>,
    /// Set when the process needs to exit.
    pub(crate) failure: Mutex<Option<Failure>>,
}

impl Process {
    /// Runs the broker until it fails.
    pub(crate) async fn serve(
        self: Arc<Self>,
        config: Config,
        broker: zwerm_broker::Config,
        socketio: Option<SocketIoConfig>,
        has_connectors: bool,
        stores: Stores,
        dial: Arc<dyn Dial>,
        incoming: Incoming,
    ) -> anyhow::Result<()> {
        let unstarted = UnstartedBroker::new(broker);
        let (cluster, outbox) =
            Cluster::start(config, stores.clone(), dial, incoming, unstarted.callbacks()).await?;
        let broker = Broker::start(unstarted, cluster.clone(), outbox);
        let tasks = Tasks::new(cluster.watchdog.clone());
        let connectors = has_connectors.then(|| {
            // Streams read no files.
            let secrets = Secrets::new("/nonexistent".as_ref());
            let settings = Settings { secrets, max_message_bytes: 1 << 20, capacity: Capacity::default() };
            Connectors::start(&broker, cluster.data.clone(), settings, &tasks)
        });
        let has_browsers = socketio.is_some();
        let socketio =
            SocketIo::new(socketio, broker.clone(), Arc::clone(&cluster.relays), CancellationToken::new());
        let connections = Connections::new(zwerm_gateway::Config::default(), broker.clone(), socketio);
        let parts =
            Parts { cluster: cluster.clone(), broker, stores, connections: connections.clone(), connectors };
        *self.parts.lock() = Some(parts);
        if has_browsers {
            tokio::spawn(SocketIo::run(connections, CancellationToken::new()));
        }
        let failure = cluster.failed().await;
        *self.failure.lock() = Some(failure);
        Ok(())
    }

    /// Requests a rebuild until the cluster admits the node that `successor` describes.
    pub(crate) async fn await_rebuild(
        self: Arc<Self>,
        successor: Config,
        predecessor: u64,
        dial: Arc<dyn Dial>,
    ) {
        let client = RebuildClient::new(&successor, Some(predecessor), None, dial);
        while let Err(reason) = client.send_request().await {
            tracing::info!(%reason, "rebuild not granted yet");
            tokio::time::sleep(REBUILD_RETRY_INTERVAL).await;
        }
        *self.failure.lock() = Some(Failure::Rebuild(successor.id));
    }
}
