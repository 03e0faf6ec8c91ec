//! Makes a panic on any task fail the run.
//!
//! Tokio catches a task's panic, and most tasks are never awaited, so only the panic hook sees them all. Start at
//! [`install_hook`].

use std::cell::RefCell;

thread_local! {
    /// The first panic on this thread that [`check`] has not reported yet. A simulation runs on a single thread.
    static UNREPORTED: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Records every panic, in addition to printing it.
pub(crate) fn install_hook() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // The variable is gone if the panic comes from the destructor of another thread-local variable.
        let _ = UNREPORTED.try_with(|first| {
            first.borrow_mut().get_or_insert_with(|| panic.to_string().replacen('\n', " ", 1));
        });
        print(panic);
    }));
}

/// Checks that nothing on this thread has panicked since the last call.
///
/// # Errors
/// Fails with the location and the message of the first panic.
pub(crate) fn check() -> anyhow::Result<()> {
    UNREPORTED.take().map_or(Ok(()), |panic| Err(anyhow::anyhow!(panic)))
}
