//! Makes a task of a real node panic or return, to check that the node and the test harnesses notice.
//!
//! A test starts the node with `INJECTED_BUG_FILE`, and later writes `panic TASK` or `return TASK` to that file.

use std::future::poll_fn;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::LazyLock;
use std::task::Poll;
use std::time::Duration;

static FILE: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| std::env::var_os("INJECTED_BUG_FILE").map(Into::into));

/// Runs a task until a test makes it panic or return. `sleep` is that of the caller's runtime.
pub async fn inject_into<F: Future>(name: &str, task: impl Future<Output = ()>, sleep: fn(Duration) -> F) {
    if FILE.is_none() {
        return task.await;
    }
    let mut task = pin!(task);
    let mut injected = pin!(async {
        while !inject(name) {
            sleep(Duration::from_millis(100)).await;
        }
    });
    poll_fn(
        |cx| if injected.as_mut().poll(cx).is_ready() { Poll::Ready(()) } else { task.as_mut().poll(cx) },
    )
    .await;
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
