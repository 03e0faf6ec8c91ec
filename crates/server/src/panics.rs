//! Logs and counts panics. Whether a panic ends the node depends on its task; see [`Watchdog`](zwerm_runtime::Watchdog).

use std::backtrace::Backtrace;
use std::sync::atomic::{AtomicU64, Ordering};

use zwerm_admin::Exposition;
use zwerm_terminal::one_line;

/// The target of the log line, whose backtrace spans many lines.
pub(crate) const LOG_TARGET: &str = module_path!();

/// The hook belongs to the process, and so does its counter.
static PANICS: AtomicU64 = AtomicU64::new(0);

/// Replaces Rust's panic hook.
pub(crate) fn install_hook() {
    std::panic::set_hook(Box::new(|panic| {
        PANICS.fetch_add(1, Ordering::Relaxed);
        let location = panic.location().map(ToString::to_string).unwrap_or_default();
        let thread = std::thread::current();
        tracing::error!(
            // A panic message can quote a client's text.
            cause = %one_line(panic.payload_as_str().unwrap_or("no message")),
            thread = thread.name().unwrap_or("unnamed"),
            backtrace = %Backtrace::capture(),
            "a task panicked at {location}; this is a bug in zwerm, please report it"
        );
    }));
}

pub(crate) fn metrics(out: &mut Exposition) {
    out.counter(
        "panics",
        "Total number of panics that this process survived, such as in a client's connection; each is a bug",
        PANICS.load(Ordering::Relaxed),
    );
}
