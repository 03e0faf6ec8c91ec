//! The in-flight table, keyed by packet ID.
//!
//! It is accessed several times per message. Nearly all senders allocate IDs in ascending order and complete them in
//! roughly the same order, so those IDs are kept in a ring and found by their offset. Any other ID goes into an ordered
//! map, which bounds what a client can achieve by choosing its IDs. Memory allocated for a burst is freed when the table
//! empties. Start at [`InflightTable`].

use std::collections::{BTreeMap, VecDeque};

use zwerm_wire::PacketId;

/// The largest capacity that an empty table retains.
const MAX_IDLE_CAPACITY: usize = 128;
/// The most unused IDs that the ring skips to reach a new one. Some clients also use up an ID for each QoS 0 message.
const MAX_GAP: usize = 8;
/// The ring has at most this many more empty slots than occupied ones when it grows.
const MAX_EXCESS_EMPTY: usize = 64;

#[derive(Debug)]
struct Table<T> {
    /// The values of consecutive IDs. The first slot is always occupied.
    ring: VecDeque<Option<(PacketId, T)>>,
    /// The ID of the first slot.
    first: u16,
    occupied: usize,
    others: BTreeMap<PacketId, T>,
}

impl<T> Default for Table<T> {
    fn default() -> Self {
        Self { ring: VecDeque::new(), first: 0, occupied: 0, others: BTreeMap::new() }
    }
}

impl<T> Table<T> {
    fn offset(&self, packet_id: PacketId) -> usize {
        packet_id.get().wrapping_sub(self.first).into()
    }

    /// Adds a value whose ID is free.
    fn add(&mut self, packet_id: PacketId, value: T) {
        debug_assert!(!self.others.contains_key(&packet_id), "a packet ID is in flight at most once (S2)");
        // One message that is never acknowledged must not keep the slots of all later ones.
        while self.ring.len() > 2 * self.occupied + MAX_EXCESS_EMPTY {
            let oldest = self.take(0);
            self.others.extend(oldest);
        }
        if self.ring.is_empty() {
            self.first = packet_id.get();
        }
        match self.offset(packet_id).checked_sub(self.ring.len()) {
            Some(gap @ ..=MAX_GAP) => {
                (0..gap).for_each(|_| self.ring.push_back(None));
                self.ring.push_back(Some((packet_id, value)));
                self.occupied += 1;
            }
            _ => drop(self.others.insert(packet_id, value)),
        }
    }

    /// Empties a slot of the ring.
    fn take(&mut self, offset: usize) -> Option<(PacketId, T)> {
        let taken = self.ring.get_mut(offset)?.take()?;
        debug_assert_eq!(self.offset(taken.0), offset, "a packet ID is in the slot at its offset");
        self.occupied -= 1;
        while self.ring.front().is_some_and(Option::is_none) {
            self.ring.pop_front();
            self.first = self.first.wrapping_add(1);
        }
        debug_assert_eq!(self.ring.is_empty(), self.occupied == 0, "only an empty ring has no occupied slot");
        Some(taken)
    }
}

/// An unordered map from packet ID to `T`. It is allocated on first use, because many clients never have anything in
/// flight.
#[derive(Debug)]
pub struct InflightTable<T>(Option<Box<Table<T>>>);

impl<T> Default for InflightTable<T> {
    fn default() -> Self {
        Self(None)
    }
}

impl<T> InflightTable<T> {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |table| table.occupied + table.others.len())
    }

    pub(crate) fn contains(&self, packet_id: PacketId) -> bool {
        self.get(packet_id).is_some()
    }

    pub(crate) fn get(&self, packet_id: PacketId) -> Option<&T> {
        let table = self.0.as_ref()?;
        match table.ring.get(table.offset(packet_id)) {
            Some(Some((_, value))) => Some(value),
            _ => table.others.get(&packet_id),
        }
    }

    fn get_mut(&mut self, packet_id: PacketId) -> Option<&mut T> {
        let table = self.0.as_mut()?;
        let offset = table.offset(packet_id);
        match table.ring.get_mut(offset) {
            Some(Some((_, value))) => Some(value),
            _ => table.others.get_mut(&packet_id),
        }
    }

    /// Inserts a value and returns the previous one, if any.
    pub fn insert(&mut self, packet_id: PacketId, value: T) -> Option<T> {
        if let Some(previous) = self.get_mut(packet_id) {
            return Some(std::mem::replace(previous, value));
        }
        self.0.get_or_insert_default().add(packet_id, value);
        None
    }

    /// Inserts a value only if the ID is free. Returns `false` if it is already in flight.
    pub(crate) fn insert_new(&mut self, packet_id: PacketId, value: T) -> bool {
        let is_free = !self.contains(packet_id);
        if is_free {
            self.0.get_or_insert_default().add(packet_id, value);
        }
        is_free
    }

    /// Removes and returns the value for `packet_id`.
    pub fn remove(&mut self, packet_id: PacketId) -> Option<T> {
        let table = self.0.as_mut()?;
        let removed = match table.take(table.offset(packet_id)) {
            Some((_, value)) => value,
            None => table.others.remove(&packet_id)?,
        };
        if table.occupied == 0 && table.others.is_empty() && table.ring.capacity() > MAX_IDLE_CAPACITY {
            self.0 = None;
        }
        Some(removed)
    }

    /// Returns all values, in no particular order.
    pub fn into_values(self) -> impl Iterator<Item = T> {
        self.0
            .into_iter()
            .flat_map(|table| table.ring.into_iter().flatten().chain(table.others).map(|(_, value)| value))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(number: u16) -> PacketId {
        PacketId::new(number).unwrap()
    }

    #[test]
    fn a_packet_id_is_reserved_only_once() {
        let mut table = InflightTable::default();
        assert!(table.insert_new(id(7), 'a') && !table.insert_new(id(7), 'b'));
        assert_eq!((table.get(id(7)), table.len()), (Some(&'a'), 1));
        assert_eq!(table.insert(id(7), 'c'), Some('a'));
        assert_eq!((table.remove(id(7)), table.remove(id(7))), (Some('c'), None));
        assert!(!table.contains(id(7)));
    }

    #[test]
    fn memory_is_freed_after_a_burst() {
        let mut table = InflightTable::default();
        for number in 1..=u16::MAX {
            table.insert(id(number), ());
        }
        for number in 1..=u16::MAX {
            table.remove(id(number));
        }
        assert!(table.0.is_none());
    }

    #[test]
    fn an_unacknowledged_id_does_not_make_the_ring_grow() {
        let mut table = InflightTable::default();
        table.insert(id(1), 1);
        for number in (2..=u16::MAX).chain(2..1_000) {
            assert!(table.insert_new(id(number), number));
            assert_eq!(table.remove(id(number)), Some(number));
        }
        assert!(table.0.as_ref().unwrap().ring.capacity() <= MAX_IDLE_CAPACITY);
        assert_eq!(table.into_values().collect::<Vec<_>>(), [1]);
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_map(
            start in prop_oneof![1..100_u16, 65_400..=u16::MAX],
            steps in prop::collection::vec((0..4_u8, prop_oneof![8 => 0..12_u16, 1 => any::<u16>()]), 0..600),
        ) {
            let mut table = InflightTable::default();
            let mut model = BTreeMap::new();
            let mut last = start;
            for (value, (operation, distance)) in steps.into_iter().enumerate() {
                let earlier = id(last.wrapping_sub(distance).max(1));
                match operation {
                    0 => {
                        last = last.wrapping_add(distance).max(1);
                        prop_assert_eq!(table.insert(id(last), value), model.insert(id(last), value));
                    }
                    1 if distance == 1 => {
                        let is_new = *model.entry(earlier).or_insert(value) == value;
                        prop_assert_eq!(table.insert_new(earlier, value), is_new);
                    }
                    _ => prop_assert_eq!(table.remove(earlier), model.remove(&earlier)),
                }
                prop_assert_eq!((table.len(), table.get(earlier)), (model.len(), model.get(&earlier)));
            }
            prop_assert!(model.iter().all(|(packet_id, value)| table.get(*packet_id) == Some(value)));
            prop_assert_eq!(table.into_values().count(), model.len());
        }
    }
}
