//! Lenient PEM reading, for files with a byte-order mark, UTF-16, indentation, or no newline between concatenated
//! sections.
//!
//! This module normalizes the text so that rustls can parse it, and lists the sections for error messages. Start at
//! [`Pem::read`].

use std::fmt;
use std::io;
use std::path::Path;

/// The normalized text of a PEM file, with trimmed lines.
pub(crate) struct Pem(Vec<u8>);

/// The delimiters before and after a section label.
const BEGIN: &[u8] = b"-----BEGIN ";
const DASHES: &[u8] = b"-----";

/// The UTF-8 byte-order mark, which some editors add.
const BOM: &[u8] = b"\xef\xbb\xbf";

impl Pem {
    /// Reads and normalizes a file without validating it.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) fn read(file: &Path) -> io::Result<Self> {
        std::fs::read(file).map(|bytes| Self::new(&bytes))
    }

    /// Normalizes the contents of a file.
    pub(crate) fn new(bytes: &[u8]) -> Self {
        let decoded = zwerm_credentials::text::read(bytes);
        // Keep bytes that are not text, because they may be DER.
        let text = decoded.as_ref().map_or(bytes, String::as_bytes);
        let mut lines = Vec::with_capacity(text.len() + 1);
        for line in text.split(|byte| matches!(byte, b'\n' | b'\r')) {
            let line = trim_line(line);
            // Split lines where two files were concatenated without a newline.
            let joined = line.windows(BEGIN.len()).position(|part| part == BEGIN).unwrap_or(0);
            let (before, line) = line.split_at(joined);
            for line in [trim_line(before), line].into_iter().filter(|line| !line.is_empty()) {
                lines.extend_from_slice(line);
                lines.push(b'\n');
            }
        }
        Self(lines)
    }

    /// Returns the normalized text.
    pub(crate) fn text(&self) -> &[u8] {
        &self.0
    }

    /// Returns the labels of the first few sections.
    pub(crate) fn sections(&self) -> Sections {
        let labels = self.0.split(|byte| *byte == b'\n').filter_map(|line| {
            let label = line.strip_prefix(BEGIN)?.strip_suffix(DASHES)?;
            // Escape and truncate, because the file may contain anything.
            Some(label.escape_ascii().take(MAX_LABEL_LEN).map(char::from).collect())
        });
        Sections(labels.take(MAX_LABELS).collect())
    }

    /// Returns whether the file contains an encrypted private key.
    pub(crate) fn is_encrypted(&self) -> bool {
        let mut lines = self.0.split(|byte| *byte == b'\n');
        lines.any(|line| {
            line == b"-----BEGIN ENCRYPTED PRIVATE KEY-----"
                || line.starts_with(b"Proc-Type:") && line.ends_with(b"ENCRYPTED")
        })
    }

    /// Returns whether the file starts like a DER certificate or key: an ASN.1 SEQUENCE with a long-form or indefinite
    /// length.
    pub(crate) fn is_der(&self) -> bool {
        matches!(self.0.as_slice(), [0x30, 0x80..=0x84, ..])
    }
}

/// Strips whitespace and byte-order marks from both ends of a line.
fn trim_line(line: &[u8]) -> &[u8] {
    let line = line.trim_ascii();
    let line = line.strip_prefix(BOM).unwrap_or(line);
    line.strip_suffix(BOM).unwrap_or(line).trim_ascii()
}

const MAX_LABEL_LEN: usize = 40;
const MAX_LABELS: usize = 4;

/// The section labels of a PEM file, for error messages.
#[derive(Debug)]
pub struct Sections(Vec<String>);

impl fmt::Display for Sections {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            f.write_str("found no PEM sections")
        } else {
            write!(f, "found {}", self.0.join(", "))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: &str =
        "-----BEGIN A-----\nMA==\n-----END A-----\n-----BEGIN B-----\nMQ==\n-----END B-----\n";

    fn normalized(bytes: &[u8]) -> String {
        String::from_utf8(Pem::new(bytes).text().to_vec()).unwrap()
    }

    #[test]
    fn files_are_the_same_however_they_were_saved() {
        let utf16 = |unit: fn(u16) -> [u8; 2]| {
            let text = format!("\u{feff}{PLAIN}");
            text.encode_utf16().flat_map(unit).collect::<Vec<_>>()
        };
        let cases = [
            PLAIN.into(),
            format!("\u{feff}{PLAIN}").into_bytes(),
            PLAIN.replace('\n', "\r\n").into_bytes(),
            PLAIN.replace('\n', "\r").into_bytes(),
            PLAIN.replace('\n', " \t\n  ").into_bytes(),
            PLAIN.trim_end().into(),
            // Two files with byte-order marks, the first without a final newline.
            PLAIN.replace("A-----\n-----BEGIN B", "A-----\u{feff}-----BEGIN B").into_bytes(),
            PLAIN.replace("A-----\n-----BEGIN B", "A----------BEGIN B").into_bytes(),
            utf16(u16::to_le_bytes),
            utf16(u16::to_be_bytes),
        ];
        for case in cases {
            assert_eq!(normalized(&case), PLAIN, "{}", case.escape_ascii());
        }
    }

    #[test]
    fn sections_are_listed_and_escaped() {
        let of = |text: &[u8]| Pem::new(text).sections().to_string();
        assert_eq!(of(PLAIN.as_bytes()), "found A, B");
        assert_eq!(of(b"nothing"), "found no PEM sections");
        assert_eq!(of(b"-----BEGIN \x1b[2J-----"), "found \\x1b[2J");
        assert!(Pem::new(&[0x30, 0x82, 1, 2]).is_der() && !Pem::new(PLAIN.as_bytes()).is_der());
    }
}
