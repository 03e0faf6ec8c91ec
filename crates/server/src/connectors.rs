//! Starts the connector runtime with this node's settings.

use std::path::PathBuf;

use zwerm_broker::Broker;
use zwerm_cluster::Cluster;
use zwerm_config::Config;
use zwerm_connector_runtime::{Capacity, Connectors, Secrets, Settings};
use zwerm_runtime::Tasks;

use crate::space::volume_size;

/// Runs connectors until `tasks` stop.
pub(crate) fn start(
    config: &Config,
    memory_bytes: Option<u64>,
    broker: &Broker,
    cluster: &Cluster,
    tasks: &Tasks,
) -> Connectors {
    let settings = Settings {
        secrets: Secrets::new(&config.connectors.secrets_dir).protecting(own_secrets(config)),
        max_message_bytes: crate::settings::max_packet_size(&config.mqtt) as usize,
        capacity: Capacity { memory_bytes, volume_bytes: volume_size(&config.node.data_dir) },
    };
    Connectors::start(broker, cluster.data.clone(), settings, tasks)
}

/// Returns the paths with the node's own secrets. An operator may well keep them next to those of connectors.
fn own_secrets(config: &Config) -> Vec<PathBuf> {
    let Config { node, cluster, http, auth, listeners, .. } = config;
    let files = [
        &cluster.secret_file,
        &cluster.key,
        &http.token_file,
        &http.key,
        &auth.users_file,
        &auth.policy_file,
        &auth.jwt.secret_file,
        &auth.http.token_file,
        &auth.postgres.password_file,
        &auth.postgres.key,
    ];
    let of_listeners = listeners.iter().flat_map(|listener| [&listener.key, &listener.users_file]);
    files.into_iter().chain(of_listeners).flatten().chain([&node.data_dir]).cloned().collect()
}
