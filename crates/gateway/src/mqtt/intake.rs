//! The inbound path: decodes packets, feeds them to the session, and executes the session's outputs.
//!
//! The MQTT protocol rules are in the session. Start at `Driver::take_packets`.

use std::io;
use std::task::Poll;

use tokio::time::Instant;
use tracing::debug;
use zwerm_broker::{Accepted, Admission, Attachment, EventCause, Stage};
use zwerm_session::{Input, Output};
use zwerm_transport::{Filled, Link};
use zwerm_wire::{
    Ack, Culprit, DecodeError, Packet, PacketId, Protocol, Publish, QoS, ReasonCode, Subscribe, Unsubscribe,
    encode_within,
};

use super::driver::Driver;
use crate::connections::Shared;
use crate::counters::LocalCounts;
use crate::event_log;
use crate::extension::{Extension, PublishSequencer as _};

/// The maximum number of packets from one client before its task yields.
const PACKETS_PER_TURN: usize = 512;

impl<L: Link, E: Extension> Driver<L, E> {
    /// Reads and handles packets until the input, the capacity or the budget of this turn is exhausted.
    pub(super) fn take_packets(&mut self, now: Instant) {
        let mut left = PACKETS_PER_TURN;
        let mut payload_bytes = 0;
        while left > 0 && self.may_read() && (self.backlog || self.readable) {
            if !self.backlog {
                self.fill(now);
                continue;
            }
            let len_before = self.input.bytes().len();
            match self.decoder.decode(self.input.bytes()) {
                Ok(Some(packet)) => {
                    left -= 1;
                    self.counts.packets_received += 1;
                    if let Packet::Publish(publish) = &packet {
                        self.counts.messages_received += 1;
                        payload_bytes += publish.payload.len() as u64;
                    }
                    if self.cold.is_some() {
                        self.record_packet(len_before, &packet, now);
                        if self.is_ignored(&packet) {
                            continue;
                        }
                    }
                    self.handle_packet(packet, now);
                }
                Ok(None) => {
                    self.backlog = false;
                    self.input.release_if_empty();
                }
                Err(error) => self.handle_malformed(&error, now),
            }
        }
        // Without budget, a link looks drained although it is not, and a close would discard the rest (P9).
        if self.closing.is_some() && !tokio::task::coop::has_budget_remaining() {
            self.readable = true;
        }
        self.shared.counters.payload_bytes_received_total.add(payload_bytes);
        self.charge_session(now);
    }

    #[inline(always)]
    fn handle_packet(&mut self, packet: Packet, now: Instant) {
        match packet {
            Packet::Publish(mut publish) if self.session.is_open() => {
                if self.session.admit(&mut publish, now.into_std()) {
                    return self.publish(publish, now);
                }
            }
            Packet::Disconnect(_) => return self.begin_close(Input::Packet(packet), now),
            _ if self.session.handle_ack(&packet, now.into_std()) => {}
            _ => {
                self.note_request(&packet);
                return self.feed(Input::Packet(packet), now);
            }
        }
        if self.session.has_output() {
            self.run_outputs(now);
        }
    }

    /// Updates shared subscription tracking, traces and rate limits, if the connection has any. `len_before` is the length of the
    /// input before this packet was decoded.
    #[inline(never)]
    fn record_packet(&mut self, len_before: usize, packet: &Packet, now: Instant) {
        let Some(cold) = &mut self.cold else { return };
        // Any PUBACK, whatever its reason code, ends the delivery of a shared subscription's message (MQTT-4.8.2-6).
        if let Some(shares) = &mut cold.unacked_shared {
            shares.handle_ack(packet);
        }
        if !cold.traced.is_empty()
            && let Some(attachment) = &self.attachment
        {
            cold.traced.handle_ack(packet, attachment.monitor());
        }
        let size = len_before.saturating_sub(self.input.bytes().len());
        if let Some(rates) = &mut cold.rates
            && rates.charge(size, matches!(packet, Packet::Publish(_)), now)
        {
            self.shared.counters.clients_held_total.increment();
        }
    }

    /// See [`Attached::must_ignore_qos2`](zwerm_broker::Attached::must_ignore_qos2).
    fn is_ignored(&self, packet: &Packet) -> bool {
        self.cold.as_ref().is_some_and(|cold| cold.ignores_qos2)
            && matches!(packet, Packet::PubRel(_) | Packet::Publish(Publish { qos: QoS::ExactlyOnce, .. }))
    }

    /// Reads once.
    pub(super) fn fill(&mut self, now: Instant) {
        let Some(filled) = self.read_within_budget(now) else { return };
        match filled {
            Ok(Filled::Eof) => self.begin_close(Input::LinkClosed, now),
            Ok(Filled::Drained(count)) => self.record_read(count, false, now),
            Ok(Filled::More(count)) => self.record_read(count, true, now),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                self.readable = false;
                if self.link.take_activity() {
                    self.record_activity(now);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => self.handle_read_error(&error, now),
        }
    }

    /// Any bytes count as activity, because a large packet on a slow link can take longer than the keep alive.
    fn record_read(&mut self, count: usize, more: bool, now: Instant) {
        self.record_activity(now);
        LocalCounts::add(&mut self.counts.bytes_received, count);
        self.backlog = true;
        self.readable = more;
    }

    fn handle_malformed(&mut self, error: &DecodeError, now: Instant) {
        let reason = error.reason();
        // A 3.x client gets no reason code and sees only a lost connection, so the log must explain the cause.
        let description = match (error, self.session.protocol()) {
            (DecodeError::TooLarge { size, limit }, _) => {
                let of_role =
                    self.attachment.as_ref().and_then(|attachment| attachment.limits()?.max_packet_size);
                let is_of_role = of_role.is_some_and(|max| max < self.shared.config.limits.max_packet_size);
                let key = if is_of_role { "the role's max_packet_size" } else { "mqtt.max_packet_size" };
                format!("packet of {size} bytes exceeds {key} ({limit})")
            }
            (_, None) => event_log::protocol_hint(self.input.bytes())
                .map_or_else(|| error.to_string(), ToOwned::to_owned),
            _ => error.to_string(),
        };
        let Culprit { topic, client_id } = error.culprit().cloned().unwrap_or_default();
        if let Some(client_id) = client_id.filter(|_| self.attachment.is_none()) {
            self.log_state.get_or_insert_default().id = client_id.into();
        }
        let topic = topic.map(|topic| format!(": \"{topic}\"")).unwrap_or_default();
        let is_too_large = matches!(error, DecodeError::TooLarge { .. });
        let cause = if is_too_large { EventCause::PacketTooLarge } else { EventCause::ProtocolError };
        self.log_event("client violated the protocol", cause, &format_args!("{description}{topic}"));
        self.shared.counters.malformed(reason);
        let protocol = self.decoder.protocol();
        self.feed(Input::Malformed { reason, text: error.to_string(), protocol }, now);
    }

    /// Executes all pending outputs of the session.
    pub(super) fn run_outputs(&mut self, now: Instant) {
        while let Some(output) = self.session.poll() {
            match output {
                Output::Authenticate { method, data } => self.authenticate(method.as_deref(), &data, now),
                Output::Attach(connect) => self.connect = Some(connect),
                Output::Publish(publish) => self.publish(publish, now),
                Output::Subscribe(subscribe) => self.subscribe(subscribe),
                Output::Unsubscribe(unsubscribe) => self.unsubscribe(unsubscribe),
                Output::Send(mut packet) => {
                    self.add_server_reference(&mut packet);
                    if self.cold.is_some() {
                        self.add_reason_string(&mut packet);
                    }
                    self.send_or_defer(packet, now);
                }
                Output::Acknowledged { packet_id, stage } => self.acknowledged(packet_id, stage),
                Output::Complete(packet_id) => self.complete(packet_id),
                // The event loop notices that the session is closed, and exits.
                Output::Close => {}
            }
        }
    }

    /// Processes one step of enhanced authentication synchronously.
    fn authenticate(&mut self, method: Option<&str>, data: &[u8], now: Instant) {
        let authenticator = self.shared.logins.authenticator();
        let policy = self.shared.logins.policy();
        if let Some(method) = method {
            self.exchange = authenticator.begin(method, policy.as_deref());
        }
        let answer = match &mut self.exchange {
            Some(exchange) => {
                let address = self.peer.address().map(|address| address.ip());
                authenticator.step(exchange, data, address, policy.as_deref())
            }
            None => Input::Refused(ReasonCode::BadAuthenticationMethod),
        };
        match &answer {
            Input::Authenticated { .. } if self.attachment.is_some() => self.exchange = None,
            Input::Refused(reason) => {
                self.shared.counters.authentications_failed_total.increment();
                debug!(peer = %self.peer, ?reason, "authentication failed");
            }
            _ => {}
        }
        self.session.handle(answer, now.into_std());
    }

    /// Adds a Server Reference to a packet that redirects the client, if one is available (section 4.11).
    fn add_server_reference(&self, packet: &mut Packet) {
        let (reason, reference) = match packet {
            Packet::Disconnect(disconnect) => (disconnect.reason, &mut disconnect.server_reference),
            Packet::ConnAck(connack) => (connack.reason, &mut connack.properties.server_reference),
            _ => return,
        };
        if matches!(reason, ReasonCode::UseAnotherServer | ReasonCode::ServerMoved) {
            let Shared { config, broker, redirector, .. } = &*self.shared;
            *reference = redirector.reference(config.server_reference.as_ref(), &broker.redirect_addresses());
        }
    }

    fn publish(&mut self, mut publish: Publish, now: Instant) {
        let is_special =
            self.cold.as_ref().is_some_and(|cold| cold.sequencer.is_some() || cold.mounted.is_some());
        if is_special || self.shared.extension.needs_sequencer(&publish) {
            let Some(prepared) = self.prepare_publish(publish, now) else { return };
            publish = prepared;
        }
        let Some(attachment) = &mut self.attachment else { return };
        let lease = self.input.lease(attachment);
        self.busy = attachment.publish_in_batch(publish, now, lease) == Admission::Busy;
    }

    /// Mounts a message, or passes it to the extension, which mounted clients cannot reach. Returns it unless it is refused
    /// or has to wait.
    #[inline(never)]
    fn prepare_publish(&mut self, mut publish: Publish, now: Instant) -> Option<Publish> {
        if self.is_mounted() {
            return self.mount_publish(publish);
        }
        let is_decided = match self.shared.extension.is_request(&publish) {
            true if !self.has_lease() => Poll::Pending,
            true => self.attachment.as_mut()?.poll_request(|| self.shared.extension.request_topics(&publish)),
            false => Poll::Ready(true),
        };
        match is_decided {
            Poll::Pending => self.defer_request(publish),
            Poll::Ready(false) => {
                self.busy = self.attachment.as_mut()?.reject_request(publish) == Admission::Busy
            }
            Poll::Ready(true) => {
                self.sequence(&mut publish, now);
                self.attachment.as_mut()?.end_request();
                return Some(publish);
            }
        }
        None
    }

    /// Stops reading at a request to the extension, until it can be authorized. A fenced connection drops all its input.
    #[cold]
    fn defer_request(&mut self, request: Publish) {
        if !self.attachment.as_ref().is_some_and(Attachment::check_fence) {
            self.cold.get_or_insert_default().waiting_request = Some(Box::new(request));
            self.busy = true;
        }
    }

    /// Retries the request that waits to be authorized.
    pub(super) fn retry_request(&mut self, now: Instant) {
        if let Some(request) = self.cold.as_mut().and_then(|cold| cold.waiting_request.take()) {
            self.publish(*request, now);
        }
    }

    /// Keeps a message in order with the client's commands for the extension, and executes it if it is one.
    #[inline(never)]
    fn sequence(&mut self, publish: &mut Publish, now: Instant) {
        let Some(attachment) = &mut self.attachment else { return };
        let new = || Box::new(self.shared.extension.sequencer());
        let sequencer = self.cold.get_or_insert_default().sequencer.get_or_insert_with(new);
        if let Some(task) = sequencer.prepare(publish, attachment, now) {
            self.responses.get_or_insert_default().push(Box::pin(async move {
                task.await;
                Input::Tick
            }));
        }
    }

    fn subscribe(&mut self, subscribe: Subscribe) {
        self.note_filters(&subscribe);
        let Some(attachment) = &mut self.attachment else { return };
        let packet_id = subscribe.packet_id;
        let reasons = attachment.subscribe(subscribe);
        let answer = async move { Input::Subscribed { packet_id, reasons: reasons.await } };
        self.responses.get_or_insert_default().push(Box::pin(answer));
    }

    fn unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let Some(attachment) = &mut self.attachment else { return };
        let packet_id = unsubscribe.packet_id;
        let reasons = attachment.unsubscribe(unsubscribe);
        let answer = async move { Input::Unsubscribed { packet_id, reasons: reasons.await } };
        self.responses.get_or_insert_default().push(Box::pin(answer));
    }

    /// Passes on the client's acknowledgment of a message from its persistent queue. The broker defers it while the
    /// node has no lease.
    fn acknowledged(&mut self, packet_id: PacketId, stage: zwerm_session::Stage) {
        let Some(attachment) = &mut self.attachment else { return };
        let stage = match stage {
            zwerm_session::Stage::Received => Stage::Received,
            zwerm_session::Stage::Done => Stage::Done,
        };
        attachment.acknowledged(packet_id, stage);
    }

    fn complete(&mut self, packet_id: PacketId) {
        if let Some(attachment) = &mut self.attachment {
            attachment.complete(packet_id);
        }
    }

    /// Returns whether a reply must wait for the lease. A process that was suspended reads its clients' packets before
    /// it learns that they have a new owner. Replies that the session generates without the broker, to a duplicate QoS
    /// 2 message or at the end of an exchange, must therefore wait like all others (P3).
    fn must_wait_for_lease(&mut self, packet: &Packet) -> bool {
        if !matches!(packet, Packet::PubRec(_) | Packet::PubRel(_) | Packet::PubComp(_)) {
            return false;
        }
        !self.has_lease() || self.has_deferred()
    }

    /// Returns whether this node has held its lease in this turn, after the last read.
    fn has_lease(&mut self) -> bool {
        self.attachment.as_ref().is_none_or(|attachment| self.input.lease(attachment).is_some())
    }

    /// Returns whether replies are waiting for the lease.
    pub(super) fn has_deferred(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.deferred.is_empty())
    }

    #[inline(always)]
    fn send_or_defer(&mut self, packet: Packet, now: Instant) {
        if self.must_wait_for_lease(&packet) {
            self.cold.get_or_insert_default().deferred.push(packet);
        } else {
            self.send(&packet, now);
        }
    }

    /// Sends the packets that were waiting for the lease.
    pub(super) fn send_deferred(&mut self, now: Instant) {
        let Some(cold) = self.cold.as_mut().filter(|cold| !cold.deferred.is_empty()) else { return };
        if self.attachment.as_ref().is_some_and(Attachment::is_serving) {
            for packet in std::mem::take(&mut cold.deferred) {
                self.send(&packet, now);
            }
        }
    }

    /// Feeds the session the broker's results for publishes and acknowledgments, each in arrival order.
    pub(super) fn take_results(&mut self, now: Instant) {
        let mut accepted = Vec::new();
        if let Some(attachment) = &mut self.attachment {
            if let Some(sequencer) = self.cold.as_mut().and_then(|cold| cold.sequencer.as_mut()) {
                sequencer.answer(attachment, now);
            }
            attachment.take_accepted(&mut accepted);
        }
        for Accepted { packet_id, reason } in accepted {
            if let Some(mut ack) = self.session.accepted(packet_id, reason) {
                if reason == ReasonCode::NotAuthorized {
                    self.add_reason_string(&mut ack);
                }
                self.send_or_defer(ack, now);
            }
            if self.session.has_output() {
                self.run_outputs(now);
            }
        }
        if self.session.is_durable() {
            self.take_commits(now);
        }
        // This comes last, because the steps above may have freed capacity.
        if self.busy && self.cold.as_ref().is_none_or(|cold| cold.waiting_request.is_none()) {
            let attachment = self.attachment.as_mut();
            self.busy = attachment.is_some_and(|attachment| attachment.poll_admission() == Admission::Busy);
            self.check_blocked(now);
        }
    }

    /// Feeds a persistent session the QoS 2 steps that its shard has committed.
    fn take_commits(&mut self, now: Instant) {
        while let Some(packet_id) = self.attachment.as_mut().and_then(Attachment::next_received) {
            self.feed(Input::Received(packet_id), now);
        }
        while let Some(packet_id) = self.attachment.as_mut().and_then(Attachment::next_withdrawn) {
            // The session does not track it, and ignores the PUBCOMP.
            self.send_or_defer(Packet::PubRel(Ack::success(packet_id)), now);
        }
        while let Some((packet_id, reason)) = self.attachment.as_mut().and_then(Attachment::next_completed) {
            self.feed(Input::Completed { packet_id, reason }, now);
        }
    }

    fn send(&mut self, packet: &Packet, now: Instant) {
        let protocol = self.session.protocol().or(self.decoder.protocol()).unwrap_or(Protocol::V311);
        let limit =
            self.session.client_maximum_packet_size().unwrap_or_else(|| self.decoder.response_limit());
        let before = self.output.len();
        match encode_within(packet, protocol, limit, self.output.tail()) {
            Ok(()) => {
                self.counts.packet_sent(&self.shared.counters);
                if let Some(stall) = self.cold.as_mut().and_then(|cold| cold.stall.as_mut()) {
                    stall.reply_bytes += self.output.len() - before;
                }
            }
            Err(error) => {
                // The reply does not fit the client's maximum packet size, and without it the client would wait
                // forever.
                debug!(peer = %self.peer, %error, "failed to encode a reply");
                self.session.handle(Input::Unsendable(packet.packet_type()), now.into_std());
            }
        }
    }
}
