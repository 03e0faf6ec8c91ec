//! Splits mosquitto's files into lines and words, as its own parser does.
//!
//! Start at [`read`].

use std::path::Path;

use encoding_rs::UTF_8;

use super::super::file::load;
use super::super::report::{ImportError, Location};

/// One line of a file, without its line ending.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) location: Location,
    pub(super) text: String,
    /// Whether the line is valid UTF-8. If not, `text` contains replacement characters.
    pub(super) is_utf8: bool,
}

impl Line {
    /// Fails if the line has invalid bytes, which would otherwise change a name or a password.
    pub(super) fn require_utf8(&self) -> Result<(), ImportError> {
        if self.is_utf8 {
            Ok(())
        } else {
            Err(self.location.error("is not valid UTF-8; save the file as UTF-8"))
        }
    }
}

/// Reads all lines of a file.
///
/// # Errors
/// Fails if it is unreadable or not text.
pub(super) fn read(file: &Path) -> Result<Vec<Line>, ImportError> {
    let source = Location::from_file(file);
    let bytes = load(file)?;
    lines(&source, &bytes).ok_or_else(|| source.error("is not a text file; save it as UTF-8"))
}

/// Decodes and splits a file. It accepts byte-order marks and UTF-16, which editors add and mosquitto rejects, as well
/// as Latin-1 comments, which mosquitto accepts.
fn lines(source: &Location, bytes: &[u8]) -> Option<Vec<Line>> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if text.contains('\0') || (is_malformed && encoding != UTF_8) {
        return None;
    }
    // Classic Mac files end their lines with CR only.
    let separator = if text.contains('\n') { '\n' } else { '\r' };
    let lines = (1..).zip(text.split(separator)).map(|(line, text)| Line {
        location: Location { line, ..source.clone() },
        text: text.trim_end_matches('\r').to_owned(),
        is_utf8: !(is_malformed && text.contains(char::REPLACEMENT_CHARACTER)),
    });
    Some(lines.collect())
}

/// Splits off the first word. Only spaces separate words, so a tab is part of one.
pub(super) fn split_word(text: &str) -> Option<(&str, &str)> {
    let text = text.trim_start_matches(' ');
    let (word, rest) = text.split_once(' ').unwrap_or((text, ""));
    (!word.is_empty()).then_some((word, rest))
}

/// Trims whitespace from both ends.
pub(super) fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_ascii_whitespace() || c == '\u{b}')
}

/// Parses a number like C's `atoi`: trailing text is ignored, and the result is 0 if there are no digits.
pub(super) fn number(text: &str) -> i64 {
    let text = trimmed(text);
    // mosquitto 2.1 also reads hexadecimal numbers.
    if let Some(number) = text.strip_prefix("0x").and_then(|digits| i64::from_str_radix(digits, 16).ok()) {
        return number;
    }
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let end = digits.find(|c: char| !c.is_ascii_digit()).unwrap_or(digits.len());
    let number = digits.get(..end).and_then(|digits| digits.parse::<i64>().ok()).unwrap_or_default();
    if text.starts_with('-') { -number } else { number }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(bytes: &[u8]) -> Option<Vec<String>> {
        let source = Location { file: Path::new("f").into(), line: 0 };
        lines(&source, bytes).map(|lines| lines.into_iter().map(|line| line.text).collect())
    }

    #[test]
    fn lines_are_read_however_an_editor_saved_them() {
        let plain = texts(b"user anna\ntopic a\n").unwrap();
        assert_eq!(plain, ["user anna", "topic a", ""]);
        assert_eq!(texts(b"user anna\rtopic a\r").unwrap(), plain);
        assert_eq!(texts(b"\xef\xbb\xbfuser anna\r\ntopic a\r\n").unwrap(), plain);
        let utf16: Vec<u8> =
            "\u{feff}user anna\r\ntopic a\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(texts(&utf16).unwrap(), plain);
        assert_eq!(texts(&utf16[2..]), None);
        assert_eq!(texts(&utf16[..utf16.len() - 1]), None);
        assert_eq!(texts(b"# b\xfcro\r\nuser anna\r\n").unwrap(), ["# b\u{fffd}ro", "user anna", ""]);
    }

    #[test]
    fn only_lines_with_invalid_bytes_are_marked() {
        let source = Location::from_file(Path::new("f"));
        let marks = |bytes: &[u8]| -> Vec<bool> {
            lines(&source, bytes).unwrap().iter().map(|line| line.is_utf8).collect()
        };
        assert_eq!(marks(b"# b\xfcro\nuser b\xc3\xbcro\nuser b\xfcro"), [false, true, false]);
        assert_eq!(marks(b"# b\xfcro\ruser anna"), [false, true]);
        assert_eq!(marks("user \u{fffd}".as_bytes()), [true]);
    }

    #[test]
    fn words_and_numbers_are_parsed_like_mosquitto() {
        assert_eq!(split_word("  listener  1883"), Some(("listener", " 1883")));
        assert_eq!(split_word("listener\t1883 a"), Some(("listener\t1883", "a")));
        assert_eq!(split_word("   "), None);
        let table =
            [("1883", 1883), (" 12x", 12), ("-1", -1), ("x", 0), ("", 0), ("99999999999999999999", 0)];
        for (text, expected) in table {
            assert_eq!(number(text), expected, "{text:?}");
        }
    }
}
