//! Runs one task for each client, with a limit on concurrency.

use anyhow::{Context as _, Result};
use tokio::task::JoinSet;

/// The number of concurrent connection attempts when connecting is not being measured.
pub(super) const CONNECT_CONCURRENCY: u32 = 32;

/// Runs `work` for each number below `count`, `at_once` at a time, and returns the results in order.
pub(super) async fn in_parallel<T, F>(
    count: u32,
    at_once: u32,
    mut work: impl FnMut(u32) -> F,
) -> Result<Vec<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T>> + Send + 'static,
{
    let mut tasks = JoinSet::new();
    let mut results: Vec<Option<T>> = (0..count).map(|_| None).collect();
    let mut next = 0;
    loop {
        while next < count && tasks.len() < at_once as usize {
            let number = next;
            let future = work(next);
            tasks.spawn(async move { (number, future.await) });
            next += 1;
        }
        let Some(done) = tasks.join_next().await else { break };
        let (number, result) = done?;
        results[number as usize] = Some(result?);
    }
    results.into_iter().collect::<Option<_>>().context("a task has no result")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn parallel_results_come_in_order() {
        let work = |number: u32| async move {
            for _ in 0..(7 - number % 7) {
                tokio::task::yield_now().await;
            }
            Ok(number)
        };
        assert_eq!(in_parallel(50, 8, work).await.unwrap(), (0..50).collect::<Vec<u32>>());
        let failing = |number: u32| async move { if number == 3 { anyhow::bail!("three") } else { Ok(()) } };
        assert_eq!(in_parallel(5, 2, failing).await.unwrap_err().to_string(), "three");
    }
}
