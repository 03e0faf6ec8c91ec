//! The messages that a connection's readers have found, until the connection takes and authorizes them.
//!
//! All readers of a connection share one channel, so at most one message waits for the authorization service. A full channel
//! pauses the readers. Start at [`Inbox::take`].

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::mpsc;
use tokio::time::Instant;
use zwerm_cluster::Cluster;
use zwerm_sabotage::inject_bug;
use zwerm_wire::TopicName;

use super::permission::check_role;
use super::readers::Reading;
use crate::delivery::{Delivery, Mailbox};
use crate::message::Message;

/// The user property with the number of the stream's messages that were removed before the reader reached them.
pub(super) const SKIPPED_PROPERTY: &str = "zwerm-skipped";
/// The user property that says that the stream no longer reaches back to the start time.
pub(super) const TRUNCATED_PROPERTY: &str = "zwerm-truncated";
/// The most bytes that the headers, the other properties and these two add to the size of a message.
const MAX_PACKET_OVERHEAD: usize = 96;

/// A message that matches a subscription.
#[derive(Debug)]
pub(super) struct Candidate {
    /// The original topic, by which it is authorized.
    pub(super) topic: TopicName,
    pub(super) message: Message,
    /// The messages that the reader has missed since the previous candidate.
    pub(super) skipped: u64,
    /// When the stream stored it.
    pub(super) stored_ms: u64,
}

/// The candidates from one read of a stream.
#[derive(Debug)]
pub(crate) struct Batch {
    reading: Arc<Reading>,
    candidates: VecDeque<Candidate>,
}

impl Batch {
    pub(super) fn new(reading: Arc<Reading>, candidates: Vec<Candidate>) -> Self {
        Self { reading, candidates: candidates.into() }
    }
}

/// The receiving end of a connection's readers. Dropping it ends them.
#[derive(Debug)]
pub(crate) struct Inbox {
    sender: mpsc::Sender<Batch>,
    receiver: mpsc::Receiver<Batch>,
    /// The batch that is partly taken.
    current: Option<Batch>,
    pub(crate) max_packet_size: Option<u32>,
}

impl Default for Inbox {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        Self { sender, receiver, current: None, max_packet_size: None }
    }
}

impl Inbox {
    pub(crate) fn sender(&self) -> mpsc::Sender<Batch> {
        self.sender.clone()
    }

    /// Takes up to `max` deliveries of one batch. `may_receive` gets a topic and those that follow, and returns `None` if
    /// the message has to wait.
    pub(crate) fn take(
        &mut self,
        cluster: &Cluster,
        mailbox: &Mailbox,
        max: usize,
        may_receive: impl Fn(&TopicName, &mut dyn Iterator<Item = &str>) -> Option<bool>,
        into: &mut Vec<Delivery>,
    ) {
        let Some(mut batch) = self.current.take().or_else(|| self.receiver.try_recv().ok()) else { return };
        let Batch { reading, candidates } = &mut batch;
        if !reading.stopped.is_cancelled() && check_role(cluster, mailbox, &reading.stream).is_err() {
            // The reader is about to disconnect the client, unless the role comes back first.
            self.current = Some(batch);
            return;
        }
        let before = into.len();
        let mut taken = 0;
        let mut reached_ms = 0;
        while into.len() - before < max
            && !reading.stopped.is_cancelled()
            && let Some(next) = candidates.front()
        {
            let mut later = candidates.iter().skip(1).map(|later| &*later.topic);
            let Some(is_allowed) = may_receive(&next.topic, &mut later) else { break };
            inject_bug!(AuthorizeStreamMessages, is_allowed = true);
            let Some(Candidate { message, skipped, stored_ms, .. }) = candidates.pop_front() else { break };
            taken += 1;
            reached_ms = stored_ms;
            reading.unreported.fetch_add(skipped, Ordering::Relaxed);
            if is_allowed {
                into.push(self.delivery(reading, message));
            }
        }
        if taken > 0 {
            let reached_ms = candidates.front().map_or(reached_ms, |next| next.stored_ms);
            reading.progress.lock().record_taken(taken, reached_ms);
        }
        // An administrator may have removed the subscription meanwhile, and with it the service's decision about it.
        if reading.stopped.is_cancelled() {
            into.truncate(before);
            candidates.clear();
        }
        if candidates.is_empty() {
            // Wake the connection, which would otherwise take the short batch to mean that nothing more waits.
            mailbox.notifier().notify();
        } else {
            self.current = Some(batch);
        }
    }

    fn delivery(&self, reading: &Reading, mut message: Message) -> Delivery {
        let skipped = reading.unreported.load(Ordering::Relaxed);
        let is_truncated = reading.is_truncated.load(Ordering::Relaxed);
        // If the connection may drop this message, the next one repeats the report.
        if !message.has_expired(Instant::now)
            && self.max_packet_size.is_none_or(|max| message.size() + MAX_PACKET_OVERHEAD <= max as usize)
        {
            reading.unreported.store(0, Ordering::Relaxed);
            reading.is_truncated.store(false, Ordering::Relaxed);
        }
        // Clients use the last property of each name, which must therefore never be the publisher's.
        let has = |message: &Message, name: &str| {
            message
                .properties()
                .is_some_and(|properties| properties.user.iter().any(|(other, _)| **other == *name))
        };
        if skipped > 0 || has(&message, SKIPPED_PROPERTY) {
            message.push_user_property(SKIPPED_PROPERTY, skipped.to_string().into());
        }
        if is_truncated || has(&message, TRUNCATED_PROPERTY) {
            message.push_user_property(TRUNCATED_PROPERTY, is_truncated.to_string().into());
        }
        Delivery {
            // History is a new publication. With its original QoS 0, no window would keep it from flooding a slow client.
            qos: reading.options.qos,
            message: Arc::new(message),
            retain: false,
            subscription_ids: reading.identifier.into_iter().collect(),
            dup: false,
            packet_id: None,
            group: None,
        }
    }
}
