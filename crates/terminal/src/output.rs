//! Writes the results of commands to standard output, and remarks about them to standard error.

use std::future::pending;
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;

use tokio::io::Interest;
use tokio::net::unix::pipe;

use crate::escape::{escape_json, one_line};

/// The reader of standard output has closed it, as `head` does. The command stops, and its exit code is 0.
#[derive(Debug, thiserror::Error)]
#[error("standard output is closed")]
pub struct OutputClosed;

/// Writes to standard output. A pipe that the reader closed early is not an error.
///
/// # Errors
/// Fails if the write fails for another reason.
pub fn print(text: &str) -> anyhow::Result<()> {
    match print_part(text) {
        Err(error) if error.is::<OutputClosed>() => Ok(()),
        result => result,
    }
}

/// Writes and flushes one part of an output that continues.
///
/// # Errors
/// Fails with [`OutputClosed`] if nobody reads the output any more, or if the write fails for another reason.
pub fn print_part(part: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let mut output = io::stdout().lock();
    match output.write_all(part.as_ref()).and_then(|()| output.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Err(OutputClosed.into()),
        result => Ok(result?),
    }
}

/// Writes a value to standard output as pretty-printed JSON that cannot control a terminal.
///
/// # Errors
/// Fails if the value cannot be serialized or written.
pub fn print_json(value: &impl serde::Serialize) -> anyhow::Result<()> {
    print(&(escape_json(&serde_json::to_string_pretty(value)?) + "\n"))
}

/// Writes one escaped line to standard error. A failure is ignored, because there is nowhere to report it.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr(), "{}", one_line(text));
}

/// Waits until standard output is a pipe without a reader, so that a command notices it without having to write.
pub async fn output_closed() {
    // The checked constructor would make the pipe non-blocking for all its writers. This handle never writes. It cannot
    // be created for a regular file, which has no reader that could leave.
    let duplicate = io::stdout().as_fd().try_clone_to_owned();
    if let Ok(output) = duplicate.and_then(pipe::Sender::from_owned_fd_unchecked)
        && output.ready(Interest::ERROR).await.is_ok()
    {
        return;
    }
    pending().await
}
