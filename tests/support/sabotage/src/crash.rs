//! Makes a task of a real node panic or return, to check that the node and the test harnesses notice.
//!
//! A test starts the node with `INJECTED_BUG_FILE`, and later writes `panic TASK` or `return TASK` to that file.

use std::path::PathBuf;
use std::sync::LazyLock;

static FILE: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("INJECTED_BUG_FILE").map(Into::into));

/// Returns whether a crash can be injected into this process.
#[must_use]
pub fn is_enabled() -> bool {
    FILE.is_some()
}

/// Returns whether the task must return now.
///
/// # Panics
/// Panics if the task must panic now.
pub fn inject(task: &str) -> bool {
    let order = FILE.as_ref().and_then(|file| std::fs::read_to_string(file).ok()).unwrap_or_default();
    let order = order.trim().split_once(' ');
    assert!(order != Some(("panic", task)), "an injected bug in the {task}");
    order == Some(("return", task))
}
