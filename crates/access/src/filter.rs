//! Set operations on topic filters: containment and intersection.
//!
//! Because no topic is empty, `#` is equivalent to `+/#` in the first level and after an empty first level. Both cases
//! are normalized to the longer form ([`normalize`]), so each set of topics has exactly one filter. This leaves a lone
//! [`Level::Rest`] free to mean every topic, including `$` topics. Start at [`covers`].

use std::borrow::Cow;

/// One level of a filter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Level<'a> {
    Name(Cow<'a, str>),
    /// `+`
    Any,
    /// `#`: zero or more levels.
    Rest,
}

impl<'a> Level<'a> {
    /// Parses one level of a valid filter.
    pub(crate) fn parse(text: &'a str) -> Self {
        match text {
            "+" => Self::Any,
            "#" => Self::Rest,
            name => Self::Name(Cow::Borrowed(name)),
        }
    }

    /// Wraps one level of a topic name, which is always literal.
    pub(crate) fn name(text: &'a str) -> Self {
        Self::Name(Cow::Borrowed(text))
    }

    pub(crate) fn as_str(&self) -> &str {
        match self {
            Self::Name(name) => name,
            Self::Any => "+",
            Self::Rest => "#",
        }
    }

    /// Returns whether `+` matches this level. In the first level it does not match names starting with `$` (MQTT 5.0
    /// section 4.7.2).
    fn matches_plus(&self, first: bool) -> bool {
        !(first && self.as_str().starts_with('$'))
    }
}

/// Returns whether a `#` after the levels `before` must be normalized to `+/#`.
pub(crate) fn needs_leading_plus<'a>(mut before: impl Iterator<Item = &'a str>) -> bool {
    before.next().is_none_or(str::is_empty) && before.next().is_none()
}

/// Splits a filter into levels, in the normalized form used for comparison.
pub(crate) fn normalize(filter: &str) -> Vec<Level<'_>> {
    let mut levels: Vec<_> = filter.split('/').map(Level::parse).collect();
    if levels.last() == Some(&Level::Rest) {
        let before = levels.len() - 1;
        if needs_leading_plus(levels.iter().take(before).map(Level::as_str)) {
            levels.insert(before, Level::Any);
        }
    }
    levels
}

/// Joins levels into a filter, shortening `+/#` to `#`.
pub(crate) fn text<'a>(levels: impl Iterator<Item = &'a Level<'a>>) -> String {
    let levels: Vec<_> = levels.map(Level::as_str).collect();
    match levels.as_slice() {
        ["+", "#"] => "#".to_owned(),
        levels => levels.join("/"),
    }
}

/// Returns whether `whole` matches every topic that `part` matches. `first` is whether both start at a topic's first
/// level.
pub(crate) fn covers<'a, 'b>(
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
pub(crate) fn intersects(one: &[Level<'_>], other: &[Level<'_>], mut first: bool) -> bool {
    let mut one = one.iter();
    let mut other = other.iter();
    loop {
        match (one.next(), other.next()) {
            (Some(Level::Rest), _) | (_, Some(Level::Rest)) | (None, None) => return true,
            (Some(Level::Any), Some(level)) | (Some(level), Some(Level::Any))
                if level.matches_plus(first) => {}
            (Some(Level::Name(one)), Some(Level::Name(other))) if one == other => {}
            _ => return false,
        }
        first = false;
    }
}
