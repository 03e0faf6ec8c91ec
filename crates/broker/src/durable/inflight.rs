//! The in-flight positions of a persistent queue, and their packet IDs.
//!
//! The packet ID is a function of the position, so that after a failover the new owner resends a message with the same
//! ID (MQTT 5.0 section 4.4). In-flight positions always span fewer values than there are IDs, so the function is
//! invertible. Start at [`packet_id_of`].

use std::collections::VecDeque;

use zwerm_wire::PacketId;

/// The number of packet IDs.
const PACKET_IDS: u64 = 65_535;

/// Returns the packet ID of a position. Positions start at 1.
pub(crate) fn packet_id_of(position: u64) -> PacketId {
    let index = position.saturating_sub(1) % PACKET_IDS;
    let id = u16::try_from(index + 1).ok();
    id.and_then(PacketId::new).unwrap_or(PacketId::MIN)
}

/// The capacity that is kept while nothing is in flight.
const IDLE_CAPACITY: usize = 16;

/// The packet that a position waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// PUBACK.
    Ack,
    /// PUBREC.
    Receipt,
    /// PUBCOMP.
    Completion,
}

/// Positions that were sent, or are about to be, and are not fully acknowledged.
#[derive(Debug, Default)]
pub(crate) struct InflightPositions {
    /// In ascending order. Clients acknowledge in the order of sending, so most changes are at its ends.
    positions: VecDeque<(u64, Awaited)>,
    /// The number of those that await a PUBREC.
    unreceived: usize,
}

impl InflightPositions {
    /// Returns whether this position is close enough to the oldest in-flight one that packet IDs stay unique.
    pub(crate) fn can_insert(&self, position: u64) -> bool {
        self.positions.front().is_none_or(|(oldest, _)| position.saturating_sub(*oldest) < PACKET_IDS)
    }

    /// Marks a position as in flight.
    pub(crate) fn insert(&mut self, position: u64, awaited: Awaited) {
        match self.search(position) {
            Ok(index) => {
                let (_, previous) = std::mem::replace(&mut self.positions[index], (position, awaited));
                debug_assert!(previous != Awaited::Receipt, "a connection takes each position once");
            }
            Err(index) => self.positions.insert(index, (position, awaited)),
        }
        self.unreceived += usize::from(awaited == Awaited::Receipt);
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Returns the number of QoS 2 messages without a PUBREC.
    pub(crate) fn unreceived(&self) -> usize {
        self.unreceived
    }

    /// Returns whether any position awaits a PUBREC or a PUBCOMP.
    pub(crate) fn has_qos2(&self) -> bool {
        self.positions.iter().any(|(_, awaited)| *awaited != Awaited::Ack)
    }

    /// Records the PUBREC of a position.
    pub(crate) fn received(&mut self, position: u64) {
        let Ok(index) = self.search(position) else { return };
        if let (_, awaited @ Awaited::Receipt) = &mut self.positions[index] {
            *awaited = Awaited::Completion;
            self.unreceived -= 1;
        }
    }

    /// Returns the in-flight position with this packet ID.
    pub(crate) fn position_of(&self, packet_id: PacketId) -> Option<u64> {
        let oldest = self.positions.front()?.0;
        let wanted = u64::from(packet_id.get()) - 1;
        let first = oldest.saturating_sub(1) % PACKET_IDS;
        let position = oldest + (wanted + PACKET_IDS - first) % PACKET_IDS;
        self.search(position).is_ok().then_some(position)
    }

    /// Removes a completed position. Returns what it waited for, or `None` if it was not in flight.
    pub(crate) fn remove(&mut self, position: u64) -> Option<Awaited> {
        let (_, awaited) = match self.search(position).ok()? {
            0 => self.positions.pop_front(),
            index => self.positions.remove(index),
        }?;
        self.unreceived -= usize::from(awaited == Awaited::Receipt);
        if self.positions.is_empty() {
            self.positions.shrink_to(IDLE_CAPACITY);
        }
        Some(awaited)
    }

    /// Returns the index of a position, or the index at which it belongs.
    fn search(&self, position: u64) -> Result<usize, usize> {
        if self.positions.front().is_some_and(|(first, _)| *first == position) {
            Ok(0)
        } else if self.positions.back().is_none_or(|(last, _)| *last < position) {
            Err(self.positions.len())
        } else {
            self.positions.binary_search_by_key(&position, |(position, _)| *position)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packet_ids_start_at_1_and_wrap_around() {
        for (position, id) in [(1, 1), (2, 2), (65_535, 65_535), (65_536, 1), (131_071, 1), (131_070, 65_535)]
        {
            assert_eq!(packet_id_of(position).get(), id, "position {position}");
        }
    }

    #[test]
    fn positions_may_begin_and_end_in_any_order() {
        let mut inflight = InflightPositions::default();
        // A resumed session has released positions that follow pending ones.
        inflight.insert(7, Awaited::Completion);
        inflight.insert(3, Awaited::Receipt);
        inflight.insert(5, Awaited::Receipt);
        inflight.insert(9, Awaited::Ack);
        inflight.received(5);
        inflight.received(6);
        assert_eq!(inflight.unreceived(), 1);
        let removed = [5, 4, 9, 3, 7, 7].map(|position| inflight.remove(position));
        let (completion, receipt) = (Some(Awaited::Completion), Some(Awaited::Receipt));
        assert_eq!(removed, [completion, None, Some(Awaited::Ack), receipt, completion, None]);
        assert_eq!((inflight.len(), inflight.unreceived()), (0, 0));
    }

    #[test]
    fn packet_id_maps_back_to_its_position() {
        for first in [1, 2, 65_534, 65_535, 65_536, 1_000_000] {
            let mut under_way = InflightPositions::default();
            for position in [first, first + 3, first + 65_534] {
                assert!(under_way.can_insert(position));
                under_way.insert(position, if position == first { Awaited::Receipt } else { Awaited::Ack });
            }
            assert!(!under_way.can_insert(first + 65_535));
            for position in [first, first + 3, first + 65_534] {
                assert_eq!(under_way.position_of(packet_id_of(position)), Some(position));
            }
            assert_eq!(under_way.position_of(packet_id_of(first + 4)), None);
            assert_eq!(under_way.unreceived(), 1);
            assert_eq!((under_way.remove(first), under_way.remove(first)), (Some(Awaited::Receipt), None));
            assert_eq!(under_way.unreceived(), 0);
            assert!(under_way.can_insert(first + 65_535 + 2));
        }
    }
}
