//! Sets the wall clock of a running node, through libfaketime. Start at [`FakeClock::install`].

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use crate::Node;

/// The wall clock of one node. Its monotonic clock stays real.
#[derive(Debug)]
pub struct FakeClock {
    directory: PathBuf,
}

impl FakeClock {
    /// Gives a node this time from its next start on. Returns `None` if faketime is not installed.
    ///
    /// # Errors
    /// Fails if the file with the time cannot be written.
    pub fn install(node: &mut Node, time: &str) -> Result<Option<Self>> {
        let Ok(library) =
            Command::new("faketime").args(["-m", "-f", "+0", "printenv", "LD_PRELOAD"]).output()
        else {
            return Ok(None);
        };
        let clock = Self { directory: node.data_dir().with_file_name("faketime") };
        fs::create_dir(&clock.directory)?;
        clock.set(time)?;
        node.set_launcher(&[
            "env",
            &format!("LD_PRELOAD={}", String::from_utf8(library.stdout)?.trim()),
            &format!("FAKETIME_TIMESTAMP_FILE={}", clock.directory.join("clock").display()),
            "FAKETIME_NO_CACHE=1",
            "FAKETIME_DONT_FAKE_MONOTONIC=1",
            "TZ=UTC",
        ]);
        Ok(Some(clock))
    }

    /// Returns the directory with the file `clock`, which holds the time.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Steps the clock to an offset such as `-30d`, or stops it at a time such as `2026-05-01 00:00:00`.
    ///
    /// # Errors
    /// Fails if the file cannot be replaced.
    pub fn set(&self, time: &str) -> Result<()> {
        // The node reads the file at any moment.
        let draft = self.directory.join("draft");
        fs::write(&draft, time)?;
        Ok(fs::rename(draft, self.directory.join("clock"))?)
    }
}
