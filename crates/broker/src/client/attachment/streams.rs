//! Splits the filters that read streams off a SUBSCRIBE, and starts their readers. Start at
//! [`Attachment::subscribe_with_streams`].

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use parking_lot::Mutex;
use tokio::time::Instant;
use zwerm_routing::EventKind;
use zwerm_wire::{PacketId, ReasonCode, ReasonProperties, Subscribe};

use super::Attachment;
use crate::publish::Change;
use crate::stream::{Inbox, MAX_READERS_PER_CONNECTION, Rejection, is_stream_filter, mount_filter};
use crate::subscribe::merge_reasons;

/// The state of a connection that has subscribed to a stream.
#[derive(Debug, Default)]
pub(super) struct Streams {
    pub(super) inbox: Inbox,
    /// What the SUBACK packets that have not been sent say about streams.
    replies: Arc<Mutex<BTreeMap<PacketId, ReasonProperties>>>,
}

impl Attachment {
    /// Sets the client's Maximum Packet Size, so that no gap in a stream is reported in a message that cannot be sent.
    pub fn limit_stream_packets(&mut self, max_bytes: Option<u32>) {
        self.streams.get_or_insert_default().inbox.max_packet_size = max_bytes;
    }

    /// Returns the properties for the reply to a SUBSCRIBE: the first rejection of a stream, and what is known about the starts.
    pub fn take_stream_reply(&mut self, packet_id: PacketId) -> Option<ReasonProperties> {
        self.streams.as_ref()?.replies.lock().remove(&packet_id)
    }

    /// Like [`subscribe`](Self::subscribe). The streams come first, and the other filters follow as a request of their own.
    #[cold]
    pub(super) fn subscribe_with_streams(
        &mut self,
        subscribe: Subscribe,
    ) -> BoxFuture<'static, Vec<ReasonCode>> {
        let Subscribe { packet_id, subscription_id, user, filters } = subscribe;
        let is_stream: Vec<bool> = filters.iter().map(|entry| is_stream_filter(&entry.filter)).collect();
        let (mut wanted, others): (Vec<_>, Vec<_>) =
            filters.into_iter().partition(|entry| is_stream_filter(&entry.filter));
        let mut unmountable = vec![None; wanted.len()];
        if let Some(mount) = self.mount() {
            for (entry, error) in wanted.iter_mut().zip(&mut unmountable) {
                *error = mount_filter(mount, &entry.filter).map(|full| entry.filter = full).err();
            }
        }
        let barrier = self.pipeline().reserve_barrier(Change::Exclusive);
        let subscribing = self.subscribing();
        let change = self.watch_change(EventKind::Subscribed, wanted.iter().map(|entry| &entry.filter));
        let Streams { inbox, replies } = &**self.streams.get_or_insert_default();
        let sender = inbox.sender();
        let replies = Arc::clone(replies);
        let since = Instant::now();
        let opening = self.when_serving(async move {
            let _guard = barrier.wait().await;
            let (mut readers, mut reasons) = (Vec::new(), Vec::new());
            let mut reply = ReasonProperties::default();
            for (index, (entry, unmountable)) in wanted.into_iter().zip(unmountable).enumerate() {
                let opened = match unmountable {
                    Some(error) => Err(Rejection::Mount(error)),
                    // Each filter costs a request to a shard, even if it is rejected in the end.
                    None if index >= MAX_READERS_PER_CONNECTION => Err(Rejection::ConnectionLimit),
                    None => subscribing.open_reader(&entry, subscription_id, since).await,
                };
                match opened {
                    Ok(mut reader) => {
                        reasons.push(reader.granted());
                        let start = reader.describe_start().await;
                        reply.user.extend(start.map(|(name, value)| (name.into(), value.into())));
                        readers.push(reader);
                    }
                    Err(rejection) => {
                        subscribing.record_stream_rejection(&entry.filter, rejection);
                        reasons.push(rejection.reason());
                        reply.reason_string.get_or_insert_with(|| rejection.to_string().into());
                    }
                }
            }
            if reply != ReasonProperties::default() {
                replies.lock().insert(packet_id, reply);
            }
            change.inspect(|change| change.report(&reasons));
            (readers, reasons)
        });
        let others = (!others.is_empty())
            .then(|| self.subscribe(Subscribe { packet_id, subscription_id, user, filters: others }));
        let tasks = self.ownership.context.tasks.clone();
        async move {
            let (readers, reasons) = opening.await;
            let other_reasons = OptionFuture::from(others).await.unwrap_or_default();
            // There is no await from here to the reply, so the SUBACK precedes the messages.
            for reader in readers {
                tasks.spawn("stream reader", reader.run(sender.clone()));
            }
            merge_reasons(&is_stream, reasons, other_reasons)
        }
        .boxed()
    }
}
