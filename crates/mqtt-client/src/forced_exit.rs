//! Ends `zwerm sub` after a signal even if it is blocked, because nothing reads its output.
//!
//! The command's own thread cannot notice a signal during a write. Start at [`watch_signals`].

use std::time::Duration;
use std::{io, process, thread};

use tokio::runtime::Builder;
use zwerm_terminal::TerminationSignals;

/// How long the command has to end by itself. It waits up to two seconds for the broker.
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// Starts a thread that exits with code 1 if the process outlives a termination signal.
pub(super) fn watch_signals() -> io::Result<()> {
    let watch = || -> io::Result<()> {
        Builder::new_current_thread().enable_all().build()?.block_on(async {
            TerminationSignals::listen()?.next().await;
            tokio::time::sleep(GRACE_PERIOD).await;
            // Standard error may be blocked too, so there is no message.
            process::exit(1)
        })
    };
    thread::Builder::new().name("signals".to_owned()).spawn(watch).map(drop)
}
