//! A model of a disk's contents, and of the writes that a power cut can revert.
//!
//! Start at `Sectors::cut`.

use std::collections::{BTreeMap, HashMap};

/// The size of a sector in bytes. Each sector is written atomically.
pub(crate) const SECTOR_SIZE: usize = 512;

type Sector = Box<[u8; SECTOR_SIZE]>;

/// The sectors of a disk, including the previous contents of those written since the last flush.
#[derive(Debug, Default)]
pub(crate) struct Sectors {
    /// The sectors by number. A sector that was never written reads as zeros.
    written: HashMap<u64, Sector>,
    /// The previous contents of the sectors that were written since the last flush.
    before: BTreeMap<u64, Option<Sector>>,
}

impl Sectors {
    /// Reads `len` bytes starting at sector `first`. A partial sector at the end is left as zeros.
    pub(crate) fn read(&self, first: u64, len: usize) -> Vec<u8> {
        let mut bytes = vec![0; len];
        for (number, part) in (first..).zip(bytes.as_chunks_mut::<SECTOR_SIZE>().0) {
            if let Some(sector) = self.written.get(&number) {
                part.copy_from_slice(&**sector);
            }
        }
        bytes
    }

    /// Writes whole sectors, starting at sector `first`.
    pub(crate) fn write(&mut self, first: u64, bytes: &[u8]) {
        let (sectors, _) = bytes.as_chunks::<SECTOR_SIZE>();
        for (number, sector) in (first..).zip(sectors) {
            let old = self.written.insert(number, Box::new(*sector));
            self.before.entry(number).or_insert(old);
        }
    }

    /// Makes all previous writes durable.
    pub(crate) fn flush(&mut self) {
        self.before.clear();
    }

    /// Simulates a power cut, in which `is_lost` decides for each unflushed sector whether it is reverted. Returns the
    /// number of reverted sectors.
    pub(crate) fn cut(&mut self, mut is_lost: impl FnMut() -> bool) -> usize {
        let mut lost = 0;
        for (number, old) in std::mem::take(&mut self.before) {
            if !is_lost() {
                continue;
            }
            lost += 1;
            match old {
                Some(sector) => drop(self.written.insert(number, sector)),
                None => drop(self.written.remove(&number)),
            }
        }
        lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(byte: u8) -> [u8; SECTOR_SIZE] {
        [byte; SECTOR_SIZE]
    }

    #[test]
    fn cut_reverts_unflushed_sectors_independently() {
        let mut disk = Sectors::default();
        disk.write(5, &[all(1), all(2)].concat());
        disk.flush();
        disk.write(6, &[all(3), all(4)].concat());
        disk.write(6, &all(5));
        assert_eq!(disk.read(5, 3 * SECTOR_SIZE), [all(1), all(5), all(4)].concat());
        let mut losses = [true, false].into_iter();
        assert_eq!(disk.cut(|| losses.next().unwrap()), 1);
        assert_eq!(disk.read(5, 3 * SECTOR_SIZE), [all(1), all(2), all(4)].concat());
        disk.write(7, &all(6));
        assert_eq!(disk.cut(|| true), 1);
        assert_eq!(disk.read(7, SECTOR_SIZE), all(4), "a sector that survived a cut must be durable");
        assert_eq!(disk.cut(|| true), 0);
        assert_eq!(disk.read(8, SECTOR_SIZE), all(0));
    }
}
