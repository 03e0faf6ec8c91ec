//! The position of an item in a list, and its form as a cursor. Start at [`Key`].

use serde::{Deserialize, Serialize};
use zwerm_admin::ControlError;
use zwerm_api_types::{InvalidCursor, decode_cursor, encode_cursor};

/// The size up to which a key is used as a cursor unchanged. A client ID or topic can be too long for a URL.
const MAX_SHORT_BYTES: usize = 1024;

/// Separates the parts in a cursor. No MQTT string contains it.
const SEPARATOR: &str = "\0";

/// The sort key of an item: a client ID, a client ID and a filter, or the levels of a topic. Keys are compared part by
/// part.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key(Vec<String>);

impl Key {
    pub(crate) fn new<'a>(parts: impl IntoIterator<Item = &'a str>) -> Self {
        Self(parts.into_iter().map(str::to_owned).collect())
    }

    /// Decodes the `after` parameter of the list with this name.
    pub(crate) fn from_cursor(list: &str, cursor: Option<&str>) -> Result<Option<Self>, ControlError> {
        let Some(cursor) = cursor else { return Ok(None) };
        match decode_cursor(cursor).as_deref() {
            Ok([name, parts]) if name == list => Ok(Some(Self::new(parts.split(SEPARATOR)))),
            _ => Err(invalid_cursor()),
        }
    }

    /// Encodes the key as a cursor of the list with this name.
    pub(crate) fn to_cursor(&self, list: &str) -> String {
        encode_cursor(&[list, &self.0.join(SEPARATOR)])
    }

    /// Returns one part, or the empty string if the key has fewer.
    pub(crate) fn part(&self, index: usize) -> &str {
        self.0.get(index).map_or("", String::as_str)
    }

    /// Returns the topic whose levels are the parts.
    pub(crate) fn to_topic(&self) -> String {
        self.0.join("/")
    }

    /// Returns `None` if the key is short. Otherwise returns a short key that follows nearly all keys with the same
    /// beginning.
    pub(crate) fn abbreviated(&self) -> Option<Self> {
        let mut room = MAX_SHORT_BYTES;
        for (index, part) in self.0.iter().enumerate() {
            if part.len() >= room {
                let last = format!("{}{}", part.get(..part.floor_char_boundary(room))?, char::MAX);
                return Some(Self(self.0.iter().take(index).cloned().chain([last]).collect()));
            }
            room -= part.len() + SEPARATOR.len();
        }
        None
    }
}

pub(crate) fn invalid_cursor() -> ControlError {
    ControlError::Invalid(InvalidCursor.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_valid_only_for_its_list() {
        let key = Key::new("/a//é/b/c/d/e/f/g/".split('/'));
        let cursor = key.to_cursor("retained");
        assert_eq!(Key::from_cursor("retained", Some(&cursor)).unwrap(), Some(key));
        for invalid in [&*cursor, "", "?", &encode_cursor(&["clients"])] {
            assert!(matches!(Key::from_cursor("clients", Some(invalid)), Err(ControlError::Invalid(_))));
        }
    }

    #[test]
    fn an_abbreviation_is_short_and_follows_its_key() {
        assert_eq!(Key::new(["a", "b"]).abbreviated(), None);
        let long = "é".repeat(30_000);
        let slashes = "/".repeat(60_000);
        for key in [Key::new([&*long]), Key::new(["ab", &long, "c"]), Key::new(slashes.split('/'))] {
            let short = key.abbreviated().unwrap();
            assert!(short > key && short.to_cursor("list").len() < 2 * MAX_SHORT_BYTES);
        }
    }
}
