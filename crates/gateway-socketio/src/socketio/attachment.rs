//! The MQTT operations that sockets and requests share: connecting, subscribing, and waiting for published messages.
//!
//! Start at [`subscribe_all`] and [`flush`].

use std::num::NonZeroU32;
use std::time::Duration;

use tokio::time::timeout;
use zwerm_broker::Attachment;
use zwerm_wire::{
    Connect, ConnectProperties, PacketId, Protocol, QoS, ReasonCode, Subscribe, SubscribeFilter,
    SubscribeOptions, TopicFilter,
};

/// How long a closing socket waits for its messages to take effect.
pub(super) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// Builds the CONNECT for a socket.
pub(super) fn connect(client_id: String) -> Connect {
    Connect {
        protocol: Protocol::V5,
        bridge: false,
        clean_start: true,
        keep_alive: 0,
        client_id: client_id.into(),
        will: None,
        username: None,
        password: None,
        properties: ConnectProperties::default(),
    }
}

/// Builds one entry of a SUBSCRIBE.
pub(super) fn subscribe_filter(filter: TopicFilter, qos: QoS) -> SubscribeFilter {
    SubscribeFilter { filter, options: SubscribeOptions { qos, ..SubscribeOptions::default() } }
}

/// Returns the first error code, or success if there is none.
pub(super) fn first_error(reasons: &[ReasonCode]) -> ReasonCode {
    reasons.iter().copied().find(|reason| reason.is_error()).unwrap_or(ReasonCode::Success)
}

/// Subscribes, and resolves to the first error code or to success.
pub(super) fn subscribe_all(
    attachment: &mut Attachment,
    filters: Vec<SubscribeFilter>,
    subscription_id: Option<NonZeroU32>,
) -> impl Future<Output = ReasonCode> + Send + use<> {
    let subscribe = Subscribe { packet_id: PacketId::MIN, subscription_id, user: Vec::new(), filters };
    let reasons = attachment.subscribe(subscribe);
    async move { first_error(&reasons.await) }
}

/// Subscribes for a caller that does not otherwise watch for kicks. Returns `None` if the broker has disconnected the
/// client and will not respond.
pub(super) async fn subscribe_unless_kicked(
    attachment: &mut Attachment,
    filters: Vec<SubscribeFilter>,
) -> Option<ReasonCode> {
    let answer = subscribe_all(attachment, filters, None);
    let ended = async {
        while attachment.kicked().is_none() {
            // Without a lease, the subscription waits in the pipeline, which only its owner advances.
            attachment.is_flushed();
            attachment.wait().await;
        }
    };
    tokio::select! {
        biased;
        () = ended => None,
        reason = answer => Some(reason),
    }
}

/// Waits until all messages have been routed. Returns false on timeout; whatever is lost then was never acknowledged.
pub(super) async fn flush(attachment: &mut Attachment) -> bool {
    timeout(FLUSH_TIMEOUT, wait_until(attachment, Attachment::is_flushed)).await.is_ok()
}

/// Waits until all messages are in the queues of their subscribers, and returns false on timeout.
pub(super) async fn accepted(attachment: &mut Attachment, within: Duration) -> bool {
    timeout(within, wait_until(attachment, |attachment| attachment.is_idle())).await.is_ok()
}

async fn wait_until(attachment: &mut Attachment, condition: fn(&mut Attachment) -> bool) {
    let mut accepted = Vec::new();
    loop {
        attachment.take_accepted(&mut accepted);
        if condition(attachment) {
            return;
        }
        attachment.wait().await;
    }
}
