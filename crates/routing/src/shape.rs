//! Shapes and keyed hashes, which stand in for the text of a filter in a compact route.
//!
//! The *shape* of a filter is the position of its wildcards: `cmnd/a/#` and `cmnd/b/#` have the same one. Its *hash*
//! covers the shape and the literal levels. A topic is hashed once for each shape in use, leaving out the levels at
//! which the shape has a wildcard, and so has the same hash as every filter of that shape that matches it.
//!
//! Whether a filter has a shape depends on its text alone, so all nodes agree on it without asking each other, and no
//! client can use up the shapes of another. The limits below leave at most 166 shapes that can apply to one topic.
//!
//! Shapes, hashes and those limits are part of the log and snapshot formats, and must never change. Start at
//! [`RouteKey::compact`].

use std::hash::Hasher;

use zwerm_wire::TopicFilter;

use crate::destination::Interest;
use crate::presence::EventKind;

/// The maximum number of levels before the `#` of a filter without `+`. A filter without wildcards has no limit.
const MAX_PREFIX_LEVELS: usize = 16;
/// The maximum number of levels of a filter with `+`, not counting a final `#`.
const MAX_MASKED_LEVELS: usize = 8;
/// The maximum number of `+` in a filter.
const MAX_SINGLE_WILDCARDS: u32 = 2;

const LEVELS_SHIFT: u16 = 8;
const MULTI: u16 = 1 << 13;
const ONLY_QOS0: u16 = 1 << 14;
const QUEUES_QOS0: u16 = 1 << 15;

/// The positions of a filter's wildcards. Bits 0 to 7 mark the levels with `+`, bits 8 to 12 count the levels without a
/// final `#`, and bit 13 marks that `#`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Shape(u16);

impl Shape {
    /// The shape of all filters without wildcards.
    const EXACT: Self = Self(0);

    /// Returns the shape of a valid filter, or `None` if it exceeds the limits.
    fn of(filter: &str) -> Option<Self> {
        if !filter.contains(['+', '#']) {
            return Some(Self::EXACT);
        }
        let mut singles = 0_u16;
        let mut levels = 0_u16;
        let mut multi = 0;
        for level in filter.split('/') {
            match level {
                "#" => multi = MULTI,
                "+" if usize::from(levels) >= MAX_MASKED_LEVELS => return None,
                _ if usize::from(levels) >= MAX_PREFIX_LEVELS => return None,
                _ => {
                    singles |= u16::from(level == "+") << levels;
                    levels += 1;
                }
            }
        }
        Some(Self(singles | levels << LEVELS_SHIFT | multi)).filter(|shape| shape.is_valid())
    }

    fn singles(self) -> u16 {
        self.0 & 0xff
    }

    fn levels(self) -> usize {
        usize::from(self.0 >> LEVELS_SHIFT & 0x1f)
    }

    fn is_multi(self) -> bool {
        self.0 & MULTI != 0
    }

    /// Returns whether a filter within the limits has this shape.
    fn is_valid(self) -> bool {
        match self.singles() {
            0 => self == Self::EXACT || (self.is_multi() && self.levels() <= MAX_PREFIX_LEVELS),
            singles => {
                self.levels() <= MAX_MASKED_LEVELS
                    && singles >> self.levels() == 0
                    && singles.count_ones() <= MAX_SINGLE_WILDCARDS
            }
        }
    }

    /// Returns whether a filter of this shape can match a topic. `#` also matches its parent level (MQTT 5.0 section
    /// 4.7.1.2), and a leading wildcard does not match a leading `$` (section 4.7.2).
    pub(crate) fn applies_to(self, topic: &Levels<'_>) -> bool {
        if self == Self::EXACT {
            return true;
        }
        let fits = if self.is_multi() { topic.count >= self.levels() } else { topic.count == self.levels() };
        let starts_with_wildcard = self.levels() == 0 || self.singles() & 1 != 0;
        fits && !(starts_with_wildcard && topic.text.starts_with(b"$"))
    }
}

/// A topic or filter, with the positions of its first levels.
pub(crate) struct Levels<'a> {
    text: &'a [u8],
    /// The offset at which each level ends.
    ends: [usize; MAX_PREFIX_LEVELS],
    /// The number of levels. Counting stops above [`MAX_PREFIX_LEVELS`].
    count: usize,
}

impl<'a> Levels<'a> {
    pub(crate) fn new(text: &'a str) -> Self {
        let text = text.as_bytes();
        let mut ends = [text.len(); MAX_PREFIX_LEVELS];
        let mut count = 1;
        for (end, separator) in ends.iter_mut().zip(memchr::memchr_iter(b'/', text)) {
            *end = separator;
            count += 1;
        }
        Self { text, ends, count }
    }

    /// Returns the offset at which the first `levels` levels end.
    fn end_of(&self, levels: usize) -> usize {
        levels.checked_sub(1).and_then(|last| self.ends.get(last)).copied().unwrap_or(0)
    }

    fn between(&self, start: usize, end: usize) -> &[u8] {
        self.text.get(start..end).unwrap_or_default()
    }
}

/// The key of a cluster's route hashes.
///
/// The function is SipHash-2-4, so even a client that learns the key cannot choose many filters with the same hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteKey {
    key: [u64; 2],
    /// The bits of a hash that are kept.
    mask: u64,
}

impl RouteKey {
    /// Derives the key from the cluster's random ID.
    #[must_use]
    pub fn new(cluster_id: &str) -> Self {
        let half = |index| {
            let mut hasher = siphash([0, index]);
            hasher.write(cluster_id.as_bytes());
            hasher.finish()
        };
        Self { key: [half(0), half(1)], mask: u64::MAX }
    }

    /// Returns a key that keeps only the bits of `mask` in each hash, with which tests force collisions.
    #[must_use]
    pub fn with_mask(self, mask: u64) -> Self {
        Self { mask, ..self }
    }

    /// Returns the compact form of a route, whatever its number of members. Returns `None` if the route needs its text:
    /// for a shared subscription, for presence events, and for a filter that exceeds the limits on shapes.
    #[must_use]
    pub fn compact(&self, filter: &TopicFilter, interest: Interest) -> Option<CompactRoute> {
        if filter.is_shared() || EventKind::of_filter(filter).next().is_some() {
            return None;
        }
        let text = filter.parts().filter;
        let shape = Shape::of(text)?;
        let route = CompactRoute { hash: self.hash(shape, &Levels::new(text)), tag: shape.0 };
        Some(route.with_interest(interest))
    }

    /// Hashes the shape, and then the text without the contents of its `+` levels and without the part under its `#`.
    pub(crate) fn hash(&self, shape: Shape, text: &Levels<'_>) -> u64 {
        let mut hasher = siphash(self.key);
        hasher.write(&shape.0.to_le_bytes());
        let mut start = 0;
        let mut singles = shape.singles();
        while singles != 0 {
            let level = singles.trailing_zeros() as usize;
            hasher.write(text.between(start, text.end_of(level) + usize::from(level > 0)));
            start = text.end_of(level + 1);
            singles &= singles - 1;
        }
        let end = if shape == Shape::EXACT { text.text.len() } else { text.end_of(shape.levels()) };
        hasher.write(text.between(start, end));
        hasher.finish() & self.mask
    }
}

#[expect(deprecated, reason = "its replacement has no key, and may change its algorithm in any release")]
fn siphash([first, second]: [u64; 2]) -> impl Hasher {
    std::hash::SipHasher::new_with_keys(first, second)
}

/// A route without its destination, and without the text of its filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CompactRoute {
    pub(crate) hash: u64,
    /// The shape, with [`Interest::only_qos0`] in bit 14 and [`Interest::queues_qos0`] in bit 15.
    pub(crate) tag: u16,
}

impl CompactRoute {
    /// The size of an encoded route.
    pub const BYTES: usize = 10;

    /// Returns the same route with the QoS flags of `interest`.
    #[must_use]
    pub fn with_interest(self, interest: Interest) -> Self {
        let flags =
            (u16::from(interest.only_qos0) * ONLY_QOS0) | (u16::from(interest.queues_qos0) * QUEUES_QOS0);
        Self { tag: self.shape().0 | flags, ..self }
    }

    pub(crate) fn shape(self) -> Shape {
        Shape(self.tag & !(ONLY_QOS0 | QUEUES_QOS0))
    }

    pub(crate) fn interest(self) -> Interest {
        let only_qos0 = self.tag & ONLY_QOS0 != 0;
        let queues_qos0 = self.tag & QUEUES_QOS0 != 0;
        Interest { only_qos0, queues_qos0, ..Interest::new(1) }
    }

    /// Appends the hash and then the shape with its flags, both in little-endian order.
    pub fn encode(self, bytes: &mut Vec<u8>) {
        bytes.extend(self.hash.to_le_bytes());
        bytes.extend(self.tag.to_le_bytes());
    }

    /// Decodes a list of routes. Returns `None` if it is truncated, or if a shape exceeds the limits.
    #[must_use]
    pub fn decode_all(bytes: &[u8]) -> Option<Vec<Self>> {
        let (routes, []) = bytes.as_chunks::<{ Self::BYTES }>() else { return None };
        let decode = |&[ref hash @ .., low, high]: &[u8; Self::BYTES]| {
            let route = Self { hash: u64::from_le_bytes(*hash), tag: u16::from_le_bytes([low, high]) };
            route.shape().is_valid().then_some(route)
        };
        routes.iter().map(decode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compact(filter: &str) -> Option<CompactRoute> {
        RouteKey::new("golden").compact(&TopicFilter::new(filter.to_owned()).unwrap(), Interest::new(1))
    }

    /// The values come from an independent implementation of SipHash-2-4.
    #[test]
    fn hashes_and_shapes_never_change() {
        for (filter, hash, tag) in [
            ("config/pump", 0xb093_d61a_535f_c89d, 0x0000),
            ("$exclusive/config/pump", 0xb093_d61a_535f_c89d, 0x0000),
            ("#", 0x522d_5955_bf18_1152, 0x2000),
            ("cmnd/pump/#", 0x71c3_5280_ecac_47e5, 0x2200),
            ("+", 0x8faa_0047_5289_e827, 0x0101),
            ("+/ü/+/#", 0x4ee0_e8ea_4bd6_0f66, 0x2305),
            ("homie/pump/+/+/set", 0x1418_b463_7e0e_65b1, 0x050c),
        ] {
            assert_eq!(compact(filter), Some(CompactRoute { hash, tag }), "{filter}");
        }
    }

    #[test]
    fn encoding_is_pinned_and_invalid_lists_are_rejected() {
        let both = Interest { only_qos0: true, queues_qos0: true, ..Interest::new(1) };
        let route = CompactRoute { hash: 0x0807_0605_0403_0201, tag: 0x2200 }.with_interest(both);
        let mut bytes = Vec::new();
        route.encode(&mut bytes);
        assert_eq!(bytes, [1, 2, 3, 4, 5, 6, 7, 8, 0x00, 0xe2]);
        assert_eq!((CompactRoute::decode_all(&bytes), route.interest()), (Some(vec![route]), both));
        assert_eq!(CompactRoute::decode_all(&bytes[1..]), None);
        bytes[8] = 0b100;
        assert_eq!(CompactRoute::decode_all(&bytes), None, "a wildcard after the last level");
    }

    #[test]
    fn filters_that_need_their_text_have_no_compact_form() {
        let levels = |count: usize, last: &str| format!("{}{last}", "a/".repeat(count));
        for filter in
            ["$share/g/a", "$events/#", "+/+/+", &levels(8, "+"), &levels(17, "#"), &levels(7, "+/a")]
        {
            assert_eq!(compact(filter), None, "{filter}");
        }
        for filter in ["$events/mine", "+/+/#", &levels(7, "+/#"), &levels(16, "#"), &levels(500, "a")] {
            assert!(compact(filter).is_some(), "{filter}");
        }
    }

    #[test]
    fn a_topic_is_hashed_at_most_166_times() {
        let shapes = || (0..ONLY_QOS0).map(Shape).filter(|shape| shape.is_valid());
        let hashes = |levels: usize| {
            let topic = vec!["a"; levels].join("/");
            shapes().filter(|shape| shape.applies_to(&Levels::new(&topic))).count()
        };
        assert_eq!(hashes(4), 36);
        assert_eq!((1..40).map(hashes).max(), Some(166));
    }
}
