//! Progress output on standard error.
//!
//! On a terminal, one line is redrawn twice a second. Otherwise a new line is printed every ten seconds. Start at
//! [`Progress::update`].

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use tokio::time::Instant;

/// A rate-limited progress line.
#[derive(Debug)]
pub(super) struct Progress {
    quiet: bool,
    terminal: bool,
    last_update: Instant,
    shown: bool,
}

impl Progress {
    pub(super) fn new(quiet: bool) -> Self {
        Self { quiet, terminal: io::stderr().is_terminal(), last_update: Instant::now(), shown: false }
    }

    /// Prints the text from `text` if an update is due.
    pub(super) fn update(&mut self, text: impl FnOnce() -> String) {
        let interval = Duration::from_millis(if self.terminal { 500 } else { 10_000 });
        if self.quiet || self.last_update.elapsed() < interval {
            return;
        }
        self.last_update = Instant::now();
        self.shown = true;
        let (begin, end) = if self.terminal { ("\r\x1b[K", "") } else { ("", "\n") };
        // Nothing can be done if standard error is closed.
        let _ = write!(io::stderr(), "{begin}{}{end}", text());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown && self.terminal {
            let _ = write!(io::stderr(), "\r\x1b[K");
        }
    }
}
