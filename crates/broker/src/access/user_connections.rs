//! Counts the connections of the users and tenants whose role limits them.
//!
//! A CONNECT asks the other nodes for their counts, and then takes its place here. The limit is therefore exact on one node,
//! and can be exceeded only by CONNECTs on several nodes at once. Exchanging all counts periodically would cost a message
//! with every limited user, and would reject a device that moves to another node. Start at [`UserConnections::admit`].

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use zwerm_access::RoleLimits;

use super::connection_counts::{CountedConnection, Counts, Key};
use super::owner::user_hash;
use super::rights::ClientPermissions;
use crate::error::AttachError;

/// The most requests in one round.
const MAX_BATCH: usize = 1_024;
/// The most requests that wait for a round. Further CONNECTs are rejected, and counted as failed attaches.
const MAX_WAITING: usize = 16 * MAX_BATCH;

/// One limit on the connections of a client.
struct Quota {
    key: Key,
    limit: u32,
    error: AttachError,
}

/// Returns the limits that apply to a client. A name cannot contain NUL, so the keys of different kinds are distinct.
fn quotas(client: &ClientPermissions, limits: &RoleLimits) -> impl Iterator<Item = Quota> + use<> {
    let user = client.identity().user.as_deref();
    let mount = client.mount().map(|mount| mount.as_str());
    let quota = |owner, limit, error| Quota { key: (owner, user_hash(client.client_id())), limit, error };
    let of_user = limits.max_connections.map(|limit| {
        let in_mount = mount.map(|mount| user_hash(&format!("{}\0{mount}", user.unwrap_or_default())));
        quota(in_mount.or(user.map(user_hash)).unwrap_or(0), limit, AttachError::ConnectionLimit)
    });
    let of_tenant = limits.max_tenant_connections.zip(mount);
    let of_tenant = of_tenant
        .map(|(limit, mount)| quota(user_hash(&format!("\0\0{mount}")), limit, AttachError::TenantLimit));
    of_user.into_iter().chain(of_tenant)
}

/// A CONNECT that waits for the number of its user's connections to other nodes.
#[derive(Debug)]
pub struct CountRequest {
    /// What to pass to [`Broker::count_connections`](crate::Broker::count_connections) on each of them.
    pub key: (u64, u64),
    reply: oneshot::Sender<u32>,
}

impl CountRequest {
    /// Answers with the sum of their counts.
    pub fn reply(self, total_on_other_nodes: u32) {
        // The receiver is gone if the CONNECT has timed out.
        let _ = self.reply.send(total_on_other_nodes);
    }
}

/// The counts of this node, and its questions to the others.
#[derive(Debug, Default)]
pub(crate) struct UserConnections {
    counts: Arc<Mutex<Counts>>,
    requests: Mutex<VecDeque<CountRequest>>,
    requested: Notify,
}

impl UserConnections {
    /// Counts a new connection, unless its user or its tenant has reached a limit. Cancel safe.
    pub(crate) async fn admit(
        &self,
        client: &ClientPermissions,
        limits: &RoleLimits,
    ) -> Result<(), AttachError> {
        for Quota { key, limit, error } in quotas(client, limits) {
            if self.counts.lock().others(key) >= limit {
                return Err(error);
            }
            let elsewhere = self.request(key).await.map_err(|_| AttachError::Unavailable)?;
            if !self.add(client, key, limit.saturating_sub(elsewhere)) {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Counts an open connection toward the limits that it does not count toward yet, and returns whether there were any.
    pub(crate) fn add_existing(&self, client: &ClientPermissions, limits: &RoleLimits) -> bool {
        let is_new = |quota: &Quota| {
            client.state.lock().counted.as_ref().is_none_or(|counted| !counted.has(quota.key))
        };
        let mut has_added = false;
        for quota in quotas(client, limits).filter(is_new) {
            has_added |= self.add(client, quota.key, u32::MAX);
        }
        has_added
    }

    /// Counts a connection if there are fewer than `limit` others on this node, and returns whether it did.
    fn add(&self, client: &ClientPermissions, key: Key, limit: u32) -> bool {
        {
            let mut counts = self.counts.lock();
            if counts.others(key) >= limit {
                return false;
            }
            *counts.0.entry(key.0).or_default().entry(key.1).or_default() += 1;
        }
        let counted = &mut client.state.lock().counted;
        *counted =
            Some(Box::new(CountedConnection { counts: Arc::clone(&self.counts), key, next: counted.take() }));
        true
    }

    /// Stops counting a connection.
    pub(crate) fn remove(client: &ClientPermissions) {
        let _counted = client.state.lock().counted.take();
    }

    fn request(&self, key: Key) -> oneshot::Receiver<u32> {
        let (reply, count) = oneshot::channel();
        let mut requests = self.requests.lock();
        if requests.len() < MAX_WAITING {
            requests.push_back(CountRequest { key, reply });
            self.requested.notify_one();
        }
        count
    }

    /// See [`Broker::count_requests`](crate::Broker::count_requests).
    pub(crate) async fn next_requests(&self) -> Vec<CountRequest> {
        while self.requests.lock().is_empty() {
            self.requested.notified().await;
        }
        let mut requests = self.requests.lock();
        let count = requests.len().min(MAX_BATCH);
        requests.drain(..count).collect()
    }

    /// See [`Broker::count_connections`](crate::Broker::count_connections).
    pub(crate) fn count(&self, keys: &[Key]) -> Vec<u32> {
        let counts = self.counts.lock();
        keys.iter().map(|key| counts.others(*key)).collect()
    }
}
