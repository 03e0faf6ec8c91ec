//! The context that all connections of this node share. Start at [`ClientContext`].

use std::sync::{Arc, OnceLock};

use tokio::time::{Duration, Instant};
use zwerm_cluster::Cluster;
use zwerm_runtime::Tasks;
use zwerm_sabotage::inject_bug;

use super::clients::Clients;
use super::interruptions::Interruptions;
use super::token_keys::TokenKeys;
use crate::access::{ServiceRequest, UserConnections};
use crate::config::QueueLimits;
use crate::delivery::LocalSessions;
use crate::delivery::Mailbox;
use crate::durable::LeftOver;
use crate::presence::SubscriptionEvents;
use crate::subscribe::{Retained, Subscribing};

/// Shared services and settings. Keeping them behind one pointer keeps idle connections small.
#[derive(Debug)]
pub(crate) struct ClientContext {
    pub(crate) cluster: Cluster,
    pub(crate) local: Arc<LocalSessions>,
    pub(crate) clients: Arc<Clients>,
    pub(crate) retained: Arc<Retained>,
    pub(crate) subscription_events: SubscriptionEvents,
    pub(crate) tasks: Tasks,
    pub(crate) interruptions: Interruptions,
    pub(crate) user_connections: UserConnections,
    /// Empty if this node accepts no tokens.
    pub(crate) token_keys: OnceLock<Arc<dyn TokenKeys>>,
    /// The limits of each client's mailbox.
    pub(crate) queue: QueueLimits,
    /// Reject messages whose payload is declared as UTF-8 but is not (section 3.3.2.3.2).
    pub(crate) validate_payload_format: bool,
    /// Queue QoS 0 messages for persistent sessions.
    pub(crate) queue_qos0: bool,
    /// Admit a client whose will is not authorized, and discard the will.
    pub(crate) ignore_unauthorized_will: bool,
    /// Grant subscriptions that are not authorized.
    pub(crate) grant_unauthorized_subscriptions: bool,
}

impl ClientContext {
    /// Returns the context in which a connection changes its subscriptions.
    /// Adding one also needs [`Subscribing::replays`].
    pub(super) fn subscribing(&self, mailbox: &Arc<Mailbox>, epoch: u64, is_durable: bool) -> Subscribing {
        Subscribing {
            cluster: self.cluster.clone(),
            local: Arc::clone(&self.local),
            retained: Arc::clone(&self.retained),
            tasks: self.tasks.clone(),
            key: mailbox.key(),
            mailbox: Arc::clone(mailbox),
            epoch,
            is_durable,
            wants_qos0_queued: self.queue_qos0,
            grants_unauthorized: self.grant_unauthorized_subscriptions,
            replays: None,
            left_over: LeftOver::default(),
        }
    }

    /// Returns a function that runs a client's request to its authorization service, and then wakes its connection.
    pub(super) fn request_spawner(&self, mailbox: &Arc<Mailbox>) -> impl Fn(ServiceRequest) {
        move |request| {
            let rules = Arc::clone(&self.local.rules);
            let mailbox = Arc::clone(mailbox);
            self.tasks.spawn("authorization request", async move {
                let Some(service) = mailbox.permissions().service() else { return };
                service.run(&rules, request).await;
                mailbox.notifier().notify();
            });
        }
    }

    /// Returns whether this node holds its lease and its disk responds. A client whose messages wait for the disk is not
    /// read, so its acknowledgments are not seen either.
    pub(super) fn can_serve(&self) -> bool {
        self.cluster.lease.is_valid() && self.cluster.symptoms().disk_stall().is_none()
    }

    /// See [`Broker::lost_time`](crate::Broker::lost_time).
    pub(crate) fn lost_time(&self, since: Instant) -> Duration {
        inject_bug!(TimersNeedLease, return Duration::ZERO);
        self.interruptions.lost_time(since, Instant::now(), self.can_serve())
    }
}
