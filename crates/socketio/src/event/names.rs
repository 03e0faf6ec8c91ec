//! Percent-encoding of names for use as topic levels. `/`, `+`, `#`, `%` and control characters are written as `%XX`.
//!
//! Start at [`escaped`].

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The maximum length of a name in bytes.
const MAX_NAME_BYTES: usize = 256;

fn is_special(character: char) -> bool {
    matches!(character, '%' | '/' | '+' | '#') || character.is_control()
}

/// Encodes `name` as a topic level. Returns `None` if it is too long.
#[must_use]
pub fn escaped(name: &str) -> Option<String> {
    let mut level = String::with_capacity(name.len());
    escape(name, &mut level)?;
    Some(level)
}

/// Appends the encoded `name` to `level`. Returns `None` if it is too long.
pub(super) fn escape(name: &str, level: &mut String) -> Option<()> {
    if name.len() > MAX_NAME_BYTES {
        return None;
    }
    // Most names need no escaping. The loop has no early exit so that the compiler can vectorize it.
    let is_other = |byte: u8| !(b' '..=b'~').contains(&byte) || matches!(byte, b'%' | b'/' | b'+' | b'#');
    if !name.bytes().fold(false, |found, byte| found | is_other(byte)) {
        level.push_str(name);
        return Some(());
    }
    // The library would also encode all characters outside ASCII, which stay readable in a topic.
    for character in name.chars() {
        if is_special(character) {
            level.extend(utf8_percent_encode(character.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC));
        } else {
            level.push(character);
        }
    }
    Some(())
}

/// Decodes a topic level. Invalid escapes are kept as they are, because MQTT clients may publish to levels such as
/// `100%`.
#[must_use]
pub fn unescaped(level: &str) -> String {
    // Most names contain no escapes.
    if !level.contains('%') {
        return level.to_owned();
    }
    percent_decode_str(level).decode_utf8().map_or_else(|_| level.to_owned(), String::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn special_characters_are_percent_encoded() {
        for (name, level) in [
            ("hello", "hello"),
            ("my room", "my room"),
            ("Küche 🍳", "Küche 🍳"),
            ("a/b+c#", "a%2Fb%2Bc%23"),
            ("100%", "100%25"),
            ("a\nb\u{85}", "a%0Ab%C2%85"),
            ("", ""),
        ] {
            assert_eq!(escaped(name).as_deref(), Some(level));
            assert_eq!(unescaped(level), name);
        }
        assert_eq!(escaped(&"é".repeat(129)), None);
        for (level, name) in [("100%", "100%"), ("%zz%4", "%zz%4"), ("%FF", "%FF"), ("%+1", "%+1")] {
            assert_eq!(unescaped(level), name);
        }
    }

    proptest! {
        #[test]
        fn every_name_round_trips(name in ".{0,60}") {
            let level = escaped(&name).unwrap();
            prop_assert!(!level.contains(['/', '+', '#', '\0']));
            prop_assert_eq!(unescaped(&level), name);
        }
    }
}
