//! Deletes the sessions of deleted connectors, and of the workers that a connector no longer has. The first worker
//! inherits the messages of the others.
//!
//! Any node can do this, so it does not matter whether the owner of a session is up. Start at [`clean_up_sessions`].

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;
use zwerm_api_types::dead_letters_id;
use zwerm_cluster::ClusterData;
use zwerm_state_machine::Control;
use zwerm_state_machine::records::set_connector::Change;
use zwerm_state_machine::records::{Connector, ConnectorCleanup};

use crate::queue::{Queue, Selection};
use crate::session::client_id;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Does this node's share of the cleanup, forever.
pub(crate) async fn clean_up_sessions(cluster: &ClusterData) {
    let mut topology = cluster.control.watch_topology();
    loop {
        topology.mark_unchanged();
        let control = cluster.control.state();
        let due = control
            .connectors()
            .with_deleted()
            .filter(|connector| connector.needs_cleanup() && is_cleaner(cluster, &control, connector));
        let due: Vec<_> = due.map(|connector| clean_up(cluster, connector)).collect();
        let has_failed = join_all(due).await.contains(&false);
        drop(control);
        if has_failed {
            sleep(RETRY_DELAY).await;
        } else if topology.changed().await.is_err() {
            return;
        }
    }
}

/// The node that has begun continues for as long as it is up. Otherwise the node with the lowest ID begins.
fn is_cleaner(cluster: &ClusterData, control: &Control, connector: &Connector) -> bool {
    let begun = (connector.cleaner, connector.cleaner_incarnation);
    let up = || control.nodes().filter(|node| node.up).map(|node| (node.id, node.incarnation));
    up().find(|node| *node == begun).or_else(|| up().next())
        == Some((cluster.own.id, cluster.own.incarnation()))
}

/// Returns whether it succeeded. No step has a timeout, because one that took effect late could hit a new session.
async fn clean_up(cluster: &ClusterData, connector: &Connector) -> bool {
    let node = cluster.own.id;
    let incarnation = cluster.own.incarnation();
    let version = connector.version;
    let step = |done| Change::Cleanup(ConnectorCleanup { node, incarnation, version, done });
    // After this, every node knows that these workers must not attach again.
    if cluster.change_connector(&connector.name, step(false), "").await.is_err() {
        return false;
    }
    let surplus = (0..).take(connector.ready.len()).filter(|worker| *worker >= connector.workers);
    let mut client_ids: Vec<_> = surplus.map(|worker| client_id(&connector.name, worker)).collect();
    if connector.is_deleted() {
        client_ids.push(dead_letters_id(&connector.name));
    } else if !hand_over(cluster, connector, &client_ids).await {
        return false;
    }
    let deleted = join_all(client_ids.iter().map(|client_id| cluster.delete_session(client_id))).await;
    deleted.iter().all(Result::is_ok)
        && cluster.change_connector(&connector.name, step(true), "").await.is_ok()
}

/// Moves the messages of removed workers to the first one, and returns whether that is complete.
///
/// Deleting a session passes its messages on too, but only within shared subscriptions that the other workers still have.
/// That suffices for the messages that arrive after the move has begun, because the new filters are in effect by then.
async fn hand_over(cluster: &ClusterData, connector: &Connector, removed: &[String]) -> bool {
    if !(0..connector.workers).all(|worker| connector.is_ready(worker)) {
        return false;
    }
    let first = Queue::new(cluster, client_id(&connector.name, 0));
    for client_id in removed {
        if let Err(error) =
            Queue::new(cluster, client_id.clone()).move_to(&first, Selection::all(), &mut 0).await
        {
            tracing::debug!(connector = connector.name, %error, "failed to move the messages of a removed worker");
            return false;
        }
    }
    true
}
