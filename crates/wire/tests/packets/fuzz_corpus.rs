//! Reads a crate's packed fuzz corpus. The tests of `zwerm-session` and `zwerm-socketio` include this file too.

#![allow(clippy::expect_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;
use std::io::{self, Read as _};
use std::path::PathBuf;

use flate2::read::MultiGzDecoder;

/// The archive of the directory `fuzz/corpus` of the crate under test.
pub(crate) const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fuzz/corpus.tar.gz");

/// The inputs by their paths in the archive.
pub(crate) type Corpus = BTreeMap<PathBuf, Vec<u8>>;

/// Panics if the archive is missing, damaged or empty.
pub(crate) fn read() -> Corpus {
    std::fs::read(ARCHIVE).and_then(|packed| unpack(&packed)).expect(ARCHIVE)
}

pub(crate) fn unpack(packed: &[u8]) -> io::Result<Corpus> {
    // Decompress everything first, because the tar reader would stop before gzip's checksum.
    let mut bytes = Vec::new();
    MultiGzDecoder::new(packed).read_to_end(&mut bytes)?;
    let mut corpus = Corpus::new();
    for entry in tar::Archive::new(bytes.as_slice()).entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() {
            let mut input = Vec::new();
            entry.read_to_end(&mut input)?;
            corpus.insert(entry.path()?.into_owned(), input);
        }
    }
    if corpus.is_empty() {
        return Err(io::Error::other("the corpus is empty"));
    }
    Ok(corpus)
}
