//! Lets concurrent callers share one operation, which starts only after the last of them has joined.
//!
//! No task runs the operation. Each caller drives it, so any of them may be cancelled. Start at [`Rounds::join`].

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout_at};

/// A series of rounds, each of which turns its items into one result. At most one is open to new callers.
pub(crate) struct Rounds<T, R> {
    open: Arc<Mutex<Option<OpenRound<T, R>>>>,
    /// Held by the running round, if only one may run at a time.
    turn: Option<Arc<Semaphore>>,
}

struct OpenRound<T, R> {
    /// One item for each caller.
    items: Vec<T>,
    full: Arc<Notify>,
    /// Weak, so that a round is abandoned if all of its callers are cancelled.
    result: WeakShared<BoxFuture<'static, R>>,
}

impl<T, R> Default for Rounds<T, R> {
    fn default() -> Self {
        Self { open: Arc::default(), turn: None }
    }
}

impl<T: Send + 'static, R: Clone + Send + Sync + 'static> Rounds<T, R> {
    /// Creates a series in which a round stays open until the previous one has finished.
    pub(crate) fn sequential() -> Self {
        Self { turn: Some(Arc::new(Semaphore::new(1))), ..Self::default() }
    }

    /// Returns whether a round has been opened and has not started.
    pub(crate) fn is_open(&self) -> bool {
        self.open.lock().is_some()
    }

    /// Adds an item to the open round, which starts if it then has `enough` items. Without an open round, it opens one
    /// that calls `run` by the deadline. Returns the item's position and the result of the round.
    pub(crate) fn join(
        &self,
        item: T,
        deadline: Instant,
        enough: usize,
        run: impl FnOnce(Vec<T>) -> BoxFuture<'static, R> + Send + 'static,
    ) -> (usize, Shared<BoxFuture<'static, R>>) {
        let mut open = self.open.lock();
        if let Some(round) = open.as_mut()
            && let Some(result) = round.result.upgrade()
        {
            round.items.push(item);
            if round.items.len() >= enough {
                round.full.notify_one();
            }
            return (round.items.len() - 1, result);
        }
        let slot = Arc::clone(&self.open);
        let full = Arc::new(Notify::new());
        let filled = Arc::clone(&full);
        let turn = self.turn.clone();
        let round = async move {
            if enough > 1 {
                let _ = timeout_at(deadline, filled.notified()).await;
            }
            // The semaphore is never closed.
            let _turn = match &turn {
                Some(turn) => turn.acquire().await.ok(),
                None => None,
            };
            // The slot holds this round, because only a round without callers is replaced.
            let items = slot.lock().take().map(|round| round.items);
            debug_assert!(items.is_some(), "a round stays open until it starts");
            run(items.unwrap_or_default()).await
        };
        let result = round.boxed().shared();
        *open = result.downgrade().map(|result| OpenRound { items: vec![item], full, result });
        (0, result)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const WAIT: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn a_round_starts_when_it_is_full_or_due_and_survives_its_first_caller() {
        let rounds = Rounds::default();
        let began = Instant::now();
        let join = |item, enough| {
            rounds.join(item, Instant::now() + WAIT, enough, |items: Vec<char>| async { items }.boxed())
        };
        let (_, mut first) = join('a', 3);
        let (position, second) = join('b', 3);
        assert!(futures::poll!(&mut first).is_pending());
        drop(first);
        assert_eq!((position, second.await, began.elapsed()), (1, vec!['a', 'b'], WAIT));
        assert!(!rounds.is_open());

        drop(join('x', 3));
        let (_, first) = join('c', 3);
        let _ = join('d', 1);
        assert_eq!((first.await, began.elapsed()), (vec!['c', 'd'], WAIT), "x was abandoned");
    }

    #[tokio::test(start_paused = true)]
    async fn sequential_callers_share_the_next_round_but_never_one_that_has_begun() {
        let rounds = Rounds::sequential();
        let began = Instant::now();
        let call = async |item: u32| {
            tokio::time::sleep(WAIT * item / 10).await;
            let run = |items: Vec<u32>| tokio::time::sleep(WAIT).map(|()| items).boxed();
            (rounds.join(item, Instant::now(), 1, run).1.await, began.elapsed())
        };
        let results = futures::future::join_all((0..4).map(call)).await;
        assert_eq!(results[0], (vec![0], WAIT));
        assert_eq!(results[1..], vec![(vec![1, 2, 3], 2 * WAIT); 3]);

        let (_, mut abandoned) = rounds.join(9, Instant::now(), 1, |_| std::future::pending().boxed());
        assert!(futures::poll!(&mut abandoned).is_pending());
        drop(abandoned);
        assert_eq!(call(0).await, (vec![0], 3 * WAIT), "an abandoned round gives up its turn");
    }
}
