//! Containment and intersection of topic filters, level by level. Start at [`covers`].
//!
//! These functions are for callers that build filters from levels, such as the ACL. A leading [`Level::Rest`] matches
//! `$` topics too. Other callers use [`TopicFilter::covers`](crate::TopicFilter::covers) and
//! [`TopicFilter::overlaps`](crate::TopicFilter::overlaps).

use std::borrow::{Borrow, Cow};

/// One level of a filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Level<'a> {
    /// A literal level.
    Name(Cow<'a, str>),
    /// `+`
    Any,
    /// `#`: zero or more levels.
    Rest,
}

impl<'a> Level<'a> {
    /// Parses one level of a valid filter.
    #[inline]
    #[must_use]
    pub fn parse(text: &'a str) -> Self {
        match text {
            "+" => Self::Any,
            "#" => Self::Rest,
            name => Self::Name(Cow::Borrowed(name)),
        }
    }

    /// Wraps one level of a topic name, which is always literal.
    #[inline]
    #[must_use]
    pub fn name(text: &'a str) -> Self {
        Self::Name(Cow::Borrowed(text))
    }

    /// Returns the level as it is written in a filter.
    #[inline]
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Name(name) => name,
            Self::Any => "+",
            Self::Rest => "#",
        }
    }

    /// Returns whether `+` matches this level. In the first level it does not match names starting with `$` (MQTT 5.0
    /// section 4.7.2).
    #[inline]
    fn matches_plus(&self, first: bool) -> bool {
        !(first && self.as_str().starts_with('$'))
    }
}

/// Returns whether `whole` matches every topic that `part` matches. `first` is whether both start at a topic's first
/// level.
pub fn covers<'a, 'b>(
    whole: impl IntoIterator<Item = Level<'a>>,
    part: impl IntoIterator<Item = Level<'b>>,
    mut first: bool,
) -> bool {
    let mut whole = whole.into_iter();
    let mut part = part.into_iter();
    loop {
        match (whole.next(), part.next()) {
            (Some(Level::Rest), _) | (None, None) => return true,
            (Some(Level::Any), Some(level)) if level != Level::Rest && level.matches_plus(first) => {}
            (Some(Level::Name(one)), Some(Level::Name(other))) if one == other => {}
            _ => return false,
        }
        first = false;
    }
}

/// Returns whether some topic matches both filters. `first` is whether both start at a topic's first level.
pub fn intersects<'a, 'b>(
    one: impl IntoIterator<Item = impl Borrow<Level<'a>>>,
    other: impl IntoIterator<Item = impl Borrow<Level<'b>>>,
    mut first: bool,
) -> bool {
    let mut one = one.into_iter();
    let mut other = other.into_iter();
    loop {
        match (one.next().as_ref().map(Borrow::borrow), other.next().as_ref().map(Borrow::borrow)) {
            (Some(Level::Rest), _) | (_, Some(Level::Rest)) | (None, None) => return true,
            (Some(Level::Any), Some(level)) | (Some(level), Some(Level::Any))
                if level.matches_plus(first) => {}
            (Some(Level::Name(one)), Some(Level::Name(other))) if one == other => {}
            _ => return false,
        }
        first = false;
    }
}

#[cfg(test)]
mod tests {
    use crate::TopicFilter;

    #[test]
    fn filters_are_compared_level_by_level() {
        let cases = [
            ("a/#", "a", true, true),
            ("a/+", "a/b", true, true),
            ("a/+", "a/#", true, false),
            ("a/+", "+/b", true, false),
            ("a/+", "a/b/c", false, false),
            ("a/#", "b/#", false, false),
            ("#", "$SYS/#", false, false),
            ("+/a", "$SYS/a", false, false),
            ("$SYS/#", "$SYS/+", true, true),
            ("a/+", "a/$b", true, true),
            ("#", "$share/group/a", true, true),
            ("#", "$share/group/$SYS/a", false, false),
        ];
        for (left, right, overlaps, is_covered) in cases {
            let left = TopicFilter::new(left).unwrap();
            let right = TopicFilter::new(right).unwrap();
            assert_eq!(
                (left.overlaps(&right), right.overlaps(&left)),
                (overlaps, overlaps),
                "{left} {right}"
            );
            assert_eq!(left.covers(&right), is_covered, "{left} {right}");
        }
    }
}
