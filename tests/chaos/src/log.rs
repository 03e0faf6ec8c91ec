//! The log of a node. Every incarnation of the node appends to the same file.
//!
//! Start at `Log::find_panic`.

use std::fs::{self, File};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::path::PathBuf;

use anyhow::{Context as _, Result};

/// The number of lines that are shown when a run fails.
const TAIL_LINES: usize = 40;

/// A log file, and how much of it is known to be free of panics.
#[derive(Debug)]
pub(crate) struct Log {
    path: PathBuf,
    /// The length in bytes of the complete lines that have been searched.
    searched: u64,
}

impl Log {
    /// Creates the file if it does not exist.
    ///
    /// # Errors
    /// The file cannot be created.
    pub(crate) fn create(path: PathBuf) -> Result<Self> {
        let log = Self { path, searched: 0 };
        log.append()?;
        Ok(log)
    }

    /// Opens the file for the output of a process.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub(crate) fn append(&self) -> Result<File> {
        let file = File::options().create(true).append(true).open(&self.path);
        file.with_context(|| format!("failed to open {}", self.path.display()))
    }

    /// Returns the first line that reports a panic. It reads only what is new, so it can be called often.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(crate) fn find_panic(&mut self) -> Result<Option<String>> {
        let mut file =
            File::open(&self.path).with_context(|| format!("failed to read {}", self.path.display()))?;
        file.seek(SeekFrom::Start(self.searched))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        if let Some(line) = zwerm_harness::find_panic(&String::from_utf8_lossy(&bytes)) {
            return Ok(Some(line.to_owned()));
        }
        // The node may still be writing the last line, so an incomplete one is searched again.
        self.searched += bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end as u64 + 1);
        Ok(None)
    }

    /// Returns the last lines.
    pub(crate) fn tail(&self) -> String {
        let bytes = fs::read(&self.path).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    #[test]
    fn a_panic_is_found_across_two_writes_and_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Log::create(dir.path().join("log")).unwrap();
        let mut first = log.append().unwrap();
        first.write_all(b"starting\nthread 'a' pani").unwrap();
        assert_eq!(log.find_panic().unwrap(), None);
        first.write_all(b"cked at a.rs:1\n").unwrap();
        log.append().unwrap().write_all(b"starting\n").unwrap();
        for _ in 0..2 {
            assert_eq!(log.find_panic().unwrap().as_deref(), Some("thread 'a' panicked at a.rs:1"));
        }
    }

    #[test]
    fn a_missing_log_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let mut log = Log::create(dir.path().join("log")).unwrap();
        fs::remove_file(dir.path().join("log")).unwrap();
        assert!(log.find_panic().is_err());
    }
}
