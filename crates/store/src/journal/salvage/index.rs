//! A compact sorted index from keys to the locations of their values.

/// The length of the longest key of any key space.
const MAX_KEY: usize = 17;

/// Where a value is stored.
#[derive(Debug, Clone, Copy, Default)]
#[repr(Rust, packed(4))]
pub(super) struct Location {
    /// The number of the file in [`Files`](super::input::Files).
    pub(super) file: u32,
    pub(super) offset: u64,
    pub(super) len: u32,
    /// The CRC-32 of the value.
    pub(super) checksum: u32,
}

/// A write or a deletion of one key.
#[derive(Debug, Clone, Copy)]
pub(super) struct Slot {
    key: [u8; MAX_KEY],
    key_len: u8,
    is_deletion: bool,
    pub(super) location: Location,
}

impl Slot {
    /// Creates a write, or a deletion if there is no location. Returns `None` if the key is too long for any key space.
    pub(super) fn new(key: &[u8], location: Option<Location>) -> Option<Self> {
        let mut padded = [0; MAX_KEY];
        padded.get_mut(..key.len())?.copy_from_slice(key);
        let key_len = u8::try_from(key.len()).ok()?;
        let is_deletion = location.is_none();
        Some(Self { key: padded, key_len, is_deletion, location: location.unwrap_or_default() })
    }

    pub(super) fn key(&self) -> &[u8] {
        &self.key[..usize::from(self.key_len)]
    }
}

/// The keys that have a value, in order.
#[derive(Debug)]
pub(super) struct Index(Vec<Slot>);

impl Index {
    /// Builds the index from writes and deletions in the order in which they happened.
    pub(super) fn new(mut slots: Vec<Slot>) -> Self {
        slots.sort_by(|one, other| one.key().cmp(other.key()));
        slots.dedup_by(|later, earlier| {
            let is_same_key = later.key() == earlier.key();
            if is_same_key {
                *earlier = *later;
            }
            is_same_key
        });
        slots.retain(|slot| !slot.is_deletion);
        Self(slots)
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Slot> {
        self.0.get(self.position(key)).filter(|slot| slot.key() == key)
    }

    /// Returns the slots with `from <= key < to`.
    pub(super) fn range(&self, from: &[u8], to: &[u8]) -> &[Slot] {
        self.0.get(self.position(from)..self.position(to)).unwrap_or_default()
    }

    pub(super) fn remove_range(&mut self, from: &[u8], to: &[u8]) {
        self.0.retain(|slot| !(from..to).contains(&slot.key()));
    }

    pub(super) fn into_slots(self) -> Vec<Slot> {
        self.0
    }

    fn position(&self, key: &[u8]) -> usize {
        self.0.partition_point(|slot| slot.key() < key)
    }
}
