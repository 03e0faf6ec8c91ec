//! Connection teardown: removes subscriptions, redispatches shared messages and releases the client ID in its shard.
//!
//! Start at [`Ownership::release`].

use std::sync::Arc;

use bytes::Bytes;
use zwerm_state_machine::presence::DisconnectReason;
use zwerm_state_machine::records::Release;
use zwerm_wire::{ReasonCode, TopicFilter};

use super::context::ClientContext;
use crate::access::UserConnections;
use crate::delivery::{Delivery, Mailbox, Redispatch};
use crate::presence::release_details;
use crate::publish::WhenFull;
use crate::subscribe::{holder, release_exclusive, remove_revoked, revoked, route};

/// How a connection ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Detach {
    /// Whether the will is published, after its delay. False after a DISCONNECT that discards it.
    pub fire_will: bool,
    /// The session expiry interval in seconds, if the DISCONNECT changed it.
    pub session_expiry: Option<u32>,
    /// A payload that replaces the will's own.
    pub will_payload: Option<Bytes>,
    /// The reason in its presence event.
    pub reason: DisconnectReason,
}

/// The identifiers of a connection on this node and in the cluster.
#[derive(Debug)]
pub(super) struct ConnectionIds {
    pub(super) epoch: u64,
    pub(super) incarnation: u64,
    /// The mailbox, which also holds the client ID.
    pub(super) mailbox: Arc<Mailbox>,
    /// Whether the connection has a `connected` event.
    pub(super) is_announced: bool,
}

type Deliveries = Vec<Delivery>;

/// The resources that a connection owns in the broker and the cluster. If it is dropped without being released, because
/// its task was aborted or panicked, it is released in the background and the will fires.
#[derive(Debug)]
pub(super) struct Ownership {
    pub(super) context: Arc<ClientContext>,
    pub(super) epoch: u64,
    /// This node's incarnation at the time of the claim. No other incarnation may serve the client.
    pub(super) incarnation: u64,
    pub(super) mailbox: Arc<Mailbox>,
    /// The highest position taken from the persistent queue.
    pub(super) sent: u64,
    /// Unacknowledged messages of shared subscriptions. Boxed because it is set only at teardown.
    pub(super) unacknowledged: Option<Box<Deliveries>>,
    /// This and the next setting fill the padding here, which keeps an idle connection within its size class.
    pub(super) when_full: WhenFull,
    /// Whether new subscriptions should also queue QoS 0 messages.
    pub(super) wants_qos0_queued: bool,
    /// Whether the session ends with the connection.
    is_transient: bool,
    is_announced: bool,
    released: bool,
}

impl Ownership {
    pub(super) fn new(
        context: Arc<ClientContext>,
        owned: ConnectionIds,
        is_transient: bool,
        when_full: WhenFull,
    ) -> Self {
        let ConnectionIds { epoch, incarnation, mailbox, is_announced } = owned;
        Self {
            when_full,
            wants_qos0_queued: context.queue_qos0,
            context,
            epoch,
            incarnation,
            mailbox,
            sent: 0,
            unacknowledged: None,
            is_transient,
            is_announced,
            released: false,
        }
    }

    /// Tears down the local state that other tasks can see, and returns a future that updates the cluster.
    pub(super) fn release(&mut self, detach: Detach) -> impl Future<Output = ()> + Send + use<> {
        self.released = true;
        let queued = self.mailbox.close();
        let context = Arc::clone(&self.context);
        context.local.counters.dropped_with_session.add(queued.dropped);
        context.local.connector_drops.count_for_mailbox(self.mailbox.client_id(), queued.dropped);
        context.clients.detach(self.mailbox.client_id(), self.epoch);
        UserConnections::remove(self.mailbox.permissions());
        // Unsubscribe before redispatching, so that this member is not picked again.
        let filters = context.local.subscriptions.remove_all(self.mailbox.key());
        let revoked = self.revoked(&filters);
        let unacknowledged = self.unacknowledged.take().map_or_else(Vec::new, |boxed| *boxed);
        let redispatched = unacknowledged.into_iter().map(|delivery| (delivery, None)).chain(queued.shared);
        let redispatched: Vec<Redispatch> = redispatched.filter_map(Redispatch::from_delivery).collect();
        let Detach { fire_will, session_expiry: expiry_s, will_payload, reason } = detach;
        let client = self.mailbox.client_id().clone();
        let release = Release {
            client_id: client.to_string(),
            epoch: self.epoch,
            fire_will,
            expiry_s,
            sent: self.sent,
            will_payload,
            presence: release_details(&context.cluster, reason, self.is_announced),
        };
        let is_transient = self.is_transient;
        let epoch = self.epoch;
        async move {
            for message in redispatched {
                Box::pin(context.local.redispatch_queue.push_when_ready(message)).await;
            }
            for filter in &filters {
                drop(route(&context.cluster, &context.local.subscriptions, filter).await);
            }
            // The rare steps are boxed, because every connection would pay for allocating and moving their futures.
            if !is_transient && !revoked.is_empty() {
                Box::pin(remove_revoked(&context.cluster, holder(&client, epoch), revoked)).await;
            }
            // Wait for a pending takeover first. The next claimant contacts this node only while it still owns the
            // client ID.
            context.cluster.data.takeovers.wait_completed(&release.client_id, release.epoch).await;
            if let Err(error) = context.cluster.shards.release(release).await {
                // The node is stopping, which releases everything that it owned.
                tracing::debug!(%error, "failed to release the client ID");
            }
            context.clients.remove(&client, epoch);
            if is_transient && filters.iter().any(TopicFilter::is_exclusive) {
                let exclusive = filters.into_iter().filter(TopicFilter::is_exclusive).collect();
                Box::pin(release_exclusive(&context.cluster, exclusive, holder(&client, epoch))).await;
            }
        }
    }
}

impl Ownership {
    /// Returns the revoked subscriptions, if the connection was closed for lack of authorization.
    fn revoked(&self, filters: &[TopicFilter]) -> Vec<TopicFilter> {
        if self.mailbox.kicked() != Some(ReasonCode::NotAuthorized) {
            return Vec::new();
        }
        let rules = &*self.context.local.rules;
        let now_ms = self.context.cluster.now_ms();
        revoked(self.mailbox.permissions(), rules, now_ms, filters)
    }
}

impl Drop for Ownership {
    fn drop(&mut self) {
        if !self.released {
            let lost =
                Detach { fire_will: true, reason: DisconnectReason::ConnectionLost, ..Detach::default() };
            let cleanup = self.release(lost);
            self.context.tasks.spawn("session teardown", cleanup);
        }
    }
}
