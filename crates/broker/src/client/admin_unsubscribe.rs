//! Removes a subscription of a connected client on behalf of an administrator. MQTT has no packet that tells the client.

use zwerm_routing::EventKind;
use zwerm_wire::{PacketId, ReasonCode, TopicFilter, Unsubscribe};

use crate::broker::Broker;

impl Broker {
    /// Removes a subscription as if its client had unsubscribed, and returns whether it existed. `filter` includes any mount point.
    ///
    /// Returns `None` if the client is not connected to this node, or its shard did not commit the change.
    pub async fn remove_subscription(
        &self,
        client_id: &str,
        is_durable: bool,
        filter: TopicFilter,
    ) -> Option<bool> {
        let context = &self.context;
        // A connection that is not established yet may still be adding the subscriptions of its session.
        let (epoch, mailbox) = context
            .clients
            .get_with_epoch(client_id)
            .filter(|(_, mailbox)| mailbox.activity().info().is_some())?;
        if !context.cluster.lease.is_valid() {
            return None;
        }
        let change = context.subscription_events.watch(
            EventKind::Unsubscribed,
            mailbox.permissions(),
            epoch,
            std::iter::once(&filter),
        );
        // The caller's view of the session may be that of an earlier connection.
        let is_durable =
            is_durable || context.local.subscriptions.of(mailbox.key()).iter().any(|(_, one)| one.durable);
        let subscribing = context.subscribing(&mailbox, epoch, is_durable);
        let mut existed = false;
        loop {
            let request =
                Unsubscribe { packet_id: PacketId::MIN, user: Vec::new(), filters: vec![filter.clone()] };
            // A SUBSCRIBE that arrives during the removal can be committed before it or after it.
            mailbox.note_unsubscribe();
            let reasons = subscribing.clone().unsubscribe_exclusive(request).await;
            mailbox.note_unsubscribe();
            existed |= *reasons.first().filter(|reason| !reason.is_error())? == ReasonCode::Success;
            // A concurrent SUBSCRIBE may have put it back on this node, and may have reached the shard before the removal.
            if !context.local.subscriptions.has(&filter, mailbox.key()) {
                break;
            }
        }
        change.filter(|_| existed).inspect(|change| change.report(&[ReasonCode::Success]));
        Some(existed)
    }
}
