//! The messages from the remote broker that the cluster has not accepted yet.
//!
//! They are acknowledged in order, once they are accepted. When the inbox is full, the bridge stops reading. That also
//! holds back the acknowledgments of outbound messages, for which the cluster may in turn be waiting. If the cluster accepts
//! nothing for a while, the bridge therefore reads on and ignores the messages, and reconnects later to get them again.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use zwerm_connector::{Event, Failure, Inbound, Rejection, Reporter};
use zwerm_mqtt_client::ClientError;
use zwerm_wire::{Ack, Packet, PacketId, Publish, QoS};

use crate::connection::Connection;
use crate::outbox::Outbox;
use crate::reports::Reports;
use crate::retained::Phase;
use crate::routes::Routes;
use crate::translate::Translator;

const MAX_MESSAGES: usize = 8_192;
const MAX_BYTES: usize = 8 << 20;
/// How long a full inbox may keep the bridge from reading while the cluster accepts nothing.
const MAX_STALL: Duration = Duration::from_secs(5);

/// A message that waits for the cluster, or for earlier messages that do.
struct Pending {
    /// It is finished when the cluster has accepted this many messages.
    needs_accepted: u64,
    bytes: usize,
    /// What to acknowledge on the current connection.
    ack: Option<(QoS, PacketId)>,
}

/// The inbound half of a bridge.
pub(crate) struct Inbox<'a> {
    routes: &'a Routes,
    translator: Translator,
    cluster: mpsc::Sender<Inbound>,
    accepted: watch::Receiver<u64>,
    /// The messages for which the channel to the cluster had no room.
    unsent: VecDeque<Inbound>,
    pending: VecDeque<Pending>,
    bytes: usize,
    /// The number of messages that were put in the channel or in `unsent`.
    forwarded: u64,
    /// What that number was at the last [`set_mark`](Self::set_mark).
    mark: u64,
    /// When the oldest pending message became the oldest.
    progress_at: Instant,
    /// Whether new messages are left to the remote broker, which sends them again on the next connection.
    is_ignoring: bool,
}

impl<'a> Inbox<'a> {
    pub(crate) fn new(
        routes: &'a Routes,
        translator: Translator,
        cluster: mpsc::Sender<Inbound>,
        accepted: watch::Receiver<u64>,
    ) -> Self {
        Self {
            routes,
            translator,
            cluster,
            accepted,
            unsent: VecDeque::new(),
            pending: VecDeque::new(),
            bytes: 0,
            forwarded: 0,
            mark: 0,
            progress_at: Instant::now(),
            is_ignoring: false,
        }
    }

    fn is_full(&self) -> bool {
        self.pending.len() >= MAX_MESSAGES || self.bytes >= MAX_BYTES
    }

    /// Returns whether everything that was received has been accepted and acknowledged.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Returns whether the cluster accepts messages again, so that a new connection should fetch the ignored ones.
    pub(crate) fn needs_redelivery(&self, now: Instant) -> bool {
        self.is_ignoring && now < self.progress_at + MAX_STALL
    }

    /// Takes no more messages with QoS 1 or 2 on this connection.
    pub(crate) fn start_ignoring(&mut self) {
        self.is_ignoring = true;
    }

    /// Returns until when the bridge should not read, or `None` if it should.
    pub(crate) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        Some(self.progress_at + MAX_STALL).filter(|until| self.is_full() && !self.is_ignoring && *until > now)
    }

    /// Handles a PUBLISH.
    pub(crate) fn receive(
        &mut self,
        mut publish: Publish,
        outbox: &mut Outbox,
        reports: &mut Reports,
        now: Instant,
    ) -> Result<(), ClientError> {
        let topic = publish.topic.take().ok_or(ClientError::Unexpected("a topic alias"))?;
        let ack = publish.packet_id.map(|id| (publish.qos, id));
        if self.is_full() && !self.is_ignoring {
            self.is_ignoring = true;
            reports.push(Event::Counted("inbound_stalled"));
        }
        if self.is_ignoring && ack.is_some() {
            return Ok(());
        }
        if self.is_full() {
            let rejection =
                Rejection::new("overloaded", "the cluster is not accepting messages, and the QoS is 0");
            reports.push(Event::Discarded(topic.to_string(), rejection));
            return Ok(());
        }
        let user = publish.properties.iter().flat_map(|properties| &properties.user);
        let bytes = topic.len()
            + publish.payload.len()
            + user.map(|(name, value)| name.len() + value.len()).sum::<usize>();
        let Publish { retain: is_retained, dup: is_redelivered, .. } = publish;
        match self.translator.inbound(self.routes, &topic, publish) {
            Ok(Some(mut message)) => {
                if !message.retain || outbox.admit_retained(&mut message, is_redelivered, reports) {
                    self.unsent.push_back(message);
                    self.forwarded += 1;
                }
            }
            // A replay includes the values that the bridge has sent.
            Ok(None) if is_retained && outbox.retained.phase == Phase::Replay => {}
            Ok(None) => reports.push(Event::Counted("loop_detected")),
            Err(rejection) => reports.push(Event::Discarded(topic.to_string(), rejection)),
        }
        self.add_pending(bytes, ack, now);
        Ok(())
    }

    /// Publishes a retained value that a comparison has found.
    pub(crate) fn adopt(&mut self, value: Inbound, now: Instant) {
        let bytes = value.topic.len() + value.payload.len();
        self.unsent.push_back(value);
        self.forwarded += 1;
        self.add_pending(bytes, None, now);
    }

    /// Marks the messages so far.
    pub(crate) fn set_mark(&mut self) {
        self.mark = self.forwarded;
    }

    /// Returns whether the cluster has accepted the marked messages.
    pub(crate) fn has_reached_mark(&self) -> bool {
        *self.accepted.borrow() >= self.mark
    }

    fn add_pending(&mut self, bytes: usize, ack: Option<(QoS, PacketId)>, now: Instant) {
        if self.pending.is_empty() {
            self.progress_at = now;
        }
        self.pending.push_back(Pending { needs_accepted: self.forwarded, bytes, ack });
        self.bytes += bytes;
    }

    /// Acknowledges the messages that the cluster has accepted, and returns the number of PUBACKs.
    pub(crate) fn acknowledge(
        &mut self,
        connection: &mut Connection,
        now: Instant,
    ) -> Result<usize, ClientError> {
        let accepted = *self.accepted.borrow();
        let mut pubacks = 0;
        while let Some(finished) = self.pending.pop_front_if(|pending| pending.needs_accepted <= accepted) {
            self.bytes -= finished.bytes;
            self.progress_at = now;
            match finished.ack {
                Some((QoS::ExactlyOnce, id)) => connection.client.queue(&Packet::PubRec(Ack::success(id)))?,
                Some((_, id)) => {
                    connection.client.queue(&Packet::PubAck(Ack::success(id)))?;
                    pubacks += 1;
                }
                None => {}
            }
        }
        Ok(pubacks)
    }

    /// Forgets the packet IDs of a connection that has ended. Its messages still go to the cluster, because the remote
    /// broker may have lost them.
    pub(crate) fn end_connection(&mut self) {
        self.is_ignoring = false;
        for pending in &mut self.pending {
            pending.ack = None;
        }
    }

    /// Hands messages to the cluster, and returns when the oldest can be acknowledged. Without `is_connected`, it returns
    /// only if the link is closed. It is cancel-safe.
    pub(crate) async fn forward(&mut self, is_connected: bool) -> Result<(), Failure> {
        let oldest = self.pending.front().filter(|_| is_connected).map(|pending| pending.needs_accepted);
        let is_finished = |accepted: &u64| oldest.is_some_and(|needed| *accepted >= needed);
        let send = async {
            while !self.unsent.is_empty() {
                let Ok(permit) = self.cluster.reserve().await else { return };
                if let Some(message) = self.unsent.pop_front() {
                    permit.send(message);
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = send => Err(Reporter::closed()),
            accepted = self.accepted.wait_for(is_finished) => accepted.map(drop).map_err(|_| Reporter::closed()),
        }
    }
}
