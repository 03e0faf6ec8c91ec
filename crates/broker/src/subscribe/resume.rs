//! Activates the stored subscriptions of a persistent session on the node to which its client has connected.
//!
//! Start at [`Subscribing::resume`].

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::oneshot;
use tokio::time::timeout;
use zwerm_state_machine::records::Subscription;
use zwerm_wire::{QoS, RetainHandling, SubscribeOptions, TopicFilter};

use super::exclusive::holder;
use super::revoked::{remove_revoked, revoked};
use super::service_check::reauthorize;
use super::subscribing::Subscribing;
use crate::delivery::{DeliveryPath, Scope};
use crate::error::AttachError;
use crate::publish::BarrierSlot;

/// How long a resumed session waits for its QoS 0 routes.
const QOS_0_ROUTE_TIMEOUT: Duration = Duration::from_millis(500);

impl Subscribing {
    /// Activates the subscriptions of a resumed session on this node. It fails unless all are routed to its shard.
    /// `barrier` is held until every node routes here, which may be after this returns.
    pub(crate) async fn resume(
        &self,
        subscriptions: &[Subscription],
        barrier: Option<BarrierSlot>,
    ) -> Result<(), AttachError> {
        let client = self.mailbox.permissions();
        if client.service().is_some() {
            let parse = |record: &Subscription| {
                Some((TopicFilter::new(record.filter.as_str()).ok()?, options(record).qos))
            };
            let filters = subscriptions.iter().filter_map(parse).collect();
            reauthorize(client, &self.local.rules, self.cluster.now_ms(), filters).boxed().await?;
        }
        let mut filters = Vec::with_capacity(subscriptions.len());
        let revoked = self.remove_revoked(subscriptions).await;
        for record in subscriptions {
            let Ok(filter) = TopicFilter::new(record.filter.as_str()) else { continue };
            if revoked.contains(&filter) {
                continue;
            }
            let identifier = std::num::NonZeroU32::new(record.identifier);
            // CONNACK waits for the routes to the shard, and nothing is owed before it.
            let queued = Scope::of(options(record).qos, record.queues_qos0);
            let path = DeliveryPath::choose(&filter, queued, None, self.has_sticky_paths()).confirmed();
            let subscriber = Arc::new(self.subscriber(options(record), identifier, path));
            self.local.subscriptions.add(&filter, Arc::clone(&subscriber));
            subscriber.update_coverage(&filter, &self.local.rules);
            filters.push((filter, record.since));
        }
        let local =
            self.route_with_timeout(filters.iter().map(|(filter, _)| filter.clone()).collect(), barrier);
        let shard = self.wait_shard_routes(filters.iter().map(|(filter, since)| (filter, *since)));
        let ((), shard) = tokio::join!(local, shard);
        if shard.contains(&false) { Err(AttachError::Unavailable) } else { Ok(()) }
    }

    /// Removes and returns the subscriptions that were revoked while the session was offline.
    async fn remove_revoked(&self, subscriptions: &[Subscription]) -> Vec<TopicFilter> {
        let filters = subscriptions.iter().filter_map(|record| TopicFilter::new(record.filter.as_str()).ok());
        let filters: Vec<TopicFilter> = filters.collect();
        let revoked = revoked(self.mailbox.permissions(), &self.local.rules, self.cluster.now_ms(), &filters);
        remove_revoked(&self.cluster, holder(self.client_id(), self.epoch), revoked.clone()).await;
        revoked
    }

    /// Publishes this node's route for each filter, and waits only briefly for every node to apply it. A failed node
    /// blocks that until it is suspended, and these routes carry only QoS 0 for a persistent session.
    async fn route_with_timeout(&self, filters: Vec<TopicFilter>, barrier: Option<BarrierSlot>) {
        let routing = self.clone();
        let (done, routed) = oneshot::channel();
        self.tasks.spawn("subscription change", async move {
            routing.route(filters).await;
            drop(barrier);
            // The receiver is gone if the wait timed out.
            let _ = done.send(());
        });
        drop(timeout(QOS_0_ROUTE_TIMEOUT, routed).await);
    }
}

fn options(record: &Subscription) -> SubscribeOptions {
    SubscribeOptions {
        qos: match record.qos {
            0 => QoS::AtMostOnce,
            1 => QoS::AtLeastOnce,
            _ => QoS::ExactlyOnce,
        },
        no_local: record.no_local,
        retain_as_published: record.retain_as_published,
        // This option matters only at SUBSCRIBE time.
        retain_handling: RetainHandling::DoNotSend,
    }
}
