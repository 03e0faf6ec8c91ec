//! Topic names and topic filters, validated on construction (MQTT 5.0 section 4.7).
//!
//! Start at [`TopicName::new`] and [`TopicFilter::new`].

use std::fmt;
use std::ops::Deref;

use bytestring::ByteString;
use thiserror::Error;

use crate::filter_levels::{Level, covers, intersects};

/// The reason a string is not a valid topic name or filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum TopicError {
    /// Zero characters (section 4.7.3).
    #[error("a topic must not be empty")]
    Empty,
    /// More than 65,535 bytes.
    #[error("a topic must not exceed 65535 bytes")]
    TooLong,
    /// U+0000 (section 4.7.3).
    #[error("a topic must not contain U+0000")]
    Nul,
    /// `+` or `#` in a topic name (section 4.7.1).
    #[error("a topic name must not contain a wildcard")]
    WildcardInName,
    /// A wildcard that does not fill its level, or `#` before the last level (sections 4.7.1.2, 4.7.1.3).
    #[error("a wildcard must occupy an entire level, and # must be the last level")]
    MisplacedWildcard,
    /// `$share/` without a name, with a wildcard in it, or without a filter after it (section 4.8.2).
    #[error("a shared subscription must have the form $share/name/filter")]
    BadShare,
    /// `$exclusive/` without a filter after it, or with one that is shared or exclusive itself.
    #[error(
        "an exclusive subscription must have the form $exclusive/filter, with a filter that is neither shared nor \
         exclusive"
    )]
    BadExclusive,
}

/// A topic name: 1 to 65,535 bytes of UTF-8, no wildcard, no U+0000. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicName(ByteString);

impl TopicName {
    /// Validates `text` as a topic name.
    ///
    /// # Errors
    /// Returns a [`TopicError`] if `text` is empty, is too long, or contains a wildcard or U+0000.
    pub fn new(text: impl Into<ByteString>) -> Result<Self, TopicError> {
        let text = text.into();
        Self::validate(&text)?;
        Ok(Self(text))
    }

    /// Like [`new`](Self::new), but returns the text with the error.
    pub(crate) fn try_new(text: ByteString) -> Result<Self, (TopicError, ByteString)> {
        match Self::validate(&text) {
            Ok(()) => Ok(Self(text)),
            Err(error) => Err((error, text)),
        }
    }

    #[inline(always)]
    fn validate(text: &str) -> Result<(), TopicError> {
        check_length(text)?;
        // Every PUBLISH passes through this loop. It has no early exit so that the compiler can vectorize it.
        let bad = |byte: u8| byte == 0 || byte == b'+' || byte == b'#';
        if text.bytes().fold(false, |found, byte| found | bad(byte)) {
            return Err(if has_nul(text) { TopicError::Nul } else { TopicError::WildcardInName });
        }
        Ok(())
    }

    /// Returns whether it contains a control character or a non-character, which section 1.5.4 discourages.
    #[must_use]
    pub fn has_discouraged_characters(&self) -> bool {
        self.0.bytes().any(|byte| !(b' '..=b'~').contains(&byte)) && self.0.chars().any(is_discouraged)
    }

    /// Returns the topic levels. There is at least one, and a level may be empty.
    pub fn levels(&self) -> impl Iterator<Item = &str> {
        self.0.split('/')
    }

    /// Returns whether the name starts with `$`, in which case a leading wildcard does not match it (section 4.7.2).
    #[must_use]
    pub fn is_dollar(&self) -> bool {
        self.0.starts_with('$')
    }

    /// Returns the underlying shared string.
    #[must_use]
    pub fn as_byte_string(&self) -> &ByteString {
        &self.0
    }

    /// Returns a copy with its own buffer. Use it for a name that outlives its packet, because a slice keeps the whole
    /// read buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self(ByteString::from(&*self.0))
    }
}

/// The group name of a shared subscription.
pub type ShareName = ByteString;

/// The prefix of a shared subscription (section 4.8.2).
const SHARE: &str = "$share/";
/// The prefix of an exclusive subscription, a non-standard extension that other brokers also have.
const EXCLUSIVE: &str = "$exclusive/";

/// A topic filter as a client sent it: plain, shared (`$share/name/filter`), or exclusive (`$exclusive/filter`). Cheap to
/// clone.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TopicFilter {
    text: ByteString,
    /// The offset of the part used for matching: 0, or just after `$share/name/` or `$exclusive/`.
    prefix_len: usize,
}

/// A filter split into its share name and the part used for matching.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FilterParts<'a> {
    /// The name of the group, `None` when not shared.
    pub share: Option<&'a str>,
    /// The part that is matched against topic names.
    pub filter: &'a str,
}

impl TopicFilter {
    /// Validates `text` as a topic filter.
    ///
    /// # Errors
    /// Returns a [`TopicError`] if `text` is empty, is too long, or contains U+0000, a misplaced wildcard or an invalid
    /// prefix.
    pub fn new(text: impl Into<ByteString>) -> Result<Self, TopicError> {
        let text = text.into();
        check_length(&text)?;
        if has_nul(&text) {
            return Err(TopicError::Nul);
        }
        let prefix_len = parse_prefix(&text)?;
        check_wildcards(text.get(prefix_len..).unwrap_or_default())?;
        Ok(Self { text, prefix_len })
    }

    /// Returns the full text, including any `$share/name/` or `$exclusive/` prefix.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the underlying shared string.
    #[must_use]
    pub fn as_byte_string(&self) -> &ByteString {
        &self.text
    }

    /// Returns a copy with its own buffer. Use it for a filter that outlives its packet, because a slice keeps the
    /// whole read buffer alive.
    #[must_use]
    pub fn detached(&self) -> Self {
        Self { text: ByteString::from(&*self.text), prefix_len: self.prefix_len }
    }

    /// Splits the filter into its share name and the part used for matching.
    #[must_use]
    pub fn parts(&self) -> FilterParts<'_> {
        let filter = self.text.get(self.prefix_len..).unwrap_or_default();
        let share = self.text.get(SHARE.len()..self.prefix_len.saturating_sub(1));
        FilterParts { share: share.filter(|_| self.is_shared()), filter }
    }

    /// Returns whether this is a `$share/...` filter.
    #[must_use]
    pub fn is_shared(&self) -> bool {
        self.prefix_len > 0 && self.text.starts_with(SHARE)
    }

    /// Returns whether this is an `$exclusive/...` filter, which at most one client in the cluster can hold. The prefix
    /// does not affect matching.
    #[must_use]
    pub fn is_exclusive(&self) -> bool {
        self.prefix_len > 0 && !self.is_shared()
    }

    /// Returns whether the filter contains `+` or `#`.
    #[must_use]
    pub fn has_wildcard(&self) -> bool {
        self.parts().filter.contains(['+', '#'])
    }

    /// Returns the levels of the part used for matching.
    pub fn levels(&self) -> impl Iterator<Item = &str> {
        self.parts().filter.split('/')
    }

    /// Returns whether some topic matches both filters.
    #[must_use]
    pub fn overlaps(&self, other: &Self) -> bool {
        self.is_dollar() == other.is_dollar()
            && intersects(self.levels().map(Level::parse), other.levels().map(Level::parse), true)
    }

    /// Returns whether this filter matches every topic that `other` matches.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        self.is_dollar() == other.is_dollar()
            && covers(self.levels().map(Level::parse), other.levels().map(Level::parse), true)
    }

    /// Returns whether the matching topics start with `$`. Either all of them do, or none (section 4.7.2).
    fn is_dollar(&self) -> bool {
        self.parts().filter.starts_with('$')
    }

    /// Returns whether `topic` matches, as defined in section 4.7. This is the simple, slow reference implementation
    /// that the tries are tested against.
    #[must_use]
    pub fn matches(&self, topic: &TopicName) -> bool {
        let mut filter = self.levels().peekable();
        if topic.is_dollar() && matches!(filter.peek(), Some(&"+" | &"#")) {
            return false;
        }
        let mut levels = topic.levels();
        loop {
            match (filter.next(), levels.next()) {
                (Some("#"), _) | (None, None) => return true,
                (Some("+"), Some(_)) => {}
                (Some(wanted), Some(level)) if wanted == level => {}
                _ => return false,
            }
        }
    }
}

/// Validates any prefix and returns the offset of the part used for matching.
fn parse_prefix(text: &str) -> Result<usize, TopicError> {
    let is = |prefix: &str, text: &str| text.starts_with(prefix) || Some(text) == prefix.strip_suffix('/');
    if is(SHARE, text) {
        let rest = text.get(SHARE.len()..).ok_or(TopicError::BadShare)?;
        let (name, filter) = rest.split_once('/').ok_or(TopicError::BadShare)?;
        if name.is_empty() || filter.is_empty() || name.contains(['+', '#']) || is(EXCLUSIVE, filter) {
            return Err(TopicError::BadShare);
        }
        return Ok(text.len() - filter.len());
    }
    if is(EXCLUSIVE, text) {
        let filter = text.get(EXCLUSIVE.len()..).ok_or(TopicError::BadExclusive)?;
        if filter.is_empty() || is(SHARE, filter) || is(EXCLUSIVE, filter) {
            return Err(TopicError::BadExclusive);
        }
        return Ok(EXCLUSIVE.len());
    }
    Ok(0)
}

fn check_length(text: &str) -> Result<(), TopicError> {
    if text.is_empty() {
        return Err(TopicError::Empty);
    }
    if text.len() > usize::from(u16::MAX) {
        return Err(TopicError::TooLong);
    }
    Ok(())
}

/// Returns whether `char` is a control character or non-character, which section 1.5.4 discourages.
#[must_use]
pub fn is_discouraged(char: char) -> bool {
    let code = u32::from(char);
    matches!(code, 0x01..=0x1f | 0x7f..=0x9f | 0xfdd0..=0xfdef) || code & 0xfffe == 0xfffe
}

fn has_nul(text: &str) -> bool {
    text.as_bytes().contains(&0)
}

fn check_wildcards(filter: &str) -> Result<(), TopicError> {
    let mut levels = filter.split('/').peekable();
    while let Some(level) = levels.next() {
        let last = levels.peek().is_none();
        let lone = level.len() == 1;
        if (level.contains('#') && !(lone && last)) || (level.contains('+') && !lone) {
            return Err(TopicError::MisplacedWildcard);
        }
    }
    Ok(())
}

impl Deref for TopicName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

impl fmt::Display for TopicName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}

impl fmt::Debug for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}

impl fmt::Display for TopicFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
