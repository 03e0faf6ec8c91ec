//! Inbound message flow: duplicate detection, Receive Maximum, and acknowledgments that wait for the broker.
//!
//! SUBSCRIBE and UNSUBSCRIBE are tracked in the same table, because they share the packet ID space with PUBLISH
//! (section 2.2.1). Start at [`Session::admit`].

use std::time::Instant;

use zwerm_wire::{Ack, Packet, PacketId, PacketType, Publish, QoS, ReasonCode};

use crate::inflight::InflightTable;
use crate::reason_codes::closest_allowed;
use crate::{Cause, Output, Session};

/// The client's in-flight packet IDs, at most 65,535. Any other ID is free (S2).
#[derive(Debug, Default)]
pub(crate) struct Inbound {
    states: InflightTable<InboundIdState>,
    /// The number of entries that count toward the Receive Maximum.
    messages: u16,
    /// The number of entries waiting for the broker.
    pending: u16,
}

/// The state of an inbound packet ID.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum InboundIdState {
    /// QoS 1 PUBLISH: PUBACK follows `Accepted`.
    AtLeastOnce,
    /// QoS 2 PUBLISH: PUBREC follows `Accepted`.
    ExactlyOnce,
    /// PUBREC was sent: the client's PUBREL is awaited.
    Received,
    /// PUBREC was sent on an earlier connection. The client's send quota was reset on reconnect, so this entry does not
    /// count toward it (section 4.9).
    Resumed,
    /// PUBREL in a persistent session: PUBCOMP follows `Completed`.
    Completing,
    /// SUBSCRIBE: SUBACK follows `Subscribed`. If the session rejected any filters, holds their reason codes by
    /// position.
    Subscribe(Option<Box<[Option<ReasonCode>]>>),
    /// UNSUBSCRIBE: UNSUBACK follows `Unsubscribed`.
    Unsubscribe,
}

impl InboundIdState {
    fn is_message(&self) -> bool {
        matches!(self, Self::AtLeastOnce | Self::ExactlyOnce | Self::Received)
    }

    fn is_pending(&self) -> bool {
        !matches!(self, Self::Received | Self::Resumed)
    }

    /// Returns whether a packet ID may enter this state from `previous`, which is `None` if the ID is free.
    fn may_follow(&self, previous: Option<&Self>) -> bool {
        match self {
            Self::AtLeastOnce | Self::ExactlyOnce | Self::Subscribe(_) | Self::Unsubscribe => {
                previous.is_none()
            }
            Self::Received => matches!(previous, Some(Self::ExactlyOnce)),
            // The broker may list an ID more than once.
            Self::Resumed => matches!(previous, None | Some(Self::Resumed)),
            Self::Completing => matches!(previous, None | Some(Self::Received | Self::Resumed)),
        }
    }
}

impl Inbound {
    pub(crate) fn get(&self, packet_id: PacketId) -> Option<&InboundIdState> {
        self.states.get(packet_id)
    }

    pub(crate) fn insert(&mut self, packet_id: PacketId, state: InboundIdState) {
        debug_assert!(
            state.may_follow(self.get(packet_id)),
            "a packet ID belongs to one exchange, which skips no step (S2, S3)"
        );
        let message = state.is_message();
        let pending = state.is_pending();
        let previous = self.states.insert(packet_id, state);
        self.uncount(previous.as_ref());
        self.messages += u16::from(message);
        self.pending += u16::from(pending);
    }

    /// Returns the number of packet IDs that await PUBREL. MQTT 3.x has no limit on them.
    #[inline]
    pub(crate) fn unreleased(&self) -> usize {
        self.states.len() - usize::from(self.pending)
    }

    /// Restores the packet IDs from an earlier connection that still await PUBREL.
    pub(crate) fn resume(&mut self, received: Vec<PacketId>) {
        for packet_id in received {
            self.insert(packet_id, InboundIdState::Resumed);
        }
    }

    pub(crate) fn remove(&mut self, packet_id: PacketId) -> Option<InboundIdState> {
        let state = self.states.remove(packet_id);
        debug_assert!(state.is_some(), "only a packet ID in flight is freed (S2)");
        self.uncount(state.as_ref());
        debug_assert!(
            usize::from(self.messages.max(self.pending)) <= self.states.len(),
            "only packet IDs in flight are counted"
        );
        state
    }

    fn uncount(&mut self, state: Option<&InboundIdState>) {
        self.messages -= u16::from(state.is_some_and(InboundIdState::is_message));
        self.pending -= u16::from(state.is_some_and(InboundIdState::is_pending));
    }
}

impl Session {
    /// Returns the number of packets that the broker has not yet responded to. The driver can apply backpressure by
    /// pausing reads at a threshold. This also bounds 3.x clients, which have no Receive Maximum.
    #[must_use]
    pub fn pending(&self) -> usize {
        usize::from(self.inbound.pending)
    }

    /// Handles a PUBLISH of an [open](Self::is_open) session like [`handle`](Self::handle), but in place, because
    /// moving a packet costs more than checking it. Returns `true` instead of producing [`Output::Publish`], and then
    /// produces no other output. It has no effect on a session that is not open.
    #[inline]
    pub fn admit(&mut self, publish: &mut Publish, now: Instant) -> bool {
        if !self.is_open() {
            return false;
        }
        self.last_activity = now;
        self.try_admit(publish).unwrap_or_else(|reason| {
            self.violate(reason);
            false
        })
    }

    #[inline]
    fn try_admit(&mut self, publish: &mut Publish) -> Result<bool, ReasonCode> {
        if publish.topic_alias.is_some() || publish.topic.is_none() {
            let max_alias = self.limits.topic_alias_maximum;
            let topic =
                self.aliases_in.resolve(publish.topic.take(), publish.topic_alias.take(), max_alias)?;
            publish.topic = Some(topic);
        }
        if let Some(reason) = self.check_publish(publish) {
            return Err(reason);
        }
        let state = match publish.qos {
            QoS::AtMostOnce => return Ok(true),
            QoS::AtLeastOnce => InboundIdState::AtLeastOnce,
            QoS::ExactlyOnce => InboundIdState::ExactlyOnce,
        };
        // The decoder has already rejected a packet without an ID.
        let packet_id = publish.packet_id.ok_or(ReasonCode::ProtocolError)?;
        Ok(self.reserve_id(packet_id, state, publish.dup))
    }

    fn check_publish(&self, publish: &Publish) -> Option<ReasonCode> {
        if !publish.subscription_ids.is_empty() {
            return Some(ReasonCode::ProtocolError);
        }
        if publish.qos > self.limits.max_qos {
            return Some(ReasonCode::QoSNotSupported);
        }
        (publish.retain && !self.limits.retain_available).then_some(ReasonCode::RetainNotSupported)
    }

    /// Reserves the packet ID and returns `true` for a new message. Otherwise handles the duplicate or violation and
    /// returns `false`.
    fn reserve_id(&mut self, packet_id: PacketId, state: InboundIdState, dup: bool) -> bool {
        match (&state, self.inbound.get(packet_id)) {
            (_, None) => {
                let full = self.inbound.messages >= self.limits.receive_maximum.get();
                if full && self.is_v5() {
                    self.violate(ReasonCode::ReceiveMaximumExceeded);
                    return false;
                }
                self.inbound.insert(packet_id, state);
                return true;
            }
            // A duplicate gets another PUBREC but is not delivered again (section 4.3.3).
            (InboundIdState::ExactlyOnce, Some(InboundIdState::Received | InboundIdState::Resumed)) => {
                self.send(Packet::PubRec(Ack::success(packet_id)));
            }
            // The original is still waiting for the broker, and its acknowledgment covers this duplicate.
            (InboundIdState::ExactlyOnce, Some(InboundIdState::ExactlyOnce)) => {}
            (InboundIdState::AtLeastOnce, Some(InboundIdState::AtLeastOnce)) if dup => {}
            (_, Some(_)) => self.reject_id_in_use(packet_id, &state),
        }
        false
    }

    /// Handles a packet ID that is already in use. A 3.x client cannot be sent an error code, and a plain
    /// acknowledgment would confirm a message that was not accepted, so it is disconnected.
    fn reject_id_in_use(&mut self, packet_id: PacketId, state: &InboundIdState) {
        if !self.is_v5() {
            return self.violate(ReasonCode::PacketIdentifierInUse);
        }
        let ack = Ack { packet_id, reason: ReasonCode::PacketIdentifierInUse, properties: None };
        self.send(match state {
            InboundIdState::ExactlyOnce => Packet::PubRec(ack),
            _ => Packet::PubAck(ack),
        });
    }

    /// Handles [`Input::Accepted`](crate::Input::Accepted), but returns the PUBACK or PUBREC instead of producing it as
    /// an output. The message is never acknowledged before this (S3).
    #[inline]
    pub fn accepted(&mut self, packet_id: PacketId, reason: ReasonCode) -> Option<Packet> {
        let exactly_once = match self.inbound.get(packet_id).filter(|_| !self.is_closed())? {
            InboundIdState::AtLeastOnce => false,
            InboundIdState::ExactlyOnce => true,
            _ => return None,
        };
        let Some(reason) = self.ack_reason(reason) else {
            self.end(Cause::Violation(reason), None, None);
            return None;
        };
        if exactly_once && !reason.is_error() {
            self.inbound.insert(packet_id, InboundIdState::Received);
        } else {
            self.inbound.remove(packet_id);
        }
        let ack = Ack { packet_id, reason, properties: None };
        Some(if exactly_once { Packet::PubRec(ack) } else { Packet::PubAck(ack) })
    }

    /// Returns the reason code to acknowledge with, or `None` to close the connection. MQTT 3.x has only positive
    /// acknowledgments: an unauthorized message is acknowledged and dropped (MQTT-3.3.5-2 of 3.1.1), but any other
    /// failure must not be acknowledged, so it closes the connection.
    fn ack_reason(&self, reason: ReasonCode) -> Option<ReasonCode> {
        if reason != ReasonCode::Success && self.is_v5() {
            return Some(closest_allowed(reason, PacketType::PubAck)); // the list of PUBREC is the same
        }
        let is_acknowledged = !reason.is_error() || reason == ReasonCode::NotAuthorized;
        is_acknowledged.then_some(ReasonCode::Success)
    }

    /// Handles PUBREL (section 3.6). In a persistent session the broker publishes the message only now, and PUBCOMP
    /// waits for the result. That includes an unknown packet ID, whose message an earlier connection may have released.
    pub(crate) fn pubrel(&mut self, ack: &Ack) {
        let packet_id = ack.packet_id;
        match self.inbound.get(packet_id) {
            None | Some(InboundIdState::Received | InboundIdState::Resumed) if self.durable => {
                self.inbound.insert(packet_id, InboundIdState::Completing);
                self.emit(Output::Complete(packet_id));
            }
            Some(InboundIdState::Received | InboundIdState::Resumed) => {
                self.inbound.remove(packet_id);
                self.send_pubcomp(packet_id, ReasonCode::Success);
            }
            // This is a duplicate, and PUBCOMP is already pending.
            Some(InboundIdState::Completing) => {}
            // PUBREC has not been sent yet, or the ID belongs to another kind of packet.
            Some(_) => self.violate(ReasonCode::ProtocolError),
            None => self.send_pubcomp(packet_id, ReasonCode::PacketIdentifierNotFound),
        }
    }

    /// Handles the broker's result for a PUBREL.
    pub(crate) fn completed(&mut self, packet_id: PacketId, reason: ReasonCode) {
        if self.inbound.get(packet_id) != Some(&InboundIdState::Completing) {
            return;
        }
        if reason.is_error() && reason != ReasonCode::PacketIdentifierNotFound {
            return self.end(Cause::Kicked(reason), Some(reason), None);
        }
        self.inbound.remove(packet_id);
        self.send_pubcomp(packet_id, reason);
    }

    /// Sends PUBCOMP, which has two reason codes in 5.0 (section 3.7.2.1) and none in 3.x.
    fn send_pubcomp(&mut self, packet_id: PacketId, reason: ReasonCode) {
        debug_assert!(
            self.inbound.get(packet_id).is_none(),
            "PUBCOMP is sent only after the exchange has ended (S3)"
        );
        let reason = if reason.is_error() { self.unknown_id_reason() } else { ReasonCode::Success };
        self.send(Packet::PubComp(Ack { packet_id, reason, properties: None }));
    }
}
