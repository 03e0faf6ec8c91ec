//! Prints the progress of a long recovery to standard error.

use std::fmt;
use std::io::{self, Read, Write as _};
use std::time::{Duration, Instant};

use zwerm_cluster::recover::Progress;

/// The time between two lines. A recovery that is faster than this prints none.
const INTERVAL: Duration = Duration::from_secs(2);

/// Limits progress lines to one per interval.
pub(super) struct ProgressLog {
    started: Instant,
    printed: Instant,
}

impl ProgressLog {
    pub(super) fn new() -> Self {
        let now = Instant::now();
        Self { started: now, printed: now }
    }

    pub(super) fn update(&mut self, progress: Progress) {
        match progress {
            Progress::Scanning { bytes } => {
                self.print(format_args!("scanning the files: {} MiB", bytes >> 20))
            }
            Progress::Verifying { shard, shards } => {
                self.print(format_args!("reading the shards: {shard} of {shards} done"));
            }
            Progress::Writing { written, total } => {
                self.print(format_args!("writing the backup: {written} of {total} messages"));
            }
        }
    }

    /// Wraps the reader that verifies the finished backup.
    pub(super) fn while_reading(&mut self, reader: impl Read) -> impl Read {
        Verifying { log: self, reader, bytes: 0 }
    }

    fn print(&mut self, line: fmt::Arguments<'_>) {
        if self.printed.elapsed() >= INTERVAL {
            self.printed = Instant::now();
            // A closed standard error must not stop the recovery.
            let _ = writeln!(io::stderr(), "[{} s] {line}", self.started.elapsed().as_secs());
        }
    }
}

struct Verifying<'a, R> {
    log: &'a mut ProgressLog,
    reader: R,
    bytes: u64,
}

impl<R: Read> Read for Verifying<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.reader.read(buffer)?;
        self.bytes += read as u64;
        self.log.print(format_args!("verifying the backup: {} MiB", self.bytes >> 20));
        Ok(read)
    }
}
