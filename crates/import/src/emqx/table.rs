//! Reads the rows of a table in an export, which is a log file written by Mnesia.
//!
//! The file has an 8-byte header. Each entry consists of its length (4 bytes, big-endian), the magic `bWLA`, a 16-byte
//! checksum of the length if that is at least 65,528, and the value in the external term format. The first entries
//! describe the table. Start at [`Rows::new`].

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use thiserror::Error;

use super::external::{TermError, read};
use super::term::Term;

/// The maximum size of an entry. EMQX's largest packet is 256 MB.
const MAX_ENTRY_BYTES: u32 = 256 << 20;
/// The length from which an entry is preceded by a checksum.
const CHECKSUM_THRESHOLD: u32 = 65_528;

/// The reason why a table cannot be read.
#[derive(Debug, Error)]
pub(super) enum TableError {
    #[error("is not an EMQX 5 table: invalid header")]
    Header,
    #[error("the value at byte {0} has an invalid magic number")]
    Magic(u64),
    #[error("the value at byte {0} is longer than 256 MiB")]
    TooLong(u64),
    #[error("the value at byte {at} cannot be read: {error}")]
    Term { at: u64, error: TermError },
    #[error("cannot be read: {0}")]
    Io(#[from] io::Error),
}

/// An iterator over rows. Each row is the fields of a record, starting with the table name.
pub(super) struct Rows<R> {
    reader: R,
    at: u64,
}

impl<R: Read> Rows<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// Fails if the file is not a Mnesia log.
    pub(super) fn new(mut reader: R) -> Result<Self, TableError> {
        let mut header = [0; 8];
        reader.read_exact(&mut header).map_err(|_| TableError::Header)?;
        // The other four bytes only indicate whether the log was closed.
        if header.starts_with(&[1, 2, 3, 4]) { Ok(Self { reader, at: 8 }) } else { Err(TableError::Header) }
    }

    /// Returns the next entry, or `None` at the end.
    fn value(&mut self) -> Result<Option<Term>, TableError> {
        let at = self.at;
        let mut length = [0; 4];
        if self.reader.read(&mut length[..1])? == 0 {
            return Ok(None);
        }
        self.reader.read_exact(&mut length[1..])?;
        let length = u32::from_be_bytes(length);
        let mut magic = [0; 4];
        self.reader.read_exact(&mut magic)?;
        if magic != *b"bWLA" {
            return Err(TableError::Magic(at));
        }
        if length > MAX_ENTRY_BYTES {
            return Err(TableError::TooLong(at));
        }
        let checksum_len = if length >= CHECKSUM_THRESHOLD { 16 } else { 0 };
        self.reader.read_exact(&mut [0; 16][..checksum_len])?;
        let value = self.bytes(length.into())?;
        self.at += 8 + u64::from(length) + checksum_len as u64;
        read(value).map(Some).map_err(|error| TableError::Term { at, error })
    }

    /// Reads `length` bytes. The buffer grows with the actual data, because the declared length is untrusted.
    fn bytes(&mut self, length: u64) -> io::Result<Bytes> {
        let mut bytes = Vec::new();
        let read = self.reader.by_ref().take(length).read_to_end(&mut bytes)?;
        if u64::try_from(read).ok() != Some(length) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(bytes.into())
    }
}

impl<R: Read> Iterator for Rows<R> {
    type Item = Result<Vec<Term>, TableError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.value() {
                Ok(Some(Term::Tuple(fields))) => {
                    let kind = fields.first().and_then(Term::atom);
                    if !matches!(kind, Some("log_header" | "schema")) {
                        return Some(Ok(fields));
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn log(values: &[&[u8]]) -> Vec<u8> {
        let mut log = b"\x01\x02\x03\x04\x63\x58\x4d\x0b".to_vec();
        for value in values {
            let length = u32::try_from(value.len()).unwrap();
            log.extend_from_slice(&length.to_be_bytes());
            log.extend_from_slice(b"bWLA");
            log.extend_from_slice(&[7; 16][..if length >= CHECKSUM_THRESHOLD { 16 } else { 0 }]);
            log.extend_from_slice(value);
        }
        log
    }

    fn rows(log: &[u8]) -> Result<Vec<Vec<Term>>, String> {
        Rows::new(log).and_then(Iterator::collect).map_err(|error: TableError| error.to_string())
    }

    #[test]
    fn rows_are_streamed_and_errors_include_the_offset() {
        let row = b"\x83h\x02w\x01aa\x01";
        let large = [&b"\x83h\x01m"[..], &70_000_u32.to_be_bytes(), &[0; 70_000]].concat();
        let whole = log(&[b"\x83h\x01w\x06schema", row, &large, row]);
        assert_eq!(rows(&whole).unwrap().iter().map(Vec::len).collect::<Vec<_>>(), [2, 1, 2]);
        let mut otherwise = whole.clone();
        otherwise[12] = b'x';
        let table = [
            (&b"SQLite format 3"[..], "is not an EMQX 5 table"),
            (b"", "is not an EMQX 5 table"),
            (&otherwise, "the value at byte 8 has an invalid magic number"),
            (&whole[..whole.len() - 1], "cannot be read: "),
            (&log(&[row, b"\x83\x01"]), "the value at byte 24 cannot be read: unknown type tag 1"),
            (b"\x01\x02\x03\x04\0\0\0\0\xff\0\0\0bWLA", "the value at byte 8 is longer"),
        ];
        for (log, expected) in table {
            let error = rows(log).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = rows(&bytes);
            let _ = rows(&log(&[&bytes]));
            let _ = rows(&[&log(&[])[..], &bytes].concat());
        }
    }
}
