//! Splits byte strings into values.
//!
//! A string is split if it exceeds the value size limit, or if it contains a *part*: a range, such as a payload, that
//! is also stored elsewhere. Each part becomes a separate value, which an engine can then deduplicate. Start at
//! [`split_values`].

use std::ops::Range;

use bytes::Bytes;

use crate::{Batch, Engine};

/// The minimum size in bytes of a part that is stored as a separate value.
pub const MIN_PART_BYTES: usize = 8 << 10;

/// A function that finds the parts of a byte string that may also be stored elsewhere. It returns slices of its
/// argument, in order. Only those of at least [`MIN_PART_BYTES`] bytes are used.
pub type PartFinder = fn(&Bytes) -> Vec<Bytes>;

/// Finds no parts, for data that is never shared.
#[must_use]
pub fn no_parts(_whole: &Bytes) -> Vec<Bytes> {
    Vec::new()
}

/// Returns `parts` if the engine deduplicates values. Otherwise splitting would only add keys, so the result finds no
/// parts.
pub fn part_finder_for(engine: &dyn Engine, parts: PartFinder) -> PartFinder {
    if engine.deduplicates() { parts } else { no_parts }
}

/// Returns the byte ranges of the parts within `whole`.
#[must_use]
pub fn part_ranges(whole: &Bytes, parts: PartFinder) -> Vec<Range<usize>> {
    if whole.len() < MIN_PART_BYTES {
        return Vec::new();
    }
    let range = |part: Bytes| {
        let start = part.as_ptr().addr().checked_sub(whole.as_ptr().addr())?;
        let end = start.checked_add(part.len())?;
        (part.len() >= MIN_PART_BYTES && end <= whole.len()).then_some(start..end)
    };
    parts(whole).into_iter().filter_map(range).collect()
}

/// Splits the concatenation of `head` and `body` into values, with a boundary at both ends of each range of `body` in
/// `part_ranges`. It returns at least one value, and copies only values that overlap `head`.
#[must_use]
pub fn split_values(
    head: &[u8],
    body: &Bytes,
    part_ranges: impl IntoIterator<Item = Range<usize>>,
) -> Vec<Bytes> {
    let part_ranges = part_ranges.into_iter().map(|range| head.len() + range.start..head.len() + range.end);
    let value = |range: Range<usize>| match range.start.checked_sub(head.len()) {
        Some(start) => body.slice(start..range.end - head.len()),
        None => {
            let in_head = &head[range.start..range.end.min(head.len())];
            [in_head, &body[..range.end.saturating_sub(head.len())]].concat().into()
        }
    };
    chunk_ranges(head.len() + body.len(), part_ranges).into_iter().map(value).collect()
}

/// Returns the ranges into which `len` bytes are split.
fn chunk_ranges(len: usize, part_ranges: impl IntoIterator<Item = Range<usize>>) -> Vec<Range<usize>> {
    let mut cuts = Vec::new();
    let mut at = 0;
    let ends = part_ranges.into_iter().flat_map(|range| [range.start, range.end]).chain([len]);
    for end in ends {
        while at < end {
            let next = end.min(at + Batch::MAX_VALUE);
            cuts.push(at..next);
            at = next;
        }
    }
    debug_assert_eq!(at, len, "the values cover exactly the bytes that are split");
    if cuts.is_empty() {
        cuts.push(0..0);
    }
    cuts
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: usize = Batch::MAX_VALUE;

    /// A length, the ranges of the parts, and the expected value boundaries.
    type Case<'a> = (usize, &'a [(usize, usize)], &'a [usize]);

    #[test]
    fn parts_are_values_and_the_rest_fits() {
        let cases: [Case<'_>; 6] = [
            (0, &[], &[0]),
            (9, &[], &[9]),
            (MAX + 1, &[], &[MAX, MAX + 1]),
            (9, &[(2, 5), (5, 6)], &[2, 5, 6, 9]),
            (MAX + 9, &[(0, MAX + 9)], &[MAX, MAX + 9]),
            (2 * MAX, &[(7, MAX + 8)], &[7, MAX + 7, MAX + 8, 2 * MAX]),
        ];
        for (len, part_ranges, ends) in cases {
            let cuts = chunk_ranges(len, part_ranges.iter().map(|&(start, end)| start..end));
            assert!(cuts.iter().map(|cut| cut.start).eq([0].iter().chain(ends).copied().take(cuts.len())));
            assert!(cuts.iter().map(|cut| cut.end).eq(ends.iter().copied()), "{cuts:?}");
        }
    }

    #[test]
    fn only_the_first_value_is_copied() {
        let body = Bytes::from(vec![7; MAX + 9]);
        for range in [None, Some(3..9), Some(0..MAX + 1)] {
            let values = split_values(b"head", &body, range);
            assert_eq!(values.concat(), [&b"head"[..], &body].concat());
            let inside = body.as_ptr_range();
            assert!(values[1..].iter().all(|value| inside.contains(&value.as_ptr())));
        }
        assert_eq!(split_values(b"", &Bytes::new(), []), [""]);
        let long = vec![1; MAX + 5];
        assert_eq!(split_values(&long, &body, []).concat(), [&long[..], &body].concat());
    }

    #[test]
    fn only_large_slices_are_parts() {
        let whole = Bytes::from(vec![7; 3 * MIN_PART_BYTES]);
        let parts: PartFinder = |whole| {
            let other = Bytes::from(vec![7; MIN_PART_BYTES]);
            vec![whole.slice(1..=MIN_PART_BYTES), whole.slice(MIN_PART_BYTES + 1..2 * MIN_PART_BYTES), other]
        };
        assert!(part_ranges(&whole, parts).into_iter().eq(std::iter::once(1..MIN_PART_BYTES + 1)));
        assert!(part_ranges(&whole.slice(..9), parts).is_empty());
    }
}
