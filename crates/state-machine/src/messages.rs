//! Reference counts for a shard's messages, by message number. A message body is held only until the effects are taken.
//!
//! Most messages have one or a few references, and live numbers are close together. So 64 numbers share a block with a
//! bitmap of the live ones, and only those with several references store a count. Start at [`Messages`].

use std::sync::Arc;

use zwerm_routing::SmallMap;

use crate::records::Message;

/// The number of message numbers per block.
const BLOCK_SIZE: u64 = 64;

/// The reference counts of messages. Numbers are never reused. Cloning is O(1) once the effects are taken.
#[derive(Debug, Clone, Default)]
pub(crate) struct Messages {
    /// The last number assigned. Numbers start at 1.
    last: u64,
    blocks: SmallMap<u64, Block>,
    stored: Vec<(u64, Message)>,
    deleted: Vec<u64>,
}

#[derive(Debug, Clone)]
struct Block {
    /// One bit per number, set while it is referenced.
    referenced: u64,
    /// The counts of numbers with several references, sorted by offset in the block.
    counts: Option<Arc<Vec<(u8, u32)>>>,
}

impl Messages {
    /// Returns the number that the next message gets.
    pub(crate) fn next(&self) -> u64 {
        self.last + 1
    }

    /// Adds a reference to a message.
    pub(crate) fn add_reference(&mut self, number: u64) {
        debug_assert!(
            (1..=self.next()).contains(&number),
            "only an assigned number or the next one is referenced"
        );
        let (block, offset) = locate(number);
        if let Some(found) = self.blocks.get_mut(&block) {
            found.add(offset);
        } else {
            self.blocks.insert(block, Block { referenced: 1 << offset, counts: None });
        }
    }

    /// Stores a message under the [`next`](Self::next) number. Add its references first.
    pub(crate) fn store(&mut self, message: &Message) {
        self.last += 1;
        self.stored.push((self.last, message.clone()));
    }

    /// Stores a message with one reference, and returns its number.
    pub(crate) fn store_referenced(&mut self, message: &Message) -> u64 {
        let number = self.next();
        self.add_reference(number);
        self.store(message);
        number
    }

    /// Removes a reference to a message.
    pub(crate) fn release(&mut self, number: u64) {
        let (block, offset) = locate(number);
        let found = self.blocks.get_mut(&block).filter(|found| found.has(offset));
        debug_assert!(found.is_some(), "a message is released no more often than it is referenced");
        let Some(found) = found else { return };
        if found.remove(offset) {
            self.deleted.push(number);
        }
        if found.referenced == 0 {
            self.blocks.remove(&block);
        }
    }

    pub(crate) fn is_referenced(&self, number: u64) -> bool {
        let (block, offset) = locate(number);
        self.blocks.get(&block).is_some_and(|found| found.has(offset))
    }

    /// Returns the referenced numbers from `from` on, ascending.
    pub(crate) fn numbers(&self, from: u64) -> impl Iterator<Item = u64> {
        let numbers = self.blocks.starting_at(&locate(from).0).flat_map(|(block, found)| {
            let offsets = (0..64u8).filter(|offset| found.has(*offset));
            offsets.map(move |offset| block * BLOCK_SIZE + u64::from(offset))
        });
        numbers.skip_while(move |number| *number < from)
    }

    /// Returns the number of referenced messages.
    pub(crate) fn len(&self) -> u64 {
        self.blocks.iter().map(|(_, found)| u64::from(found.referenced.count_ones())).sum()
    }

    /// Returns the messages to store and the numbers to delete since the last call.
    pub(crate) fn take_effects(&mut self) -> (Vec<(u64, Message)>, Vec<u64>) {
        debug_assert!(
            !self.is_referenced(self.next()),
            "a command stores every new message that it references"
        );
        let mut deleted = std::mem::take(&mut self.deleted);
        deleted.sort_unstable();
        let mut stored = std::mem::take(&mut self.stored);
        // The numbers removed here stay in `deleted`, because a replica that replays the log may have them on disk
        // from before its restart.
        stored.retain(|(number, _)| deleted.binary_search(number).is_err());
        (stored, deleted)
    }

    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    pub(crate) fn restore_last(&mut self, last: u64) {
        self.last = last;
    }

    /// Returns every number with its reference count.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, u32)> {
        self.blocks.iter().flat_map(|(block, found)| {
            let offsets = (0..64u8).filter(|offset| found.has(*offset));
            offsets.map(move |offset| (block * BLOCK_SIZE + u64::from(offset), found.count(offset)))
        })
    }
}

fn locate(number: u64) -> (u64, u8) {
    (number / BLOCK_SIZE, (number % BLOCK_SIZE) as u8)
}

impl Block {
    fn has(&self, offset: u8) -> bool {
        self.referenced & (1 << offset) != 0
    }

    /// Returns the reference count of a number that is known to be referenced.
    fn count(&self, offset: u8) -> u32 {
        let counts = self.counts.as_deref().map_or(&[][..], Vec::as_slice);
        let found = counts.binary_search_by_key(&offset, |(at, _)| *at).ok();
        found.and_then(|found| counts.get(found)).map_or(1, |(_, count)| *count)
    }

    fn add(&mut self, offset: u8) {
        if !self.has(offset) {
            self.referenced |= 1 << offset;
            return;
        }
        let count = self.count(offset).saturating_add(1);
        let counts = Arc::make_mut(self.counts.get_or_insert_default());
        match counts.binary_search_by_key(&offset, |(at, _)| *at) {
            Err(gap) => counts.insert(gap, (offset, count)),
            Ok(found) => {
                if let Some((_, old)) = counts.get_mut(found) {
                    *old = count;
                }
            }
        }
    }

    /// Removes an existing reference. Returns true if it was the last.
    fn remove(&mut self, offset: u8) -> bool {
        let counts = self.counts.as_mut();
        let found = counts.and_then(|counts| {
            let found = counts.binary_search_by_key(&offset, |(at, _)| *at).ok()?;
            Some((Arc::make_mut(counts), found))
        });
        let Some((counts, found)) = found else {
            self.referenced &= !(1 << offset);
            return true;
        };
        if let Some((_, count)) = counts.get_mut(found).filter(|(_, count)| *count > 2) {
            *count -= 1;
            return false;
        }
        counts.remove(found);
        if counts.is_empty() {
            self.counts = None;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "released no more often than it is referenced")]
    fn releasing_a_message_too_often_is_detected() {
        let mut messages = Messages::default();
        let number = messages.store_referenced(&Message::default());
        messages.release(number);
        messages.release(number);
    }

    proptest! {
        #[test]
        fn message_is_referenced_until_the_last_release(
            steps in prop::collection::vec((0u32..4, 1u64..200), 0..300),
        ) {
            let mut messages = Messages::default();
            let mut model: BTreeMap<u64, u32> = BTreeMap::new();
            let mut gone = Vec::new();
            for (references, number) in steps {
                let number = number.min(messages.last());
                if references > 0 {
                    let next = messages.next();
                    (0..references).for_each(|_| messages.add_reference(next));
                    messages.store(&Message::default());
                    model.insert(next, references);
                } else if let Some(count) = model.get_mut(&number) {
                    messages.release(number);
                    *count -= 1;
                    if *count == 0 {
                        model.remove(&number);
                        gone.push(number);
                    }
                }
                prop_assert_eq!(messages.is_referenced(number), model.contains_key(&number));
            }
            prop_assert!(messages.iter().eq(model.iter().map(|(number, count)| (*number, *count))));
            for from in [0, 1, 63, 64, 100] {
                prop_assert!(messages.numbers(from).eq(model.range(from..).map(|(number, _)| *number)));
            }
            prop_assert_eq!(messages.len(), model.len() as u64);
            let (stored, deleted) = messages.take_effects();
            gone.sort_unstable();
            prop_assert_eq!(deleted, gone);
            prop_assert!(stored.iter().map(|(number, _)| number).eq(model.keys()));
        }
    }
}
