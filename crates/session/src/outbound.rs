//! Outbound message flow: packet ID allocation, the in-flight window, and the client's acknowledgments.
//!
//! Only packet IDs are tracked here; the driver holds the messages. Start at [`Outbound::deliver`].

use std::vec;

use zwerm_wire::{Ack, Packet, PacketId, QoS, ReasonCode};

use crate::inflight::InflightTable;
use crate::{Output, Stage};

/// The result of an acknowledgment from the client: the output that it causes, if any, or a protocol violation.
pub(crate) type AckOutcome = Result<Option<Output>, ReasonCode>;

/// The packet IDs in flight to the client. Any other ID is free (S2).
#[derive(Debug)]
pub(crate) struct Outbound {
    sent: InflightTable<OutboundIdState>,
    limit: u16,
    /// The number of QoS 2 entries in `sent` that precede PUBREL, and (in the next field) its limit. A 3.x client gives
    /// up a message when it reads the PUBREL, so the next PUBLISH may follow in the same write.
    exactly_once: u16,
    exactly_once_limit: u16,
    last: PacketId,
    /// The PUBRELs from an earlier connection that remain to be resent. Boxed because few sessions have any.
    resumed: Option<Box<vec::IntoIter<PacketId>>>,
}

/// The state of an outbound packet ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutboundIdState {
    /// QoS 1 PUBLISH sent; awaiting PUBACK.
    AtLeastOnce,
    /// QoS 2 PUBLISH sent; awaiting PUBREC.
    ExactlyOnce,
    /// PUBREC received; awaiting the broker's commit before PUBREL is sent. Persistent sessions only.
    Receiving,
    /// PUBREL sent; awaiting PUBCOMP.
    Released,
}

impl OutboundIdState {
    /// Returns the initial state for a PUBLISH with this QoS, or `None` for QoS 0.
    fn for_qos(qos: QoS) -> Option<Self> {
        match qos {
            QoS::AtMostOnce => None,
            QoS::AtLeastOnce => Some(Self::AtLeastOnce),
            QoS::ExactlyOnce => Some(Self::ExactlyOnce),
        }
    }
}

impl Default for Outbound {
    fn default() -> Self {
        Self {
            sent: InflightTable::default(),
            limit: 0,
            exactly_once: 0,
            exactly_once_limit: 0,
            last: PacketId::MAX,
            resumed: None,
        }
    }
}

impl Outbound {
    /// Opens a window of `limit` messages, of which at most `exactly_once_limit` may be QoS 2.
    pub(crate) fn open(&mut self, limit: u16, exactly_once_limit: u16) {
        self.limit = limit;
        self.exactly_once_limit = limit.min(exactly_once_limit);
    }

    /// Restores the packet IDs from an earlier connection that await PUBCOMP. They count toward the window and may
    /// exceed it.
    pub(crate) fn resume(&mut self, mut released: Vec<PacketId>) {
        debug_assert_eq!(self.sent.len(), 0, "packet IDs are restored before any is allocated");
        released.retain(|packet_id| self.sent.insert(*packet_id, OutboundIdState::Released).is_none());
        self.resumed = (!released.is_empty()).then(|| Box::new(released.into_iter()));
    }

    /// Discards the PUBRELs that have not been resent.
    pub(crate) fn clear_resumed(&mut self) {
        self.resumed = None;
    }

    /// Returns the number of free slots, assuming that every further message is QoS 2.
    pub(crate) fn window(&self) -> usize {
        let exactly_once = self.exactly_once_limit.saturating_sub(self.exactly_once);
        usize::from(self.limit).saturating_sub(self.sent.len()).min(exactly_once.into())
    }

    fn reserve(&mut self, packet_id: PacketId, sent: OutboundIdState) -> bool {
        let is_new = self.sent.insert_new(packet_id, sent);
        self.exactly_once += u16::from(is_new && sent != OutboundIdState::AtLeastOnce);
        debug_assert!(
            self.sent.len() <= usize::from(self.limit) && self.exactly_once <= self.exactly_once_limit,
            "a new message never exceeds the window"
        );
        is_new
    }

    fn remove(&mut self, packet_id: PacketId) {
        let removed = self.sent.remove(packet_id);
        debug_assert!(removed.is_some(), "only a packet ID in flight is freed (S2)");
        self.uncount(removed);
    }

    /// Records that PUBREL is sent.
    fn release(&mut self, packet_id: PacketId) {
        let previous = self.sent.insert(packet_id, OutboundIdState::Released);
        debug_assert!(
            previous.is_some_and(|state| state != OutboundIdState::AtLeastOnce),
            "PUBREL is sent only for a QoS 2 message in flight"
        );
        self.uncount(previous);
    }

    fn uncount(&mut self, state: Option<OutboundIdState>) {
        let is_counted = matches!(state, Some(OutboundIdState::ExactlyOnce | OutboundIdState::Receiving));
        self.exactly_once -= u16::from(is_counted);
        debug_assert!(
            usize::from(self.exactly_once) <= self.sent.len(),
            "only messages in flight are counted"
        );
    }

    /// Returns the next free packet ID in round-robin order, so that an ID is not reused right after its
    /// acknowledgment.
    fn allocate(&mut self) -> PacketId {
        loop {
            // The loop terminates: the window has at most 65,535 slots and is not full, so an ID is free.
            self.last = self.last.checked_add(1).unwrap_or(PacketId::MIN);
            if !self.sent.contains(self.last) {
                return self.last;
            }
        }
    }

    /// Returns the size of the window.
    pub(crate) fn limit(&self) -> u16 {
        self.limit
    }

    pub(crate) fn exactly_once_limit(&self) -> u16 {
        self.exactly_once_limit
    }

    /// Returns the number of packet IDs in flight.
    pub(crate) fn inflight(&self) -> usize {
        self.sent.len()
    }

    /// Reserves a window slot and a free packet ID. Returns `None` for QoS 0, or if the window is full.
    pub(crate) fn deliver(&mut self, qos: QoS) -> Option<PacketId> {
        let sent = OutboundIdState::for_qos(qos)?;
        if self.window() == 0 {
            return None;
        }
        let packet_id = self.allocate();
        let is_new = self.reserve(packet_id, sent);
        debug_assert!(is_new, "an allocated packet ID is free (S2)");
        Some(packet_id)
    }

    /// Reserves a window slot for `packet_id`. Returns `false` for QoS 0, if the window is full, or if the ID is in
    /// flight.
    pub(crate) fn deliver_as(&mut self, packet_id: PacketId, qos: QoS) -> bool {
        let Some(sent) = OutboundIdState::for_qos(qos) else { return false };
        self.window() > 0 && self.reserve(packet_id, sent)
    }

    /// Returns the next PUBREL to resend from an earlier connection.
    pub(crate) fn next_resumed(&mut self) -> Option<Output> {
        let next = self.resumed.as_mut()?.next();
        if next.is_none() {
            self.clear_resumed();
        }
        Some(Output::Send(Packet::PubRel(Ack::success(next?))))
    }

    /// Frees a packet ID whose delivery is finished. Only a persistent session reports that to the broker.
    fn finish_delivery(&mut self, packet_id: PacketId, durable: bool) -> Option<Output> {
        self.remove(packet_id);
        if durable { Some(Output::Acknowledged { packet_id, stage: Stage::Done }) } else { None }
    }

    /// Handles PUBACK, which completes QoS 1 regardless of its reason code (section 3.4).
    pub(crate) fn puback(&mut self, ack: &Ack, durable: bool) -> AckOutcome {
        match self.sent.get(ack.packet_id) {
            Some(OutboundIdState::AtLeastOnce) => Ok(self.finish_delivery(ack.packet_id, durable)),
            Some(OutboundIdState::ExactlyOnce | OutboundIdState::Receiving | OutboundIdState::Released) => {
                Err(ReasonCode::ProtocolError)
            }
            // An unknown ID may be left over from an earlier connection, so it is ignored.
            None => Ok(None),
        }
    }

    /// Handles PUBREC by sending PUBREL, or by ending the exchange if it carries an error (section 3.5). `unknown_id_reason`
    /// is the reason code to send if the packet ID is not in flight.
    ///
    /// A persistent session sends PUBREL only after the broker has committed the PUBREC. After PUBREL the client treats
    /// the next PUBLISH with this ID as a new message, so the message must never be resent.
    pub(crate) fn pubrec(&mut self, ack: &Ack, durable: bool, unknown_id_reason: ReasonCode) -> AckOutcome {
        let packet_id = ack.packet_id;
        let reason = match self.sent.get(packet_id) {
            Some(OutboundIdState::AtLeastOnce) => return Err(ReasonCode::ProtocolError),
            Some(OutboundIdState::ExactlyOnce) if ack.reason.is_error() => {
                return Ok(self.finish_delivery(packet_id, durable));
            }
            Some(OutboundIdState::ExactlyOnce) if durable => {
                self.sent.insert(packet_id, OutboundIdState::Receiving);
                return Ok(Some(Output::Acknowledged { packet_id, stage: Stage::Received }));
            }
            // This is a duplicate, and PUBREL is already pending.
            Some(OutboundIdState::Receiving) => return Ok(None),
            Some(OutboundIdState::ExactlyOnce | OutboundIdState::Released) => {
                debug_assert!(
                    !durable || self.sent.get(packet_id) == Some(&OutboundIdState::Released),
                    "a persistent session sends no PUBREL before `Received` (S3)"
                );
                self.release(packet_id);
                ReasonCode::Success
            }
            None if ack.reason.is_error() => return Ok(None),
            // The message may still be resent, and after a PUBREL the client would treat it as a new one.
            None if durable => return Ok(None),
            None => unknown_id_reason,
        };
        Ok(Some(Output::Send(Packet::PubRel(Ack { packet_id, reason, properties: None }))))
    }

    /// Returns the PUBREL to send now that the broker has committed the PUBREC, if the packet ID is waiting for that.
    pub(crate) fn received(&mut self, packet_id: PacketId) -> Option<Packet> {
        if self.sent.get(packet_id) != Some(&OutboundIdState::Receiving) {
            return None;
        }
        self.release(packet_id);
        Some(Packet::PubRel(Ack::success(packet_id)))
    }

    /// Handles PUBCOMP, which completes QoS 2 (section 3.7).
    pub(crate) fn pubcomp(&mut self, ack: &Ack, durable: bool) -> AckOutcome {
        match self.sent.get(ack.packet_id) {
            Some(OutboundIdState::Released) => Ok(self.finish_delivery(ack.packet_id, durable)),
            Some(
                OutboundIdState::AtLeastOnce | OutboundIdState::ExactlyOnce | OutboundIdState::Receiving,
            ) => Err(ReasonCode::ProtocolError),
            None => Ok(None),
        }
    }
}
