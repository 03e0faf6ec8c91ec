//! The in-flight positions of a persistent queue, and their packet IDs.
//!
//! The packet ID is a function of the position, so that after a failover the new owner resends a message with the same
//! ID (MQTT 5.0 section 4.4). In-flight positions always span fewer values than there are IDs, so the function is
//! invertible. Start at [`packet_id_of`].

use std::collections::BTreeMap;

use zwerm_wire::PacketId;

/// The number of packet IDs.
const PACKET_IDS: u64 = 65_535;

/// Returns the packet ID of a position. Positions start at 1.
pub(crate) fn packet_id_of(position: u64) -> PacketId {
    let index = position.saturating_sub(1) % PACKET_IDS;
    let id = u16::try_from(index + 1).ok();
    id.and_then(PacketId::new).unwrap_or(PacketId::MIN)
}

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
    positions: BTreeMap<u64, Awaited>,
    /// The number of those that await a PUBREC.
    unreceived: usize,
}

impl InflightPositions {
    /// Returns whether this position is close enough to the oldest in-flight one that packet IDs stay unique.
    pub(crate) fn can_insert(&self, position: u64) -> bool {
        self.positions
            .first_key_value()
            .is_none_or(|(oldest, _)| position.saturating_sub(*oldest) < PACKET_IDS)
    }

    /// Marks a position as in flight.
    pub(crate) fn insert(&mut self, position: u64, awaited: Awaited) {
        let previous = self.positions.insert(position, awaited);
        debug_assert!(previous != Some(Awaited::Receipt), "a connection takes each position once");
        self.unreceived += usize::from(awaited == Awaited::Receipt);
    }

    pub(crate) fn len(&self) -> usize {
        self.positions.len()
    }

    /// Returns the number of QoS 2 messages without a PUBREC.
    pub(crate) fn unreceived(&self) -> usize {
        self.unreceived
    }

    /// Records the PUBREC of a position.
    pub(crate) fn received(&mut self, position: u64) {
        if let Some(awaited @ Awaited::Receipt) = self.positions.get_mut(&position) {
            *awaited = Awaited::Completion;
            self.unreceived -= 1;
        }
    }

    /// Returns the positions that have QoS 2.
    pub(crate) fn qos2(&self) -> impl Iterator<Item = u64> {
        self.positions.iter().filter(|(_, awaited)| **awaited != Awaited::Ack).map(|(position, _)| *position)
    }

    /// Returns the in-flight position with this packet ID.
    pub(crate) fn position_of(&self, packet_id: PacketId) -> Option<u64> {
        let oldest = *self.positions.first_key_value()?.0;
        let wanted = u64::from(packet_id.get()) - 1;
        let first = oldest.saturating_sub(1) % PACKET_IDS;
        let position = oldest + (wanted + PACKET_IDS - first) % PACKET_IDS;
        self.positions.contains_key(&position).then_some(position)
    }

    /// Removes a completed position. Returns what it waited for, or `None` if it was not in flight.
    pub(crate) fn remove(&mut self, position: u64) -> Option<Awaited> {
        self.positions
            .remove(&position)
            .inspect(|awaited| self.unreceived -= usize::from(*awaited == Awaited::Receipt))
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
