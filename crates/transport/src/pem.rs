//! Lenient PEM reading, for files with a byte-order mark, UTF-16, indentation, or no newline between concatenated
//! sections.
//!
//! This module normalizes the text so that rustls can parse it, and lists the sections for error messages. Start at
//! [`Pem::read`].

use std::fmt;
use std::io;
use std::path::Path;

use encoding_rs::UTF_8;

/// The contents of a PEM file.
pub(crate) struct Pem {
    /// The trimmed lines that are not empty.
    text: String,
    is_der: bool,
}

/// The delimiters before and after a section label.
const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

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
        // Comments may be in any encoding. Inside a section, a replacement character is invalid Base64.
        let (decoded, ..) = UTF_8.decode(bytes);
        // Where files were concatenated, a section can start in the middle of a line, or after a byte-order mark.
        let separated = decoded.replace(BEGIN, &format!("\n{BEGIN}"));
        let lines = separated.split(['\n', '\r', '\u{feff}']).map(str::trim_ascii);
        Self {
            text: lines.filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect(),
            is_der: matches!(bytes, [0x30, 0x80..=0x84, ..]),
        }
    }

    /// Returns the normalized text.
    pub(crate) fn text(&self) -> &[u8] {
        self.text.as_bytes()
    }

    /// Returns the labels of the first few sections.
    pub(crate) fn sections(&self) -> Sections {
        let labels = self.text.lines().filter_map(|line| {
            let label = line.strip_prefix(BEGIN)?.strip_suffix(DASHES)?;
            // Escape and truncate, because the file may contain anything.
            Some(label.as_bytes().escape_ascii().take(MAX_LABEL_LEN).map(char::from).collect())
        });
        Sections(labels.take(MAX_LABELS).collect())
    }

    /// Returns whether the file contains an encrypted private key.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.text.lines().any(|line| {
            line == "-----BEGIN ENCRYPTED PRIVATE KEY-----"
                || line.starts_with("Proc-Type:") && line.ends_with("ENCRYPTED")
        })
    }

    /// Returns whether the file starts like a DER certificate or key: an ASN.1 SEQUENCE with a long-form or indefinite
    /// length.
    pub(crate) fn is_der(&self) -> bool {
        self.is_der
    }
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
    fn a_byte_that_is_not_text_is_harmless_only_outside_a_section() {
        use rustls::pki_types::CertificateDer;
        use rustls::pki_types::pem::PemObject as _;

        let parse = |bytes: &[u8]| CertificateDer::from_pem_slice(Pem::new(bytes).text()).ok();
        let commented = b"B\xfcro\n-----BEGIN CERTIFICATE-----\nMDEy\n-----END CERTIFICATE-----\n";
        assert_eq!(parse(commented).as_deref(), Some(&b"012"[..]));
        assert_eq!(parse(b"-----BEGIN CERTIFICATE-----\nMD\xfcEy\n-----END CERTIFICATE-----\n"), None);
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
